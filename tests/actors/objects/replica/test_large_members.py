"""A pool pickles its large members and its own state in the background, and loses none of the calls meanwhile."""

import os
import time
from functools import partial

import pytest

import rayrdma
from rayrdma.replication.consensus.snapshots import Snapshots
from rayrdma.replication.executor import member_checks
from rayrdma.replication.executor.auditor import Auditor
from rayrdma.replication.pools import members
from tests.actors.objects.replica.test_large_states import break_forks
from tests.simulated import restart_cluster

BALLAST_BYTES, ARGUMENT = 3 << 19, bytes(10_000)


class Large:
    def __init__(self):
        self.ballast, self.count = b"", 0

    def grow(self):
        self.ballast = bytes(BALLAST_BYTES)

    def add(self, argument=b"", divisor=1):
        self.count += 1
        return self.count // divisor

    def keep_generator(self):
        self.letters = (letter for letter in "abc")


class Scene:
    """Two members that count as slow to pickle, and for each pickle of them whether a fork made it."""

    def __init__(self, world, failure=None, **options):
        break_forks(world, failure)
        world.linker.patch(members, "SLOW_PICKLE_NS", 0)
        create = partial(rayrdma.replicated(**options)(Large).options, pool="pool", storage_path=world.disk.path)
        world.linker.patch(member_checks, "CHECK_TIME_DIVISOR", 10**9)
        self.world, self.count, self.forked = world, 0, []
        self.actors = [create(name=name).remote() for name in "ab"]
        for actor in self.actors:
            actor.grow()
            actor.status()  # makes every replica measure it
        self.add(150)
        fork, pickled, depth = Auditor._fork, members.Member.pickled, []

        def counting_fork(*args):
            depth.append(1)
            call = fork(*args)
            depth.pop()
            return call

        world.linker.patch(Auditor, "_fork", counting_fork)
        world.linker.patch(members.Member, "pickled", lambda each: self.forked.append(bool(depth)) or pickled(each))

    def add(self, calls, argument=b""):
        for _ in range(calls):
            self.count += 1
            assert [actor.add(argument) for actor in self.actors] == [self.count] * 2
            time.sleep(0.002)

    def check_recovery(self):
        assert not self.actors[0].status().nondeterministic
        os.kill(self.actors[0].status().leader.pid, 9)
        self.add(1)
        restart_cluster(self.world)
        self.actors = [rayrdma.get_actor(name, storage_path=self.world.disk.path) for name in "ab"]
        self.add(1)


@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
def test_a_rollback_keeps_the_calls_that_ran_during_a_pickle(world, failure):
    scene = Scene(world, failure, atomic=True)
    for calls in range(25):
        scene.add(calls, ARGUMENT)
        with pytest.raises(ZeroDivisionError):
            scene.actors[0].add(divisor=0)
    assert any(scene.forked) == (failure is None)
    scene.check_recovery()


def test_no_large_member_or_snapshot_is_pickled_in_the_foreground(world):
    scene, adopt, adopted = Scene(world), Snapshots._adopt_draft, []
    world.linker.patch(Snapshots, "_adopt_draft", lambda *args: adopted.append(adopt(*args)))
    scene.add(400, ARGUMENT[:2_000])  # until the pool has its first snapshot
    scene.forked.clear()
    scene.add(650, ARGUMENT[:2_000])
    scene.actors[0].status()
    assert adopted
    assert {*scene.forked} == {True}
    scene.check_recovery()


def test_a_first_call_that_makes_a_slow_member_unpicklable_is_rolled_back(world):
    scene = Scene(world)
    with pytest.raises(rayrdma.UsageError, match="letters"):
        scene.actors[0].keep_generator()
    scene.add(200, ARGUMENT)
