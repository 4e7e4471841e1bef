"""Reads from the cluster in background threads, so that a silent actor cannot hold up the page."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from rayrdma.model.errors import UsageError
from rayrdma.replication.inspection.display import format_duration
from rayrdma.steady_clock import monotonic

T = TypeVar("T")
WAIT_S = 1.0
"""How long a request waits for a read, counted from the read's start."""
REUSE_S = 1.5
"""How long a result is reused, so that neither clicks nor further tabs add load on the actors."""
STALE_S = 6.0
"""The age from which a result is marked as stale."""
FORGET_S = 120.0
"""How long a result that nobody requests is kept."""


@dataclass(frozen=True)
class Reading(Generic[T]):
    """The latest result of a read.

    Attributes:
        value: the result, or None if there is none.
        problem: why the result is stale or missing; empty if it is current, or if the first read has only just begun.
    """

    value: T | None = None
    problem: str = ""


@dataclass
class Read(Generic[T]):
    """One attempt to read. Until it succeeds, it holds the value of the attempt before it."""

    value: T | None
    value_at: float
    error: str
    started_at: float
    ended_at: float = 0.0
    done: threading.Event = field(default_factory=threading.Event)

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

    def latest(self) -> Reading[T]:
        """Wait briefly for this attempt, and return what is known by then."""
        is_done = self.done.wait(max(0.0, self.started_at + WAIT_S - monotonic()))
        age = monotonic() - self.value_at
        problem = self.error
        if not (problem or is_done) and age > STALE_S:
            problem = f"no response for {format_duration(monotonic() - self.started_at)}"
        if problem and self.value is not None:
            problem += f"; showing data from {format_duration(age)} ago"
        return Reading(self.value, problem)


class Readings:
    """The recent reads. Each has at most one attempt in flight, and none starts unless a browser requests it."""

    def __init__(self) -> None:
        self._reads: dict[Hashable, Read[Any]] = {}
        self._lock = threading.Lock()

    def start(self, function: Callable[..., T], *args: Hashable) -> Read[T]:
        """Return the recent or running attempt to call a function with these arguments, or else start one."""
        key = function, args
        with self._lock:
            now = monotonic()
            self._reads = {key: read for key, read in self._reads.items() if not _ended_before(read, now - FORGET_S)}
            last = self._reads.get(key)
            if last is not None and not _ended_before(last, now - REUSE_S):
                return last
            read: Read[T] = Read(last.value, last.value_at, last.error, now) if last else Read(None, now, "", now)
            threading.Thread(target=read.run, args=(lambda: function(*args),), daemon=True).start()
            self._reads[key] = read
            return read

    def wait_until_idle(self) -> bool:
        """Wait briefly for the attempts in flight, and return whether all have ended."""
        with self._lock:
            return all(read.done.wait(WAIT_S) for read in self._reads.values())


def _ended_before(read: Read[Any], time: float) -> bool:
    return read.done.is_set() and read.ended_at <= time
