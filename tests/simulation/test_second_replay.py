"""What a replica does between a failover and the verdict of a second replay (rule E9).

`test_execution_rules` runs the scenarios, with and without their mutants.
"""

import contextlib
import time
from itertools import product

import pytest

import rayrdma
from rayrdma.framework.core.consensus.snapshots import Snapshots
from rayrdma.framework.replica import clock as simulated
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.world


class Pids:
    def __init__(self, padding=2 << 20, lists=0):
        self.padding, self.lists, self.pids = bytes(padding), [[] for _ in range(lists)], []

    def add(self, draws=False, ballast=b""):
        self.pids.append(simulated.os.getpid() if draws else 0)

    def hold(self, is_spoilt):
        self.held = {"pids": (pid for pid in ()) if is_spoilt else None}

    @rayrdma.read
    def get(self):
        return self.pids


def with_undigested_call(cluster, draws=True, padding=2 << 20, **options):
    """Return an actor whose last call no digest covers. With ``draws``, each replay of it gives another state."""
    actor = rayrdma.replicated(**options)(Pids).options(name="pids").remote(padding)
    actor.add()
    cluster.advance(3)
    for _ in range(5):
        actor.add()
    actor.add(draws)
    return actor


class Names(Pids):
    def add(self, draws=False):
        self.pids.append(object.__repr__(self) if draws else 0)

    def fail(self):
        raise KeyError


def has_diverged(actor):
    with contextlib.suppress(rayrdma.StateDiverged):
        actor.get()
        return False
    return True


def leader_of(cluster):
    return next(((process, replica) for process, replica in cluster._replicas if replica.is_leader), None)


def fail_over_without_follower(cluster):
    """Let one follower take over, while the other replicas are paused."""
    cluster.advance(0.2)
    kernel, (leader, _) = cluster._world.kernel, leader_of(cluster)
    successor, follower = [each for each in cluster._replicas if each[0] is not leader]
    kernel.pause(leader)
    kernel.pause(follower[0])
    while not successor[1].is_leader:
        cluster.advance(0.01)
    cluster.advance(0.1)
    assert successor[1].incarnation.replica.leader.opening is not None
    return successor


def read_from_follower(_):
    """While there is no leader, a caller's read reaches a follower."""
    with SimulatedCluster(nodes=3, storage=False) as cluster:
        actor = with_undigested_call(cluster)
        cluster.advance(0.2)
        cluster._world.kernel.kill(leader_of(cluster)[0])
        assert has_diverged(actor)


def joined_read(_):
    """A replica in the caller's process has a replay of its own, before a failover and after it."""
    with SimulatedCluster(storage=False) as cluster:
        actor = with_undigested_call(cluster, draws=False)
        joined = actor.join()
        actor.add(True)
        assert joined.get() == actor.get()
        cluster.advance(0.2)
        cluster._world.kernel.kill(leader_of(cluster)[0])
        assert has_diverged(joined)


def snapshot_of_follower(_):
    """A follower restarts from the snapshot of the other, which then leads. A slow third one has its own replay."""
    with SimulatedCluster(storage=False) as cluster:
        actor = with_undigested_call(cluster, replicas=4)
        cluster.advance(0.2)
        kernel, (leader, _) = cluster._world.kernel, leader_of(cluster)
        first, second, third = [each for each in cluster._replicas if each[0] is not leader]
        snapshot = first[1].incarnation.executor.snapshot()
        kernel.spawn(second[0], lambda: second[1].incarnation.executor.restore(snapshot), "restart")
        cluster.advance(0.1)
        kernel.pause(third[0])
        kernel.pause(leader)

        def resume():
            time.sleep(3)
            kernel.resume(third[0])

        assert cluster.run(lambda: has_diverged(actor), resume)[0]


def snapshot_of_only_follower(_):
    """The ring fills up after a call that no digest covers. No third replica has a replay of its own."""
    with SimulatedCluster(storage=False) as cluster:
        actor = with_undigested_call(cluster, replicas=2)
        for _ in range(150):
            actor.add(ballast=bytes(60_000))
            cluster.advance(0.01)
        for _ in range(200):
            actor.add()
        acknowledged = actor.get()
        cluster.kill_leader(actor)
        assert has_diverged(actor) or actor.get() == acknowledged


