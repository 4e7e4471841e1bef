"""Replicas copy and digest a large state in the background, and still lose nothing and notice every divergence."""

import random
import weakref
from collections import Counter

import pytest

import rayrdma
from rayrdma.actors.objects.replica import incarnation
from rayrdma.replication.consensus.snapshots import Snapshots
from rayrdma.replication.consensus.state import ReplicaState
from rayrdma.replication.executor.auditor import COMMANDS_PER_LARGE_AUDIT
from rayrdma.replication.executor.follower import Follower
from rayrdma.testing import SimulatedCluster
from rayrdma.testing.world import host
from tests.simulation.actors import SOURCES

pytestmark = pytest.mark.world
BALLAST_BYTES, ARGUMENT = 3 << 20, bytes(3000)
CALLS_PER_DRAFT = BALLAST_BYTES // 2 // len(ARGUMENT)


class Large:
    def __init__(self):
        self.ballast, self.count, self.hidden = b"", 0, 0

    def grow(self):
        self.ballast = bytes(BALLAST_BYTES)

    def add(self, argument=b"", diverges=False):
        self.hidden = SOURCES["undeclared"]() if diverges else self.hidden
        self.count += 1
        return self.count


class Scene:
    """A large actor, and counts of what its replicas do."""

    def __init__(self, cluster, monkeypatch, **options):
        self.cluster, self.events, self.count = cluster, Counter(), 0
        self.actor = rayrdma.replicated(**options)(Large).options(name="large").remote()
        self.actor.grow()
        self.add(300)
        cluster.advance(1)
        for owner, name in (Snapshots, "take"), (Snapshots, "_adopt_draft"), (ReplicaState, "install"):
            monkeypatch.setattr(owner, name, self._counting(getattr(owner, name)))

    def _counting(self, method):
        return lambda *args: self.events.update([method.__name__]) or method(*args)

    def add(self, calls, argument=b""):
        """Make calls, and return the longest one's duration."""
        longest = 0
        for _ in range(calls):
            self.count, began = self.count + 1, self.cluster.now
            assert self.actor.add(argument) == self.count
            longest = max(longest, self.cluster.now - began)
            self.cluster.advance(0.0005)
        return longest

    @property
    def incarnations(self):
        return {process: replica.incarnation for process, replica in self.cluster._replicas}


@pytest.mark.parametrize("options", [{}, {"replicas": 1}], ids=["followers", "alone"])
def test_a_snapshot_is_renewed_without_a_pause(monkeypatch, options):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, **options)
        assert scene.add(3 * CALLS_PER_DRAFT + 200, ARGUMENT) < 0.03
        assert scene.events["take"] == 0
        assert scene.events["_adopt_draft"] >= 2


def test_a_replica_that_cannot_fork_copies_the_state_itself(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        cluster._world.linker.patch(incarnation, "fork_call", lambda function, timeout_s: None)
        scene = Scene(cluster, monkeypatch)
        scene.add(3 * CALLS_PER_DRAFT, ARGUMENT)
        assert scene.events["take"] > 0 == scene.events["_adopt_draft"]


@pytest.mark.parametrize("seed", range(3))
def test_all_replicas_may_be_killed_during_and_after_a_draft(monkeypatch, seed):
    with SimulatedCluster(seed, storage=False) as cluster:
        scene, rng = Scene(cluster, monkeypatch), random.Random(seed)
        for wants_draft in True, False:
            for is_drafting in (True,) if wants_draft else (True, False):
                while any(each.replica.snapshots.draft for each in scene.incarnations.values()) != is_drafting:
                    scene.add(1, ARGUMENT)
            scene.add(rng.choice([0, 95, 103]), ARGUMENT)
            for process in scene.incarnations:
                cluster._world.kernel.kill(process)
            scene.add(1)
        assert scene.events.keys() >= {"_adopt_draft", "install"}


def test_a_follower_that_the_ring_has_overtaken_keeps_its_state(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch)
        scene.add(300)
        process, follower = next(
            (process, each)
            for process, each in scene.incarnations.items()
            if not each.replica.leader and each.replica.snapshots.taker != each.process.id
        )
        cluster._world.kernel.pause(process)
        scene.add(700)
        cluster._world.kernel.resume(process)
        cluster.advance(1)
        assert (follower.machine.value.count, scene.events["install"]) == (scene.count, 0)


@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
def test_a_digest_finds_a_divergence_that_no_result_shows(monkeypatch, failure):
    with SimulatedCluster(storage=False) as cluster:
        fork = incarnation.fork_call
        forks = {"no fork": lambda *_: None, "failed child": lambda _, timeout_s: fork(list, timeout_s)}
        cluster._world.linker.patch(incarnation, "fork_call", forks.get(failure, fork))
        scene = Scene(cluster, monkeypatch)
        scene.count = scene.actor.add(diverges=True)
        assert len({each.machine.value.hidden for each in scene.incarnations.values()}) > 1
        scene.add(COMMANDS_PER_LARGE_AUDIT)
        cluster.advance(3)
        assert len({each.machine.value.hidden for each in scene.incarnations.values()}) == 1
        assert "Large.add" in " ".join(scene.actor.status().nondeterministic)


def test_a_restarted_replica_compares_its_digest_before_it_leads(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        scene.count = scene.actor.add(diverges=True)
        scene.add(COMMANDS_PER_LARGE_AUDIT)
        cluster.advance(1)
        cluster.kill_leader(scene.actor)
        for _ in range(3):
            with pytest.raises(rayrdma.StateDiverged):
                scene.add(1)
            cluster.advance(1)


def test_long_entries_reach_the_followers_while_the_interpreter_exits(monkeypatch):
    monkeypatch.setattr(weakref.finalize, "_shutdown", True)  # as after weakref's exit handler
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch)
        scene.add(60, ARGUMENT)
        cluster.advance(1)
        assert {each.machine.value.count for each in scene.incarnations.values()} == {scene.count}


def test_a_hung_child_does_not_block_the_ring_for_long(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        monkeypatch.setattr(host, "FORKED_CALL_NS", 10**12)
        assert scene.add(3 * CALLS_PER_DRAFT, ARGUMENT) < 1
        assert scene.events["take"] > 0


def test_a_replica_that_ignores_background_digests_is_caught(monkeypatch):
    monkeypatch.setattr(
        Follower, "_take_deferred_digest", lambda follower: setattr(follower, "_deferred_digest", None) or 1
    )
    with pytest.raises((AssertionError, rayrdma.UsageError), match=r"== 1|different states"):
        test_a_digest_finds_a_divergence_that_no_result_shows(monkeypatch, None)


@pytest.mark.parametrize("diverges", [False, True])
def test_a_restore_checks_a_background_digest(monkeypatch, diverges):
    with SimulatedCluster() as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        cluster.advance(10)  # an idle snapshot is stored, and the next one is not due before the restart
        scene.count = scene.actor.add(diverges=diverges)
        scene.add(COMMANDS_PER_LARGE_AUDIT)
        cluster.advance(0.4)
        scene.add(1)
        cluster.restart()
        if diverges:
            with pytest.raises(rayrdma.RayrdmaError, match="different state"):
                scene.add(1)
        else:
            scene.add(1)
