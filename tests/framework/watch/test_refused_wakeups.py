"""Direct I/O happens once even if the command that resumes its task or runs its callback is refused."""

import asyncio
import os
import tempfile
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

import pytest
import ray

import rayrdma
from rayrdma.testing import SimulatedCluster
from tests.framework.watch.test_cleanup import outcome

pytestmark = [pytest.mark.world, pytest.mark.versions]
seen = []
WAITS = "timer", "step"


def write(file, *_):
    os.write(file, b"x")


def break_rule(*_):
    seen.append(1)


@rayrdma.step
async def work():
    await asyncio.sleep(0)


async def wait(how):
    await (work() if how == "step" else asyncio.sleep(5 if how == "timer" else 1000))


async def wait_and_clean_up(how):
    try:
        await wait(how)
    except asyncio.CancelledError:
        await asyncio.sleep(1)
        raise


async def notify(file):
    write(file)


class Report:
    def __init__(self, file):
        self.file = file

    def __del__(self):
        write(self.file)


class Orders:
    def __init__(self):
        self.gate, self.balance = asyncio.Event(), 0

    async def guilty_cleanup(self, file, how):
        try:
            await wait(how)
        finally:
            write(file)
            break_rule()

    async def cleanup(self, file, how):
        try:
            await wait(how)
        finally:
            write(file)
        break_rule()

    async def child(self, file, how):
        await asyncio.create_task(self.closing(file, how))
        break_rule()

    async def closing(self, file, how):
        try:
            await wait(how)
        finally:
            write(file)

    async def done_callback(self, file, how):
        task = asyncio.create_task(wait(how))
        task.add_done_callback(partial(write, file))
        await task
        break_rule()

    async def late_done_callback(self, file, how):
        task = asyncio.create_task(wait_and_clean_up(how))
        task.add_done_callback(lambda _: write(file))
        await task
        break_rule()

    async def gather_callback(self, file, how):
        both = asyncio.gather(wait(how), wait(how))
        both.add_done_callback(lambda _: write(file))
        await both
        break_rule()

    async def task_of_callback(self, file, how):
        task = asyncio.create_task(wait(how))
        task.add_done_callback(lambda _: asyncio.ensure_future(notify(file)))
        await task
        await asyncio.sleep(0)
        break_rule()

    async def guilty_callback(self, file, how):
        task = asyncio.create_task(wait(how))
        task.add_done_callback(lambda _: break_rule(write(file)) or self.gate.set())
        await task
        await self.gate.wait()

    async def only_guilty_cleanup(self, how):
        try:
            await wait(how)
        finally:
            break_rule()

    async def opening(self, file, how):
        await wait(how)
        if file:
            asyncio.get_running_loop().call_soon(self.transfer, file)
        self.gate.set()
        return "done"

    async def opening_for_each(self, files):
        async def open_all():
            for file in files:
                await self.opening(file, "timer")

        await asyncio.shield(asyncio.create_task(open_all()))

    async def leaving_cycle(self, file):
        await wait("timer")
        cycle = [Report(file)]
        cycle.append(cycle)
        del cycle
        self.gate.set()
        await wait("timer")

    async def spoiling(self, file, how):
        await wait(how)
        if file:
            write(file)
            self.spoilt = (each for each in ())

    def transfer(self, file):
        self.balance -= 10
        write(file)
        self.balance += 10

    async def guilty_at_gate(self):
        await self.gate.wait()
        break_rule()

    async def completing(self, how):
        await wait(how)
        if not self.future.done():
            self.future.set_result(None)

    async def awaiting_future(self, file):
        self.future = asyncio.get_running_loop().create_future()
        self.future.add_done_callback(lambda _: write(file))
        await self.future
        break_rule()

    async def submitting(self, file):
        self.future = asyncio.get_running_loop().create_future()
        self.future.add_done_callback(lambda _: break_rule(write(file)))
        await self.future
        return "done"

    def start_worker(self, how):
        self.worker = asyncio.create_task(self.completing(how))

    async def calling(self, other, method, file):
        call = getattr(other, method).remote(file, "long")
        await asyncio.sleep(1)
        ray.cancel(call)

    async def innocent(self, how):
        await wait(how)
        return "done"

    def get_balance(self):
        return self.balance


@contextmanager
def orders():
    """Yield a cluster, an actor and a file's descriptor. Check that one byte is written to it, whatever follows."""
    with patch.dict(globals(), seen=[]), tempfile.TemporaryFile() as file, SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Orders).remote()
        yield cluster, actor, file.fileno()
        cluster.advance(20)
        cluster.kill_leader(actor)
        assert (actor.get_balance(), os.fstat(file.fileno()).st_size, seen) == (0, 1, [])


