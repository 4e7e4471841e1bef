"""A healthy leader keeps the lead, unless the user has asked for another (rule D1)."""

import time

import pytest
import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.replica.election import HANDOVER_S, StableOmega
from rayrdma.system.ray_support import nodes as ray_nodes
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.callees import Async, Office, Plain, create, double
from tests.simulation.test_execution_rules import leader_of

everywhere = pytest.mark.parametrize(("nodes", "pool"), [(1, None), (3, None), (1, "pool"), (3, "pool")])


def record_leaders(cluster):
    """Return a set that receives every process that begins a term from now on."""
    leaders = set()
    begin_term = ReplicaState.begin_term

    def record(state):
        leaders.add(cluster._world.kernel.process)
        begin_term(state)

    cluster._world.linker.patch(ReplicaState, "begin_term", record)
    return leaders


def keep_calling(cluster, actor, seconds):
    for _ in range(2 * seconds):
        actor.keep(bool)
        cluster.advance(0.5)


def started(cluster, cls, **options):
    actor = create(cls, **options)
    cluster.advance(6)  # an earlier kill would count as a crash loop
    return actor


@pytest.mark.slow
@everywhere
def test_each_kill_is_one_failover(nodes, pool):
    with SimulatedCluster(nodes=nodes) as cluster:
        actor = started(cluster, Plain, pool=pool)
        leaders = record_leaders(cluster)
        for _ in range(3):
            leaders.clear()
            cluster.kill_leader(actor)
            keep_calling(cluster, actor, 7)
            assert actor.status().whole
            assert leaders == {leader_of(cluster)[0]}


@pytest.mark.sampled
@everywhere
def test_a_paused_leader_returns_as_a_follower_and_callers_go_straight_to_its_successor(nodes, pool):
    with SimulatedCluster(nodes=nodes) as cluster:
        actor = started(cluster, Plain, pool=pool)
        first, replica = leader_of(cluster)
        leaders = record_leaders(cluster)
        cluster._world.kernel.pause(first)
        keep_calling(cluster, actor, 1)
        cluster._world.kernel.resume(first)
        keep_calling(cluster, actor, 2)
        process, successor = leader_of(cluster)
        assert leaders == {process} != {first}
        dialer = LocalDialer(replica.log_dir)
        assert dialer.next_candidate(-1) == successor.incarnation.replica_id.process != dialer.nearest()


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.5, 3])
@pytest.mark.parametrize("pool", [None, "pool"])
def test_neither_a_leader_nor_a_follower_takes_over_after_it_was_cut_off(pool, seconds):
    with SimulatedCluster(nodes=3) as cluster:
        actor = started(cluster, Plain, pool=pool)
        first, _ = leader_of(cluster)
        leaders = record_leaders(cluster)
        for _ in range(2):
            cluster._world.network.partition([first.node])
            call = actor.keep.remote(bool)
            cluster.advance(seconds)
            cluster._world.network.heal()
            ray.get(call)
            keep_calling(cluster, actor, 2)
            assert leaders == {leader_of(cluster)[0]} != {first}


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize("seed", range(3))
def test_a_claim_that_a_partition_has_hidden_does_not_depose_the_next_leader(pool, seed):
    with SimulatedCluster(nodes=3, seed=seed) as cluster:
        actor = started(cluster, Plain, pool=pool)
        cluster.kill_leader(actor)
        keep_calling(cluster, actor, 7)
        world = cluster._world
        claim = StableOmega._claim
        claimants = []

        def cut_off_the_first(omega, *args):
            if not claimants:
                world.network.partition([world.kernel.process.node])
            claimants.append(omega._process)
            claim(omega, *args)

        world.linker.patch(StableOmega, "_claim", cut_off_the_first)
        cluster.kill_leader(actor)
        cluster.advance(3)
        assert claimants[0] < claimants[-1]
        successor, _ = leader_of(cluster)
        leaders = record_leaders(cluster)
        world.network.heal()
        keep_calling(cluster, actor, 3)
        assert leaders <= {successor} == {leader_of(cluster)[0]}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("pool", [None, "pool"])
def test_the_leader_stays_while_another_node_is_replaced(pool, seed):
    with SimulatedCluster(nodes=4, seed=seed) as cluster:
        actor = started(cluster, Plain, pool=pool)
        first, _ = leader_of(cluster)
        cluster.kill_leader(actor)
        keep_calling(cluster, actor, 4)
        second, replica = leader_of(cluster)
        leaders = record_leaders(cluster)
        (third_node,) = {process.node for process, _ in cluster._replicas} - {first.node, second.node}
        cluster._world.lose_node(third_node)
        while not (replica.log_dir.segments.active_set.base and actor.status().whole):
            keep_calling(cluster, actor, 1)
        keep_calling(cluster, actor, 4)
        assert leaders == {second}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_manager_that_restarts_on_another_node_neither_leads_nor_adds_a_replica(seed):
    with SimulatedCluster(nodes=3, seed=seed) as cluster:
        affinity = NodeAffinitySchedulingStrategy([*ray_nodes.addresses()][1], soft=True)
        actor = started(cluster, Plain, scheduling_strategy=affinity)
        leaders = record_leaders(cluster)
        cluster._world.lose_node(leader_of(cluster)[0].node)
        while len(actor.status().machines) != 2:
            keep_calling(cluster, actor, 1)
        cluster._world.add_node()
        keep_calling(cluster, actor, 25)
        status = actor.status()
        assert (status.whole, len(status.replicas), len(leaders)) == (True, 3, 1)


