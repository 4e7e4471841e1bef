"""An accepted state that is too large for the log still reaches every replica."""

import pytest

import rayrdma
from rayrdma.testing import SimulatedCluster
from tests.framework.replica.test_slow_digests import Rows


def create(cluster):
    actor = rayrdma.replicated(Rows).options(name="rows").remote()
    actor.grow(17_000, 0)
    cluster.advance(4)
    return actor


def accept_and_fail_over(cluster, actor):
    rayrdma.accept_state(actor)
    secret = actor.get_secret()
    for _ in range(2):
        cluster.advance(10)
        assert actor.get_secret() == secret
        cluster.kill_leader(actor)
    cluster.restart()
    assert actor.get_secret() == secret


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_change_of_leader_does_not_undo_an_accept(seed):
    with SimulatedCluster(seed) as cluster:
        (actor := create(cluster)).diverge_openly()
        cluster.kill_leader(actor)
        with pytest.raises(rayrdma.StateDiverged):
            actor.add()
        cluster.advance(3)
        accept_and_fail_over(cluster, actor)


def test_accepting_a_healthy_state_does_not_endanger_a_restore():
    with SimulatedCluster() as cluster:
        rayrdma.accept_state(actor := create(cluster))
        actor.add()
        cluster.restart()
        assert actor.add() == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_accepted", [False, True], ids=["repaired", "accepted"])
def test_restarted_replicas_start_from_the_published_state(is_accepted):
    with SimulatedCluster() as cluster:
        (actor := create(cluster)).diverge_openly()
        if is_accepted:
            cluster.kill_leader(actor)
            rayrdma.accept_state(actor)
        cluster.advance(30)
        secret = actor.get_secret()
        for process, _ in [*cluster._replicas]:
            cluster._world.kernel.kill(process)
        assert actor.get_secret() == secret
