"""Rule S4: awaited steps and their workers."""

import asyncio
import os
import time
import uuid

import pytest
import ray
from ray.exceptions import ActorDiedError

from rayrdma import EnvironmentProblem, UsageError
from rayrdma.framework.steps import worker
from tests.framework.outside.callees import Async, create, double
from tests.framework.outside.test_versions import release  # noqa: F401
from tests.framework.steps.samples import count, do, do_async, note, note_later

pytestmark = pytest.mark.world


def workers(cluster):
    return [each for each in cluster._world.kernel.processes.values() if each.name.startswith("StepWorker")]


FAILURES = {
    "leader": lambda cluster, actor: cluster.kill_leader(actor),
    "worker": lambda cluster, actor: cluster._world.kernel.kill(*workers(cluster)),
    "cluster": lambda cluster, actor: cluster.restart(),
}


@pytest.mark.slow
@pytest.mark.parametrize("lost", FAILURES)
def test_only_the_step_in_flight_is_repeated_and_it_keeps_its_key(cluster, runs, lost):
    async def pays(self):
        self.kept = [await note_later(uuid.uuid4(), seconds) for seconds in (0, 20, 0)]

    actor = create(Async, name="it")
    actor.wait.remote(pays)
    cluster.advance(5)
    assert actor.status().tasks.awaiting == {"wait awaits step note_later": 1}
    FAILURES[lost](cluster, actor)
    cluster.advance(60)
    assert (actor.get(), [*map(runs.index, runs)]) == ([1, 3, 4], [0, 1, 1, 3])
    assert len(workers(cluster)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("start", [note_later, note.remote], ids=["async", "def"])
def test_steps_run_side_by_side_while_the_actor_serves_calls(cluster, runs, start):
    actor = create(Async, 7)
    call = actor.wait.remote(lambda self: asyncio.gather(*[start(number, 60) for number in range(100)]))
    cluster.advance(5)
    assert (len(runs), actor.get()) == (100, 7)
    assert sorted(ray.get(call)) == [*range(1, 101)]


def crashes():
    count("crash")
    time.sleep(0.5)
    os._exit(1)


def test_a_step_that_kills_three_workers_fails(cluster, runs):
    with pytest.raises(EnvironmentProblem, match="the step do was given up, because its process died 3 times"):
        create(Async).wait(lambda self: do.remote(crashes))
    assert runs == ["crash"] * 3


@pytest.mark.slow
@pytest.mark.parametrize(("innocent", "guilty"), [(60, 1), (200, 2)])
def test_steps_that_kill_their_workers_fail_alone_and_delay_the_others_little(cluster, runs, innocent, guilty):
    def start_all(self):
        steps = [note_later(number, 3) for number in range(innocent)]
        for number in range(guilty):
            steps.insert(number * innocent // guilty, do.remote(crashes))
        return asyncio.gather(*steps, return_exceptions=True)

    actor = create(Async)
    began = cluster.now
    errors = [each for each in actor.wait(start_all) if not isinstance(each, int)]
    assert ["the step do was given up" in str(each) for each in errors] == [True] * guilty
    assert cluster.now - began < 30 * guilty
    cluster.advance(5)
    assert not workers(cluster)


def test_workers_that_another_step_kills_do_not_count_against_a_step(cluster, runs):
    actor = create(Async)
    innocent = actor.wait.remote(lambda self: note_later("innocent", 100))
    with pytest.raises(EnvironmentProblem, match="the step do was given up"):
        actor.wait(lambda self: do.remote(crashes))
    for _ in range(2):
        cluster.advance(5)
        FAILURES["worker"](cluster, actor)
    assert ray.get(innocent)


def test_a_worker_that_a_cancelled_step_kills_does_not_count_against_a_step(cluster, runs):
    actor = create(Async)
    innocent = actor.wait.remote(lambda self: note_later("innocent", 100))
    actor.keep(lambda self: do.remote(lambda: time.sleep(10) or os._exit(1)))
    cluster.advance(5)
    actor.run(lambda self: ray.cancel(self.kept))
    for _ in range(2):
        cluster.advance(10)
        FAILURES["worker"](cluster, actor)
    assert ray.get(innocent) == 4


def test_a_timeout_cancels_the_step(cluster, runs):
    actor = create(Async)
    with pytest.raises(TimeoutError):
        actor.wait(lambda self: asyncio.wait_for(note_later("slow", 3600), 5))
    cluster.advance(2)
    cluster.kill_leader(actor)
    cluster.advance(10)
    assert runs == ["slow", "slow cancelled"]


def test_a_worker_that_a_cancelled_step_blocks_is_replaced(cluster, caplog):
    actor = create(Async)
    with pytest.raises(TimeoutError):
        actor.wait(lambda self: asyncio.wait_for(do_async(lambda: time.sleep(1e6)), 5))
    assert actor.wait(lambda self: do_async(abs, -1)) == 1
    assert cluster.now < 60
    assert "make it a def step" in caplog.text


def test_references_pass_between_steps_and_tasks(cluster):
    actor = create(Async)
    assert actor.wait(lambda self: do.remote(str, double.remote(do_async.remote(abs, double.remote(-1, 1))))) == "4"
    assert ray.get(actor.run(lambda self: do.remote(abs, -5))) == 5


def test_a_method_cannot_block_for_an_awaited_step(cluster, runs):
    actor = create(Async)
    with pytest.raises(UsageError, match="await it in an async method"):
        actor.run(lambda self: ray.get(note.remote("refused")))
    cluster.advance(5)
    assert not runs


def test_stop_ends_the_worker(cluster, runs):
    actor = create(Async)
    call = actor.wait.remote(lambda self: note_later("slow", 3600))
    cluster.advance(5)
    actor.stop()
    with pytest.raises(ActorDiedError):
        ray.get(call)
    cluster.advance(5)
    assert not workers(cluster)


class Eager(Async):
    def __init__(self):
        self.kept = asyncio.create_task(note_later("first"))


def test_a_constructors_task_is_a_step_too(cluster, runs):
    assert (create(Eager).wait(lambda self: self.kept), runs) == (1, ["first"])


PRICED_STEPS = """
import asyncio, rayrdma

@rayrdma.step
async def quote(seconds):
    await asyncio.sleep(seconds)
    return prices.total(10)

@rayrdma.step
def quote_by_task():
    return ray.get(total.remote())

@rayrdma.replicated
class Desk:
    def __init__(self):
        self.quotes = []

    async def ask(self):
        self.quotes.append([await quote(100), await quote(0), quote_by_task()])

    def given(self):
        return self.quotes
"""


@pytest.mark.slow
@pytest.mark.parametrize("lost", [None, "cluster"])
def test_a_running_step_keeps_its_version_through_an_upgrade(release, cluster, lost):  # noqa: F811
    def desk_class(number):
        release(number, more_steps=PRICED_STEPS)
        return __import__("bazaar.steps").steps.Desk

    desk = desk_class(1).options(name="desk").remote()
    desk.ask.remote()
    cluster.advance(5)
    desk.upgrade(desk_class(2))
    desk_class(9)
    if lost:
        FAILURES[lost](cluster, desk)
    cluster.advance(120)
    assert desk.given() == [[10, 20, 20]]
    assert len(workers(cluster)) == 1


@pytest.mark.slow
def test_a_method_that_blocks_does_not_start_its_steps_before_its_commit(cluster, runs):
    actor = create(Async)
    actor.wait(lambda self: note_later("warm"))
    call = actor.run.remote(lambda self: note.remote("late") and ray.get(double.remote(1, 10)))
    cluster.advance(5)
    assert runs == ["warm"]
    ray.get(call)
    cluster.advance(0.1)
    assert runs == ["warm", "late"]


def test_a_cancelled_def_step_that_hangs_makes_room_for_the_next(cluster, runs, monkeypatch):
    monkeypatch.setattr(worker, "MAX_THREADS", 1)
    actor = create(Async)
    actor.keep(lambda self: note.remote("hangs", 3600))
    actor.wait.remote(lambda self: note.remote("next"))
    cluster.advance(5)
    assert runs == ["hangs"]
    actor.run(lambda self: ray.cancel(self.kept))
    cluster.advance(5)
    assert runs == ["hangs", "next"]


def test_steps_wait_for_a_worker_that_cannot_start(cluster, runs, monkeypatch):
    actor = create(Async)
    with monkeypatch.context() as patch:
        patch.setattr(worker, "MAX_THREADS", -1)
        call = actor.wait.remote(lambda self: note_later("late"))
        cluster.advance(20)
        assert "Ray cannot start their worker" in str(actor.status())
    assert ray.get(call) == 1
