"""A name refers to one actor, even if that actor is lost, restored or moved between two steps of a caller."""

import threading
import time

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.refs.pooled_ref import PoolRef
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.pools.pool_machine import FINISH_MOVE, START_MOVE
from rayrdma.framework.directory import create, lookup, pool_registry, recovery
from rayrdma.framework.hosting import creation, manager_actor
from rayrdma.framework.node.errors import MajorityLost
from rayrdma.framework.services import member_move, pool_controller
from rayrdma.framework.storage.journal import Moved
from rayrdma.system.ray_support.nodes import NAMESPACE, actor_names
from tests.simulated import in_client, restart_cluster
from tests.tally import Tally


@pytest.fixture
def stored(world):
    """Return a function that creates a stored actor, and counts one call."""

    def create_tally(name="tally", **options):
        tally = Tally.options(name=name, storage_path=world.disk.path, **options).remote()
        assert tally.add() == 1
        return tally

    return create_tally


def before(world, owner, name, action, when=lambda *args: True):
    """Run an action before the first matching call of a function, in the process that makes the call."""
    original, actions = getattr(owner, name), [action]

    def delayed(*args, **kwargs):
        if actions and when(*args):
            actions.pop()()
        return original(*args, **kwargs)

    world.linker.patch(owner, name, delayed)


def get(path, take_over=False):
    return rayrdma.get_actor("tally", storage_path=path, take_over=take_over)


def start_move(tally):
    with pytest.raises(NotHere):
        tally._info.pool.call(START_MOVE, tally._info.spec.origin, "a test")


def wait_for(condition, interval_s=0.05):
    for _ in range(1200):
        if condition():
            return
        time.sleep(interval_s)
    pytest.fail("the condition never held")


def lose_everything(world):
    world.host.wipe(world.kernel.nodes[0])
    wait_for(lambda: not actor_names())


@pytest.mark.sampled
@pytest.mark.parametrize("first", [None, "pool"])
@pytest.mark.parametrize("second", [None, "pool"])
@pytest.mark.parametrize("lose", [lose_everything, restart_cluster])
def test_a_stored_actor_keeps_its_name_while_it_is_not_running(world, stored, first, second, lose):
    tally = stored(pool=first)
    lose(world)
    again = Tally.options(name="tally", storage_path=world.disk.path, pool=second)
    if first is None:  # a program that is started again gets its stand-alone actor back without get_if_exists
        assert again.remote().add() == 2
    with pytest.raises(ValueError, match="there is a replicated actor 'tally' already"):
        again.remote()
    assert rayrdma.get_actor("tally").add() == (3 if first is None else 2)
    tally.stop(delete=True)
    stored(pool=second)


def test_a_name_that_becomes_free_during_a_creation_is_not_taken_twice(world):
    def replace_with_a_pooled_actor():
        first.stop(delete=True)
        assert Tally.options(name="tally", pool="pool").remote().add() == 1

    first, list_names = Tally.options(name="tally").remote(), create.actor_names

    def list_names_and_pause():
        world.linker.patch(create, "actor_names", list_names)
        names = list_names()
        replace_with_a_pooled_actor()
        return names

    world.linker.patch(create, "actor_names", list_names_and_pause)
    assert Tally.options(name="tally", get_if_exists=True).remote().add() == 2


def test_a_pool_that_another_thread_restores_during_a_creation_is_searched(world, stored):
    tally, find_in = stored(pool="pool"), pool_registry._find_in

    def miss_the_pool(*args):
        world.linker.patch(pool_registry, "_find_in", find_in)
        lose_everything(world)
        found = find_in(*args)
        assert tally.add() == 2
        return found

    time.sleep(3)
    world.linker.patch(pool_registry, "_find_in", miss_the_pool)
    with pytest.raises(ValueError, match="already"):
        stored(pool="another")


@pytest.mark.slow
@pytest.mark.parametrize("creates", [False, True], ids=["lookup", "creation"])
def test_an_actor_that_leaves_its_pool_during_a_search_of_the_storage_is_found(world, stored, creates):
    start_move(stored(pool="pool"))
    restart_cluster(world)
    before(world, lookup, "find_in_pool", lambda: time.sleep(4))
    options = Tally.options(name="tally", pool="another", storage_path=world.disk.path, get_if_exists=True)
    assert (options.remote() if creates else get(world.disk.path)).add() == 2


def test_every_caller_gets_the_reason_for_a_refused_restore(world, stored):
    def clean_up_as_the_first_caller():
        ray.kill(ray.get_actor("tally", namespace=NAMESPACE))

    def start_first_caller():
        first.append(in_client(world, get, world.disk.path))
        wait_for(lambda: "tally" in actor_names(), 0.002)  # a refused actor has its name only briefly
        before(world, creation, "GatewaySelector", clean_up_as_the_first_caller, lambda *_: is_driver())

    def is_driver():
        return world.kernel.process is world.kernel.main.process

    stored()
    restart_cluster(world)
    world.disk.full, first = True, []
    before(world, lookup, "create_actor", start_first_caller)
    for result in (lambda: get(world.disk.path), lambda: first[0].result()):
        with pytest.raises(rayrdma.EnvironmentProblem, match="No space left"):
            result()