@pytest.mark.sampled
@pytest.mark.parametrize("how", WAITS)
@pytest.mark.parametrize(
    "method",
    [
        "guilty_cleanup",
        "cleanup",
        "child",
        "done_callback",
        "late_done_callback",
        "gather_callback",
        "task_of_callback",
    ],
)
def test_a_call_that_is_refused_after_a_wait_is_cancelled_and_repeats_nothing(method, how):
    with orders() as (_, actor, file):
        error = outcome(ray.get, getattr(actor, method).remote(file, how), timeout=30)
        assert isinstance(error, rayrdma.CallCancelled)
        assert "changes the global seen" in str(error)


@pytest.mark.parametrize("how", WAITS)
def test_a_callback_at_fault_is_reported_and_skipped(how, caplog):
    with orders() as (_, actor, file):
        error = outcome(ray.get, actor.guilty_callback.remote(file, how), timeout=30)
        assert isinstance(error, rayrdma.CallCancelled)
    assert "<lambda> is not run again, because" in caplog.text


@pytest.mark.parametrize("how", WAITS)
def test_a_callback_that_another_call_rolls_back_is_skipped_whole(how):
    with orders() as (_, actor, file):
        guilty, innocent = actor.guilty_at_gate.remote(), actor.opening.remote(file, how)
        assert isinstance(outcome(ray.get, guilty, timeout=30), rayrdma.CallCancelled)
        assert "has done I/O outside a step" in str(outcome(ray.get, innocent, timeout=30))


def test_a_result_is_not_discarded_for_the_fault_of_a_call_that_it_wakes():
    with orders() as (_, actor, file):
        write(file)
        _guilty, innocent = actor.guilty_at_gate.remote(), actor.opening.remote(0, "step")
        assert outcome(ray.get, innocent, timeout=30) == "done"


@pytest.mark.parametrize("how", WAITS)
def test_a_background_task_is_not_cancelled_for_a_callback_that_it_triggers(how):
    with orders() as (_, actor, file):
        call = actor.submitting.remote(file)
        actor.start_worker(how)
        assert outcome(ray.get, call, timeout=30) == "done"


def test_a_callback_is_skipped_only_once():
    with orders() as (cluster, actor, file), tempfile.TemporaryFile() as other:
        _guilty = actor.guilty_at_gate.remote()
        outcome(actor.opening_for_each, [file, other.fileno()])
        cluster.advance(20)
        assert os.fstat(other.fileno()).st_size == 1


def test_the_cancellation_of_a_future_does_not_repeat_its_callback():
    with orders() as (_, actor, file):
        guilty = actor.awaiting_future.remote(file)
        outcome(actor.completing, "timer")
        assert isinstance(outcome(ray.get, guilty, timeout=30), rayrdma.CallCancelled)


def test_a_cleanup_that_is_refused_after_a_step_does_not_keep_its_call_waiting():
    with orders() as (_, actor, file):
        write(file)
        error = outcome(ray.get, actor.only_guilty_cleanup.remote("step"), timeout=30)
        assert isinstance(error, rayrdma.CallCancelled)


def test_the_results_beside_a_refused_one_are_delivered():
    with orders() as (_, actor, file):
        calls = [actor.innocent.remote("step"), actor.cleanup.remote(file, "step"), actor.innocent.remote("step")]
        assert ray.get(calls[::2], timeout=30) == ["done"] * 2


def test_a_finalizer_that_another_call_rolls_back_runs_once():
    with orders() as (_, actor, file):
        _guilty = actor.guilty_at_gate.remote()
        assert isinstance(outcome(ray.get, actor.leaving_cycle.remote(file), timeout=30), rayrdma.CallCancelled)


@pytest.mark.parametrize("how", WAITS)
def test_an_unpicklable_value_in_a_command_that_is_not_due_repeats_no_io(how):
    with orders() as (_, actor, file):
        for _ in range(5):
            actor.spoiling(0, how)
        calls = actor.spoiling.remote(file, how), actor.innocent.remote("timer")
        assert isinstance(outcome(ray.get, calls[0], timeout=30), rayrdma.CallCancelled)
        assert outcome(ray.get, calls[1], timeout=30) == "done"


def test_a_refused_cancellation_by_the_caller_repeats_nothing():
    with orders() as (cluster, actor, file):
        call = actor.guilty_cleanup.remote(file, "long")
        cluster.advance(1)
        ray.cancel(call)
        cluster.advance(1100)


def test_nor_does_one_by_another_actor():
    with orders() as (cluster, actor, file):
        rayrdma.replicated(Orders).remote().calling(actor, "guilty_cleanup", file)
        cluster.advance(1100)
