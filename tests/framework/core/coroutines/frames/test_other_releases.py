"""Rule F2: frames that cannot continue here are refused when they are loaded, and can be dropped.

``python -m tests.versions frames`` runs the checks of `waits` between real releases of Python.
"""

import asyncio
import marshal
import subprocess
import sys
from contextlib import closing
from importlib.util import MAGIC_NUMBER

import pytest

import rayrdma
from rayrdma.framework.core.coroutines.dropping import DroppingMachine
from rayrdma.framework.core.coroutines.frames import code_index, patch_releases
from rayrdma.framework.core.coroutines.restoring import FramesRefused, RestoringMachine
from tests.framework.core.coroutines.frames import waits
from tests.versions import ROOT


@pytest.fixture
def change_bytecode(monkeypatch):
    return lambda: monkeypatch.setattr(code_index, "MAGIC_NUMBER", b"next")


@pytest.fixture(autouse=True)
def without_cached_results():
    yield
    code_index.code_hash.cache_clear()
    patch_releases._assigned_attributes.cache_clear()


def snapshot_of(actor):
    with closing(actor.machine) as machine:
        return machine.snapshot()


@pytest.mark.sampled
@pytest.mark.parametrize("way", waits.WAYS)
def test_each_wait_continues_or_is_dropped(way, change_bytecode):
    stored = waits.store(way)
    waits.check_continues(way, *stored)
    change_bytecode()
    waits.check_drops(way, *stored)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("levels", [((), ("-O",)), (("-OO",), ())])
def test_each_wait_continues_with_another_level_of_optimization(levels, tmp_path):
    for options, action in zip(levels, ("store", "continue"), strict=True):
        subprocess.run([sys.executable, *options, "-m", waits.__name__, action, tmp_path / "f"], cwd=ROOT, check=True)


def test_other_bytecode_is_refused_before_it_is_read():
    with pytest.raises(rayrdma.UsageError, match=r"needs Python 3\.99\.1"):
        code_index.load_definition(asyncio.tasks, b"no code", b"next", "3.99.1")


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("_gone()", "asyncio.tasks._gone"),
        ("futures.gone", "asyncio.futures.gone"),
        ("x._gone()", "the attribute _gone"),
    ],
)
def test_stored_code_that_needs_a_missing_name_is_refused(source, name):
    code = eval(f"lambda x: {source}").__code__
    with pytest.raises(rayrdma.UsageError, match=f"needs {name} of Python 3.11.99"):
        code_index.load_definition(asyncio.tasks, marshal.dumps(code), MAGIC_NUMBER, "3.11.99")


@pytest.mark.parametrize("change", ["attribute", "function", "method"])
def test_an_unknown_change_of_asyncio_is_refused_and_can_be_dropped(monkeypatch, change):
    def enter(self):
        self._added = 1

    snapshot = snapshot_of(waits.waiting("in_sleep"))
    patch_releases._assigned_attributes.cache_clear()
    if change == "attribute":
        monkeypatch.setattr(asyncio.Timeout, "__enter__", enter, raising=False)
    elif change == "function":
        monkeypatch.delattr(asyncio.futures, "_set_result_unless_cancelled")
    else:
        monkeypatch.delattr(asyncio.Timeout, "_on_timeout")
    with pytest.raises(FramesRefused, match=r"Timeout\._added|_set_result_unless_cancelled|_on_timeout"):
        waits.restored(snapshot, RestoringMachine)
    actor = waits.restored(snapshot, DroppingMachine)
    assert actor.machine.drop_coroutines(actor.moment()) == ["dropped the background task run (2 times)"]
    assert actor.value.log == ["charged"] * 2


class Office(waits.Workflows):
    def note(self, text):
        self.log.append(text)

    async def hold(self):
        await self.lock.acquire()

    async def hire(self):
        self.worker = asyncio.create_task(self.work())
        self.queue.put_nowait("first")

    async def submit(self, item):
        self.event.set()
        await self.queue.put(item)
        await self.queue.join()

    async def work(self):
        while True:
            item = await self.queue.get()
            await self.event.wait()
            self.log.append(item)
            self.queue.task_done()

    async def by_hand(self):
        await self.lock.acquire()
        try:
            await self.event.wait()
        finally:
            self.lock.release()


def test_a_drop_keeps_later_calls_and_a_callers_lock_and_restarts_a_worker(change_bytecode):
    actor = waits.waiting("in_wait_for", Office)
    actor.call("hire")
    assert actor.blockers() == []
    actor.call("note", "later")
    actor.call("hold")
    snapshot = snapshot_of(actor)
    change_bytecode()
    actor = waits.restored(snapshot, DroppingMachine, Office)
    assert not actor.machine.unreplayed
    assert actor.machine.drop_coroutines(actor.moment()) == [
        "dropped the background task run (2 times)",
        "restarted the background task work",
        "called task_done() for an item that Office.work had taken",
    ]
    actor.restore()
    actor.call("submit", "second")
    assert actor.value.log == ["charged", "charged", "later", "second"]
    assert actor.value.lock.locked()


def test_a_step_that_cannot_be_replayed_counts_until_a_later_state_covers_it(change_bytecode):
    actor = waits.waiting("in_exit_stack")
    actor.call("approve")
    with_step = actor.machine.snapshot()
    assert actor.blockers() == []
    later = actor.machine.image()
    actor.machine.close()
    change_bytecode()
    with closing(waits.restored(with_step, DroppingMachine).machine) as machine:
        assert machine.unreplayed == "Workflows.run"
        machine.install(later)
        assert not machine.unreplayed


def test_only_the_real_cleanup_releases_a_lock_that_was_acquired_by_hand(change_bytecode):
    snapshot = snapshot_of(waits.waiting("by_hand", Office))
    actor = waits.restored(snapshot, DroppingMachine, Office)
    actor.machine.drop_coroutines(actor.moment())
    assert not actor.value.lock.locked()
    change_bytecode()
    actor = waits.restored(snapshot, DroppingMachine, Office)
    with pytest.raises(rayrdma.UsageError, match=r"Office\.by_hand calls release\(\), and may hold a Lock"):
        actor.machine.drop_coroutines(actor.moment())
