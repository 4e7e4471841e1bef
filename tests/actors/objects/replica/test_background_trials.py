"""A state of many objects gets its trial in a fork, and the same verdict as one that gets it in the foreground."""

import os
import time

import pytest

import rayrdma
from rayrdma.replication.executor import trial
from rayrdma.replication.executor.auditor import Auditor
from rayrdma.replication.state_machine import actor_machine
from rayrdma.testing.world import host
from tests.simulation.actors import SOURCES

pytestmark = [pytest.mark.world, pytest.mark.parametrize("pool", [None, "pool"])]
ROWS = 8_000


class Jobs:
    def __init__(self, rows):
        self.rows, self.waiting, self.started = [[f"row {row}"] for row in range(rows)], {*map(str, range(64))}, []

    def add(self):
        self.rows.append([])

    def start_any(self):
        self.started.append([*self.waiting])

    def vary(self):
        return SOURCES["undeclared"]()

    @rayrdma.read
    def get_started(self):
        return self.started


def findings(actor):
    time.sleep(3)
    return [*actor.status().nondeterministic]


@pytest.mark.sampled
@pytest.mark.parametrize("atomic", [False, True])
def test_no_replica_digests_the_state_in_the_foreground(world, pool, atomic):
    jobs, forks, is_forked = rayrdma.replicated(pool=pool, atomic=atomic)(Jobs).remote(ROWS), [], []
    fork, digest = host._ForkedCall.__init__, actor_machine.digest
    world.linker.patch(host._ForkedCall, "__init__", lambda *args: forks.append(1) or fork(*args) or forks.clear())
    world.linker.patch(actor_machine, "digest", lambda *args: is_forked.append(bool(forks)) or digest(*args))
    jobs.add()
    assert not findings(jobs)
    assert set(is_forked) == {True}


@pytest.mark.sampled
@pytest.mark.parametrize("rows", [10, ROWS])
def test_a_method_that_depends_on_the_order_of_a_set_is_found(world, pool, rows):
    jobs = rayrdma.replicated(pool=pool)(Jobs).remote(rows)
    jobs.start_any()
    assert findings(jobs) == ["Jobs.start_any"]
    jobs.start_any()
    started = jobs.get_started()
    os.kill(jobs.status().leader.pid, 9)
    assert jobs.get_started() == started


@pytest.mark.sampled
@pytest.mark.parametrize("rows", [10, ROWS])
def test_a_method_whose_result_only_varies_is_not_replicated_by_state(world, pool, rows):
    jobs = rayrdma.replicated(pool=pool)(Jobs).remote(rows)
    jobs.vary()
    assert not findings(jobs)
    os.kill(jobs.status().leader.pid, 9)
    assert jobs.get_started() == []


def test_the_trial_runs_in_the_foreground_if_the_leader_cannot_fork(world, pool):
    world.linker.patch(Auditor, "_fork", lambda *args: None)
    jobs = rayrdma.replicated(pool=pool)(Jobs).remote(ROWS)
    jobs.start_any()
    assert [*jobs.status().nondeterministic] == ["Jobs.start_any"]


@pytest.mark.sampled
def test_a_failed_fork_does_not_leave_a_call_untried(world, pool):
    def fail_in_fork(machine):
        if forks:
            raise MemoryError
        return sets_in(machine)

    forks, fork, sets_in = [], host._ForkedCall.__init__, trial._sets_in
    world.linker.patch(host._ForkedCall, "__init__", lambda *args: forks.append(1) or fork(*args) or forks.clear())
    world.linker.patch(trial, "_sets_in", fail_in_fork)
    states, log_state = [], Auditor._log_state
    world.linker.patch(Auditor, "_log_state", lambda *args: states.append(1) or log_state(*args))
    jobs = rayrdma.replicated(pool=pool)(Jobs).remote(ROWS)
    jobs.start_any()
    assert (findings(jobs), states) == ([], [1])
    jobs.start_any()
    assert findings(jobs) == ["Jobs.start_any"]


@pytest.mark.slow
def test_a_finding_that_is_lost_with_its_actor_is_found_again(world, pool):
    stopped, jobs = (rayrdma.replicated(pool=pool)(Jobs).remote(ROWS) for _ in range(2))
    stopped.start_any()
    stopped.stop()
    time.sleep(1)
    jobs.start_any()
    assert findings(jobs) == ["Jobs.start_any"]
