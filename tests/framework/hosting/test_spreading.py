"""An actor that starts on one node asks for more, and spreads to them when they arrive."""

import asyncio
import time
from unittest.mock import Mock

import pytest
import ray

import rayrdma
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.hosting import manager_actor, placement, spreading
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.system.needs import ANY, Needs
from rayrdma.system.ray_support import autoscaler
from tests.simulated import in_client, restart_cluster
from tests.simulation.actors import SOURCES
from tests.tally import Tally as DecoratedTally

SPREAD_S = 40


Tally = DecoratedTally.__wrapped__


def add_until_spread(tally, nodes=3):
    results, deadline = [], time.monotonic() + SPREAD_S
    while not ((status := tally.status()).whole and len(status.machines) == nodes):
        assert time.monotonic() < deadline, status
        results += [tally.add(), ray.get(tally.add.remote())]
        time.sleep(0.25)
    return results


def on_second_node(world, function, *args):
    return in_client(world, function, *args, node=world.kernel.nodes[1]).result()


def create(**options):
    tally = rayrdma.replicated(**options)(Tally).options(name="tally").remote()
    tally.add()
    return tally


def create_on_second_node(world):
    on_second_node(world, create)
    return rayrdma.get_actor("tally")


def add_two_nodes(world):
    return world.add_node(), world.add_node()


@pytest.mark.slow
@pytest.mark.parametrize("stored", [False, True])
@pytest.mark.parametrize("pool", [None, "pool"])
def test_an_actor_spreads_under_load_and_then_survives_without_its_first_node(world, caplog, pool, stored):
    if stored:
        rayrdma.init(world.disk.path)
    tally = create(pool=pool)
    add_two_nodes(world)
    results = add_until_spread(tally)
    assert "failed" not in caplog.text
    world.host.wipe(world.kernel.nodes[0])
    results += [tally.add(), ray.get(tally.add.remote()), on_second_node(world, lambda tally: tally.add(), tally)]
    assert results == [*range(2, 2 + len(results))]


@pytest.mark.slow
@pytest.mark.world(nodes=2)
def test_an_actor_outlives_the_node_on_which_it_was_created(world):
    tally = create_on_second_node(world)
    assert (len(tally.status().machines), tally.add()) == (1, 2)
    world.add_node()
    count = add_until_spread(tally)[-1]
    world.lose_node(world.kernel.nodes[1])
    assert [tally.add(), ray.get(tally.add.remote())] == [count + 1, count + 2]


@pytest.mark.world(nodes=2)
def test_an_actor_that_has_not_spread_is_lost_with_its_node(world):
    tally = create_on_second_node(world)
    world.lose_node(world.kernel.nodes[1])
    with pytest.raises(rayrdma.EnvironmentProblem):
        tally.add.options(timeout=100)()
    time.sleep(30)
    tally.stop()
    assert create().add() == 2


@pytest.mark.slow
def test_an_actor_that_was_restored_on_one_node_spreads(world):
    create(storage_path=world.disk.path)
    restart_cluster(world)
    tally = rayrdma.get_actor("tally", storage_path=world.disk.path)
    add_two_nodes(world)
    results = add_until_spread(tally)
    assert results == [*range(2, 2 + len(results))]


@pytest.mark.slow
@pytest.mark.parametrize("step", ["record_spread", "open_to_other_nodes", "_reserve_new_nodes"])
def test_spreading_continues_after_the_manager_is_killed(world, step):
    owner = {"record_spread": manager_actor, "open_to_other_nodes": LogDirectory}.get(step, placement.MemoryPlacement)
    original, victims = getattr(owner, step), []

    def run_and_die(*args):
        result = original(*args)
        if not victims:
            victims.append(world.kernel.process)
            world.kernel.kill(world.kernel.process)
        return result

    world.linker.patch(owner, step, run_and_die)
    tally = create()
    add_two_nodes(world)
    results = add_until_spread(tally)
    assert (len(victims), results) == (1, [*range(2, 2 + len(results))])


@pytest.mark.slow
def test_an_actor_keeps_its_log_if_both_new_nodes_are_lost_while_it_spreads(world):
    reserve, tally, nodes = placement.MemoryPlacement._reserve_new_nodes, create(), []

    def reserve_and_lose(*args):
        accepted = reserve(*args)
        while nodes:
            world.lose_node(nodes.pop())
        return accepted

    world.linker.patch(placement.MemoryPlacement, "_reserve_new_nodes", reserve_and_lose)
    nodes += add_two_nodes(world)
    time.sleep(2 * SPREAD_S)
    assert tally.add() == 2
    assert any("the nodes to which it was spreading were lost" in each.cause for each in tally.status().failures)


def test_an_actor_with_too_many_replicas_stays_healthy_and_says_why_it_stays(world):
    tally = create(replicas=7)
    add_two_nodes(world)
    time.sleep(SPREAD_S / 2)
    assert (status := tally.status()).whole
    assert ["it has 7 replicas there, and could keep only 5" in each.cause for each in status.failures] == [True]


class Sleeper(Tally):
    async def nap(self, seconds):
        await asyncio.sleep(seconds)
        return "awake"


@pytest.mark.slow
def test_a_handle_from_before_the_spread_outlives_the_directory_on_its_node(world):
    sleeper = rayrdma.replicated(Sleeper).remote()
    assert ray.get(sleeper.nap.remote(0.1)) == "awake"
    add_two_nodes(world)
    add_until_spread(sleeper)
    nap = sleeper.nap.remote(20)
    time.sleep(1)
    world.host.wipe(world.kernel.nodes[0])
    assert ray.get(nap, timeout=100) == "awake"


