"""Rule O8: a call that needs Ray's head delays no other call while the head is away."""

import asyncio

import pytest
import ray

import rayrdma
from rayrdma.system.ray_support import head_requests
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.callees import Async, Office, apply, create, double, receive
from tests.framework.steps.samples import do
from tests.simulation.head_requests import forbid_head_requests_under_lock


@pytest.fixture
def cluster():
    with SimulatedCluster() as cluster:
        cluster.violations = forbid_head_requests_under_lock(cluster._world)
        yield cluster
        assert not cluster.violations


async def kills(self):
    ray.kill(self.kept)
    await asyncio.sleep(20)
    return "killed"


async def sends(self):
    rayrdma.send(receive, bool)
    await asyncio.sleep(20)
    return "sent"


WORK = {
    "step": (lambda self: do.remote(abs, -1), 1),
    "task": (lambda self: double.remote(1), 2),
    "actor": (lambda self: self.kept.note.remote("first"), 1),
    "handle as an argument": (lambda self: apply.remote(bool, self.kept), True),
    "kill": (kills, "killed"),
    "message": (sends, "sent"),
}


@pytest.mark.sampled
@pytest.mark.parametrize("work", WORK)
def test_calls_are_served_while_the_first_use_of_ray_waits_for_the_head(cluster, work):
    workflow, result = WORK[work]
    actor = create(Async, Office.remote())
    actor.get()
    call = actor.wait.remote(lambda self: asyncio.create_task(later(self, workflow)))
    cluster.advance(1)
    cluster._world.ray.stop_head()
    cluster.advance(5)
    began = cluster.now
    assert actor.run(lambda self: "served") == "served"
    assert cluster.now - began < 1
    cluster._world.ray.restart_head()
    assert ray.get(call) == result


async def later(self, workflow):
    await asyncio.sleep(3)
    return await workflow(self)


@pytest.mark.slow
def test_only_the_calls_that_depend_on_a_waiting_call_wait_too(cluster):
    def start(self):
        office = self.kept
        cold = double.remote(1)
        self.kept = [office.note.remote([cold]), office.note.remote("second")]

    actor = create(Async, Office.remote())
    actor.wait(lambda self: asyncio.gather(do.remote(bool), self.kept.noted.remote()))
    cluster._world.ray.stop_head()
    actor.run(start)
    assert actor.wait(lambda self: do.remote(abs, -1)) == 1
    cluster.advance(5)
    cluster._world.ray.restart_head()
    assert actor.wait(lambda self: self.kept[-1]) == 2


@pytest.mark.slow
def test_a_call_that_waits_for_the_head_can_be_cancelled(cluster):
    actor = create(Async)
    actor.get()
    cluster._world.ray.stop_head()
    actor.keep(lambda self: double.remote(1))
    actor.run(lambda self: ray.cancel(self.kept))
    with pytest.raises(ray.exceptions.TaskCancelledError):
        actor.wait(lambda self: self.kept)
    cluster._world.ray.restart_head()


@pytest.mark.slow
def test_a_result_with_a_new_handle_is_looked_up_without_the_lock(cluster):
    async def hires(self):
        office = await apply.remote(lambda: Office.options(lifetime="detached").remote())
        return await office.note.remote("first")

    assert create(Async).wait(hires) == 1


@pytest.mark.slow
def test_more_new_functions_than_the_cache_holds_all_start(cluster):
    def start_all(self):
        return asyncio.gather(*(ray.remote(lambda number=number: number).remote() for number in range(260)))

    assert create(Async).wait(start_all) == [*range(260)]


def test_the_check_finds_a_request_under_the_lock(cluster, monkeypatch):
    monkeypatch.setattr(head_requests.HeadAnswers, "get", lambda answers, key, request: request())
    create(Async).wait(lambda self: double.remote(1))
    assert "CallLauncher.submit" in cluster.violations[0]
    cluster.violations.clear()
