"""Queues of work that are served concurrently by a bounded number of background jobs.

Threads and locks: any thread may add work. One lock guards the set of lanes, and is not held while a lane is served.
"""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from typing import Generic, TypeVar

from rayrdma.framework.common import background_failures
from rayrdma.framework.common.scheduler import Job
from rayrdma.system.steady_clock import monotonic

T = TypeVar("T")


class Lane(Generic[T]):
    """A queue that at most one worker serves at a time.

    Attributes:
        polled_at: the monotonic time at which its worker last called `take`; infinite if the lane has no worker.
    """

    def __init__(self, key: Hashable) -> None:
        self.key, self.polled_at = key, math.inf
        self.queue: deque[T] = deque()

    def take(self, limit: float = math.inf) -> list[T]:
        """Remove and return the oldest items, at most ``limit``. Only the lane's worker may call this method."""
        self.polled_at = monotonic()
        return [self.queue.popleft() for _ in range(int(min(limit, len(self.queue))))]


class Lanes(Generic[T]):
    """A set of lanes, each of which exists while it has items or a worker. A blocked lane occupies only one worker.

    Args:
        actor_id: the id under which an exception of ``serve`` is reported.
        name: the name of the workers' background job.
        serve: takes items from a lane and handles them. If it leaves any, the lane waits for its next turn.
    """

    def __init__(self, actor_id: str, name: str, max_workers: int, serve: Callable[[Lane[T]], None]) -> None:
        self._actor_id, self._name, self._serve = actor_id, name, serve
        self._lock, self._free_workers = threading.Lock(), max_workers
        self._lanes: dict[Hashable, Lane[T]] = {}
        self._waiting: deque[Lane[T]] = deque()

    @property
    def is_contended(self) -> bool:
        """Whether a lane is waiting because all workers are busy."""
        return bool(self._waiting) and not self._free_workers

    def get(self, key: Hashable) -> Lane[T] | None:
        """Return the lane with this key, or None if it has neither items nor a worker."""
        return self._lanes.get(key)

    def add(self, key: Hashable, items: Iterable[T]) -> None:
        """Append items to the lane with this key, and start a worker for it if it needs one and one is free."""
        with self._lock:
            if (lane := self._lanes.get(key)) is not None:
                return lane.queue.extend(items)
            lane = self._lanes[key] = Lane(key)
            lane.queue.extend(items)
            self._waiting.append(lane)
            if not self._free_workers:
                return None
            self._free_workers -= 1
        Job(self._actor_id, self._name, self._work).run_in(0)

    def _work(self) -> None:
        lane = None
        while (lane := self._next_lane(lane)) is not None:
            try:
                self._serve(lane)
            except (Exception, SystemExit) as error:  # the worker must survive, or its lane would never be served again
                background_failures.report(self._actor_id, self._name, error)

    def _next_lane(self, served: Lane[T] | None) -> Lane[T] | None:
        """Release the lane that a worker has served, and return its next one. None means that the worker must exit."""
        with self._lock:
            if served is not None and served.queue:
                served.polled_at = math.inf
                self._waiting.append(served)
            elif served is not None:
                del self._lanes[served.key]
            if self._waiting:
                return self._waiting.popleft()
            self._free_workers += 1
            return None
