"""A finalizer in a reference cycle runs once, even while the method that has dropped its object still waits."""

import asyncio
import gc
import os
import tempfile
import weakref
from contextlib import contextmanager
from contextvars import ContextVar
from unittest.mock import patch

import pytest

import rayrdma
from rayrdma.framework.core.coroutines.variables import MAX_OBJECTS
from rayrdma.framework.watch.garbage import Garbage
from rayrdma.testing import SimulatedCluster
from tests.framework.core.serde.test_leftovers import collect_unwatched

pytestmark = [pytest.mark.world, pytest.mark.versions]

current = ContextVar("current")


def write(file):
    if file:
        os.write(file, b"x")


def rows(file):
    try:
        yield 1
    finally:
        write(file)


class Report:
    def __init__(self, file):
        self.file = file

    def __del__(self):
        write(self.file)


class Receipt(Report):
    def __reduce__(self):
        return str, ("receipt",)


class SlottedReport:
    __slots__ = ("file",)
    __init__, __del__ = Report.__init__, Report.__del__


class Socket:
    pass


def create(kind, file):
    if kind == "generator":
        next(value := rows(file))
    elif kind == "object":
        value = Report(file)
    elif kind == "slots":
        value = SlottedReport(file)
    else:
        weakref.finalize(value := Socket(), write, file)
    return value


def drop_in_cycle(values):
    cycle = [values.pop()]
    cycle.append(cycle)


@rayrdma.step
async def pause():
    await asyncio.sleep(5)


class Reports:
    async def at_once(self, kind, file):
        await asyncio.sleep(1)
        drop_in_cycle([create(kind, file)])
        await asyncio.sleep(100)

    async def later(self, kind, file):
        await asyncio.sleep(1)
        values = [create(kind, file)]
        await asyncio.sleep(0)
        drop_in_cycle(values)
        await asyncio.sleep(100)

    async def in_next_command(self, kind, file, padding=0):
        values = [*range(padding), create(kind, file)]
        await asyncio.sleep(1)
        await asyncio.sleep(1)
        drop_in_cycle(values)
        await asyncio.sleep(100)

    async def from_long_list(self, kind, file):
        await self.in_next_command(kind, file, MAX_OBJECTS)

    async def in_child(self, kind, file):
        async def child(values):
            await asyncio.sleep(1)
            drop_in_cycle(values)
            await asyncio.sleep(100)

        await asyncio.create_task(child([create(kind, file)]))

    async def keeping_a_cycle(self, kind, file):
        cycle = [create(kind, file)]
        cycle.append(cycle)
        await asyncio.sleep(1)
        await asyncio.sleep(1)

    async def keeping_a_long_cycle(self, kind, file):
        cycle = [*([] for _ in range(MAX_OBJECTS)), [create(kind, file)]]
        cycle.append(cycle)
        await asyncio.sleep(1)
        await asyncio.sleep(1)

    async def keeping_a_variable(self, kind, file):
        current.set([create(kind, file)])
        await asyncio.sleep(1)
        await asyncio.sleep(1)

    def setting_a_variable(self, file):
        current.set(Report(file))

    def returning(self, file):
        return Receipt(file)

    async def returning_later(self, file):
        await asyncio.sleep(1)
        return Receipt(file)

    async def dropping_a_childs_result(self, file):
        asyncio.get_running_loop().create_task(self.returning_later(file))
        await asyncio.sleep(2)

    async def in_first_step_of_child(self, kind, file):
        async def child():
            current.set(value := create(kind, file))
            return [value]

        await asyncio.wait([asyncio.create_task(child())])
        await asyncio.sleep(1)

    async def in_first_callback(self, kind, file):
        asyncio.get_running_loop().call_soon(lambda: drop_in_cycle([create(kind, file)]))
        await asyncio.sleep(1)

    async def in_first_step(self, kind, file):
        drop_in_cycle([create(kind, file)])
        await asyncio.sleep(1)

    async def holding(self, kind, steps):
        async def child(_):
            await asyncio.sleep(1)

        async def inner():
            value = create(kind, 0)
            for _ in range(steps):
                await asyncio.create_task(child(value))

        async def outer():
            await inner()

        _rows = [{"cells": [index]} for index in range(MAX_OBJECTS - 1)]
        await outer()

    async def handing_over(self):
        async def keep(_):
            await asyncio.sleep(100)

        self.task = asyncio.create_task(keep(Report(0)))

    async def stepping(self):
        await pause()

    def ping(self):
        return "pong"


