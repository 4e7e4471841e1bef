"""A thread's call that reaches a pooled actor through another one does not overtake its earlier ``.remote()`` calls."""

import time

import cloudpickle
import pytest
import ray
from ray.exceptions import GetTimeoutError, TaskCancelledError

import rayrdma
from rayrdma.testing.world import ray_actors
from rayrdma.testing.world.ray_objects import SimulatedObjectRef
from tests.firewall import put_behind_firewall

pytestmark = pytest.mark.simulated_cluster(seeds=2)


class Tally:
    def __init__(self, other=None):
        self.total, self.other = 0, other

    def add(self, amount=1):
        self.total += amount
        return self.total

    def add_to_other(self, amount=1):
        return self.other.add(amount)

    def sleep(self, seconds):
        time.sleep(seconds)


@pytest.fixture
def actors(simulated_cluster, monkeypatch):
    monkeypatch.setattr(ray_actors, "OVERTAKE_PROBABILITY", 0.5)
    create = rayrdma.replicated(Tally).options(pool="p").remote
    inner = create()
    return inner, create(inner)


NESTED_CALLS = {
    "blocking": lambda outer: outer.add_to_other(),
    "remote": lambda outer: ray.get(outer.add_to_other.remote()),
    "blocking with an ObjectRef": lambda outer: outer.add_to_other(ray.put(1)),
    "remote with an ObjectRef": lambda outer: ray.get(outer.add_to_other.remote(ray.put(1))),
    "transaction": lambda outer: rayrdma.transaction(outer.add_to_other)[0],
}


@pytest.mark.sampled
@pytest.mark.parametrize("only_ray", [False, True])
@pytest.mark.parametrize("nested", NESTED_CALLS)
def test_a_nested_call_does_not_overtake_remote_calls(actors, nested, only_ray):
    inner, outer = actors
    if only_ray:
        put_behind_firewall(*actors)
    for total in range(0, 50, 10):
        earlier = [inner.add.remote() for _ in range(9)]
        assert NESTED_CALLS[nested](outer) == total + 10
        assert ray.get(earlier) == list(range(total + 1, total + 10))


def test_the_order_survives_a_failover(simulated_cluster, actors):
    inner, outer = actors
    ray.get(inner.add.remote())
    for _ in range(8):
        inner.add.remote()
    simulated_cluster.kill_leader(inner)
    assert outer.add_to_other() == 10


@pytest.mark.slow
@pytest.mark.parametrize("nested", NESTED_CALLS)
def test_a_call_does_not_wait_for_the_argument_of_a_call_to_another_actor(actors, nested):
    inner, outer = actors
    slow = rayrdma.replicated(Tally).remote()
    slow.sleep.remote(5)
    inner.add.remote()
    held_up = [inner.add.remote(slow.add.remote(10)), inner.add.remote()]
    assert NESTED_CALLS[nested](outer) == 2
    assert ray.get(held_up) == [12, 13]


def test_the_wait_for_earlier_calls_ends_with_the_timeout(actors):
    inner, outer = actors
    ray.get(inner.add.remote())
    earlier = inner.sleep.remote(0.05)
    with pytest.raises(GetTimeoutError):
        outer.add_to_other.options(timeout=0.01)()
    ray.get(earlier)
    assert inner.add(0) == 1


LATER_CALLS = {
    "blocking": lambda inner, outer: inner.add(10),
    "remote": lambda inner, outer: ray.get(inner.add.remote(10)),
    "remote with an ObjectRef": lambda inner, outer: ray.get(inner.add.remote(ray.put(10))),
    "transaction": lambda inner, outer: rayrdma.transaction((inner.add, 10), outer.add)[0],
}


@pytest.mark.sampled
@pytest.mark.parametrize("later", LATER_CALLS)
def test_cancelling_the_latest_call_lets_no_call_overtake_the_earlier_ones(simulated_cluster, actors, later):
    inner, outer = actors
    kernel = simulated_cluster._world.kernel
    argument = SimulatedObjectRef(kernel, "a slow task")
    kernel.call_later(1.0, lambda: argument.resolve(cloudpickle.dumps(1)))
    first = inner.add.remote(argument)
    cancelled = inner.add.remote(100)
    ray.cancel(cancelled)
    with pytest.raises(TaskCancelledError):
        ray.get(cancelled)
    assert LATER_CALLS[later](inner, outer) in (11, 111)  # a cancelled call may still be executed
    assert ray.get(first) == 1


def test_a_call_of_another_thread_does_not_split_a_handles_calls_over_two_sessions(simulated_cluster, actors):
    inner, _ = actors
    kernel = simulated_cluster._world.kernel
    ray.get(inner.add.remote(0))
    argument = SimulatedObjectRef(kernel, "a slow task")
    kernel.call_later(1.0, lambda: argument.resolve(cloudpickle.dumps(1)))
    # This thread runs while the first call opens its session.
    kernel.spawn(kernel.process, lambda: inner.sleep.remote(0.05), "another thread")
    assert ray.get([inner.add.remote(argument), inner.add.remote(10)]) == [1, 11]


def test_a_call_that_is_cancelled_after_its_actor_has_left_the_pool_blocks_no_later_call(simulated_cluster, actors):
    inner, _ = actors
    with cloudpickle.loads(cloudpickle.dumps(inner)).join():
        pass
    never = SimulatedObjectRef(simulated_cluster._world.kernel, "an endless task")
    first, cancelled, last = (inner.add.remote(amount) for amount in (1, never, 100))
    ray.cancel(cancelled)
    assert ray.get([first, last], timeout=10) == [1, 101]