def unpicklable_state(_):
    """The other parts of such a state are compared."""
    for draws in True, False:
        with SimulatedCluster(storage=False) as cluster:
            actor = with_undigested_call(cluster, draws=False)
            for _ in range(5):  # so that the next call is not due
                actor.add()
                actor.hold(False)
            cluster.advance(3)
            actor.add(draws)
            actor.hold(True)
            cluster.kill_leader(actor)
            assert has_diverged(actor) == draws


def replay_in_rollback(_):
    """A rollback loads a new instance, whose address an earlier call then stores."""
    for pool, draws in product([None, "pool"], [True, False]):
        with SimulatedCluster(storage=False) as cluster:
            actor = rayrdma.replicated(atomic=True, pool=pool)(Names).remote(100_000, lists=5000)
            for _ in range(5):
                actor.add()
            cluster.advance(3)
            actor.add(draws)
            acknowledged = actor.get()
            with contextlib.suppress(KeyError, rayrdma.StateDiverged):
                actor.fail()
            assert (draws and has_diverged(actor)) or actor.get() == acknowledged


def snapshot_before_verdict(_):
    """A restore could not replay the calls that are in a snapshot."""
    with SimulatedCluster() as cluster:
        actor = with_undigested_call(cluster)
        process, successor = fail_over_without_follower(cluster)
        cluster._world.kernel.spawn(process, successor.incarnation.journaler.checkpoint, "last snapshot")
        cluster.advance(3)  # the actor is idle, so a snapshot is due
        cluster._world.lose_power()
        cluster.restart()
        try:
            outcome = actor.get()
        except rayrdma.RayrdmaError as error:
            outcome = error
        assert "two replays" in str(outcome)


def stored_by_follower(_):
    """Large arguments make a snapshot due before the next digest."""
    with SimulatedCluster() as cluster:
        actor = with_undigested_call(cluster)
        for _ in range(100):
            actor.add(ballast=bytes(30_000))
            cluster.advance(0.02)
        acknowledged = actor.get()
        cluster._world.lose_power()
        cluster.restart()
        with contextlib.suppress(rayrdma.EnvironmentProblem):
            assert actor.get() == acknowledged


def wait_for_verdict(_):
    """Nobody can renew a lease meanwhile, so the wait must be an outage."""
    with SimulatedCluster() as cluster:
        with_undigested_call(cluster, draws=False)
        state = fail_over_without_follower(cluster)[1].incarnation.replica.state
        cluster.advance(3)
        assert state.clock._outage > 2.9e9


def failover_during_move(_):
    """The leader is lost after it has frozen a member, and before it has handed over that member's state."""
    for draws in True, False:
        with SimulatedCluster(storage=False) as cluster:
            actor = with_undigested_call(cluster, draws, 100_000, pool="pool")
            pids = actor.get()
            move_and_kill_leader(cluster, actor)
            if draws:
                try:
                    assert actor.get() == pids
                except rayrdma.StateDiverged:
                    rayrdma.accept_state(actor)
            assert len(actor.join().get()) == len(pids)


def move_and_kill_leader(cluster, actor):
    process, leader = leader_of(cluster)
    incarnation = leader.incarnation

    def move():
        with contextlib.suppress(rayrdma.StateDiverged):
            actor.join()

    def kill():
        records = incarnation.machine.records.values()
        while not any(each.leaves for each in records) or incarnation.replica.state.uncommitted:
            time.sleep(1e-5)
        cluster._world.kernel.kill(process)

    cluster.run(move, kill)


def test_the_small_members_of_a_pool_are_compared_together():
    with SimulatedCluster(storage=False) as cluster:
        members = [rayrdma.replicated(pool="pool")(Pids).remote(0, lists=5000) for _ in range(10)]
        for member in members * 3:
            member.add()
        began = cluster.now
        cluster._world.kernel.kill(leader_of(cluster)[0])
        members[0].get()
        assert cluster.now - began < 0.2


def test_the_successor_of_a_leader_with_one_follower_does_not_stop_calls_to_copy_a_large_state(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        actor = with_undigested_call(cluster, draws=False, padding=8 << 20, replicas=2)
        for _ in range(600):
            actor.add(ballast=bytes(20_000))
        cluster.kill_leader(actor)
        take, copies = Snapshots.take, []
        monkeypatch.setattr(Snapshots, "take", lambda *args: copies.append(args[1]) or take(*args))
        for _ in range(600):
            actor.add()
        assert not copies
