"""An atomic actor with a large state takes its checkpoints in the background, and still rolls back correctly."""

import math
from itertools import count
from pathlib import Path

import pytest

from rayrdma.framework.core.consensus.entries import Audit, MemorySet
from rayrdma.framework.core.consensus.interface import NO_STATE, Moment
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.executor.deferred_digest import DeferredDigest
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine import atomic, unit
from rayrdma.framework.core.state_machine.atomic import COMMANDS_PER_CHECKPOINT, AtomicMachine
from rayrdma.laboratory.mutants.diff import read_patches
from tests.framework.core.forks import Ballast, Forks
from tests.mutation import rejecting_missing_names
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

pytestmark = [pytest.mark.live, pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]
OUTSIDE = count()
ARGUMENT = bytes(1 << 14)
"""Large enough to make a checkpoint due every `COMMANDS_PER_CHECKPOINT` calls."""


class Ledger:
    def __init__(self):
        self.ballast, self.count, self.drawn = Ballast(), 0, None

    def add(self, argument=b""):
        self.count += 1
        return self.count

    def draw(self):
        self.drawn = next(OUTSIDE)

    def fail(self):
        self.count = -1
        raise KeyError


class Replica:
    def __init__(self, forks, clock=int):
        first, self.machine = AtomicMachine(Ledger()).snapshot(), AtomicMachine(None, bool, lambda _: Ledger, NO_STATE)
        self.machine.restore(first)
        host = Host(clock=clock, fork=forks, initial_state=first)
        self.executor = create_sessions(self.machine, 9, MemorySet(0, (0,)), 1 << 20, 1 << 20, host)
        self.seeds, Ballast.pickles = count(), 0

    def call(self, method, *args, times=1, time_ns=1):
        for _ in range(times):
            unpack(self.machine.call(method, pack(args), Moment(time_ns, next(self.seeds), key=b"key")))

    def check_rollback(self):
        before = self.machine.value.count, self.machine.value.drawn
        with pytest.raises(KeyError):
            self.call("fail")
        assert (self.machine.value.count, self.machine.value.drawn) == before
        assert not self.machine.execution.unreproduced

    def begin_digest(self):
        return DeferredDigest(self.executor.digest_in_background("", measures_size=True), Audit(""), 0, None)


@pytest.mark.sampled
@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
@pytest.mark.parametrize("calls", [3, 50])
def test_rollbacks_are_exact_before_during_and_after_a_checkpoint(failure, calls):
    replica = Replica(Forks(failure=failure))
    for _ in range(300 // calls):
        replica.call("add", ARGUMENT, times=calls)
        replica.check_rollback()
        assert len(replica.machine.history.commands) < 2 * COMMANDS_PER_CHECKPOINT
    assert Ballast.pickles == (4 if failure else 0)


@pytest.mark.slow
@pytest.mark.parametrize(("call_ns", "checkpoints"), [(0, 0), (400_000, 3)])
def test_only_slow_calls_get_frequent_checkpoints(call_ns, checkpoints):
    Replica(forks := Forks(), count(0, call_ns).__next__).call("add", times=200)
    assert forks.count == checkpoints


@pytest.mark.parametrize("is_idle", [False, True])
def test_no_rollback_replays_many_old_calls(monkeypatch, is_idle):
    if is_idle:  # then the size of the state does not matter
        monkeypatch.setattr(atomic, "AGE_NS_PER_BYTE", 10**6)
    (replica := Replica(Forks())).call("draw")
    replica.call("add", times=COMMANDS_PER_CHECKPOINT - 1, time_ns=1 if is_idle else 2 * atomic.MIN_AGE_NS)
    drawn = replica.machine.value.drawn
    with pytest.raises(KeyError):
        replica.call("fail", time_ns=2 * atomic.MIN_AGE_NS)
    assert replica.machine.value.drawn == drawn


def test_after_one_failed_fork_every_checkpoint_is_taken_in_the_foreground():
    (replica := Replica(Forks(failure="failed child"))).begin_digest()
    replica.call("add", times=10)
    replica.call("draw")
    replica.begin_digest()
    replica.check_rollback()


def test_a_rollback_repeats_few_calls_if_a_method_is_unfit_for_replay():
    (replica := Replica(Forks())).executor.findings["Ledger.add"] = "writes a file"
    replica.call("add", times=300)
    assert len(replica.machine.history.commands) <= COMMANDS_PER_CHECKPOINT


@pytest.mark.slow
def test_calls_wait_for_a_checkpoint_that_they_have_outrun(monkeypatch):
    monkeypatch.setattr(unit, "MAX_HISTORY_BYTES", 10 * len(ARGUMENT))
    (replica := Replica(Forks(math.inf))).call("add", ARGUMENT, times=300)
    assert len(replica.machine.history.commands) <= COMMANDS_PER_CHECKPOINT + 20


@pytest.mark.slow
def test_no_rollback_replays_a_call_that_a_background_digest_covers():
    for calls in 0, 2, 10:
        (replica := Replica(Forks())).call("draw")
        expected, Ballast.pickles = replica.machine.digest(), 0
        digest = replica.begin_digest()
        replica.call("add", times=calls)
        replica.check_rollback()
        assert not digest.is_ready  # the rollback has not waited for it
        assert (digest.result(), Ballast.pickles) == (expected, 0)


def test_a_failed_checkpoint_keeps_the_previous_one():
    (replica := Replica(forks := Forks())).call("draw")
    assert replica.begin_digest().result()
    replica.machine.history.pending.call.wait()
    forks.failure = "failed child"
    digest = replica.begin_digest()
    replica.call("add")
    replica.check_rollback()
    assert digest.result() == 0


def test_a_digest_in_the_foreground_supersedes_a_pending_checkpoint():
    (replica := Replica(Forks(1))).begin_digest()
    replica.call("draw")
    replica.executor.state_digest(("",), True)
    replica.call("add", times=10)
    replica.check_rollback()


def check_all_rollbacks():
    test_no_rollback_replays_a_call_that_a_background_digest_covers()
    test_a_failed_checkpoint_keeps_the_previous_one()
    test_a_digest_in_the_foreground_supersedes_a_pending_checkpoint()


@pytest.mark.slow
@pytest.mark.parametrize(
    "patch", read_patches(Path(__file__).with_name("checkpoints.diff")), ids=lambda each: each.name
)
def test_a_mutant_is_caught(patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises(AssertionError):
        check_all_rollbacks()
