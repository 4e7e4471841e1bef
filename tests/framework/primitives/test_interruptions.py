"""No primitive loses an item or keeps a lease if its caller is interrupted, or cannot decode the result."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import sys
import threading
from collections.abc import Callable, Iterator
from itertools import count
from types import FrameType
from typing import Any

import pytest

import rayrdma
from rayrdma.framework.common import background_failures
from rayrdma.framework.primitives import claims
from rayrdma.model.errors import UsageError
from tests.firewall import put_behind_firewall
from tests.framework.fragile import UNREADABLE_IN, Fragile
from tests.framework.primitives.test_lease_renewer import wait_until
from tests.leftovers import PATIENCE

pytest_plugins = ["tests.framework.nearby"]


class TimeLimit(Exception):
    """What a signal handler raises, as Celery's soft time limit does."""


def interrupted(call: Callable[[], Any], step: int, error: type[BaseException] = TimeLimit) -> bool:
    """Raise an exception at one step of a call, and return whether the call had that many steps.

    The steps are where CPython runs signal handlers: at the start of a function, and after a call of a built-in.
    """
    steps = count()

    def profile(frame: FrameType, event: str, _: Any) -> None:
        module = frame.f_globals["__name__"]
        ours = module.startswith("rayrdma.framework.") and not module.startswith("rayrdma.framework.core.")
        if ours and event in ("call", "c_return") and next(steps) == step:
            raise error

    gc.disable()  # An exception in a finalizer would be ignored.
    sys.setprofile(profile)
    try:
        call()
    except error:
        return True
    finally:
        sys.setprofile(None)
        gc.enable()
    return False


def each_step(call: Callable[[], Any], error: type[BaseException] = TimeLimit) -> Iterator[int]:
    """Interrupt a call at each of its steps in turn, and finally let it complete."""
    step = 0
    while interrupted(call, step, error):
        yield step
        step += 1
    assert step > 5


def contents(jobs: rayrdma.Queue) -> list[Any]:
    items = jobs.get_nowait_batch(jobs.qsize())
    jobs.put_nowait_batch(items)
    return items


def check_queue(jobs: rayrdma.Queue, error: type[BaseException]) -> None:
    jobs.put_nowait_batch(range(4))
    for _ in each_step(jobs.get, error):
        assert contents(jobs) == [0, 1, 2, 3]
    for _ in each_step(lambda: jobs.get_nowait_batch(2), error):
        assert contents(jobs) == [1, 2, 3]
    blocks = []

    def take() -> None:
        blocks.append(jobs.take(max_attempts=1))
        blocks[-1].__enter__()

    for _ in each_step(take, error):
        assert contents(jobs) == [3]
    blocks[-1].__exit__(None, None, None)
    assert (jobs.qsize(), jobs.dead_letters()) == (0, [])


def check_dict(entries: rayrdma.Dict, error: type[BaseException]) -> None:
    entries.update(a=None, b=0)
    for _ in each_step(entries.popitem, error):
        assert list(entries.items()) == [("a", None), ("b", 0)]
    for _ in each_step(lambda: entries.pop("a"), error):
        assert entries.copy() == {"a": None}
    assert not entries


def check_lock(lock: rayrdma.Lock, error: type[BaseException]) -> None:
    for _ in each_step(lock.acquire, error):
        assert not lock.locked()
        assert not lock._held
        assert not lock._lease_renewer()._held
    lock.release()


ERRORS = pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit, TimeLimit])


@ERRORS
def test_an_interrupted_call_takes_no_item(near: None, error: type[BaseException]) -> None:
    check_queue(rayrdma.Queue(), error)
    check_dict(rayrdma.Dict(), error)


@ERRORS
def test_an_interrupted_call_keeps_no_lease(near: None, error: type[BaseException]) -> None:
    check_lock(rayrdma.Lock(), error)
    election = rayrdma.Election()
    for _ in each_step(lambda: election.campaign("me"), error):
        assert election.leader() is None
    election.resign()


