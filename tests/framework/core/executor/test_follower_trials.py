"""A follower's trials in real forks: they leave its state alone, run one at a time, and survive a failed child."""

import os
import time
from functools import partial

import pytest

from rayrdma.framework.common.forked_call import fork_paused_call
from rayrdma.framework.core.consensus.entries import STATE, Batch, Command, MemorySet, Open
from rayrdma.framework.core.consensus.sessions import POSITIONS_PER_SLOT
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.executor.commands import MethodInfo
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.executor.follower import Report
from rayrdma.framework.core.executor.follower_trials import FollowerTrials
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine


class Row:
    pass


class Table:
    def __init__(self):
        self.rows, self.free, self.kept = [Row() for _ in range(2000)], {*range(100)}, []

    def take(self, really=True):
        self.kept.append(self.free.pop() if really else None)

    def count(self):
        self.kept.append(len(self.free))


def replicate(calls, fork):
    """Return a follower that has replayed these calls."""
    hosts = Host(has_trying_followers=True), Host(has_trying_followers=True, fork_paused=fork)
    leader, follower = (
        create_sessions(ActorMachine(Table()), 8, MemorySet(0, ()), 1 << 20, 99, each) for each in hosts
    )
    commands = (Command(POSITIONS_PER_SLOT, n, n, name, pack(args)) for n, (name, *args) in enumerate(calls, 1))
    for slot, request in enumerate([Open("a"), *commands], 1):
        follower.apply(slot, leader.prepare(slot, Batch(slot, 0, (request,), 0, leader.key), 1 << 30)[0])
        if fork is failing_fork:
            finish(follower.trials)
    finish(follower.trials)
    assert (leader.findings, follower.machine.value.kept) == ({}, leader.machine.value.kept)
    return follower


def finish(trials):
    while trials._running:
        time.sleep(0.005)
        trials.poll(())


def failing_fork(function, timeout_s):
    return fork_paused_call(bytes, timeout_s)


@pytest.mark.parametrize("fork", [fork_paused_call, lambda *_: None], ids=["fork", "no memory for a fork"])
def test_the_method_at_fault_is_reported_or_logged_by_the_follower_when_it_leads(fork):
    follower = replicate([("count",), ("take",), ("count",)], fork)
    report = follower.report(Report(0, {}))
    assert (report.differences, [each.finding.method for each in report.failed_trials]) == ({}, ["Table.take"])
    assert [(each.wants, each.findings[0].method) for each in follower.due_audits() if each.findings] == [
        (STATE, "Table.take")
    ]


def test_after_a_failed_child_the_next_call_is_tried_without_a_fork():
    follower = replicate([("take", False), ("take", False), ("take", False), ("take",), ("take",)], failing_fork)
    assert [each.finding.method for each in follower.trials.poll(())] == ["Table.take"]


def test_trials_run_one_at_a_time(tmp_path):
    def copy_state():
        os.mkdir(tmp_path / "running")  # a second child at the same time would fail here, and so pass its trial
        time.sleep(0.05)
        os.rmdir(tmp_path / "running")
        return lambda: False

    trials = FollowerTrials(partial(fork_paused_call, timeout_s=60))
    for name in "abc":
        info = MethodInfo(name, (name,), True)
        trials.record_call(info, "", 1)
        trials.replay(info, copy_state, bytes)
    finish(trials)
    assert [each.finding.method for each in trials.poll(())] == [*"abc"]
