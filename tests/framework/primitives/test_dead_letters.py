"""`Queue.take(max_attempts=...)` moves an item that keeps failing to the queue's dead letters."""

from __future__ import annotations

import contextlib
import os
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from ray.util.queue import Empty, Full

import rayrdma
from rayrdma.model.errors import EnvironmentProblem, UsageError
from tests.framework.fragile import UNREADABLE_IN, Fragile

pytest_plugins = ["tests.framework.nearby"]
pytestmark = pytest.mark.usefixtures("near")


def fail(jobs: rayrdma.Queue, max_attempts: int | None) -> Any:
    with contextlib.suppress(ValueError), jobs.take(block=False, max_attempts=max_attempts) as job:
        raise ValueError(f"bad\n{job}")
    return job


def queue_of(*items: Any, maxsize: int = 0) -> rayrdma.Queue:
    jobs = rayrdma.Queue(maxsize)
    jobs.put_nowait_batch(items)
    return jobs


def test_an_item_that_keeps_raising_makes_way_for_the_next() -> None:
    jobs = queue_of("poison", "poison", "good")
    assert [fail(jobs, 3) for _ in range(5)] == ["poison"] * 5
    (letter,) = jobs.dead_letters()
    assert isinstance(letter, rayrdma.DeadLetter)
    assert repr(letter) == "DeadLetter(id=1, item='poison', attempts=3, error='ValueError: bad poison')"
    assert abs(letter.failed_at - rayrdma.now()) < 600
    assert jobs.get_nowait_batch(2) == ["poison", "good"], "an equal item has its own count"
    assert jobs.dead_letters() == [letter]


def test_attempts_without_a_limit_do_not_count_and_keep_the_count() -> None:
    jobs = queue_of("job")
    for max_attempts in None, None, 2, None:
        fail(jobs, max_attempts)
    assert not jobs.dead_letters()
    jobs._actor.machine.restore(jobs._actor.machine.snapshot())
    fail(jobs, 2)
    assert [letter.attempts for letter in jobs.dead_letters()] == [2]


def test_an_item_whose_workers_keep_dying_becomes_a_dead_letter() -> None:
    jobs = queue_of("crash")
    for worker in "ab":
        assert jobs._actor.lend(worker, 10.0, 2) == ["crash"]
        jobs._actor.ahead_ns += 11 * 10**9
    (letter,) = jobs.dead_letters()
    assert (letter.item, letter.attempts, jobs.qsize()) == ("crash", 2, 0)
    assert letter.error.startswith("the lease of 10 s expired")


def test_an_idle_worker_gets_the_item_of_a_worker_that_took_it_later_and_died() -> None:
    jobs, waits = queue_of(), threading.Event()
    actor, wait = jobs._actor, jobs._actor._wait

    def overtaken(*args: Any) -> None:
        if not waits.is_set():
            waits.set()
            jobs.put("job")
            actor.lend("dies", 0.01)
        wait(*args)

    actor._wait = overtaken
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(jobs.get)
        try:
            assert waiting.result(timeout=60) == "job"
        finally:
            jobs.put("unblocks the thread")


def test_an_item_that_cannot_be_decoded_becomes_a_dead_letter(monkeypatch: pytest.MonkeyPatch) -> None:
    jobs = queue_of(Fragile(1), "plain")
    monkeypatch.setenv(UNREADABLE_IN, str(os.getpid()))
    for _ in range(2):
        with pytest.raises(ModuleNotFoundError, match="torch"), jobs.take(max_attempts=2):
            pass
    fail(jobs, 1)
    fragile, plain = jobs.dead_letters()
    assert fragile.error == "the item cannot be unpickled: ModuleNotFoundError: No module named 'torch'"
    assert "item=<cannot be unpickled>" in repr(fragile)
    assert plain.item == "plain"
    with pytest.raises(EnvironmentProblem, match="dead letter 1 cannot be unpickled in this process"):
        fragile.item  # noqa: B018
    assert jobs.requeue_dead_letters([fragile]) == 1
    monkeypatch.delenv(UNREADABLE_IN)
    assert jobs.get_nowait() == Fragile(1)


def test_dead_letters_are_requeued_at_the_back_or_cleared() -> None:
    jobs = queue_of(*"abcde")
    for _ in range(4):
        fail(jobs, 1)
    a, b, c, _ = pickle.loads(pickle.dumps(jobs.dead_letters()))
    assert jobs.requeue_dead_letters([]) == jobs.clear_dead_letters([]) == 0
    assert jobs.requeue_dead_letters([c, a.id, a, 99]) == 2
    assert jobs.clear_dead_letters([a, b]) == 1
    assert jobs.get_nowait() == "e"
    assert fail(jobs, 2) == "a"
    assert [letter.item for letter in jobs.dead_letters()] == ["d"], "a requeued item starts with no attempts"
    assert jobs.requeue_dead_letters() == 1
    assert jobs.get_nowait_batch(2) == ["a", "c"]
    fail(jobs, 1)
    assert [letter.id for letter in jobs.dead_letters()] == [5]
    assert jobs.clear_dead_letters() == 1
    with pytest.raises(Empty):
        jobs.get_nowait()


def test_dead_letters_take_no_room_and_are_requeued_only_if_they_fit() -> None:
    jobs = queue_of("poison", maxsize=1)
    fail(jobs, 1)
    jobs.put_nowait("next")
    with pytest.raises(Full, match="do not fit into maxsize=1"):
        jobs.requeue_dead_letters()
    assert (jobs.get(), jobs.requeue_dead_letters(), jobs.get()) == ("next", 1, "poison")


def test_an_exception_that_cannot_be_printed_still_counts() -> None:
    class Unprintable(Exception):
        def __str__(self) -> str:
            raise TypeError

    jobs = queue_of(1, 2)
    for error in Unprintable(), OSError("\udcff"):
        with pytest.raises(type(error)), jobs.take(max_attempts=1):
            raise error
    assert [letter.error for letter in jobs.dead_letters()] == ["Unprintable", "OSError: \\udcff"]


@pytest.mark.parametrize("max_attempts", [0, -1, 2.5, "3", True])
def test_a_bad_limit_is_refused_before_an_item_is_taken(max_attempts: Any) -> None:
    jobs = queue_of("job")
    with pytest.raises(UsageError, match=r"^max_attempts must be an integer >= 1, not "):
        jobs.take(max_attempts=max_attempts).__enter__()
    assert jobs.get_nowait() == "job"


@pytest.mark.parametrize("letters", [1, "1", ["poison"], [True], [None]])
def test_a_bad_selection_is_refused(letters: Any) -> None:
    jobs = queue_of("poison")
    fail(jobs, 1)
    for method in jobs.requeue_dead_letters, jobs.clear_dead_letters:
        with pytest.raises(UsageError, match="dead letter"):
            method(letters)
    assert len(jobs.dead_letters()) == 1
