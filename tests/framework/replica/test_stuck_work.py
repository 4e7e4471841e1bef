"""If work is stuck, the status and the metrics say so, and `list_calls` lists it."""

import asyncio
import time

import pytest
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.core.coroutines.planner import Planner
from rayrdma.framework.core.inspection.calls import BLOCKS_THE_ACTOR
from rayrdma.framework.hosting import metrics
from rayrdma.framework.replica.status_stuck import STUCK_AFTER_S, STUCK_JOB
from tests.leftovers import wait_for

pytestmark = pytest.mark.world


def create():
    class Shop:
        def __init__(self):
            self.sweeper = asyncio.create_task(self.sweep(), name="sweeper")

        async def sweep(self):
            while True:
                await asyncio.sleep(2)

        def compute(self, seconds):
            time.sleep(seconds)

        async def pack(self, seconds):
            await asyncio.sleep(0.1)
            time.sleep(seconds)

        async def pack_in_parts(self, seconds):
            await asyncio.gather(self.pack(seconds), asyncio.sleep(1))

    return rayrdma.replicated(replicas=1)(Shop).options(name="shop").remote()


def stuck_work(shop):
    status = shop.status()
    causes = [failure.cause for failure in status.failures if failure.job == STUCK_JOB]
    assert status.whole == (not causes)
    return "".join(causes)


@pytest.mark.sampled
@pytest.mark.parametrize("method", ["pack", "pack_in_parts"])
def test_a_workflow_that_blocks_the_actor_is_reported_and_listed(world, method):
    shop = create()
    getattr(shop, method).options(call_id="bad").remote(3 * STUCK_AFTER_S)
    time.sleep(1)
    assert not stuck_work(shop), "a slow call is not stuck yet"
    calls = {call.name or call.id: call for call in rayrdma.list_calls(shop)}
    assert {name: call.awaits for name, call in calls.items()} == {
        "sweeper": "the actor, which bad blocks",
        "bad": BLOCKS_THE_ACTOR,
    }
    assert "test_stuck_work.py:" in calls["bad"].location
    assert "Shop.pack, at " in stuck_work(shop)
    time.sleep(2 * STUCK_AFTER_S)
    assert not stuck_work(shop)


@pytest.mark.slow
def test_a_method_that_blocks_the_actor_raises_the_metric_of_an_alert(world):
    failing = []

    class Gauge:
        def __init__(self, name, *_):
            self.set = lambda value, tags: name == "rayrdma_failing_jobs" and failing.append(value)

    world.linker.patch(metrics, "Gauge", Gauge)
    shop = create()
    shop.compute.remote(1000)
    time.sleep(40)
    assert failing[-1] == 1
    assert "Shop.compute, at " in stuck_work(shop)
    with pytest.raises(GetTimeoutError, match="rayrdma status shows what blocks it"):  # such a method has no id
        rayrdma.list_calls(shop, timeout=0.1)


def test_timers_that_do_not_fire_are_reported(world):
    shop = create()
    assert wait_for(lambda: shop.status().whole, "a leader")
    world.linker.patch(Planner, "next_plan_ns", float("inf"))
    time.sleep(STUCK_AFTER_S + 3)
    assert stuck_work(shop).startswith("sweep should have continued more than 5 s ago")
