"""Ray's actor API behaves alike under ``@ray.remote`` and ``@rayrdma.replicated``, apart from `DIFFERENCES`."""

import asyncio
import copy
import os
import re
import signal
import time
import types
from functools import partial
from pathlib import Path

import pytest
import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayTaskError, TaskCancelledError
from ray.util import ActorPool
from ray.util.placement_group import PlacementGroup
from ray.util.queue import Empty, _QueueActor
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy, PlacementGroupSchedulingStrategy

import rayrdma

pytestmark = pytest.mark.live
GUIDE = Path(__file__).parents[3] / "docs/guides/migrating.md"


class Full(Exception):
    def __init__(self, size):
        super().__init__(size)
        self.size = size


class Base:
    def inherited(self):
        return "base"


def store_class(decorator):
    """Return a decorated class whose name refers to the decorator's result, as in a user's module."""

    @decorator
    class Store(Base):
        LIMIT, label = 3, "mine"

        def __init__(self, items=()):
            self.items, self.mode, self.created_in = [*items], os.environ.get("STORE_MODE"), os.getpid()

        def add(self, item=None, *, times=1):
            self.items += [item] * times
            return len(self.items)

        def get(self):
            return self.items

        def fail(self):
            raise Full(len(self.items))

        def nap(self, seconds):
            time.sleep(seconds)

        def modes(self):
            return self.mode, os.environ.get("STORE_MODE")

        def creator(self):
            return self.created_in

        def by_name(self):
            return Store.LIMIT, Store.label, Store.double(2), self.size

        def leave(self):
            ray.actor.exit_actor()

        def stream(self):
            yield from self.items

        def stop(self):
            return "my stop"

        def status(self):
            return "my status"

        @ray.method(num_returns=2)
        def both(self, values=("data", "meta")):
            return values

        @property
        def size(self):
            return len(self.items)

        @staticmethod
        def double(n):
            return 2 * n

        @classmethod
        def limit(cls):
            return cls.LIMIT

        def _private(self):
            return "private"

        def __call__(self, n):
            return n + 1

        def __getitem__(self, index):
            return self.items[index]

        def count(self):
            return len(self.items)

    return Store


class Api:
    """Creates actors with one decorator, and stops them."""

    def __init__(self, kind):
        self.kind, self.handles = kind, []
        pool = {"pool": "api"} if kind == "pooled" else {}
        self.decorator = ray.remote if kind == "ray" else partial(rayrdma.replicated, **pool)

    def cls(self, **options):
        return store_class(self.decorator(**{"num_cpus": 0} | options))

    def create(self, *args, cls=None, **options):
        self.handles.append(handle := (cls or self.cls()).options(**options).remote(*args))
        return handle

    def stop(self, handle):
        ray.kill(handle) if self.kind == "ray" else rayrdma.Handle.stop(handle)


def api_fixture(*kinds):
    @pytest.fixture(params=kinds)
    def fixture(request, on_ray):
        yield (api := Api(request.param))
        for handle in api.handles:
            api.stop(handle)
        if api.kind == "pooled":
            rayrdma.get_actor("rayrdma.pool.api").stop()

    return fixture


api, unpooled = api_fixture("ray", "alone", "pooled"), api_fixture("ray", "alone")


def calls_keep_their_order(api, store):
    first = ray.get(store.add.remote())
    assert ray.get([store.add.remote() for _ in range(50)]) == [*range(first + 1, first + 51)]


def references_are_arguments(api, store):
    size = store.add.remote(ray.put("a"), times=ray.put(2))
    store.add.remote(size)
    assert ray.get(store.get.remote())[-3:] == ["a", "a", ray.get(size)]


def results_can_be_waited_for_and_awaited(api, store):
    async def wait():
        return await store.inherited.remote()

    slow = store.nap.remote(0.3)
    with pytest.raises(GetTimeoutError):
        ray.get(slow, timeout=0.01)
    assert (ray.wait([slow])[0], asyncio.run(wait()), store.limit.remote().future().result()) == ([slow], "base", 3)


def an_exception_keeps_its_class(api, store):
    with pytest.raises(Full) as caught:
        ray.get(store.fail.remote())
    assert isinstance(caught.value, RayTaskError)
    assert caught.value.size == ray.get(store.count.remote())


