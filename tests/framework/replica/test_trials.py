"""A trial has the same verdict, before the call is acknowledged, however costly the state or slow the method is."""

import os
import time

import pytest

import rayrdma
from tests.simulation.actors import SOURCES

pytestmark = [pytest.mark.world, pytest.mark.parametrize("pool", [None, "pool"])]
ROWS = 8_000


class Jobs:
    def __init__(self, rows):
        self.rows, self.waiting, self.started = [[f"row {row}"] for row in range(rows)], {*map(str, range(64))}, []

    def add(self):
        self.rows.append([])

    def start_any(self, seconds=0):
        time.sleep(seconds)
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
def test_a_varying_result_is_harmless_if_its_call_has_a_digest(world, pool, rows):
    jobs = rayrdma.replicated(pool=pool)(Jobs).remote(rows)
    jobs.vary()
    assert findings(jobs) == ([] if rows == 10 else ["Jobs.vary"])
    os.kill(jobs.status().leader.pid, 9)
    assert jobs.get_started() == []


@pytest.mark.sampled
@pytest.mark.parametrize(("rows", "seconds"), [(ROWS, 0), (10, 0.5)], ids=["many objects, verified", "slow call"])
def test_the_first_call_is_tried_before_it_is_acknowledged(world, pool, rows, seconds):
    jobs = rayrdma.replicated(pool=pool, verify=rows == ROWS)(Jobs).remote(rows)
    if rows == ROWS:
        jobs.add()  # until a follower has reported, calls are replicated by state, and need no trial
        time.sleep(1)
    jobs.start_any(seconds)
    assert [*jobs.status().nondeterministic] == ["Jobs.start_any"]