@pytest.mark.slow
def test_a_waiting_caller_and_a_watch_continue(world):
    queue, tally, seen = rayrdma.Queue(), create(), []
    tally.get.on_change(seen.append)
    waiting = in_client(world, lambda queue: queue.get(), queue)
    add_two_nodes(world)
    time.sleep(SPREAD_S / 2)
    assert len(queue._actor.status().machines) == 3
    queue.put("job")
    tally.add()
    assert waiting.result() == "job"
    time.sleep(2)
    assert seen[-1] == 2


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{"machines": 1}, {"replicas": 1}, {"memories": 1}])
def test_an_actor_stays_if_its_options_say_so(world, options):
    tally = create(**options)
    add_two_nodes(world)
    time.sleep(SPREAD_S)
    assert (len(tally.status().machines), tally.add()) == (1, 2)


def test_an_actor_stays_if_the_new_nodes_do_not_see_its_storage(world, caplog):
    world.linker.patch(spreading, "is_storage_visible", never_visible)
    tally = create(storage_path=world.disk.path)
    add_two_nodes(world)
    time.sleep(SPREAD_S)
    assert (len(tally.status().machines), tally.add()) == (1, 2)
    assert caplog.text.count("stays on one node, because the other nodes do not see") == 1


def never_visible(storage):
    return False


@pytest.mark.world(nodes=5)
def test_nodes_with_gpus_are_used_last(world):
    nodes = placement.choose_nodes("a", 5, 5)
    world.linker.patch(placement, "nodes_with_gpus", lambda: {nodes[0], nodes[2]})
    assert (
        {*placement.choose_nodes("a", 3, None)}
        == {*placement.choose_nodes("a", 3, 3)}
        == {nodes[1], nodes[3], nodes[4]}
    )
    assert len({*placement.choose_nodes("a", 5, 4)} & {nodes[0], nodes[2]}) == 1


@pytest.fixture
def groups(monkeypatch):
    groups = []
    nodes = [{"NodeID": "head", "Resources": {}}, {"NodeID": "worker", "Resources": {"CPU": 2}}]
    monkeypatch.setattr(autoscaler, "has_autoscaler", lambda: True)
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    monkeypatch.setattr(ray.util, "placement_group", lambda *args, **options: groups.append((*args, options)) or args)
    monkeypatch.setattr(ray.util, "remove_placement_group", lambda group: groups.pop())
    monkeypatch.setattr(ray.util, "placement_group_table", lambda group: {"state": "PENDING"})
    return groups


def test_a_request_is_made_once_and_withdrawn_when_the_nodes_are_there(groups):
    request = autoscaler.NodeRequest(ANY)
    for _ in range(2):
        request.update(3, ["worker"])
    assert groups == [([{"CPU": 0.001}] * 3, "STRICT_SPREAD", {})]
    request.update(3, ["worker", "head"])
    assert groups == [([{"CPU": 0.001}] * 2, "STRICT_SPREAD", {})]
    request.update(3, ["worker", "head", "new"])
    assert not groups


def test_a_fulfilled_request_reserves_nothing_even_if_the_actor_cannot_use_the_nodes(groups, monkeypatch):
    monkeypatch.setattr(ray.util, "placement_group_table", lambda group: {"state": "CREATED"})
    request, counts = autoscaler.NodeRequest(ANY), []
    for _ in range(3):
        request.update(3, ["worker"])
        counts.append(len(groups))
    assert counts == [1, 0, 0]


def test_a_request_names_the_resources_and_labels_of_the_actor(groups):
    autoscaler.NodeRequest(Needs({"disk": 1}, {"zone": "a"})).update(2, ["worker"])
    bundle = {"CPU": 0.001, "disk": 0.001}
    assert groups == [([bundle] * 2, "STRICT_SPREAD", {"bundle_label_selector": [{"zone": "a"}] * 2})]


class Unrepeatable(Tally):
    async def slow_difference(self):
        """Block snapshots, and so delay the repair of the followers."""
        before = self.count
        await asyncio.sleep(60)
        return self.count - before

    def note_pid(self):
        self.count += SOURCES["undeclared"]()
        return self.count


@pytest.mark.slow
@pytest.mark.usefixtures("without_frames")
def test_an_actor_does_not_spread_while_only_its_leader_has_the_right_state(world):
    world.linker.patch(manager_actor, "SPREAD_CHECK_INTERVAL_S", 0.5)
    tally = rayrdma.replicated(Unrepeatable).remote()
    blocker = tally.slow_difference.remote()
    count = tally.note_pid()
    time.sleep(0.3)
    assert not tally.status().whole
    add_two_nodes(world)
    time.sleep(SPREAD_S)
    assert (len(tally.status().machines), tally.get()) == (3, count)
    with pytest.raises(rayrdma.CallCancelled):
        ray.get(blocker)


def test_an_unhealthy_actor_withdraws_its_request_once_the_nodes_are_there(world):
    requests = []
    world.linker.patch(autoscaler.NodeRequest, "update", lambda _, *request: requests.append(request))
    tally = create()
    world.linker.patch(manager_actor.ActorManager, "status", lambda _: Mock(whole=False))
    add_two_nodes(world)
    time.sleep(SPREAD_S / 2)
    wanted, present = requests[-1]
    assert (wanted, len(present), tally.add()) == (3, 3, 2)


def test_a_replica_that_has_missed_two_moves_of_its_log_says_so():
    """It has connections to its own set of memories and to the next, 0 to 5."""
    replica = Mock()
    replica.process.memories, replica.state.sessions.memories.memories = range(6), (6, 7, 8)
    with pytest.raises(rayrdma.EnvironmentProblem, match="has moved twice"):
        Replica.run(replica).send(None)
