"""Calls that queue for ``max_concurrency`` all run. The backlog waits in its callers."""

import asyncio

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.remote import channel
from rayrdma.framework.caller.remote.ray_hooks import SWITCH
from rayrdma.framework.core.coroutines import back_pressure, scheduler
from rayrdma.testing.world.world import World


class Workers:
    def __init__(self, is_open=True):
        self.gate = asyncio.Event()
        self.started = []
        if is_open:
            self.gate.set()

    async def work(self, number):
        self.started.append(number)
        await self.gate.wait()
        await asyncio.sleep(0.05)
        return number

    @ray.method(concurrency_group="other")
    async def open(self):
        await asyncio.sleep(0.01)
        self.gate.set()

    async def fan_out(self, other, count):
        return await asyncio.gather(*(other.work.remote(number) for number in range(count)))

    def order(self):
        return self.started


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(scheduler, "MAX_SUSPENDED_CALLS", 10)
    for module in scheduler, back_pressure:
        monkeypatch.setattr(module, "MAX_QUEUED_CALLS", 40)
    monkeypatch.setattr(channel, "MAX_WINDOW", 16)  # like the real one, it fits into half of the queue
    monkeypatch.setattr(back_pressure, "MAX_STANDSTILL_NS", 3 * 10**9)
    with World(1, 1, environ={SWITCH: "1"}):
        yield


def create(is_open=True):
    return rayrdma.replicated(max_concurrency=5, concurrency_groups={"other": 5})(Workers).remote(is_open)


@pytest.mark.sampled
@pytest.mark.parametrize("has_ids", [False, True])
def test_a_backlog_beyond_every_limit_runs_in_order(has_ids):
    workers = create()
    methods = [workers.work.options(call_id=str(number)) if has_ids else workers.work for number in range(120)]
    assert ray.get([method.remote(number) for number, method in enumerate(methods)]) == [*range(120)]
    assert workers.order() == [*range(120)]


@pytest.mark.slow
def test_another_actors_calls_queue_too():
    assert create().fan_out(create(), 40) == [*range(40)]


@pytest.mark.slow
def test_a_queue_that_waits_for_a_later_call_of_its_caller_does_not_deadlock():
    workers = create(is_open=False)
    calls = [workers.work.remote(number) for number in range(45)]
    assert ray.get([workers.open.remote(), *calls]) == [None, *range(45)]


@pytest.mark.slow
def test_a_queue_that_stands_still_refuses_what_exceeds_its_limit():
    workers = create(is_open=False)
    calls = [workers.work.remote(number) for number in range(100)]
    for call in calls[45:]:
        with pytest.raises(rayrdma.CallCancelled, match="keep fewer in flight"):
            ray.get(call)
    workers.open()
    assert ray.get(calls[:45]) == workers.order() == [*range(45)]
