"""A fault during the creation of an actor leaves either a working actor or nothing."""

import time
from functools import partial

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.refs.ray_actors import stop_helper_actors
from rayrdma.framework.core.consensus.log_clock import SAVED_OFFSET_TOLERANCE_NS
from rayrdma.framework.hosting import creation
from rayrdma.framework.hosting.manager_actor import ActorManager
from rayrdma.framework.hosting.memory_actor import LogMemoryHost
from rayrdma.framework.replica import clock
from rayrdma.system.ray_support.nodes import NAMESPACE, addresses
from tests.simulated import in_client, restart_cluster
from tests.tally import Tally

pytestmark = pytest.mark.world(nodes=3)
STEPS = [(ActorManager, "_open_storage"), (LogMemoryHost, "where"), (LogMemoryHost, "take"), (LogMemoryHost, "settle")]
at_each_step = pytest.mark.parametrize("step", STEPS, ids=[method for _, method in STEPS])
stored_or_not = pytest.mark.parametrize("stored", [False, True], ids=["unstored", "stored"])


def inject(world, step, fault):
    """Cause a fault when a process first reaches a method."""
    cls, method = step
    original, faults = getattr(cls, method), [fault]

    def faulty(*args):
        if faults:
            faults.pop()()
        return original(*args)

    world.linker.patch(cls, method, faulty)


def becomes_healthy(actor):
    for _ in range(120):
        if (status := actor.status()).whole and not status.failures:
            return True
        time.sleep(1)
    return False


@pytest.mark.sampled
@at_each_step
@stored_or_not
@pytest.mark.parametrize("lost", [[1], [1, 2]], ids=["manager", "manager and another"])
def test_a_pool_whose_creator_is_lost_with_its_node_blocks_no_name(world, step, stored, lost):
    nodes, storage = world.kernel.nodes, world.disk.path if stored else None
    pooled = Tally.options(pool="pool", storage_path=storage)
    inject(world, step, lambda: world.kernel.call_later(0, lambda: [world.lose_node(nodes[each]) for each in lost]))
    world.start_client(nodes[1], "creator", pooled.options(name="first").remote)
    while len(addresses()) > len(nodes) - len(lost):
        time.sleep(1)
    time.sleep(15)
    world.add_node(), world.add_node()
    with pytest.raises(ValueError, match="there is no replicated actor 'other'"):
        rayrdma.get_actor("other")
    assert pooled.options(name="second").remote().add() == 1


@pytest.mark.sampled
@at_each_step
@stored_or_not
def test_a_creation_survives_the_death_of_its_manager(world, step, stored):
    inject(world, step, lambda: world.kernel.kill(world.ray.actor_processes()["tally"]))
    tally = Tally.options(name="tally", storage_path=world.disk.path if stored else None).remote()
    assert tally.add() == 1
    assert becomes_healthy(tally)


def test_a_manager_cleans_up_if_its_creator_and_another_node_are_gone(world):
    creator = world.start_client(world.kernel.nodes[0], "creator", Tally.options(name="tally").remote)
    inject(world, STEPS[1], lambda: (world.kernel.kill(creator), world.lose_node(world.kernel.nodes[2])))
    time.sleep(90)
    assert not world.ray.actor_processes()
    assert not world.host.list_shared_memory()


def test_a_creation_that_loses_a_node_can_be_repeated_at_once(clean_world):
    inject(clean_world, STEPS[0], partial(clean_world.lose_node, clean_world.kernel.nodes[2]))
    with pytest.raises(rayrdma.EnvironmentProblem, match=r"^node \S+ was lost while 'tally' was being created; try"):
        Tally.options(name="tally").remote()
    tally = Tally.options(name="tally").remote()
    assert tally.add() == 1
    tally.stop(delete=True)


@pytest.mark.parametrize("node", [0, 1])
def test_a_full_node_is_named_in_one_line(clean_world, node):
    clean_world.host.fill_shared_memory(clean_world.kernel.nodes[node])
    with pytest.raises(
        rayrdma.EnvironmentProblem, match=rf"^'tally' has no room: /dev/shm is full on node-{node}; .*\Z"
    ):
        Tally.options(name="tally").remote()


@pytest.mark.parametrize("step", STEPS[2:], ids=["take", "settle"])
def test_a_node_that_fills_up_during_the_creation_is_reported_in_one_line(clean_world, step):
    inject(clean_world, step, partial(clean_world.host.fill_shared_memory, clean_world.kernel.nodes[1]))
    with pytest.raises(rayrdma.EnvironmentProblem, match=r"^'tally' has no room.* on node-1\b.*\Z"):
        Tally.options(name="tally").remote()