def test_a_transaction_follows_two_restores_of_its_pool(world, stored):
    left, right = stored("left", pool="pool"), stored("right", pool="pool")
    lose_everything(world)
    time.sleep(3)
    before(world, CallRouter, "locate", lambda: lose_everything(world), lambda router, *_: router is right._router)
    assert rayrdma.transaction((left.add,), (right.add,)) == [2, 2]


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_a_slow_caller_replaces_a_lost_pool_but_not_its_successor(world):
    def replace_the_pool():
        newer.append(in_client(world, lambda: pooled.options(name="newer").remote()).result())

    pooled, newer = Tally.options(pool="pool"), []
    pooled.remote().add()
    for node in world.kernel.nodes[1:]:
        world.lose_node(node)
    time.sleep(90)
    before(world, create, "prepare_retry", replace_the_pool)
    assert pooled.remote().add() == 1
    assert newer[0].add() == 1


@pytest.mark.slow
@pytest.mark.parametrize("pool_is_taken", [True, False], ids=["with its pool", "by itself"])
def test_a_takeover_includes_an_actor_that_is_leaving_its_pool(world, stored, pool_is_taken):
    def take_over(path):
        rayrdma.get_actor("other", storage_path=path, take_over=pool_is_taken)
        return get(path, take_over=not pool_is_taken).add()

    tally, stuck = stored(pool="pool"), threading.Event()
    stored("other", pool="pool")
    before(world, PoolRef, "call", lambda: (stuck.set(), time.sleep(600)), lambda _, method, *a: method == FINISH_MOVE)
    start_move(tally)
    assert stuck.wait(30)
    if not pool_is_taken:
        for name in sorted(name for name in actor_names() if name.startswith("rayrdma.pool.")):
            ray.kill(ray.get_actor(name, namespace=NAMESPACE))
    world.start_another_cluster([node := world.kernel.add_node()])
    assert in_client(world, take_over, world.disk.path, node=node).result() == 2


def test_a_slow_move_does_not_delete_an_actor_that_was_lost_after_moving(world, stored):
    def finish_the_move_and_lose_the_actor():
        moved = get(world.disk.path)
        assert moved.add() == 2
        moved._info.log_directory().remove()
        wait_for(lambda: "tally" not in actor_names())
        time.sleep(3)  # the pool forgets the actor

    def is_joiner_finishing(_, method, *args):
        return method == FINISH_MOVE and world.kernel.process is world.kernel.main.process

    tally, _ = stored(pool="pool"), stored("other", pool="pool")
    before(world, pool_controller.PoolController, "_move_next", lambda: wait_for(lambda: "tally" in actor_names()))
    before(world, PoolRef, "call", finish_the_move_and_lose_the_actor, is_joiner_finishing)
    member_move.move_out(lookup.DIRECTORY, tally._info.pool, tally._info.spec.origin, "a test")
    assert get(world.disk.path).add() == 3


@pytest.mark.sampled
@pytest.mark.parametrize("step", ["convert_to_stand_alone", "create_actor"])
def test_a_slow_move_does_not_revive_an_actor_that_was_stopped_after_moving(world, stored, step):
    def is_joiner(*args):
        return world.kernel.process is world.kernel.main.process

    tally, _ = stored(pool="pool"), stored("other", pool="pool")
    before(world, member_move, step, lambda: tally._info.follow().stop(), is_joiner)
    member_move.move_out(lookup.DIRECTORY, tally._info.pool, tally._info.spec.origin, "a test")
    assert "tally" not in actor_names()
    with pytest.raises(ValueError, match="tally"):
        get(world.disk.path)


def test_callers_do_not_notice_that_the_subprocess_of_a_move_is_killed(world, stored):
    def subprocesses():
        return [process for process in world.kernel.processes.values() if process.name == "subprocess"]

    start_move(tally := stored(pool="pool"))
    wait_for(subprocesses)
    world.kernel.kill(*subprocesses())
    assert tally.add() == 2


@pytest.mark.world(nodes=3)
def test_a_handle_of_a_lost_actor_learns_that_it_was_stopped_since(world, stored):
    stored()
    tally = get(world.disk.path)
    tally._info.log_directory().mark_majority_lost()
    with pytest.raises(MajorityLost) as lost:
        tally._info.follow()
    ray.get(tally._info.gateways.manager.stop.remote())
    ray.kill(tally._info.gateways.manager)
    with pytest.raises(ray.exceptions.ActorDiedError, match="'tally' was stopped"):
        recovery.resolve(tally._info, lost.value)


@pytest.mark.slow
def test_a_move_after_a_takeover_outlasts_a_claim_by_the_previous_owner(world, stored):
    def take_over(path):
        before(world, manager_actor, "write_first_heartbeat", lose_the_claim, lambda spec: not spec.is_pool)
        start_move(tally := get(path, take_over=True))
        return tally.add()

    def lose_the_claim():
        raise Moved

    stored(pool="pool")
    world.start_another_cluster([node := world.kernel.add_node()])
    assert in_client(world, take_over, world.disk.path, node=node).result() == 2


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_an_actor_does_not_expire_while_its_creator_waits_for_a_silent_node(world):
    before(world, creation, "_check_no_firewall", lambda: world.network.partition(world.kernel.nodes[2:]))
    tally = Tally.options(name="tally", ttl=2).remote()
    world.network.heal()
    assert tally.add() == 1
    wait_for(lambda: "tally" not in actor_names())


def test_a_lookup_restores_an_actor_that_is_lost_while_its_manager_restarts(world, stored):
    def kill_all():
        for process in world.ray.actor_processes().values():
            world.kernel.kill(process)

    stored()
    before(world, manager_actor.ActorManager, "_create_memories", lambda: world.host.wipe(world.kernel.nodes[0]))
    kill_all()
    assert get(world.disk.path).add() == 2