def test_an_interrupted_take_over_leaves_the_permit_with_its_holder(near: None) -> None:
    first = rayrdma.Lock()
    second = rayrdma.Lock()
    second._actor = first._actor
    token = first.acquire()
    for _ in each_step(lambda: second.take_over(token)):
        assert [*first._actor.machine.value.held] == [first._held[0].holder]
        assert not second._held
    second.release()
    with pytest.raises(RuntimeError, match="took it over"):
        first.release()


def test_an_interrupted_release_completes_or_can_be_repeated(near: None) -> None:
    lock = rayrdma.Lock()
    lock.acquire()
    for _ in each_step(lock.release):
        assert lock.locked() == bool(lock._held) == bool(lock._lease_renewer()._held)
        lock.acquire(blocking=False)


@pytest.mark.parametrize("operation", ["acquire", "release"])
def test_a_signal_handler_may_release_a_permit_during_another_call(near: None, operation: str) -> None:
    permits = rayrdma.Semaphore(3)

    def with_handler(step: int) -> bool:
        steps = count()

        def profile(frame: FrameType, event: str, _: Any) -> None:
            ours = frame.f_globals["__name__"].startswith("rayrdma.framework")
            if ours and event in ("call", "c_return") and next(steps) == step:
                permits.release()

        sys.setprofile(profile)
        try:
            getattr(permits, operation)()
        finally:
            sys.setprofile(None)
        return next(steps) > step

    def at_each_step() -> None:
        for step in count():
            while len(permits._held) < 2:
                permits.acquire()
            if not with_handler(step):
                return finished.append(step)
            held = {permit.holder for permit in permits._held}
            assert len(held) == (2 if operation == "acquire" else 0)
            assert held == {*permits._actor.machine.value.held} == {*permits._lease_renewer()._held}

    finished: list[int] = []
    thread = threading.Thread(target=at_each_step, daemon=True)
    thread.start()
    thread.join(PATIENCE)
    assert finished, "it is deadlocked"
    assert finished[0] > 5
    permits.release(len(permits._held))


def fail_once(actor: Any, method: str, error: type[BaseException] = TimeLimit) -> None:
    def before(called: str) -> None:
        if called == method:
            actor.before = lambda _: None
            raise error

    actor.before = before


def lose_a_response(jobs: rayrdma.Queue) -> list[Any]:
    """Interrupt `get` after its command was executed and before its response has arrived."""
    jobs.put_nowait_batch([1, 2])
    command = jobs._actor.command

    def interrupted_command(*args: Any, **kwargs: Any) -> None:
        del jobs._actor.command
        command(*args, **kwargs)
        raise TimeLimit

    jobs._actor.command = interrupted_command
    with pytest.raises(TimeLimit):
        jobs.get()
    return contents(jobs)


def test_a_rollback_looks_up_a_response_that_did_not_arrive(near: None, monkeypatch: pytest.MonkeyPatch) -> None:
    assert lose_a_response(rayrdma.Queue()) == [1, 2]
    monkeypatch.setattr(claims._InFlight, "settle", lambda _: None)
    assert lose_a_response(rayrdma.Queue()) == [2], "the mutant that skips the lookup goes unnoticed"


def test_a_finished_item_is_removed_even_if_the_acknowledgement_is_interrupted(near: None) -> None:
    jobs = rayrdma.Queue()
    jobs.put("job")
    fail_once(jobs._actor, "done")
    with pytest.raises(TimeLimit), jobs.take():
        pass
    assert jobs.empty()


def test_an_interrupted_party_leaves_the_barrier(near: None) -> None:
    barrier = rayrdma.Barrier(2)
    fail_once(barrier._actor, "hear")
    with pytest.raises(TimeLimit):
        barrier.wait(timeout=0.01)
    assert (barrier.n_waiting, barrier.broken) == (0, False)


