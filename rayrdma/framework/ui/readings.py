"""Reads from the cluster in background threads, so that a silent actor cannot hold up the page."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from rayrdma.framework.core.inspection.display import format_duration
from rayrdma.model.errors import UsageError
from rayrdma.system.steady_clock import monotonic

T = TypeVar("T")
WAIT_S = 1.0
"""How long a request waits for a read, counted from the read's start. After that, it shows the last result's age."""
REUSE_S = 1.0
"""How long a result is reused, so that neither clicks nor further tabs add load on the actors."""
SILENT_S = 6.0
"""How long a read may take before that is reported as a problem."""
FORGET_S = 120.0
"""How long a result that nobody requests is kept."""


@dataclass(frozen=True)
class Reading(Generic[T]):
    """The latest result of a read.

    Attributes:
        value: the result, or None if there is none.
        problem: why the result is stale or missing; empty if it is current, or if a read has only just begun.
        age_s: the age of a result that the latest read has not confirmed; None if it is current or missing.
    """

    value: T | None = None
    problem: str = ""
    age_s: float | None = None


@dataclass
class Read(Generic[T]):
    """One attempt to read. Until it succeeds, it holds the value of the attempt before it."""

    value: T | None
    value_at: float
    error: str
    started_at: float
    ended_at: float = 0.0
    done: threading.Event = field(init=False)

    def __post_init__(self) -> None:
        self.done = threading.Event()

    def run(self, function: Callable[[], T]) -> None:
        """Call the function, and record its result or its error."""
        try:
            self.value = function()
            self.value_at = monotonic()
            self.error = ""
        except Exception as error:
            if isinstance(error, UsageError):  # the actor or the call no longer exists
                self.value = None
            self.error = str(error) or type(error).__name__
        finally:
            self.ended_at = monotonic()
            self.done.set()

    def latest(self, extra_wait_s: float = 0.0) -> Reading[T]:
        """Wait briefly for this attempt, and return what is known by then."""
        is_done = self.done.wait(max(0.0, self.started_at + WAIT_S + extra_wait_s - monotonic()))
        problem, now = self.error, monotonic()
        if not (problem or is_done) and now - self.started_at >= SILENT_S:
            problem = f"no response for {format_duration(now - self.started_at)}"
        is_old = self.value is not None and (problem or not is_done)
        return Reading(self.value, problem, now - self.value_at if is_old else None)


class Readings:
    """The recent reads. Each has at most one attempt in flight, and none starts unless a browser requests it."""

    def __init__(self) -> None:
        self._reads: dict[Hashable, Read[Any]] = {}
        self._lock = threading.Lock()
        self._next_cleanup_at = 0.0

    def start(self, function: Callable[..., T], *args: Hashable, **hints: object) -> Read[T]:
        """Return the recent or running attempt to call a function with these arguments, or else start one.

        Args:
            hints: keyword arguments for a new attempt. Attempts that differ only in these are the same read.
        """
        key = function, args
        with self._lock:
            now = monotonic()
            if now >= self._next_cleanup_at:  # not each time, because a refresh starts a read for every actor
                self._reads = {
                    key: read for key, read in self._reads.items() if not _ended_before(read, now - FORGET_S)
                }
                self._next_cleanup_at = now + WAIT_S
            last = self._reads.get(key)
            if last is not None and not _ended_before(last, now - REUSE_S):
                return last
            read: Read[T] = Read(last.value, last.value_at, last.error, now) if last else Read(None, now, "", now)
            threading.Thread(target=read.run, args=(lambda: function(*args, **hints),), daemon=True).start()
            self._reads[key] = read
            return read

    def wait_until_idle(self) -> bool:
        """Wait briefly for the attempts in flight, and return whether all have ended."""
        with self._lock:
            return all(read.done.wait(WAIT_S) for read in self._reads.values())


def _ended_before(read: Read[Any], time: float) -> bool:
    return read.done.is_set() and read.ended_at <= time
