"""A state that is too slow to digest in the foreground gets the same verdicts as a small one, only later."""

import os
import time

import pytest

import rayrdma
from rayrdma.framework.core.executor import stand_alone
from rayrdma.framework.services import member_move
from rayrdma.testing.world import forks
from tests.framework.directory import test_name_races
from tests.simulation.actors import SOURCES

pytestmark = pytest.mark.world(modules=[test_name_races])


class Rows:
    def __init__(self):
        self.count = self.secret = 0

    def grow(self, kilobytes, rows):
        self.ballast, self.rows = bytes(1000 * kilobytes), [[number] for number in range(rows)]

    def load(self, ballast):
        self.ballast = ballast

    def ignore(self, argument):
        pass

    def add(self, divisor=1):
        self.count += 1
        return self.count // divisor

    def vary(self):
        return SOURCES["undeclared"]()

    def vary_each_time(self):
        return f"{self!r}"  # a rollback loads the instance at another address

    def diverge(self, really):
        self.secret = really and SOURCES["undeclared"]()

    def diverge_openly(self):
        self.diverge(True)
        return self.secret

    @rayrdma.read
    def get_secret(self):
        return self.secret


@pytest.mark.slow
def test_background_digests_do_not_delay_the_audits_of_a_neighbour(world):
    world.linker.patch(forks, "FORKED_CALL_NS", 500_000_000)
    slow, neighbour = (rayrdma.replicated(pool="pool")(Rows).remote() for _ in range(2))
    slow.grow(70, 6000)
    neighbour.grow(100, 0)
    for _ in range(600):  # until the method's calls are rarely checked
        neighbour.diverge(False)
    for _ in range(30):
        slow.add()
        time.sleep(0.1)
    neighbour.diverge(False)
    neighbour.diverge(True)
    secret = neighbour.get_secret()
    time.sleep(2)
    os.kill(slow.status().leader.pid, 9)
    assert neighbour.get_secret() == secret


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_rollback_does_not_take_a_varying_result_for_a_divergence(world, pool):
    world.linker.patch(forks, "FORKED_CALL_NS", 2_000_000_000)
    actor = rayrdma.replicated(atomic=True, pool=pool)(Rows).remote()
    actor.grow(1500, 6000)
    assert actor.add() == 1
    time.sleep(5)
    leader = actor.status().leader.pid
    for _ in range(12):
        actor.vary_each_time()
        time.sleep(0.001)
        with pytest.raises(ZeroDivisionError):
            actor.add(0)
        time.sleep(0.1)
    time.sleep(10)
    assert (actor.status().leader.pid, [*actor.status().nondeterministic]) == (leader, ["Rows.vary_each_time"])
    os.kill(leader, 9)
    assert actor.add() == 2


@pytest.mark.slow
def test_a_result_that_varies_before_a_move_does_not_fail_a_failover(world):
    actor, paused = rayrdma.replicated(Rows).options(name="rows", pool="pool").remote(), []
    test_name_races.before(world, member_move, "_freeze", lambda: (paused.append(1), time.sleep(8)))
    actor.grow(5000, 0)
    assert actor.add() == 1
    test_name_races.wait_for(lambda: paused)
    actor.vary()
    time.sleep(6)
    os.kill(actor.status().leader.pid, 9)
    time.sleep(30)
    assert actor.add() == 2


@pytest.mark.slow
def test_a_new_leader_does_not_measure_a_large_state_for_its_first_call(world):
    actor, is_smaller, limits = rayrdma.replicated(Rows).remote(), stand_alone.is_smaller, []
    actor.grow(0, 6000)
    actor.load(bytes(17 << 20))
    time.sleep(5)
    world.linker.patch(stand_alone, "is_smaller", lambda value, limit: limits.append(limit) or is_smaller(value, limit))
    os.kill(actor.status().leader.pid, 9)
    assert actor.add() == 1
    assert max(limits, default=0) <= 2 << 20


@pytest.mark.slow
@pytest.mark.parametrize(("kilobytes", "rows"), [(12_000, 0), (12_000, 6000), (17_000, 0)])
def test_a_first_call_is_checked_whatever_the_estimated_size(world, kilobytes, rows):
    actor = rayrdma.replicated(Rows).remote()
    actor.grow(kilobytes, rows)
    time.sleep(5)
    for _ in range(5):
        actor.ignore(bytes(1 << 20))
    time.sleep(0.2)
    actor.diverge(True)
    secret = actor.get_secret()
    time.sleep(20)
    os.kill(actor.status().leader.pid, 9)
    assert actor.get_secret() == secret
