"""A pool pickles its large members and its own state in the background, and loses none of the calls meanwhile."""

import math
import os
import time
from functools import partial

import pytest

import rayrdma
from rayrdma.framework.core.consensus.snapshots import Snapshots
from rayrdma.framework.core.executor.auditor import Auditor
from rayrdma.framework.core.pools import members
from tests.framework.replica.test_large_states import break_forks
from tests.simulated import restart_cluster

BALLAST_BYTES, ARGUMENT = 3 << 19, bytes(10_000)
CHEAP_BYTES = 200_000


class Unloadable:
    def __reduce__(self):
        return int, ("no number",)


class Large:
    __slots__ = "__dict__", "__private", "unset"
    instances = 0

    def __getattr__(self, name):
        raise (KeyError if name == "unset" else AttributeError)(name)

    def __getstate__(self):
        return vars(self), {"_Large__private": self.__private}

    def __init__(self):
        self.ballast, self.count, self.items = b"", 0, []
        self.__private = None

    def grow(self, size=BALLAST_BYTES):
        self.ballast = bytes(size)

    def increment(self):
        self.count += 1

    def count_instance(self):
        self.count += 1
        rayrdma.send(self.increment)
        type(self).instances += 1

    def keep_in_slot(self):
        self.__private = (letter for letter in "abc")

    def keep_unloadable(self):
        self.unloadable = Unloadable()

    def explode(self):
        self.ballast = bytes(80 << 20)

    def note_setting(self):
        self.items.append(math.setting)

    def fail_after(self, other):
        other.add(divisor=0)

    @rayrdma.read
    def get(self):
        return self.items

    def hide_generator(self, count=1):
        self.items += [(letter for letter in "abc")] * count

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
        create = partial(rayrdma.replicated(**options)(Large).options, pool="pool", storage_path=world.disk.path)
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


@pytest.mark.slow
@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
def test_a_rollback_keeps_the_calls_that_ran_during_a_pickle(world, failure):
    scene = Scene(world, failure, atomic=True)
    for calls in range(25):
        scene.add(calls, ARGUMENT)
        with pytest.raises(ZeroDivisionError):
            scene.actors[0].add(divisor=0)
    assert any(scene.forked) == (failure is None)
    scene.check_recovery()


@pytest.mark.slow
@pytest.mark.parametrize("atomic", [False, True])
def test_no_large_member_or_snapshot_is_pickled_in_the_foreground(world, atomic):
    scene, adopt, adopted = Scene(world, atomic=atomic), Snapshots._adopt_draft, []
    world.linker.patch(Snapshots, "_adopt_draft", lambda *args: adopted.append(adopt(*args)))
    scene.add(400, ARGUMENT[:2_000])  # until the pool has its first snapshot
    scene.forked.clear()
    scene.add(650, ARGUMENT[:2_000])
    scene.actors[0].status()
    assert adopted
    assert {*scene.forked} == {True}
    scene.check_recovery()


@pytest.mark.slow
@pytest.mark.parametrize("atomic", [False, True])
def test_not_even_the_first_call_of_a_method_pickles_in_the_foreground(world, atomic):
    scene = Scene(world, atomic=atomic)
    for _ in range(5):
        scene.count += 1
        for actor in scene.actors:
            actor.increment()
    assert False not in scene.forked
    scene.check_recovery()


@pytest.mark.slow
@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
@pytest.mark.parametrize(("method", "cause"), [("keep_generator", "letters"), ("count_instance", "not replicated")])
def test_a_first_call_that_fails_its_check_is_rolled_back(world, method, cause, failure):
    scene = Scene(world, failure, CHEAP_BYTES)
    scene.add(3)
    with pytest.raises(rayrdma.UsageError, match=cause):
        getattr(scene.actors[0], method)()
    scene.add(20, ARGUMENT)
    scene.check_recovery()


@pytest.mark.sampled
@pytest.mark.parametrize("method", ["keep_in_slot", "keep_unloadable", "explode"])
def test_the_check_covers_what_a_first_call_assigns(world, method):
    scene = Scene(world, size=CHEAP_BYTES, state_bytes=70 << 20)
    with pytest.raises(rayrdma.UsageError):
        getattr(scene.actors[0], method)()
    scene.add(1)


def fail_later_forks(world):
    fork = Auditor._fork
    world.linker.patch(Auditor, "_fork", lambda self, function, is_paused=False: fork(self, list, is_paused))


def note_a_setting_that_changes(actor, monkeypatch, calls):
    """Make calls that every replica reproduces, but that a later replay would not."""
    monkeypatch.setattr(math, "setting", "old", raising=False)  # the simulated processes share this module
    for _ in range(calls):
        actor.note_setting()
        time.sleep(0.3)
    monkeypatch.setattr(math, "setting", "new")


@pytest.mark.slow
def test_a_members_first_transaction_replays_no_earlier_call(world, monkeypatch):
    first, second = Scene(world).actors
    note_a_setting_that_changes(first, monkeypatch, 7)
    with pytest.raises(ZeroDivisionError):
        first.fail_after(second)
    assert first.get() == ["old"] * 7


@pytest.mark.slow
@pytest.mark.parametrize("forks_fail", [False, True])
def test_a_deterministic_member_survives_a_rollback_to_a_lost_checkpoint(world, forks_fail):
    scene = Scene(world, atomic=True)
    if forks_fail:
        fail_later_forks(world)
        scene.actors[0].clear()
    else:
        scene.actors[0].hide_generator(0)  # only a first call is checked
        scene.actors[0].hide_generator()
    with pytest.raises((ZeroDivisionError, rayrdma.UsageError)):
        scene.actors[0].add(divisor=0)
    scene.actors[0].clear()
    scene.add(5)
    scene.check_recovery()


@pytest.mark.slow
def test_a_value_that_the_check_misses_stops_writes_until_it_is_removed(world):
    scene = Scene(world)
    scene.actors[0].hide_generator(0)  # only a first call is checked
    scene.actors[0].hide_generator()
    with pytest.raises(rayrdma.UsageError, match="items"):
        scene.add(200, ARGUMENT)
    scene.count -= 1
    scene.actors[0].clear()
    scene.add(1)
    scene.check_recovery()
