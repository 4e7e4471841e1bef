"""Rules F1 to F5: a replica that is restored from the frames of its coroutines behaves like one that never is."""

import asyncio
import gc
import random
import shutil
import socket
import subprocess
import sys
import sysconfig
from pathlib import Path
from types import SimpleNamespace

import pytest

import rayrdma
from rayrdma.framework.core.coroutines import tail
from rayrdma.framework.core.coroutines.frames import code_index, definitions, layout, pickler
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.values import load_snapshot
from rayrdma.framework.core.state_machine.context import in_replicated_method
from tests.framework.core.coroutines import patterns
from tests.framework.core.coroutines.driver import Driven
from tests.framework.core.coroutines.frames.patterns import Desk
from tests.framework.core.coroutines.test_snapshots import outcome

pytestmark = pytest.mark.versions


def restore_from_frames(actor):
    assert actor.blockers() == [], actor.machine.obstacles
    assert actor.machine.image().loop.has_frames or actor.machine.scheduler.loop.is_idle
    actor.restore()


def play(cls, seed, restores):
    rng, actor, results = random.Random(seed), Driven(cls, limits={"": 4} if seed % 3 == 0 else None), []
    methods = [name for name in dir(cls) if not name.startswith("_")]
    methods += ["answer"] * (len(methods) if cls is Desk else 0)
    for number in range(50):
        actor.sleep(rng.choice([0.0, 0.25, 1.0]))
        if rng.random() < 0.1 and (tickets := actor.machine.scheduler.awaited_tickets()):
            actor.tick(cancel=[rng.choice(sorted(tickets))])
        else:
            results.append(outcome(actor.machine.call(rng.choice(methods), pack((number,)), actor.moment())))
        if restores:
            restore_from_frames(actor)
    results += [(ticket, outcome(packed)) for ticket, packed in actor.table.results.items()]
    results += [actor.machine.digest(), actor.table.failures]
    actor.machine.close()
    return results


@pytest.fixture
def frames_only(monkeypatch):
    monkeypatch.setattr(CoroutineMachine, "_find_ordinary_base", lambda self: [*self.scheduler.loop.tasks.values()])


@pytest.mark.parametrize(("cls", "seed"), [*((Desk, n) for n in range(12)), *((cls, 1) for cls in patterns.PATTERNS)])
@pytest.mark.slow
def test_a_restore_after_every_command_changes_no_result(frames_only, cls, seed):
    assert play(cls, seed, restores=True) == play(cls, seed, restores=False)


class Waiter:
    def __init__(self):
        self.event, self.tickets, self.items = asyncio.Event(), 0, {"a": 1, "b": 2}

    async def wait(self):
        ticket = self.tickets = self.tickets + 1
        await self.event.wait()
        return ticket

    async def run(self, function):
        return await function(self)

    def put(self, key, value):
        self.items[key] = value

    def set(self):
        self.event.set()


@pytest.mark.slow
def test_only_a_full_tail_is_replaced_by_frames(monkeypatch):
    monkeypatch.setattr(tail, "MAX_TAIL_COMMANDS", 20)
    actor = Driven(Waiter)
    ticket, has_frames = actor.start("wait"), []
    for number in range(100):
        actor.call("put", "a", number)
        actor.restore()
        has_frames.append(actor.machine.image().loop.has_frames)
        assert not actor.machine.tail.is_full
    assert has_frames == [False] * 18 + [True] * 82
    actor.call("set")
    assert actor.result(ticket) == 1
    assert not actor.machine.image().loop.has_frames


async def holds_a_socket(self):
    with socket.socket() as connection:
        await self.wait()
        return connection.fileno()


async def has_closed_a_socket(self):
    with socket.socket() as connection:
        connection.fileno()
    return await self.wait()


async def iterates(self):
    return [value for value in self.items.values() if await self.wait()]


async def pairs_a_set(self):
    self.names = {1, 2}
    return dict(zip(self.names, await asyncio.gather(*[self.wait() for _ in self.names]), strict=True))


async def numbers_a_set(self):
    names = {1, 2}
    await self.wait()
    return sorted(enumerate(list(names)))


async def iterates_over_a_resized_dict(self):
    return [key for key in self.items if self.items.pop(key) and await self.wait()]


async def keeps_a_view(self):
    values = self.items.values()
    await self.wait()
    return [*values]


@pytest.mark.parametrize(
    ("function", "text"),
    [
        (holds_a_socket, "the variable connection in holds_a_socket cannot be copied"),
        (iterates_over_a_resized_dict, "over list(...)"),
        (pairs_a_set, "order of the set self.names"),
        (numbers_a_set, "order of the set names"),
    ],
)
def test_only_the_call_with_an_obstacle_is_evicted(function, text):
    actor = Driven(Waiter)
    innocent, ticket = actor.start("wait"), actor.start("run", function)
    actor.machine.force_base(actor.moment(), "of a test")
    with pytest.raises(rayrdma.CallCancelled) as raised:
        actor.result(ticket)
    assert text in str(raised.value)
    actor.call("set")
    assert actor.result(innocent) == 1


