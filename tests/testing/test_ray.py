"""The simulated Ray keeps the semantics of the real one, and keeps the user's code away from the real one."""

import asyncio
import pickle
import threading
import time
from contextlib import contextmanager
from functools import partial

import pytest
import ray
from ray.exceptions import (
    ActorDiedError,
    ActorUnavailableError,
    ActorUnschedulableError,
    GetTimeoutError,
    RayTaskError,
    TaskCancelledError,
)
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import rayrdma
from rayrdma.framework.code import ray_guard
from rayrdma.framework.directory import name_lock
from rayrdma.model.errors import UsageError
from rayrdma.system.ray_support import head, nodes
from rayrdma.testing.world.ray_cluster import NODE_TIMEOUT_S, SimulatedRay
from rayrdma.testing.world.ray_control_store import HEAD_TIMEOUT_S
from rayrdma.testing.world.ray_handles import SimulatedActorClass
from rayrdma.testing.world.world import World

DECLARED_DEAD_S = NODE_TIMEOUT_S[1] + 3


class Plain:
    """A plain Ray actor."""

    def __init__(self, broken=False):
        if broken:
            raise KeyError("broken")
        self.seen = []

    def add(self, item):
        self.seen.append(item)
        return self.seen

    def where(self):
        return nodes.this_node_id(), nodes.was_restarted()

    def sleep(self, seconds):
        time.sleep(seconds)
        return nodes.was_restarted()

    @ray.method(concurrency_group="pair")
    def sleep_in_pair(self, seconds):
        time.sleep(seconds)

    def fail(self):
        raise KeyError("missing")

    @ray.method(retry_exceptions=[KeyError], max_task_retries=2)
    def fail_until(self, attempts):
        if len(self.add(None)) < attempts:
            raise KeyError("again")


@rayrdma.replicated
class Counter:
    def __init__(self):
        self.value = 0

    def add(self, amount=1):
        self.value += amount
        return self.value

    def call_ray(self):
        return ray.get(ray.put(1))


@contextmanager
def simulated(node_count=1, seed=0):
    with World(seed, node_count) as world:
        yield world
        assert not world.kernel.crashes


def start(world, *args, name="plain", node=None, soft=False, **options):
    """Create a `Plain` actor, optionally on the node with this index."""
    options |= {"name": name, "namespace": nodes.NAMESPACE, "lifetime": "detached", "concurrency_groups": {"pair": 2}}
    if node is not None:
        options["scheduling_strategy"] = NodeAffinitySchedulingStrategy(list(nodes.addresses())[node], soft=soft)
    return SimulatedActorClass(world.kernel, Plain, options).remote(*args)


def test_calls_keep_their_order_and_copy_their_values():
    with simulated() as world:
        actor, item = start(world), []
        first = actor.add.remote(item)
        item.append("too late")
        assert ray.get([actor.add.remote(number) for number in range(200)])[-1] == [[], *range(200)]
        assert ray.get(first) == [[]]
        assert ray.get(first) is not ray.get(first)


def test_calls_overtake_each_other_if_the_actor_allows_it():
    with simulated() as world:
        actor = start(world, allow_out_of_order_execution=True)
        seen = max(ray.get([actor.add.remote(number) for number in range(500)]), key=len)
        assert seen != sorted(seen) == list(range(500))


def test_only_top_level_references_are_resolved():
    with simulated() as world:
        actor, other = start(world), start(world, name="other")
        slow = other.sleep.remote(5)
        assert ray.get(actor.add.remote(item=slow)) == [False]
        assert ray.get(actor.add.remote([slow, other]))[-1] == [slow, other]
        assert pickle.loads(pickle.dumps(slow)) == slow
        with pytest.raises(KeyError, match="missing"):
            ray.get(actor.add.remote(other.fail.remote()))


def test_an_exception_is_both_a_task_error_and_its_cause():
    with simulated() as world:
        actor = start(world)
        with pytest.raises(RayTaskError) as caught:
            ray.get(actor.fail.remote())
        assert isinstance(caught.value, KeyError)
        assert type(caught.value.cause) is KeyError
        with pytest.raises(KeyError, match="again"):
            ray.get(actor.fail_until.remote(4))
        ray.get(actor.fail_until.remote(6))
        assert len(ray.get(actor.add.remote(None))) == 7


