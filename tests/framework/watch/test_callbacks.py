"""What the event loop calls for a method counts as its own call, even if it is compiled or left to the collector."""

import asyncio
import contextvars
import functools
import gc
import hashlib
import operator
import os
import random
import sys
import tempfile
import time
from contextlib import contextmanager
from functools import partial
from types import AsyncGeneratorType
from unittest.mock import DEFAULT, patch

import pytest
import ray
from ray.exceptions import ActorDiedError

import rayrdma
from rayrdma.framework.core.coroutines.event_loop.compiled_calls import call_visibly
from rayrdma.framework.persistence import replay
from rayrdma.framework.persistence.backups import list_stored_actors
from rayrdma.testing import SimulatedCluster

pytestmark = [pytest.mark.world, pytest.mark.versions]


async def rows(file):
    try:
        yield 1
    finally:
        os.write(file, b"x")


class Writer:
    """The functions arrive as arguments, so that no method names them."""

    def __init__(self):
        self.values, self.lock = [], asyncio.Lock()

    async def in_thread(self, write, file):
        await asyncio.to_thread(write, file, b"x")

    async def before_a_wait(self, write, file):
        await asyncio.to_thread(write, file, b"x")
        await asyncio.sleep(1)

    async def in_executor(self, write, file):
        await asyncio.get_running_loop().run_in_executor(None, partial(write, file), b"x")

    async def soon(self, write, file):
        asyncio.get_running_loop().call_soon(write, file, b"x")

    async def later(self, write, file):
        asyncio.get_running_loop().call_later(1, partial(write, file, b"x"))

    async def in_context(self, _, file):
        contextvars.copy_context().run(os.write, file, b"x")

    async def by_name(self, _, file):
        operator.methodcaller("write", file, b"x")(os)

    async def reading(self):
        self.values += await asyncio.to_thread(time.time), await asyncio.to_thread(random.random)
        self.values.append(await asyncio.to_thread(sorted, [1, 2], reverse=True))

    async def leaving_a_generator(self, file, seconds):
        cycle = [rows(file)]
        cycle.append(cycle)
        await anext(cycle[0])
        del cycle
        await asyncio.sleep(seconds)

    async def locked_rows(self):
        async with self.lock:
            yield 1

    async def abandoning_a_lock(self, when):
        cycle = None
        while True:  # a run from the first line waits at the same place, but without the generator
            await asyncio.sleep(1)
            if "end" in self.values:
                return cycle and None
            if self.values and not self.lock.locked():
                self.values.clear()
                cycle = [self.locked_rows()]
                cycle.append(cycle)
                await anext(cycle[0])
                if when == "unread":
                    _stream = cycle.pop(0)
                elif when == "early":
                    cycle = None

    async def storing_an_error(self):
        async def hashing():
            hashed = hashlib.sha256()
            yield 1
            yield hashed

        stream = hashing()
        try:
            raise ValueError(await anext(stream))
        except ValueError as error:
            self.error = error

    def put(self, value):
        self.values.append(value)

    async def cleaning_up(self, write, file, seconds):
        try:
            await asyncio.sleep(seconds)
        finally:
            write(file, b"x")

    async def sleeping_twice(self):
        await asyncio.sleep(1)
        await asyncio.sleep(1000)

    def copy_state(self):
        os.listdir("/")

    async def keeping_an_error(self, how):
        stream = self.locked_rows()
        try:
            raise ValueError(await (anext(stream) if how == "itself" else asyncio.ensure_future(anext(stream))))
        except ValueError as error:
            _last_error = error

    async def breaking(self):
        async for _ in self.counted_rows():
            break

    async def counted_rows(self):
        try:
            yield 1
        finally:
            self.values.append("closed")

    def is_locked(self):
        return self.lock.locked()

    def get(self):
        return self.values


@contextmanager
def writer():
    """Yield a cluster, an actor and a file's descriptor. Check that one byte is written to it, whatever follows."""
    with tempfile.TemporaryFile() as file, SimulatedCluster() as cluster:
        yield cluster, (actor := rayrdma.replicated(Writer).options(name="writer").remote()), file.fileno()
        cluster.advance(5)
        cluster.kill_leader(actor)
        assert (actor.get(), os.fstat(file.fileno()).st_size) == ([], 1)