@pytest.mark.slow
def test_a_log_time_that_could_not_be_saved_is_saved_later(world):
    def fill_for_a_second():
        world.host.fill_shared_memory(node := world.kernel.process.node)
        world.kernel.call_later(1, partial(world.host.fill_shared_memory, node, False))

    inject(world, (clock, "_write_offset"), fill_for_a_second)
    tally = Tally.remote()
    tally.add()
    time.sleep(5)
    assert not tally.status().failures


@pytest.mark.world(nodes=1)
def test_a_log_time_that_changes_while_it_cannot_be_saved_is_retried_with_its_latest_value(world):
    def record(path, offset_ns):
        delay = write_offset(path, offset_ns)
        written.append(offset_ns)
        return delay

    tally, node, write_offset, written = Tally.remote(), world.kernel.nodes[0], clock._write_offset, []
    assert becomes_healthy(tally)
    world.linker.patch(clock, "_write_offset", record)
    world.host.fill_shared_memory(node)
    node.wall_offset_ns -= 10**9  # log time takes ten seconds to follow, and each step has to be saved
    for _ in range(24):
        tally.get()
        time.sleep(0.5)
    world.host.fill_shared_memory(node, False)
    time.sleep(3)
    assert len(written) == 3, "one retry per replica"
    assert max(written) - min(written) <= 2 * SAVED_OFFSET_TOLERANCE_NS


@pytest.mark.slow
def test_a_full_node_is_skipped_as_a_replacement(world):
    tally = Tally.remote()
    world.host.fill_shared_memory(world.add_node())
    world.add_node()
    world.lose_node(world.kernel.nodes[2])
    assert becomes_healthy(tally)


def test_a_single_node_creation_survives_the_death_of_its_manager(world):
    inject(world, STEPS[0], lambda: world.kernel.kill(world.ray.actor_processes()["tally"]))
    assert rayrdma.replicated(machines=1)(Tally.__wrapped__).options(name="tally").remote().add() == 1


@pytest.mark.slow
@stored_or_not
@pytest.mark.parametrize("victim", ["manager", "node"])
def test_callers_do_not_notice_a_crash_during_a_move_out_of_a_pool(world, stored, victim):
    def crash():
        time.sleep(2)  # both the joining process and the pool's controller now wait for the new manager
        if victim == "manager":
            world.kernel.kill(world.ray.actor_processes()["tally"])
        else:
            world.lose_node(world.kernel.nodes[2])

    tally = Tally.options(name="tally", pool="pool", storage_path=world.disk.path if stored else None).remote()
    inject(world, STEPS[0], crash)
    joiner = in_client(world, lambda: rayrdma.get_actor("tally").join().add())
    time.sleep(1)
    assert sorted([tally.add(), joiner.result()]) == [1, 2]


def test_a_late_cleanup_after_a_failed_restore_leaves_the_next_restore_alone(world):
    def restore():
        rayrdma.init(world.disk.path)
        return rayrdma.get_actor("tally")

    def clean_up_late(*args):
        world.disk.full = False
        ray.kill(ray.get_actor("tally", namespace=NAMESPACE))  # as another caller does who got the same refusal
        time.sleep(1)
        restored.append(restore())
        assert becomes_healthy(restored[0])
        before = world.ray.actor_processes()
        stop_helper_actors(*args)
        assert world.ray.actor_processes() == before

    Tally.options(name="tally", storage_path=world.disk.path).remote().add()
    restart_cluster(world)
    world.disk.full, restored = True, []
    world.linker.patch(creation, "stop_helper_actors", clean_up_late)
    with pytest.raises(rayrdma.EnvironmentProblem, match="No space left"):
        restore()
    assert restored[0].add() == 2


def test_a_refused_creation_leaves_nothing_behind_if_its_creator_is_gone(clean_world):
    nodes = clean_world.kernel.nodes
    clean_world.host.fill_shared_memory(nodes[1])
    creator = clean_world.start_client(nodes[0], "creator", Tally.options(name="tally").remote)
    inject(clean_world, (ActorManager, "_check_lookup"), partial(clean_world.kernel.kill, creator))
    time.sleep(30)
    assert not clean_world.ray.actor_processes()


@pytest.mark.sampled
@stored_or_not
@pytest.mark.parametrize("machines", [1, 3])
def test_a_new_actor_does_not_adopt_the_ray_actors_of_its_predecessor(world, stored, machines):
    cls = rayrdma.replicated(machines=machines)(Tally.__wrapped__)
    named = cls.options(name="tally", storage_path=world.disk.path if stored else None)
    assert named.remote().add() == 1
    before = set(world.ray.actor_processes().values())
    ray.kill(ray.get_actor("tally", namespace=NAMESPACE))
    time.sleep(1)
    if not stored:
        rayrdma.stop_actor("tally")
    tally = named.remote()
    assert tally.add() == 1 + stored
    assert becomes_healthy(tally)
    assert before.isdisjoint(world.ray.actor_processes().values())
