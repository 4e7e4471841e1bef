"""The guard under which a copy's coroutines run stops only their own code."""

import asyncio
import gc
import os
import sys
import tempfile
from contextlib import suppress

import pytest
import ray

import rayrdma
from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.coroutines.event_loop.tasks import Discarded
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.interruption import find_interruption
from rayrdma.framework.watch.guard import EffectGuard
from rayrdma.testing import SimulatedCluster


class Resource:
    def __init__(self, path):
        self.path, self.cycle = path, self

    def __del__(self):
        os.mkdir(self.path)


class Allocating:
    def allocate(self):
        return len([[] for _ in range(10_000)])

    def clean_up(self):
        self.load = os.getloadavg()


async def notify(file):
    os.write(file, b"x")


class Notifying:
    def ping(self):
        return "pong"

    async def directly(self, file):
        await notify(file)
        await asyncio.sleep(100)

    # Each of the others waits in the same place whether or not its I/O has failed.

    async def in_forgotten_task(self, file):
        asyncio.get_running_loop().create_task(notify(file))
        return await asyncio.sleep(5, "done")

    async def in_awaited_task(self, file):
        await asyncio.wait([asyncio.create_task(notify(file))])
        return await asyncio.sleep(5, "done")

    async def in_gather(self, file):
        await asyncio.gather(notify(file), return_exceptions=True)
        return await asyncio.sleep(5, "done")

    async def in_callback(self, file):
        asyncio.get_running_loop().call_soon(lambda: os.write(file, b"x"))
        return await asyncio.sleep(5, "done")

    async def ignoring_errors(self, file):
        with suppress(BaseException):
            await notify(file)
        return await asyncio.sleep(5, "done")


@pytest.mark.world
@pytest.mark.parametrize(
    "method", ["in_forgotten_task", "in_awaited_task", "in_gather", "in_callback", "ignoring_errors"]
)
def test_a_call_that_survives_the_guard_is_not_copied_by_running_it_again(method):
    with tempfile.TemporaryFile() as file, SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Notifying).remote()
        call = getattr(actor, method).remote(file.fileno())
        cluster.advance(1)
        cluster.kill_leader(actor)
        assert (ray.get(call, timeout=30), os.fstat(file.fileno()).st_size) == ("done", 1)


@pytest.mark.world
def test_a_restore_does_not_take_the_guard_for_a_signal():
    with tempfile.TemporaryFile() as file, SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Notifying).options(name="notifying").remote()
        _call = actor.directly.remote(file.fileno())
        actor.ping()
        cluster.restart()
        assert (actor.ping(), os.fstat(file.fileno()).st_size) == ("pong", 1)


@pytest.mark.world
def test_an_upgrade_does_not_run_new_io_above_a_wait():
    class Shop:
        async def order(self, file):
            await asyncio.sleep(100)

    old = rayrdma.replicated(Shop)

    class Shop:
        async def order(self, file):
            os.write(file, b"x")
            await asyncio.sleep(100)

    with tempfile.TemporaryFile() as file, SimulatedCluster() as cluster:
        _call = (actor := old.remote()).order.remote(file.fileno())
        cluster.advance(1)
        with pytest.raises(rayrdma.UsageError, match="nothing was upgraded"):
            actor.upgrade(rayrdma.replicated(Shop))
        assert os.fstat(file.fileno()).st_size == 0


def test_the_finalizer_of_an_unrelated_object_is_not_cut_short(tmp_path):
    machine = ActorMachine(Allocating())
    machine.execution.guard = EffectGuard(machine.execution)
    gc.collect()
    with machine.method_context(READ_MOMENT):
        Resource(tmp_path / "closed")
        assert machine.run_user_code(machine.value.allocate, (), {}) == 10_000
    gc.collect()
    assert (tmp_path / "closed").exists()


def test_a_copy_that_is_discarded_inside_a_hook_has_no_effect():
    machine = ActorMachine(Allocating())
    machine.execution.guard, discards = EffectGuard(machine.execution), []

    def collect_garbage(*_):
        sys.setprofile(None)
        with machine.method_context(READ_MOMENT), suppress(Discarded):
            discards.append(1)
            machine.run_user_code(machine.value.clean_up, (), {})

    sys.setprofile(collect_garbage)
    Allocating().allocate()
    assert (discards, vars(machine.value)) == ([1], {})


def test_an_error_that_follows_the_stop_is_not_taken_for_a_signal():
    def method():
        try:
            os.getloadavg()
        except BaseException as stop:
            raise RuntimeError("no load") from stop

    try:
        EffectGuard(Execution()).run(Allocating, method, (), {})
    except RuntimeError as error:
        verdict = find_interruption(error)
    assert verdict is None