@contextmanager
def reports():
    """Yield a cluster, an actor and a file's descriptor. Check that one byte is written to it, whatever follows."""
    with patch("sys.unraisablehook", (ignored := []).append), tempfile.TemporaryFile() as file:
        with SimulatedCluster() as cluster:
            yield cluster, (actor := rayrdma.replicated(Reports).remote()), file.fileno()
            cluster.kill_leader(actor)
            assert actor.ping() == "pong"
        gc.collect()
        assert os.fstat(file.fileno()).st_size == 1
        assert not ignored


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["generator", "object", "slots", "finalize"])
@pytest.mark.parametrize(
    "method",
    [
        *("in_first_step", "in_first_step_of_child", "in_first_callback"),
        *("at_once", "later", "in_next_command", "from_long_list", "in_child"),
        *("keeping_a_cycle", "keeping_a_long_cycle", "keeping_a_variable"),
    ],
)
def test_a_finalizer_runs_once_while_its_method_waits(method, kind):
    with reports() as (cluster, actor, file):
        _call = getattr(actor, method).remote(kind, file)
        cluster.advance(5)


@pytest.mark.sampled
@pytest.mark.parametrize("method", ["setting_a_variable", "returning", "returning_later", "dropping_a_childs_result"])
def test_a_finalizer_that_outlives_its_function_runs_once(method):
    with reports() as (_, actor, file):
        getattr(actor, method)(file)


def test_the_guard_of_a_discarded_cycle_stops_no_callback_of_the_collector():
    def callback(phase, info):
        calls.append(os.getloadavg() and phase)

    calls = []
    gc.callbacks.append(callback)
    try:
        with patch("sys.unraisablehook", (ignored := []).append), SimulatedCluster():
            rayrdma.replicated(Reports).remote().keeping_a_cycle("generator", 0)
    finally:
        gc.callbacks.remove(callback)
    assert (bool(calls), ignored) == (True, [])


def test_a_collection_after_the_method_does_not_hide_its_finalizer():
    def end(garbage, real_end=Garbage.end):
        if gc.isenabled():  # as any allocation may
            gc.collect()
        return real_end(garbage)

    with reports() as (_, actor, file), patch.object(Garbage, "end", end):
        gc.enable()  # the simulator pauses it
        try:
            actor.in_first_step("object", file)
            assert gc.isenabled()
        finally:
            gc.disable()


@pytest.mark.parametrize("kind", ["generator", "object", "finalize"])
def test_an_object_that_a_call_shares_with_its_children_costs_no_search_per_step(kind):
    with SimulatedCluster(), patch.object(Garbage, "collect", autospec=True, side_effect=Garbage.collect) as search:
        actor = rayrdma.replicated(Reports).remote()
        actor.holding(kind, 0)  # the call that starts a count answers for all earlier references
        actor.holding(kind, 12)
    assert search.call_count < 5


def test_a_call_that_leaves_its_object_to_a_new_task_is_not_flagged(caplog):
    with SimulatedCluster():
        rayrdma.replicated(Reports).remote().handing_over()
    assert "finalizer to the garbage collector" not in caplog.text


def test_discarding_a_call_that_awaits_a_step_costs_no_collection():
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Reports).remote()
        with patch.object(gc, "collect") as collect:
            _call = actor.stepping.remote()
            cluster.advance(1)
            cluster.kill_leader(actor)
            actor.ping()
    assert not collect.called


class Collecting:
    def __init__(self):
        self.cycle = [Report] * 100
        self.cycle.append(self.cycle)

    def drop(self, file):
        if file:
            del self.cycle
            collect_unwatched()
            drop_in_cycle([Report(file)])


def test_a_collection_during_the_method_does_not_hide_its_finalizer():
    with tempfile.TemporaryFile() as file, SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Collecting).remote()
        for _ in range(5):
            actor.drop(0)
        actor.drop(file.fileno())
        cluster.advance(1)
        gc.collect()
        assert os.fstat(file.fileno()).st_size == 1
