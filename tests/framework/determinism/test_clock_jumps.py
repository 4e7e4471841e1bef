"""A method's clock follows the leader's while it works, and every replay sees the same readings."""

import time
from itertools import count

import pytest

from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet, Open, read_batch
from rayrdma.framework.core.consensus.sessions import POSITIONS_PER_SLOT
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.determinism import clock
from rayrdma.framework.determinism.install import install
from rayrdma.model.regions import ENCODE, UNLIMITED_BYTES

START_NS = 10**18


class Worker:
    def __init__(self):
        self.rounds = []

    def work_for(self, seconds):
        began, rounds = time.time(), 0
        while time.time() < began + seconds:
            rounds += 1
        self.rounds.append(rounds)
        return rounds

    def rest(self, seconds):
        time.sleep(seconds)

    def fail(self):
        raise KeyError


def replica():
    return create_sessions(AtomicMachine(Worker()), 9, MemorySet(0, (0,)), 1 << 20, 1 << 20)


@pytest.mark.parametrize(("step_ns", "rounds"), [(10_000_000, 100), (100_000, 10_000)])
def test_a_loop_with_a_time_budget_ends_on_time_and_is_replayed(step_ns, rounds):
    install()
    leader, follower = replica(), replica()
    leader.current_time_ns = count(START_NS, step_ns).__next__  # each round takes one step
    commands = [("work_for", pack((1.0,))), ("fail", pack())]  # the rollback replays the loop
    requests = Open("a"), *(Command(POSITIONS_PER_SLOT, n, 1, *each) for n, each in enumerate(commands, 1))
    batch, answers = leader.prepare(1, Batch(START_NS, 0, requests, 0, leader.key), UNLIMITED_BYTES)
    follower.apply(1, read_batch(ENCODE(batch)))
    assert unpack(answers[1]) == pytest.approx(rounds, rel=0.02)
    assert leader.machine.value.rounds == follower.machine.value.rounds == [unpack(answers[1])]
    assert (leader.findings, follower.verifier.differences) == ({}, {})
    assert len(batch.outcomes[0].clock_jumps) < 300


def test_a_long_sleep_earlier_in_the_batch_does_not_make_a_clock_lag(monkeypatch):
    install()
    leader, readings = replica(), count(START_NS, 2_000_000)
    slept_ns = []
    monkeypatch.setattr(clock.system, "sleep", lambda seconds: slept_ns.append(int(seconds * 1e9)))
    leader.current_time_ns = lambda: next(readings) + sum(slept_ns)
    commands = [("rest", pack((60.0,))), ("work_for", pack((0.02,)))]
    requests = Open("a"), *(Command(POSITIONS_PER_SLOT, n, 1, *each) for n, each in enumerate(commands, 1))
    _, answers = leader.prepare(1, Batch(START_NS, 0, requests, 0, leader.key), UNLIMITED_BYTES)
    assert unpack(answers[2]) == pytest.approx(10, abs=1)