def every_kind_of_method_can_be_called(api, store):
    calls = store._private.remote(), store.__call__.remote(1), store.double.remote(4), store.limit.remote()
    assert ray.get([*calls, store.stop.remote(), store.status.remote()]) == ["private", 2, 8, 3, "my stop", "my status"]
    with pytest.raises(AttributeError):
        store.missing.remote()


def a_method_uses_its_class_by_name(api, store):
    assert ray.get(store.by_name.remote()) == (3, "mine", 4, ray.get(store.count.remote()))


def num_returns_splits_a_result(api, store):
    data, meta = store.both.remote()
    assert ray.get([data, meta]) == ["data", "meta"]
    assert ray.get(store.both.options(num_returns=1).remote()) == ("data", "meta")
    assert ray.get(store.both.options(num_returns=3).remote([1, 2, 3])) == [1, 2, 3]
    for reference in store.both.remote([1, 2, 3]):
        with pytest.raises(ValueError, match="num_returns"):
            ray.get(reference)
    for reference in store.fail.options(num_returns=2).remote():
        with pytest.raises(Full):
            ray.get(reference)


def a_call_takes_options(api, store):
    assert ray.get(store.limit.options(name="first", max_task_retries=-1, enable_task_events=False).remote()) == 3


def handles_compare_by_actor(api, store):
    same = ray.get(ray.put([store]))[0]
    assert (same == store, hash(same) == hash(store), len({same, store, copy.copy(store)})) == (True, True, 1)
    assert store != "store"


def a_task_uses_a_handle(api, store):
    assert ray.get(ray.remote(num_cpus=0)(lambda actor: ray.get(actor._private.remote())).remote(store)) == "private"


def an_actor_pool_maps(api, store):
    assert [*ActorPool([store]).map(lambda actor, n: actor.double.remote(n), [1, 2])] == [2, 4]


def handles_have_special_methods(api, store):
    assert ray.get(store.__ray_ready__.remote()) is True
    ray.get(store.__ray_call__.remote(lambda self, item: self.items.append(item), "called"))
    assert ray.get(store.__getitem__.remote(-1)) == "called"


def a_constructor_gets_the_value_of_a_reference(api, store):
    other = api.create(ray.put([1, 2])) if api.kind != "alone" else store
    assert ray.get(other.get.remote())[:2] == [1, 2]
    assert (other == store) == (api.kind == "alone")


ALIKE = (
    *(calls_keep_their_order, references_are_arguments, results_can_be_waited_for_and_awaited),
    *(an_exception_keeps_its_class, every_kind_of_method_can_be_called, a_method_uses_its_class_by_name),
    *(num_returns_splits_a_result, a_call_takes_options, handles_compare_by_actor, a_task_uses_a_handle),
    *(an_actor_pool_maps, handles_have_special_methods, a_constructor_gets_the_value_of_a_reference),
)


def outcome(function, *args):
    try:
        return function(*args)
    except Exception as error:
        return type(getattr(error, "cause", error)).__name__


def placement_group():
    return PlacementGroupSchedulingStrategy(PlacementGroup.empty())


DIFFERENCES = {
    "A direct call": (lambda api, store: store.limit(), "TypeError", 3),
    "A property": (lambda api, store: type(store.size), "AttributeError", int),
    "Wrong arguments": (lambda api, store: bool(store.double.remote()), "TypeError", True),
    "A generator method": (lambda api, store: bool(store.stream.remote()), True, "AttributeError"),
    "`__init__`": (lambda api, store: ray.get(store.creator.remote()) == os.getpid(), False, True),
    "`retry_exceptions`": (lambda api, store: bool(store.get.options(retry_exceptions=True)), True, "UsageError"),
    "`max_pending_calls`": (lambda api, store: bool(api.cls(max_pending_calls=5)), True, "UsageError"),
    "A placement group": (lambda api, store: bool(api.cls(scheduling_strategy=placement_group())), True, "UsageError"),
    "A decorated superclass": (
        lambda api, store: bool(types.new_class("Child", (api.cls(),))),
        "ActorClassInheritanceException",
        True,
    ),
    "`ray.actor.exit_actor`": (lambda api, store: ray.get(store.leave.remote()), "ActorDiedError", "UsageError"),
}
"""Each intended difference, as the guide names it: a probe, and its outcomes under Ray and under rayrdma."""


