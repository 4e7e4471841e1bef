"""The caller fetches the values of ObjectRefs among a call's arguments."""

import asyncio
import pickle
import time

import pytest
import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.caller.remote.channel import MIN_WINDOW
from rayrdma.testing.world.ray_objects import SimulatedObjectRef


class Journal:
    def __init__(self):
        self.lines = []

    def add(self, line):
        self.lines.append(line)
        return list(self.lines)


@pytest.fixture
def journal(world):
    return rayrdma.replicated(Journal).options(name="journal").remote()


def slow_task(world, value):
    ref = SimulatedObjectRef(world.kernel, "a slow task")
    world.kernel.call_later(0.5, lambda: ref.resolve(pickle.dumps(value)))
    return ref


def test_a_call_that_times_out_waiting_for_its_argument_never_executes(world, journal):
    with pytest.raises(GetTimeoutError):
        journal.add.options(timeout=0.05)(slow_task(world, "slow"))
    time.sleep(1)
    assert rayrdma.get_actor("journal").add(line=ray.put("next")) == ["next"]


def test_a_call_waits_for_its_argument_although_its_handle_is_dropped(world, journal):
    assert ray.get(rayrdma.get_actor("journal").add.remote(slow_task(world, "slow"))) == ["slow"]


def test_async_calls_keep_their_order_behind_a_slow_argument(world, journal):
    async def call_all():
        return await asyncio.gather(*map(journal.add.call_async, [0, slow_task(world, 1), 2, ray.put(3)]))

    assert asyncio.run(call_all())[-1] == [0, 1, 2, 3]


def test_values_stay_in_the_object_store_while_the_actor_takes_no_calls(world, journal):
    time.sleep(0.5)
    processes = world.ray.actor_processes().values()
    for process in processes:
        world.kernel.pause(process)
    calls = [journal.add.remote(ray.put(number)) for number in range(20)]
    time.sleep(0.2)
    assert sum(ref.call.dependencies is None for ref in calls) == MIN_WINDOW
    for process in processes:
        world.kernel.resume(process)
    assert ray.get(calls[-1]) == [*range(20)]