def test_waiting_timeouts_and_concurrency_groups():
    with simulated() as world:
        actor = start(world)
        calls = [actor.sleep_in_pair.remote(10) for _ in range(3)]
        assert ray.get(actor.add.remote(1), timeout=1) == [1]
        with pytest.raises(GetTimeoutError):
            ray.get(calls, timeout=1)
        assert ray.wait(calls, num_returns=3, timeout=12) == (calls[:2], calls[2:])
        assert ray.wait(calls) == (calls[:1], calls[1:])
        assert calls[2].future().result() is None

        async def main():
            return await actor.add.remote(2)

        assert asyncio.run(main()) == [1, 2]


def test_cancelling_stops_a_queued_call_but_not_a_running_one():
    with simulated() as world:
        actor = start(world)
        running, queued = actor.sleep.remote(10), actor.add.remote("cancelled")
        time.sleep(1)
        ray.cancel(running)
        ray.cancel(queued)
        with pytest.raises(TaskCancelledError):
            ray.get(queued)
        assert ray.get(running) is False
        assert ray.get(actor.add.remote(1)) == [1]


def test_a_name_is_taken_until_its_actor_is_dead():
    with simulated() as world:
        actor = start(world, max_restarts=-1)
        assert start(world, get_if_exists=True) == actor == nodes.actors_of("plain", "")["plain"]
        with pytest.raises(ValueError, match="already taken"):
            start(world)
        nodes.ray.kill(actor)
        with pytest.raises(ActorDiedError):
            ray.get(actor.add.remote(1))
        assert not nodes.actor_names()
        broken = start(world, True, max_restarts=-1)
        with pytest.raises(ActorDiedError, match="broken") as caught:
            ray.get(broken.add.remote(1))
        assert caught.value.actor_init_failed


def test_a_restart_retries_only_the_calls_that_allow_it():
    with simulated() as world:
        actor = start(world, max_restarts=1, max_task_retries=-1)
        retried, once = actor.sleep.remote(10), actor.add.options(max_task_retries=0).remote(1)
        time.sleep(1)
        world.kernel.kill(world.ray.actor_processes()["plain"])
        with pytest.raises(ActorUnavailableError):
            ray.get(once)
        assert ray.get(retried) is True
        world.kernel.kill(world.ray.actor_processes()["plain"])
        with pytest.raises(ActorDiedError):
            ray.get(actor.add.remote(1))


def test_only_an_actor_with_a_soft_affinity_survives_its_node():
    with simulated(3) as world:
        ids, options = list(nodes.addresses()), {"node": 1, "max_restarts": -1, "max_task_retries": -1}
        hard, soft = start(world, name="hard", **options), start(world, name="soft", soft=True, **options)
        assert ray.get([hard.where.remote(), soft.where.remote()]) == [(ids[1], False)] * 2
        world.ray.drain(world.kernel.nodes[0])
        world.lose_node(world.kernel.nodes[1])
        assert nodes.first_nodes() == (ids[2],)  # the probe of the node's port fails before the head notices
        assert ids[1] in nodes.addresses()
        assert ray.get(soft.where.remote()) == (ids[2], True)
        with pytest.raises(ActorUnschedulableError):
            ray.get(hard.where.remote())
        assert list(nodes.addresses()) == [ids[0], ids[2]]


def test_a_short_partition_delays_calls_and_a_long_one_expels_the_node():
    with simulated(2) as world:
        actor, node = start(world, node=1), world.kernel.nodes[1]
        ray.get(actor.add.remote(0))
        process = world.ray.actor_processes()["plain"]
        world.network.partition([node])
        calls = [actor.add.remote(number) for number in (1, 2)]
        assert not ray.wait(calls, timeout=3)[0]
        world.network.heal()
        assert ray.get(calls)[-1] == [0, 1, 2]

        world.network.partition([node])
        with pytest.raises(ActorDiedError):
            ray.get(actor.add.remote(3), timeout=DECLARED_DEAD_S)
        assert process.alive
        world.network.heal()
        time.sleep(3)
        assert not process.alive
        assert len(nodes.addresses()) == 1
        world.ray.node_joined(node)
        assert len(nodes.addresses()) == 2