def result_after_a_change(function):
    actor = Driven(Waiter)
    ticket = actor.start("run", function)
    restore_from_frames(actor)
    actor.call("put", "b", 7)
    actor.call("set")
    return actor.result(ticket)


def test_a_dead_variable_is_dropped_and_a_view_follows_its_dict():
    assert [*map(result_after_a_change, (has_closed_a_socket, keeps_a_view))] == [1, [1, 7]]


def test_a_set_whose_order_cannot_matter_is_copied():
    async def pairs_safely(self):
        names = {1, 2}
        results = [index for index, _ in enumerate(names) if await self.wait()]
        return dict(zip(sorted(names), results, strict=True))

    assert result_after_a_change(pairs_safely) == {1: 0, 2: 1}


def test_the_dict_of_an_instance_stays_attached():
    async def fills(attributes, awaitable):
        attributes["first"] = await awaitable
        return 2

    async def updates(self):
        self.part = SimpleNamespace()
        captured = vars(self)
        self.part.__dict__.update(second=await fills(vars(self), self.wait()))
        (lambda: captured.update(third=3))()
        return self.first, self.part.second, self.third

    assert result_after_a_change(updates) == (1, 2, 3)


def test_an_iterator_follows_its_dict_unlike_one_that_pickle_has_copied(monkeypatch):
    assert result_after_a_change(iterates) == [1, 7]
    monkeypatch.setattr(pickler, "ITERATOR_REDUCERS", {})
    assert result_after_a_change(iterates) == [1, 2]


@pytest.mark.parametrize("taken", [0, 2, 4, 5])
@pytest.mark.parametrize("grows", [False, True])
def test_every_iterator_continues_like_its_original(taken, grows):
    def rest_of(iterator):
        try:
            return [*iterator]
        except RuntimeError as error:
            return str(error)

    async def iterates_over_all(self):
        table, members = dict.fromkeys("abcde"), {*range(0, 64, 16)}
        del table["b"]
        iterators = [start(view) for start in (iter, reversed) for view in (table, table.values(), table.items())]
        iterators.append(iter(members))
        seen = [next(each, None) for each in iterators * taken]
        await self.wait()
        table.update(a=1, e=2, **{"f": 3} if grows else {})
        members.update([5] * grows)
        return seen, [*map(rest_of, iterators)]

    original = Driven(Waiter)
    ticket = original.start("run", iterates_over_all)
    original.call("set")
    assert result_after_a_change(iterates_over_all) == original.result(ticket)


@pytest.mark.slow
def test_a_long_chain_of_tasks_is_copied():
    async def after(task):
        return 1 + await task

    async def chains(self):
        task = asyncio.create_task(self.wait())
        for _ in range(1000):
            task = asyncio.create_task(after(task))
        return await task

    actor = Driven(Waiter)
    ticket = actor.start("run", chains)
    restore_from_frames(actor)
    actor.call("set")
    actor.sleep(1)
    assert actor.result(ticket) == 1001


@pytest.mark.slow
def test_other_code_of_a_library_is_refused(monkeypatch):
    monkeypatch.setattr(definitions, "is_library", lambda *_: True)
    actor = Driven(Waiter)
    actor.start("wait")
    restore_from_frames(actor)
    snapshot = actor.machine.snapshot()
    code = Waiter.wait.__code__
    with monkeypatch.context() as patched:
        patched.setattr(Waiter.wait, "__code__", code.replace(co_consts=(*code.co_consts, 5)))
        code_index.code_in_module.cache_clear()
        with pytest.raises(rayrdma.UsageError, match=r"waited in Waiter\.wait, whose code differs here"):
            actor.restore(snapshot)
    code_index.code_in_module.cache_clear()


def test_a_discarded_copy_sends_nothing_from_the_live_actor():
    def guard(self):
        try:
            yield
        finally:
            if in_replicated_method():
                rayrdma.send(rayrdma.get_actor("other").put)

    async def guarded(self):
        cycle = [guard(self)]
        cycle.append(cycle)
        next(cycle[0])
        await self.wait()
        return cycle

    async def collects(self):
        gc.collect()

    actor = Driven(Waiter)
    actor.start("run", guarded)
    restore_from_frames(actor)
    gc.collect()
    actor.restore()
    load_snapshot(actor.machine.image().state)
    actor.call("run", collects)
    assert actor.machine.outbox.pending_count == 0


@pytest.mark.parametrize("field", layout.Offsets._fields[2:])
def test_the_self_test_rejects_another_layout(monkeypatch, field):
    monkeypatch.setattr(layout, "_AT", layout._AT._replace(**{field: getattr(layout._AT, field) - 8}))
    with pytest.warns(UserWarning, match="cannot copy the frames of this Python"):
        assert not layout.is_supported.__wrapped__()


def test_the_offsets_are_those_of_the_headers(tmp_path):
    include = Path(sysconfig.get_path("include"))
    if not (shutil.which("cc") and (include / "Python.h").exists()):
        pytest.skip("needs a C compiler and Python's headers")
    subprocess.run(["cc", f"-I{include}", Path(__file__).with_name("offsets.c"), "-o", tmp_path / "run"], check=True)
    assert (*map(int, subprocess.check_output([tmp_path / "run"]).split()),) == layout.OFFSETS[sys.version_info[:2]]