@pytest.mark.sampled
def test_one_actor(api, subtests):
    """The checks share an actor, because creating one takes seconds."""
    store = api.create(ray.put([1, 2]))
    for check in ALIKE:
        with subtests.test(check.__name__):
            check(api, store)
    for name, (probe, *outcomes) in DIFFERENCES.items():
        with subtests.test(name):
            assert outcome(probe, api, store) == outcomes[api.kind != "ray"]
            assert re.search(rf"^\| {re.escape(name)}", GUIDE.read_text(), re.MULTILINE)


def wait_for(condition):
    deadline = time.monotonic() + 30
    while not (found := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return found


@pytest.mark.slow
def test_options_and_names(unpooled):
    cpus, node = ray.cluster_resources()["CPU"], ray.get_runtime_context().get_node_id()
    cls = unpooled.cls(num_cpus=0.5, max_restarts=-1, max_concurrency=1, namespace="api", lifetime="detached")
    options = {
        "name": "store",
        "runtime_env": {"env_vars": {"STORE_MODE": "fast"}},
        "scheduling_strategy": NodeAffinitySchedulingStrategy(node, soft=False),
    }
    store = unpooled.create(cls=cls, **options)
    assert (ray.get(store.modes.remote()), os.environ.get("STORE_MODE")) == (("fast", "fast"), None)
    wait_for(lambda: ray.available_resources().get("CPU") == cpus - 0.5)

    assert cls.options(get_if_exists=True, **options).remote() == store
    with pytest.raises(ValueError, match="store"):
        cls.options(**options).remote()
    found = ray.get_actor("store", "api")
    assert ray.get([found.add.remote("a"), *found.both.remote(), found._private.remote()]) == [
        1,
        "data",
        "meta",
        "private",
    ]
    with pytest.raises(Full):
        ray.get(found.fail.remote())

    last = store.add.remote("b")
    if unpooled.kind == "ray":  # a plain actor may exit before it has sent that call's response
        ray.wait([last])
    ray.wait([store.__ray_terminate__.remote()])
    assert ray.get(last) == 2
    with pytest.raises(RayActorError):
        ray.get(store.get.remote())
    if unpooled.kind == "ray":  # which frees the name only if the actor cannot restart
        ray.kill(store)
    wait_for(lambda: outcome(ray.get_actor, "store", "api") == "ValueError")
    wait_for(lambda: ray.available_resources().get("CPU") == cpus)


class AsyncQueue(_QueueActor):
    """Ray's own queue actor, with a background task and an ordinary method."""

    def __init__(self, maxsize):
        super().__init__(maxsize)
        self.beats, self.cancelled = 0, asyncio.Event()
        self.task = asyncio.get_event_loop().create_task(self._beat())

    async def _beat(self):
        while True:
            await asyncio.sleep(0.05)
            self.beats += 1

    def count_beats(self):
        return self.beats

    async def hang(self):
        try:
            await asyncio.Event().wait()
        finally:
            self.cancelled.set()

    async def wait_for_cancellation(self):
        return await self.cancelled.wait()


@pytest.mark.sampled
def test_async_methods(unpooled):
    cls = unpooled.decorator(num_cpus=0, name="queue", namespace="api", lifetime="detached")(AsyncQueue)
    queue = unpooled.create(1, cls=cls)
    waiting = [queue.get.remote() for _ in range(200)]
    with pytest.raises(Empty):
        ray.get(queue.get.remote(timeout=0.05))
    if unpooled.kind == "alone":
        os.kill(wait_for(lambda: queue.status().leader).pid, signal.SIGKILL)
    ray.get([queue.put.remote(ray.put(number) if number == 7 else number) for number in range(200)])
    assert sorted(ray.get(waiting)) == [*range(200)]

    found = ray.get_actor("queue", "api")
    for handle in queue, found:
        waiting = handle.get.remote()
        handle.put.remote("item")
        assert ray.get(waiting) == "item"
    hanging, beats = queue.hang.remote(), ray.get(queue.count_beats.remote())
    wait_for(lambda: ray.get(queue.count_beats.remote()) > beats + 5)
    ray.cancel(hanging)
    with pytest.raises(TaskCancelledError):
        ray.get(hanging)
    assert ray.get(queue.wait_for_cancellation.remote(), timeout=30)
    if unpooled.kind == "alone":
        ray.cancel(queue.get.remote())  # usually before the waiter has started the task
        ray.get(queue.count_beats.remote())
        wait_for(lambda: not queue.status().tasks.calls)
