"""The bases of a large state are taken and checked in the background (rules W3 and W4)."""

import asyncio
import math
from pathlib import Path

import pytest

from rayrdma.framework.core.coroutines import machine, tail
from rayrdma.framework.core.coroutines.planner import DRAIN_NS, Planner
from rayrdma.laboratory.mutants.diff import read_patches
from tests.framework.core.coroutines.driver import Driven
from tests.framework.core.forks import Ballast, Forks
from tests.mutation import rejecting_missing_names
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

pytestmark = [pytest.mark.live, pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]
LIMIT = 40


class Large:
    def __init__(self):
        self.ballast, self.count, self.opened = Ballast(), 0, asyncio.Event()

    async def add(self):
        self.count += 1

    async def wait(self):
        await self.opened.wait()
        return self.count

    async def block(self, seconds=1):
        before = self.count
        await asyncio.sleep(seconds)
        return self.count - before

    def open(self):
        self.opened.set()


@pytest.fixture(autouse=True)
def short_tails(monkeypatch):
    monkeypatch.setattr(tail, "MAX_TAIL_COMMANDS", LIMIT)
    monkeypatch.setattr(machine, "MAX_TASKS_FOR_EAGER_BASE", 0)  # so that a snapshot has the routine base


def large_actor(forks):
    actor = Driven(Large)
    actor.machine.fork, Ballast.pickles = forks, 0
    return actor


def add(actor, calls):
    """Make calls, and return the length of the longest tail."""
    return max(actor.call("add") or len(actor.machine.tail.commands) for _ in range(calls))


@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
@pytest.mark.parametrize("is_idle", [False, True])
@pytest.mark.parametrize("calls", [62, 70], ids=["pending", "adopted"])
def test_only_a_failed_fork_leads_to_a_copy_in_the_foreground(failure, is_idle, calls):
    actor = large_actor(Forks(failure=failure))
    ticket = None if is_idle else actor.start("wait")
    assert add(actor, calls) < LIMIT
    assert bool(Ballast.pickles) == bool(failure)
    ticket = ticket or actor.start("wait")
    actor.restore()
    actor.call("open")
    assert (actor.result(ticket), actor.machine.execution.unreproduced) == (calls, [])


def test_a_blocked_base_is_neither_used_nor_retried_at_once():
    actor = large_actor(forks := Forks())
    ticket = actor.start("block")
    add(actor, 35)
    assert (forks.count, Ballast.pickles) == (1, 0)
    actor.restore()
    actor.sleep(2)
    assert actor.result(ticket) == 35


def test_an_idle_moment_is_not_missed_for_a_doubtful_attempt():
    actor = large_actor(Forks())
    actor.start("block")
    add(actor, 21)
    actor.sleep(2)
    actor.start("block")
    add(actor, 10)
    assert (len(actor.machine.tail.commands), Ballast.pickles) == (11, 0)


def blocked_actor(seconds):
    """Return an actor with a full tail, a harmless waiter, and a blocker for each of these durations."""
    actor = large_actor(Forks())
    actor.start("wait")
    for each in seconds:
        actor.start("block", each)
    add(actor, LIMIT + 15)  # the base that begins at the limit needs some commands to fail
    return actor


def test_the_leader_checks_a_full_tail_only_after_the_blockers_have_finished():
    actor = blocked_actor([0.1, 0.3, 0.5])
    planner = Planner(actor.machine)
    for _ in range(3):
        assert planner.plan(actor.now_ns) is None
        assert (planner.holds_until_ns > actor.now_ns, Ballast.pickles) == (True, 0)
        actor.sleep(0.2)
    assert planner.plan(actor.now_ns) is None
    assert (planner.holds_until_ns, actor.machine.tail.commands) == (0, [])


def test_a_blocker_that_does_not_finish_is_still_evicted():
    actor = blocked_actor([100])
    planner = Planner(actor.machine)
    assert planner.plan(actor.now_ns) is None
    assert len(planner.plan(actor.now_ns + DRAIN_NS).abort) == 1


def test_a_follower_takes_a_base_when_the_blockers_have_drained():
    actor = blocked_actor([1])
    actor.sleep(2)
    actor.start("block")
    add(actor, 10)
    assert (len(actor.machine.tail.commands), Ballast.pickles) == (11, 0)


def test_a_hung_child_does_not_let_the_tail_grow():
    assert add(large_actor(Forks(math.inf)), 600) < (tail.PENDING_LIMIT_FACTOR + 1) * LIMIT


def test_a_full_tail_waits_for_a_slow_child_without_holding_calls_back():
    actor = large_actor(Forks(3 * LIMIT))
    actor.start("wait")
    planner = Planner(actor.machine)
    for _ in range(4 * LIMIT):
        actor.call("add")
        assert (planner.plan(actor.now_ns), planner.holds_until_ns, Ballast.pickles) == (None, 0, 0)


@pytest.mark.parametrize("calls", [1, 21, 23, 27])
def test_a_command_can_be_undone_at_any_stage_of_a_base(calls):
    add(actor := large_actor(Forks()), calls)
    actor.machine.undo_last_command()
    add(actor, 10)
    actor.machine.undo_last_command()
    assert actor.value.count == calls + 8


@pytest.mark.parametrize("patch", read_patches(Path(__file__).with_name("bases.diff")), ids=lambda patch: patch.name)
def test_a_mutant_is_caught(patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises(AssertionError):
        test_only_a_failed_fork_leads_to_a_copy_in_the_foreground(None, False, 70)