def test_a_refused_rollback_is_reported_and_retried(near: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(claims, "RETRY_DELAY_S", 0.001)
    jobs, has_room = rayrdma.Queue(), threading.Event()
    jobs.put(Fragile(1))

    def refuse(method: str) -> None:
        if method == "give_back" and not has_room.is_set():
            raise UsageError("the state is full")

    jobs._actor.before = refuse
    monkeypatch.setenv(UNREADABLE_IN, str(os.getpid()))
    with pytest.raises(ModuleNotFoundError):
        jobs.get()
    actor_id = jobs._actor._info.spec.origin
    wait_until(lambda: background_failures.failures(actor_id) == {claims.CLEANUP_JOB: "the state is full"})
    has_room.set()
    wait_until(lambda: jobs.qsize() == 1 and not background_failures.failures(actor_id))


def check_undecodable(jobs: rayrdma.Queue, entries: rayrdma.Dict, monkeypatch: pytest.MonkeyPatch) -> None:
    jobs.put_nowait_batch([Fragile(1), 2])
    entries.update(other=Fragile(0), key=Fragile(1))
    calls = jobs.get, lambda: jobs.get_nowait_batch(2), lambda: jobs.take().__enter__()
    with monkeypatch.context() as patch:
        patch.setenv(UNREADABLE_IN, str(os.getpid()))
        for call in *calls, entries.popitem, lambda: entries.pop("key", None):
            with pytest.raises(ModuleNotFoundError, match="cannot be unpickled in this process, and was not consumed"):
                call()
        del entries["other"]
    assert jobs.get_nowait_batch(2) == [Fragile(1), 2]
    assert entries.pop("key") == Fragile(1)
    assert not entries


def test_an_item_that_cannot_be_decoded_stays(near: None, monkeypatch: pytest.MonkeyPatch) -> None:
    check_undecodable(rayrdma.Queue(), rayrdma.Dict(), monkeypatch)


async def check_cancellations(jobs: rayrdma.Queue) -> None:
    """Cancel after each number of turns of the loop: with the item already there, and while it arrives."""
    for arrives_later in False, True:
        for turns in range(12):
            task = asyncio.create_task(jobs.get_async())
            if arrives_later:
                await asyncio.wait([task], timeout=0.02)
            jobs.put(turns)
            for _ in range(turns):
                jobs.qsize()
                await asyncio.sleep(0)
            while not task.done():
                task.cancel()
                await asyncio.sleep(0)
            assert (jobs.get(timeout=60) if task.cancelled() else task.result()) == turns
            assert jobs.empty()


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize(("pool_name", "through_ray"), [("default", False), (None, False), ("default", True)])
def test_real_primitives_lose_nothing(
    on_ray: str, monkeypatch: pytest.MonkeyPatch, pool_name: str | None, through_ray: bool
) -> None:
    monkeypatch.setattr(claims, "CLEANUP_WAIT_S", 60.0)  # The machine may be busy.
    with contextlib.ExitStack() as stack:
        jobs, entries, lock = made = rayrdma.Queue(pool=pool_name), rayrdma.Dict(), rayrdma.Lock()
        for each in made:
            stack.callback(each.stop)
            if through_ray:
                put_behind_firewall(each._actor)
        check_queue(jobs, SystemExit)
        check_dict(entries, TimeLimit)
        check_lock(lock, KeyboardInterrupt)
        asyncio.run(check_cancellations(jobs))
        check_undecodable(jobs, entries, monkeypatch)

        async def leave_a_task_behind() -> asyncio.Task[Any]:
            task = asyncio.create_task(jobs.get_async())
            await asyncio.sleep(0)
            return task

        jobs.put(Fragile(1))
        assert asyncio.run(leave_a_task_behind()).cancelled()
        with monkeypatch.context() as patch:
            patch.setenv(UNREADABLE_IN, str(os.getpid()))
            with pytest.raises(ModuleNotFoundError, match="was not consumed"):
                asyncio.run(jobs.get_async(timeout=60))
            with pytest.raises(ModuleNotFoundError, match="was not consumed"), jobs.take(max_attempts=1):
                pass
            (letter,) = jobs.dead_letters()
            assert "item=<cannot be unpickled>" in repr(letter)
            assert jobs.requeue_dead_letters([letter]) == 1
        assert jobs.get_nowait() == Fragile(1)