def test_all_actors_exit_after_the_head_is_lost():
    with simulated(2) as world:
        call = start(world, node=1).sleep.remote(1000)
        time.sleep(1)
        world.kernel.kill(next(each for each in world.kernel.processes.values() if each.name == "gcs_server"))
        with pytest.raises(head.HeadLost):
            head.get(call)
        assert world.ray.actor_processes()
        time.sleep(HEAD_TIMEOUT_S)
        assert not world.ray.actor_processes()


def test_a_head_that_returns_restarts_the_actors_that_have_died_meanwhile():
    with simulated(2) as world:
        actor = start(world, node=1, max_restarts=1, max_task_retries=1)
        time.sleep(1)
        world.ray.stop_head()
        assert not head.head().is_reachable()
        assert ray.get(actor.add.remote(1)) == [1]
        world.kernel.kill(world.ray.actor_processes()["plain"])
        time.sleep(DECLARED_DEAD_S)
        assert not world.ray.actor_processes()
        world.ray.restart_head()
        assert ray.get(actor.add.remote(2)) == [2]
        assert len(nodes.addresses()) == 2


def test_a_new_cluster_is_empty_and_has_a_new_connection():
    with simulated() as world:
        call, before = start(world).sleep.remote(10), nodes.connection()
        assert name_lock._put_if_absent(b"key", b"1")
        assert not name_lock._put_if_absent(b"key", b"2")
        assert name_lock._get(b"key") == b"1"
        world.lose_power()
        assert nodes.connection() is None
        with pytest.raises(ActorDiedError):
            ray.get(call)
        world.start_cluster()
        assert nodes.connection() not in (None, before)
        assert not nodes.actor_names()
        assert name_lock._get(b"key") is None


def test_two_clusters_share_a_kernel_but_nothing_else():
    with simulated() as world:
        kernel, seen = world.kernel, []
        start(world, name="first")
        second, node = SimulatedRay(kernel, world.network), kernel.add_node()
        second.start([node])
        second.connect(driver := kernel.spawn_process(node, "second driver"))
        kernel.spawn(driver, lambda: seen.extend((start(world, name="second"), nodes.actor_names())), "main")
        time.sleep(1)
        assert seen[1] == {"second"}
        assert nodes.actor_names() == {"first"}
        assert second.actor_processes()["second"].node is node


@pytest.mark.sampled
@pytest.mark.parametrize("node_count", [1, 3])
def test_a_replicated_actor_survives_its_manager_and_replays_exactly(node_count):
    def run():
        with simulated(node_count, seed=7) as world:
            counter = Counter.options(name="counter").remote()
            assert counter.add() == 1
            calls = [counter.add.remote() for _ in range(20)]
            world.kernel.kill(world.ray.actor_processes()["counter"])
            assert ray.get(calls) == list(range(2, 22))
            assert ray.get(counter.add.remote(ray.put(10))) == 31
            return world.kernel.digest

    assert run() == run()


@pytest.mark.parametrize(
    "use",
    [
        lambda: ray.init(),
        lambda: ray.nodes(),
        partial(ray.put, 1),  # the real function, as after `from ray import put`
    ],
)
def test_the_real_ray_is_refused_in_one_line(use):
    with simulated(), pytest.raises(UsageError, match=r"^.* in a simulated cluster; .*$"):
        use()
    assert not ray.is_initialized()


def test_the_real_ray_is_left_as_it_was():
    def real_state():
        installed = ray_guard.install_ray_guard.cache_info()
        return ray.get, ray.init, ray.actor.ActorClass._remote, threading.Thread.start, installed

    before = real_state()
    with simulated():
        assert Counter.remote().call_ray() == 1
        old = ray.put(1)
    assert real_state() == before
    with pytest.raises(UsageError, match="has ended"):
        old.future()
    with simulated(), pytest.raises(UsageError, match="this simulated cluster has ended"):
        ray.get(old)
