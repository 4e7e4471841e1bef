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
    instances = 0

    def __init__(self):
        self.ballast, self.count, self.items = b"", 0, []

    def grow(self, size=BALLAST_BYTES):
        self.ballast = bytes(size)

    def increment(self):
        self.count += 1

    def count_instance(self):
        self.count += 1
        rayrdma.send(self.increment)
        type(self).instances += 1

    def hide_generator(self):
        self.items.append(letter for letter in "abc")

    def clear(self):
        self.items.clear()

    def add(self, argument=b"", divisor=1):
        self.count += 1
        return self.count // divisor

    def keep_generator(self):
        self.count += 1
        self.letters = (letter for letter in "abc")


class Scene:
    """Two members that count as slow to pickle, and for each pickle of them whether a fork made it."""

    def __init__(self, world, failure=None, size=BALLAST_BYTES, **options):
        break_forks(world, failure)
        world.linker.patch(members, "SLOW_PICKLE_NS", 0)
        world.linker.patch(member_checks, "FORKED_CHECK_NS", 0)
        create = partial(rayrdma.replicated(**options)(Large).options, pool="pool", storage_path=world.disk.path)
        world.linker.patch(member_checks, "CHECK_TIME_DIVISOR", 10**9)
        self.world, self.count, self.forked = world, 0, []
        self.actors = [create(name=name).remote() for name in "ab"]
        for actor in self.actors:
            actor.grow(size)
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


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("size", [BALLAST_BYTES // 4, BALLAST_BYTES])
def test_no_large_member_or_snapshot_is_pickled_in_the_foreground(world, size, atomic):
    scene, adopt, adopted = Scene(world, size=size, atomic=atomic), Snapshots._adopt_draft, []
    world.linker.patch(Snapshots, "_adopt_draft", lambda *args: adopted.append(adopt(*args)))
    scene.add(400, ARGUMENT[:2_000])  # until the pool has its first snapshot
    scene.forked.clear()
    scene.add(650, ARGUMENT[:2_000])
    scene.actors[0].status()
    assert adopted
    assert {*scene.forked} == {True}
    scene.check_recovery()


@pytest.mark.parametrize("atomic", [False, True])
def test_the_first_calls_of_a_method_pickle_nothing_in_the_foreground(world, atomic):
    scene = Scene(world, atomic=atomic)
    for _ in range(5):
        scene.count += 1
        for actor in scene.actors:
            actor.increment()
    assert {*scene.forked} == {True}
    scene.check_recovery()


@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
@pytest.mark.parametrize(("method", "cause"), [("keep_generator", "letters"), ("count_instance", "class attribute")])
def test_a_first_call_that_fails_its_check_is_rolled_back(world, method, cause, failure):
    scene = Scene(world, failure)
    scene.add(3)
    with pytest.raises(rayrdma.UsageError, match=cause):
        getattr(scene.actors[0], method)()
    scene.add(20, ARGUMENT)
    scene.check_recovery()


def test_a_value_that_the_check_misses_stops_writes_until_it_is_removed(world):
    scene = Scene(world)
    scene.actors[0].hide_generator()
    with pytest.raises(rayrdma.UsageError, match="items"):
        scene.add(100)
    scene.count -= 1
    scene.actors[0].clear()
    scene.add(1)
    scene.check_recovery()
