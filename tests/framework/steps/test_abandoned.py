"""Rule S5: a step ends once nobody can collect its result."""

import asyncio
from contextlib import suppress

import pytest
import ray

import rayrdma
from rayrdma.framework.replica import step_workers
from rayrdma.framework.replica.abandoned_steps import AbandonedSteps
from rayrdma.framework.steps import worker
from tests.framework.outside.callees import Async, create, double
from tests.framework.steps.samples import do, note, note_later
from tests.framework.steps.test_awaited import FAILURES, workers

pytestmark = pytest.mark.world


async def times_out(awaitable, seconds=5):
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await awaitable


async def directly(self):
    with suppress(TimeoutError):
        async with asyncio.timeout(5):
            await note.remote("order", 3600)
    await asyncio.sleep(3600)


async def by_wait_for(self):
    try:
        await asyncio.wait_for(note.remote("order", 3600), 5)
    except TimeoutError as error:
        self.kept = error  # its traceback leads to the reference


async def by_gather(self):
    await times_out(asyncio.gather(note.remote("order", 3600)))


async def by_task_group(self):
    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(times_out(note.remote("order", 3600), 100))
            await asyncio.sleep(5)
            raise ValueError


async def until_its_variable_is_gone(self):
    ref = note.remote("order", 3600)
    await times_out(ref, 2)
    await asyncio.sleep(3)


@pytest.mark.sampled
@pytest.mark.parametrize("lost", FAILURES)
@pytest.mark.parametrize("workflow", [directly, by_wait_for, by_gather, by_task_group, until_its_variable_is_gone])
def test_a_step_whose_waiter_was_cancelled_is_not_repeated(cluster, runs, workflow, lost):
    actor = create(Async, name="it")
    actor.wait.remote(workflow)
    cluster.advance(8)
    FAILURES[lost](cluster, actor)
    cluster.advance(20)
    assert (runs, actor.status().messages.due) == (["order"], 0)


def test_a_step_whose_waiter_was_cancelled_is_not_started(cluster, runs, monkeypatch):
    actor = create(Async)
    with monkeypatch.context() as patch:
        patch.setattr(worker, "MAX_THREADS", -1)  # no worker can start
        actor.wait(lambda self: times_out(note.remote("order")))
    cluster.advance(10)
    assert (runs, actor.status().messages.due) == ([], 0)


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["leader", "cluster"])
def test_a_failure_right_after_the_cancellation_repeats_no_step(cluster, runs, monkeypatch, lost):
    actor = create(Async, name="it")
    with monkeypatch.context() as patch:
        patch.setattr(AbandonedSteps, "watch", lambda *_: None)
        actor.wait(lambda self: times_out(note.remote("order", 3600)))
        actor.run(lambda self: ray.get(double.remote(1)))  # this logs the state, which lacks the reference
        assert actor.status().messages.due == 1
    FAILURES[lost](cluster, actor)
    cluster.advance(20)
    assert (runs, actor.status().messages.due) == (["order"], 0)


async def in_self(self):
    self.kept = note.remote("order", 20)
    await times_out(self.kept)


async def in_a_variable(self):
    ref = note.remote("order", 20)
    await times_out(ref)
    await asyncio.sleep(10)
    self.kept = ray.put(await ref)


async def shielded(self):
    async def order():
        self.kept = ray.put(await note.remote("order", 20))

    await times_out(asyncio.shield(order()))


async def as_an_argument(self):
    ref = note.remote("order", 20)
    await times_out(ref)
    self.kept = do.remote(int, ref)


@pytest.mark.sampled
@pytest.mark.parametrize("workflow", [in_self, in_a_variable, shielded, as_an_argument])
def test_a_step_whose_reference_is_kept_survives_a_timeout_and_a_failover(cluster, runs, workflow):
    actor = create(Async)
    actor.wait.remote(workflow)
    cluster.advance(8)
    cluster.kill_leader(actor)
    cluster.advance(30)
    assert (ray.get(actor.get()), runs) == (2, ["order"] * 2)


def test_a_step_whose_reference_is_returned_survives_a_timeout(cluster, runs):
    async def returns(self):
        ref = note.remote("order", 20)
        await times_out(ref)
        return [ref]

    assert ray.get(create(Async).wait(returns)) == [1]


@pytest.mark.slow
def test_a_step_that_nobody_has_awaited_is_repeated(cluster, runs):
    actor = create(Async)
    actor.run(lambda self: bool(note.remote("mail", 20)))
    cluster.advance(5)
    cluster.kill_leader(actor)
    cluster.advance(10)
    assert runs == ["mail"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 2_000_000], ids=["small state", "large state"])
def test_a_step_is_cancelled_when_its_kept_reference_is_dropped(cluster, runs, size):
    async def keeps(self):
        self.ballast = bytes(size)
        self.kept = note_later.remote("order", 3600)
        await times_out(self.kept)

    actor = create(Async)
    actor.wait(keeps)
    cluster.advance(10)
    assert runs == ["order"]
    actor.keep(lambda self: None)
    cluster.advance(10)
    assert runs == ["order", "order cancelled"]


@pytest.mark.slow
def test_threads_that_hang_block_no_step_and_end_with_their_worker(cluster, runs, monkeypatch):
    monkeypatch.setattr(worker, "MAX_THREADS", 2)
    monkeypatch.setattr(step_workers, "MAX_ABANDONED_STEPS", 3)
    actor = create(Async)
    innocent = actor.wait.remote(lambda self: note_later("innocent", 60))
    for number in range(4):
        actor.wait(lambda self, number: times_out(note.remote(number, 3600)), number)
    assert actor.wait(lambda self: note.remote("mail")) == 6
    assert len(workers(cluster)) == 2
    assert ray.get(innocent) == 1
    cluster.advance(5)
    assert (len(workers(cluster)), runs) == (1, ["innocent", 0, 1, 2, 3, "mail"])


@pytest.mark.slow
def test_one_thread_that_hangs_is_listed_until_it_ends_with_its_worker(cluster, runs):
    actor = create(Async)
    actor.wait(lambda self: times_out(note.remote("order", 1e6)))
    cluster.advance(step_workers.ABANDONED_TIMEOUT_S - 10)
    assert [(each.function, each.state) for each in rayrdma.list_calls(actor)] == [("step note", "cancelling")]
    cluster.advance(15)
    assert (rayrdma.list_calls(actor), workers(cluster)) == ([], [])


def test_a_step_that_nobody_awaits_is_listed_and_can_be_cancelled(cluster, runs):
    actor = create(Async)
    actor.keep(lambda self: note_later.remote("mail", 3600))
    actor.wait.remote(lambda self: note_later("awaited", 3600))
    cluster.advance(1)
    step, call = rayrdma.list_calls(actor)
    assert (step.function, step.state, call.function) == ("step note_later", "waiting", "wait")
    assert rayrdma.cancel_call(actor, step.id).state in ("cancelling", "cancelled")
    cluster.advance(1)
    assert (rayrdma.list_calls(actor), runs[-1]) == ([call], "mail cancelled")