@pytest.mark.slow
@pytest.mark.parametrize("drained", ["leader", "manager"])
def test_a_drain_moves_the_lead_only_off_the_drained_node(drained):
    with SimulatedCluster(nodes=4) as cluster:
        actor = started(cluster, Plain)
        manager, _ = leader_of(cluster)
        cluster.kill_leader(actor)
        keep_calling(cluster, actor, 3)
        leader, _ = leader_of(cluster)
        node = leader.node if drained == "leader" else manager.node
        leaders = record_leaders(cluster)
        cluster._world.ray.drain(node)
        keep_calling(cluster, actor, 20)
        assert actor.status().whole
        assert node not in {process.node for process in cluster._world.ray.actor_processes().values()}
        assert leaders == {leader_of(cluster)[0]}
        assert (leader in leaders) == (drained == "manager")


@pytest.mark.slow
def test_the_lead_returns_to_the_node_that_the_user_has_named():
    with SimulatedCluster(nodes=3) as cluster:
        affinity = NodeAffinitySchedulingStrategy([*ray_nodes.addresses()][1], soft=True)
        actor = started(cluster, Plain, scheduling_strategy=affinity)
        cluster.kill_leader(actor)
        keep_calling(cluster, actor, 7)
        assert leader_of(cluster)[0].node is cluster._world.kernel.nodes[1]


@pytest.mark.slow
def test_a_process_that_has_only_joined_is_elected_last(simulated_cluster):
    actor = started(simulated_cluster, Plain)
    with actor.join() as joined:
        for _ in range(4):
            simulated_cluster.kill_leader(actor)
            keep_calling(simulated_cluster, actor, 6)
            assert not joined.status().leads


@ray.remote(num_cpus=0)
def work(office, seconds):
    ray.get(office.note.remote("began"))
    time.sleep(seconds)
    ray.get(office.note.remote("ended"))
    return 1


def start_work(self, office, seconds, max_retries=3):
    return work.options(max_retries=max_retries).remote(office, seconds)


@pytest.mark.sampled
@pytest.mark.parametrize("max_retries", [0, 3])
def test_a_task_that_starts_after_a_failover_runs_once(simulated_cluster, max_retries):
    actor = started(simulated_cluster, Async)
    office = Office.remote()
    simulated_cluster.kill_leader(actor)
    assert actor.wait(start_work, office, 30, max_retries) == 1
    assert ray.get(office.noted.remote()) == ["began", "ended"]


@pytest.mark.slow
@pytest.mark.parametrize(("stall_s", "attempts"), [(0.7, 1), (1.5, 2)])
def test_a_leader_that_stalls_briefly_keeps_its_tasks(stall_s, attempts):
    with SimulatedCluster(nodes=3) as cluster:
        actor = started(cluster, Plain)
        office = Office.remote()
        actor.keep(start_work, office, 6)
        cluster.advance(2)
        leader, _ = leader_of(cluster)
        cluster._world.kernel.pause(leader)
        cluster.advance(stall_s)
        cluster._world.kernel.resume(leader)
        cluster.advance(8)
        assert ray.get(office.noted.remote()) == ["began"] * attempts + ["ended"]


def test_a_kill_costs_a_long_task_one_retry_which_can_be_cancelled(simulated_cluster):
    actor = started(simulated_cluster, Plain)
    office = Office.remote()
    actor.keep(start_work, office, 30)
    simulated_cluster.advance(2)
    simulated_cluster.kill_leader(actor)
    simulated_cluster.advance(15)
    actor.run(lambda self: ray.cancel(self.kept, force=True))
    simulated_cluster.advance(30)
    assert ray.get(office.noted.remote()) == ["began", "began"]


@pytest.mark.sampled
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(("seconds", "attempts"), [(2 * HANDOVER_S, 2), (HANDOVER_S / 2, 1)])
def test_a_requested_leader_waits_for_a_short_task_and_replaces_a_long_one(nodes, seconds, attempts):
    with SimulatedCluster(nodes=nodes) as cluster:
        actor = started(cluster, Plain)
        office = Office.remote()
        actor.keep(start_work, office, seconds)
        with actor.join(leads=True) as joined:
            cluster.advance(HANDOVER_S + 1)
            assert joined.status().leads
            cluster.advance(seconds + 2)
            assert ray.get(actor.get()) == 1
        assert ray.get(office.noted.remote()) == ["began"] * attempts + ["ended"]


def test_a_former_leader_keeps_the_input_of_a_call_that_is_not_repeated(simulated_cluster):
    actor = started(simulated_cluster, Plain)
    actor.keep(lambda self: double.options(max_retries=0).remote(double.remote(1, HANDOVER_S + 2)))
    with actor.join(leads=True):
        simulated_cluster.advance(HANDOVER_S + 4)
        assert ray.get(actor.get()) == 4


@pytest.mark.slow
def test_no_call_that_verified_pool_members_make_after_a_kill_fails(simulated_cluster):
    office = Office.remote()
    senders = [create(Plain, pool="pool", verify=True) for _ in range(100)]
    simulated_cluster.advance(6)
    ray.get([each.keep.remote(lambda self, office: office.note.remote("early", 0.1), office) for each in senders])
    simulated_cluster.kill_leader(senders[0])
    ray.get([each.keep.remote(lambda self, office: office.note.remote("late"), office) for each in senders])
    simulated_cluster.advance(30)
    assert len({ray.get(each.get()) for each in senders}) == 100
