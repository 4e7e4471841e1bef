"""Replicated actors called by processes that were forked, and by some that have no Ray."""

from __future__ import annotations

import multiprocessing
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
import ray

from rayrdma import stop_actor
from rayrdma.framework.api.handle import Handle, get_actor
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import RayrdmaError, UsageError
from tests.kills.object_kills import Tally

pytestmark = [
    pytest.mark.live,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]

TIMES = 200
COUNTS = list(range(1, TIMES + 1))


@pytest.fixture
def tally(on_ray: str) -> Iterator[Handle]:
    tally = Tally.remote()
    yield tally
    tally.stop(delete=True)


def count(add: Callable[[str], int], name: str) -> list[int]:
    return [add(name) for _ in range(TIMES)]


def count_without_ray(tally: Handle) -> list[int]:
    answers = count(tally.add, "without Ray")
    assert not ray.is_initialized()
    return answers


def count_between_connections(tally: Handle) -> list[int]:
    counts = []
    for _ in range(2):
        ray.init(log_to_driver=False, logging_level="error")
        counts.append(ray.get(tally.add.remote("connected")))
        ray.shutdown()
        counts.append(tally.add("connected"))
    assert not ray.is_initialized()
    return counts


class Fork:
    """Calls something in a forked process."""

    def __init__(self, call: Callable[[], object]) -> None:
        self._answer, tells = multiprocessing.Pipe(duplex=False)
        self._process = multiprocessing.get_context("fork").Process(target=lambda: tells.send(call()))
        self._process.start()
        tells.close()

    def result(self) -> object:
        answer = self._answer.recv()
        self._process.join()
        return answer


def test_parent_and_child_go_on_each_by_itself(tally: Handle) -> None:
    assert tally.add("before") == 1
    under_way = [tally.add.remote("parent") for _ in range(TIMES)]
    child = Fork(lambda: count(tally.add, "child"))
    under_way += [tally.add.remote("parent") for _ in range(TIMES)]
    assert child.result() == COUNTS
    assert ray.get(under_way) == list(range(1, 2 * TIMES + 1))
    assert tally.add("parent") == 2 * TIMES + 1


@pytest.mark.slow
def test_the_child_of_who_holds_a_replica_asks_the_leader(tally: Handle) -> None:
    with tally.join(leads=True) as joined:
        assert joined.add("before") == 1
        child = Fork(lambda: (count(joined.add, "child"), count(tally.add, "child's handle")))
        assert count(joined.add, "parent") == COUNTS
        assert child.result() == (COUNTS, COUNTS)
        assert joined.count("child") == TIMES


@pytest.mark.slow
def test_ray_itself_does_not_work_in_a_fork(tally: Handle) -> None:
    """Whatever needs it says so, and does not wait for ever."""

    def call() -> set[str]:
        told = set()
        for uses_ray in lambda: tally.add.remote("a"), tally.status, tally.stop, Tally.remote, partial(get_actor, "a"):
            with pytest.raises(UsageError) as raised:
                uses_ray()
            told.add(str(raised.value))
        return told

    assert Fork(call).result() == {
        "Ray does not work in a forked process, which can only make direct calls (without .remote) to an actor that "
        "has not moved or restarted; start the process with the 'spawn' method, or gunicorn without --preload"
    }


@pytest.mark.slow
def test_a_fork_that_cannot_follow_a_restore_names_the_remedy(on_ray: str, tmp_path: Path) -> None:
    """A web server that preloads its application forks workers before a restore, and may fork others after it."""
    tally = Tally.options(name="preloaded", storage_path=tmp_path).remote()
    called, restored = (multiprocessing.get_context("fork").Event() for _ in range(2))

    def failure() -> str:
        with pytest.raises(RayrdmaError) as raised:
            tally.add("child")
        return str(raised.value)

    def early_worker() -> str:
        tally.add("child")
        called.set()
        restored.wait()
        return failure()

    early = Fork(early_worker)
    called.wait()
    stop_actor(tally)
    successor = get_actor("preloaded", storage_path=tmp_path)
    restored.set()
    errors = early.result(), Fork(failure).result()
    assert successor.add("child") == 2
    successor.stop(delete=True)
    assert all(error.endswith("gunicorn without --preload") for error in errors), errors


@pytest.mark.slow
def test_who_has_no_ray_calls_too(tally: Handle) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as processes:
        assert processes.submit(count_without_ray, tally).result() == COUNTS
    program = "import pickle, sys; print(pickle.load(sys.stdin.buffer).add('without Ray'))"
    told = subprocess.run(
        [sys.executable, "-c", program], input=pickle.dumps(tally), stdout=subprocess.PIPE, check=True
    )
    assert int(told.stdout) == TIMES + 1


@pytest.mark.slow
def test_a_handle_works_after_its_process_has_left_ray_and_joined_it_again(tally: Handle) -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as processes:
        assert processes.submit(count_between_connections, tally).result() == [1, 2, 3, 4]


class Slow:
    def __init__(self) -> None:
        self.begun, self.ends = threading.Event(), threading.Event()

    @cached_property
    def value(self) -> int:
        self.begun.set()
        self.ends.wait()
        return 1


def test_what_a_thread_looks_up_as_a_process_forks_holds_up_no_child() -> None:
    """Python 3.11 locks a cached property of all objects meanwhile, and in the child for ever."""
    slow, other = Slow(), Slow()
    other.ends.set()
    with ThreadPoolExecutor(1) as thread:
        found = thread.submit(lambda: slow.value)
        slow.begun.wait()
        child = Fork(lambda: other.value)
        slow.ends.set()
        assert (found.result(), child.result()) == (1, 1)
