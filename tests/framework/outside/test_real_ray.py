"""Calls from methods on a real Ray, whose references, handles and errors the simulator only imitates."""

import asyncio
import os
import signal
import threading
import time

import pytest
import ray
from ray.exceptions import (
    ActorDiedError,
    ActorUnschedulableError,
    RayError,
    TaskCancelledError,
    TaskUnschedulableError,
    WorkerCrashedError,
)
from ray.util.placement_group import PlacementGroup
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

import rayrdma
from tests.framework.outside.callees import (
    Async,
    Office,
    Plain,
    apply,
    check_identities,
    check_system_errors,
    create,
    double,
)
from tests.framework.steps.samples import do, do_async

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.versions]


@pytest.fixture
def actor(on_ray, tmp_path):
    actor = create(Async, [ray.put("first")], name="caller", storage_path=str(tmp_path))
    yield actor
    actor.stop(delete=True)


def kill_leader(actor):
    os.kill(actor.status().leader.pid, signal.SIGKILL)


def test_references_and_handles_survive_a_kill(actor):
    async def collects(self, office, nested):
        office.note.remote("told")
        self.kept += [*nested, ray.put(bytes(200_000)), ray.put(await office.note.remote("awaited"))]
        self.office = office
        self.room = Office.remote(ray.get(double.remote(4)))

    office = Office.remote()
    ray.get(actor.wait.remote(collects, office, [double.remote("coat")]))
    waiting = actor.wait.remote(lambda self: asyncio.gather(double.remote(double.remote(1, 1)), double.remote(3)))
    room = actor.run(lambda self: self.room)
    kill_leader(actor)
    assert ray.get(waiting) == [4, 6]
    assert ray.get(actor.get()) == ["first", "coatcoat", bytes(200_000), 2]
    assert actor.run(lambda self: (self.office, self.room)) == (office, room)
    notes = actor.run(lambda self: ray.get([self.office.noted.remote(), self.room.noted.remote()]))
    assert notes == [["told", "awaited"], [8]]
    ray.kill(office)
    actor.stop(delete=True)
    with pytest.raises(ActorDiedError):  # noqa: PT012
        for _ in range(100):  # Ray kills it in the background
            ray.get(room.note.remote("late", 0.1))


def test_tasks_fail_as_in_ray(actor):
    with pytest.raises(ValueError, match="invalid literal"):
        actor.wait(lambda self: apply.remote(int, "x"))
    with pytest.raises(WorkerCrashedError):
        actor.wait(lambda self: apply.options(max_retries=0).remote(os._exit, 1))
    with pytest.raises(RayError, match="pickle"):
        actor.wait(lambda self: apply.remote(threading.Lock))

    actor.keep(lambda self: double.options(resources={"missing": 1}).remote(1))
    waiting = actor.wait.remote(lambda self: self.kept)
    assert actor.run(lambda self: ray.wait([self.kept], timeout=0)[0]) == []
    assert "double" in str(actor.status().tasks.awaiting)
    actor.run(lambda self: ray.cancel(self.kept))
    with pytest.raises(TaskCancelledError):
        ray.get(waiting)


def test_an_actor_gets_several_results_from_itself(on_ray):
    class Pairs(Plain):
        @ray.method(num_returns=2)
        def pair(self):
            return 1, 2

        async def both(self):
            by_name = rayrdma.get_actor("pairs").pair.options(num_returns=2).remote()
            return await asyncio.gather(*by_name, *ray.get_runtime_context().current_actor.pair.remote())

    actor = create(Pairs, name="pairs")
    assert actor.both() == [1, 2, 1, 2]
    actor.stop(delete=True)


def test_a_reference_keeps_its_identity(actor):
    check_identities(actor)


def test_a_placement_group_must_outlive_the_leader(actor):
    with pytest.raises(rayrdma.UsageError, match='lifetime="detached"'):
        actor.keep(lambda self: ray.util.placement_group([{"CPU": 0.1}]))
    actor.keep(lambda self: ray.util.placement_group([{"CPU": 0.1}], lifetime="detached"))
    strategy = PlacementGroupSchedulingStrategy(actor.wait(lambda self: self.kept.ready()))
    kill_leader(actor)
    assert actor.wait(lambda self: double.options(scheduling_strategy=strategy).remote(1)) == 2
    actor.run(lambda self: ray.util.remove_placement_group(self.kept))


def test_each_form_of_step_survives_a_kill(actor):
    async def steps(self):
        self.kept = await asyncio.gather(do_async(abs, -1), do.remote(abs, -2))
        self.kept.append(do(lambda: ray.get(double.remote(2))))
        await asyncio.wait_for(do_async(os.getpid), 60)

    actor.wait(steps)
    kill_leader(actor)
    assert actor.get() == [1, 2, 4]


def test_a_message_is_not_retried_for_a_system_error_of_its_own(actor, tmp_path):
    check_system_errors(actor, tmp_path / "installed", time.sleep)


def test_a_placement_group_of_another_cluster_raises(actor):
    group = PlacementGroup(ray.PlacementGroupID.from_random(), [{"CPU": 1}])
    options = {"scheduling_strategy": PlacementGroupSchedulingStrategy(group)}
    for call in (
        lambda self: double.options(**options).remote(1),
        lambda self: ray.remote(**options)(lambda: 1).remote(),
        lambda self: ray.get(group.ready()),
    ):
        with pytest.raises(TaskUnschedulableError, match="ended with its cluster"):
            ray.get(actor.wait.remote(call), timeout=60)
    with pytest.raises(ActorUnschedulableError, match="ended with its cluster"):
        actor.keep(lambda self: Office.options(**options).remote())
