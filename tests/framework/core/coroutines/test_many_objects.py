"""Whether a state is copied and checked in the background depends on the work, and not only on the bytes."""

import asyncio

import pytest

from rayrdma.framework.core.consensus.entries import MemorySet
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.coroutines import comparison, tail, validation
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.coroutines.planner import Planner
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, pack
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.background_copy import MIN_BACKGROUND_BYTES
from tests.framework.core.coroutines.driver import Driven
from tests.framework.core.forks import Forks

pytestmark = [pytest.mark.live, pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]
LIMIT = 40


class Row:
    pass


SHAPES = {
    "few": lambda: [(number,) for number in range(1000)],
    "bytes": lambda: bytearray(500_000),
    "tuples": lambda: {number: (number,) for number in range(4000)},
    "one shared tuple": lambda: [(1, 2)] * 4000,
    "ints": lambda: [*range(60_000)],
    "instances": lambda: [Row() for _ in range(15_000)],
}


class Table:
    count = 0

    def fill(self, shape):
        self.rows = SHAPES[shape]()

    def add(self):
        self.count += 1


class AsyncTable(Table):
    async def wait(self, shape=None):
        rows = shape and SHAPES[shape]()
        await asyncio.Event().wait()
        return rows

    async def block(self):
        before = self.count
        await asyncio.sleep(1)
        return self.count - before


@pytest.fixture
def comparisons(monkeypatch):
    """Shorten the tails, and return a list that grows with each fingerprint in this process."""
    found = []
    monkeypatch.setattr(tail, "MAX_TAIL_COMMANDS", LIMIT)
    monkeypatch.setattr(validation, "fingerprint", lambda *args: found.append(1) or comparison.fingerprint(*args))
    return found


def filled(shape):
    actor = Driven(AsyncTable)
    actor.call("fill", shape)
    return actor


def add(actor):
    actor.machine.fork = Forks()
    for _ in range(LIMIT):
        actor.call("add")


@pytest.mark.parametrize("shape", ["few", "bytes", "tuples", "one shared tuple", "ints"])
@pytest.mark.parametrize("is_restored", [False, True])
def test_only_a_base_with_few_objects_is_checked_in_the_foreground(comparisons, shape, is_restored):
    (actor := filled(shape)).start("wait")
    if is_restored:
        actor.restore()
        comparisons.clear()
    add(actor)
    assert bool(comparisons) == (shape in ("few", "bytes")) != bool(actor.machine.fork.count)
    assert len(actor.machine.tail.commands) < LIMIT
    actor.machine.undo_last_command()
    assert actor.value.count == LIMIT - 1


@pytest.mark.parametrize(("calls", "shape"), [(1, "tuples"), (500, None)])
def test_suspended_calls_and_their_variables_count_as_work(calls, shape):
    actor = Driven(AsyncTable)
    for _ in range(calls):
        actor.start("wait", shape)
    assert actor.machine.is_slow_to_check()


def test_a_blocked_base_is_not_checked_again_while_the_blocker_drains(comparisons):
    ticket = (actor := filled("tuples")).start("block")
    add(actor)
    assert actor.blockers() == ["block"]
    actor.call("add")
    comparisons.clear()
    assert (Planner(actor.machine).plan(actor.now_ns), comparisons) == (None, [])
    actor.restore()
    actor.sleep(2)
    assert actor.result(ticket) == LIMIT + 1


def test_counting_stops_at_the_limit(monkeypatch):
    (actor := filled("instances")).start("wait")
    opened, decompose = [], comparison.decompose_part
    monkeypatch.setattr(comparison, "decompose_part", lambda part: opened.append(1) or decompose(part))
    assert actor.machine.is_slow_to_check()
    assert len(opened) < 10


@pytest.mark.parametrize(
    ("cls", "method", "shape", "is_slow"),
    [
        (AsyncTable, "wait", "tuples", True),
        (AsyncTable, "wait", "few", False),
        (AsyncTable, "add", "ints", False),
        (AsyncTable, "add", "instances", True),
        (Table, "add", "ints", False),
        (Table, "add", "instances", True),
    ],
)
def test_a_snapshot_that_is_much_work_is_taken_in_the_background(cls, method, shape, is_slow):
    machine = CoroutineMachine(cls())
    sessions = create_sessions(machine, 9, MemorySet(0, (0,)), 1 << 20, 1 << 20, Host(fork=Forks()))
    assert not sessions.is_slow_to_copy()
    machine.call("fill", pack((shape,)), Moment(1, 1, key=b"key"))
    machine.call(method, NO_ARGUMENTS, Moment(2, 2, key=b"key"))
    assert len(sessions.measure()) < MIN_BACKGROUND_BYTES
    assert sessions.prefers_background_copy(2 * MIN_BACKGROUND_BYTES) == is_slow
    assert (sessions.in_background(sessions.snapshot) is not None) == is_slow


def test_a_replica_that_takes_no_snapshots_still_measures_its_state_in_the_background():
    (actor := filled("tuples")).start("wait")
    sessions = create_sessions(actor.machine, 9, MemorySet(0, (0,)), 1 << 20, 1 << 20, Host(fork=Forks()))
    assert sessions.in_background(sessions.snapshot) is not None


@pytest.mark.parametrize(("shape", "forks"), [("instances", 1), ("tuples", 0)])
@pytest.mark.parametrize(("machine_class", "cls"), [(AtomicMachine, Table), (CoroutineMachine, AsyncTable)])
def test_many_instances_are_pickled_in_the_background(machine_class, cls, shape, forks):
    machine = machine_class(cls())
    machine.fork = Forks(polls=1000)
    machine.call("fill", pack((shape,)), Moment(1, 1, key=b"key"))
    for slot in range(2, 300):
        machine.call("add", NO_ARGUMENTS, Moment(slot, slot, key=b"key"))
    machine.forget_calls(may_fork=True)  # an atomic actor knows the cost from its previous checkpoint
    assert machine.fork.count == forks