@pytest.mark.parametrize(
    "method", ["in_thread", "before_a_wait", "in_executor", "soon", "later", "in_context", "by_name"]
)
def test_a_compiled_function_runs_once(method):
    with writer() as (_, actor, file):
        getattr(actor, method)(os.write, file)


def test_the_cleanup_of_a_call_that_a_restore_cancels_runs_once():
    with writer() as (cluster, actor, file):
        _waiting = actor.sleeping_twice.remote()  # blocks a new base, so the snapshot has commands to replay
        cluster.advance(2)

        def call():
            with pytest.raises(ActorDiedError):
                actor.cleaning_up(os.write, file, 1000)

        cluster.run(call, lambda: (cluster.advance(1), cluster.restart()))


def test_a_check_with_another_python_runs_no_cleanup():
    def check():
        cluster.advance(1)
        with patch.multiple(replay, PYTHON_VERSION="3.10", forbid_pickled_code=DEFAULT, _check_only_own_code=DEFAULT):
            (found,) = list_stored_actors(*cluster._replicas.storage_paths, check=True)
        assert (found.trouble, os.fstat(file).st_size) == ("", 0)

    with writer() as (cluster, actor, file):
        # No leader could load the lambda, so the restore itself ends the call.
        cluster.run(partial(actor.cleaning_up, lambda *args: os.write(*args), file, 5), check)


def test_a_clock_or_a_pure_function_in_a_thread_is_replayed(caplog):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Writer).remote()
        actor.reading()
        cluster.advance(1)
        assert not caplog.text
        values = actor.get()
        cluster.kill_leader(actor)
        assert (actor.get(), values[2]) == (values, [2, 1])


@pytest.mark.skipif(sys.version_info < (3, 14), reason="placeholders are new in Python 3.14")
def test_the_arguments_of_a_partial_keep_their_places():
    assert call_visibly(partial(pow, functools.Placeholder, 2, mod=7), 3, mod=5) == 4


@pytest.mark.parametrize("how", ["itself", "child"])
def test_an_async_generator_that_a_call_leaves_in_a_cycle_is_cleaned_up_with_that_call(how):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Writer).options(name="writer").remote()
        actor.keeping_an_error(how)
        cluster.restart()
        assert not actor.is_locked()


@pytest.mark.parametrize("when", ["early", "late", "unread"])
def test_a_snapshot_of_a_waiting_call_keeps_the_cleanup_of_its_async_generator(when):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Writer).options(name="writer").remote()
        _call = actor.abandoning_a_lock.remote(when)
        actor.put("begin")
        cluster.advance(2)
        assert actor.is_locked()
        actor.copy_state()
        cluster.restart()
        actor.put("end")
        cluster.advance(2)
        assert not actor.is_locked()
        cluster.restart()
        assert not actor.is_locked()


def test_a_generator_in_a_stored_traceback_neither_blocks_a_copy_nor_costs_more_collections():
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(Writer).remote()
        actor.storing_an_error()
        with patch.object(gc, "collect") as collect:
            actor.breaking()
        waiting = actor.sleeping_twice.remote()
        cluster.advance(2)
        actor.copy_state()
        assert (ray.get(waiting), collect.called) == (None, False)


def test_one_that_it_only_leaves_early_is_replayed_and_costs_no_collection(caplog):
    with SimulatedCluster():
        actor = rayrdma.replicated(Writer).remote()
        with patch.object(gc, "collect") as collect:
            actor.breaking()
        assert (actor.get(), collect.called, caplog.text) == (["closed"], False, "")


def test_an_async_generator_in_a_cycle_is_cleaned_up_once_if_the_followers_collect_it_first():
    with writer() as (cluster, actor, file):
        _call = actor.leaving_a_generator.remote(file, 100)
        cluster.advance(1)
        found = [each for each in gc.get_objects() if type(each) is AsyncGeneratorType and each.__name__ == "rows"]
        found = [each for each in found if each.ag_frame][:1]  # the oldest is the leader's
        for _ in "followers", "leader":
            gc.collect()
            actor.get()
            cluster.advance(1)
            found.clear()
