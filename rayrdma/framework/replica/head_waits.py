"""Makes a replica's requests to Ray's head in the background, and keeps the calls that wait for them (rule O8)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable, Iterable
from typing import Generic, TypeVar

from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.head_requests import HeadAnswers, NeedsHead

T = TypeVar("T")
HEAD_RETRY_S = 0.5


class HeadQueue:
    """Runs functions that talk to the head, in order. While the head is away they wait, and the status says so.

    Args:
        job: the name under which the status lists that.
        on_done: is called, without any lock, after the functions that were queued together have run.
    """

    def __init__(self, actor_id: str, job: str, on_done: Callable[[], object] = int) -> None:
        self._functions: deque[Callable[[], object]] = deque()
        self._on_done = on_done
        self._job = Job(actor_id, job, self._run, HEAD_RETRY_S)

    def add(self, function: Callable[[], object]) -> None:
        """Queue a function. Any thread may call this."""
        self._functions.append(function)
        self._job.run_in(0)

    def _run(self) -> float:
        if not forks.has_ray():  # it has been shut down, and a request would start another
            self._functions.clear()
            return NEVER
        if not head().check():
            raise EnvironmentProblem("Ray's head does not respond; the work continues when it is back")
        for _ in range(len(self._functions)):
            self._functions.popleft()()
        self._on_done()
        return NEVER


class HeadWaits(Generic[T]):
    """The calls that cannot start before the head has answered, and those that must not overtake them.

    The replica's lock must be held in each method.

    Args:
        on_answers: is called without that lock when the calls should be taken, and tried again.
    """

    def __init__(self, actor_id: str, on_answers: Callable[[], object]) -> None:
        self._answers = HeadAnswers()
        self._requests = HeadQueue(actor_id, "preparing calls to Ray", on_answers)
        self._calls: list[T] = []
        self._blocked: set[Hashable] = set()

    def __contains__(self, name: Hashable) -> bool:
        return name in self._blocked

    def attempt(self, call: T, start: Callable[[], None], names: Iterable[Hashable], after: Iterable[Hashable]) -> None:
        """Start a call, or keep it for `take`.

        Args:
            names: those by which later calls follow this one.
            after: the names of the calls that this one must follow.
        """
        try:
            if self._blocked.isdisjoint(after):
                with self._answers.deferring():
                    return start()
        except NeedsHead as need:
            self._requests.add(need.ask)
        self._calls.append(call)
        self._blocked.update(names)
        return None

    def take(self) -> list[T]:
        """Remove and return all calls, in their order."""
        calls = self._calls
        self._calls = []
        self._blocked.clear()
        return calls

    def forget_answers(self) -> None:
        """Drop the answers unless a call still waits, because an actor that was missing may exist by the next time."""
        if not self._calls:
            self._answers.clear()
