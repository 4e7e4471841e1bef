"""The arithmetic of `Links`, which both engines use. All times are in milliseconds.

A process has one CPU and one outgoing line, and each serves its work in order of arrival. A message takes the sender's
CPU, the sender's line, the latency with its jitter, and the receiver's CPU. The request of a memory operation takes the
line and the latency. Its response takes the latency and its size over the bandwidth, and waits for nothing.

A process that crashes, restarts or goes down loses the messages that are still queued in it, in either direction. A
paused one gives its CPU no new work.

All state belongs to one process, so each Ray actor can have a model of its own.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable
from random import Random
from typing import Any, cast

from rayrdma.model.outcomes import Outcome
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import ENCODE

from .faults.plan import After, Crash, Down, Fault, Pause, Restart
from .links import Links
from .sites import Sites


class LinkModel:
    """Computes when messages and the legs of memory operations arrive.

    Attributes:
        largest_latency: the longest time of one way, with jitter but without any queue.
    """

    def __init__(self, links: Links, seed: str) -> None:
        self.links = links
        self._sites = links.latency if isinstance(links.latency, Sites) else None
        self._site_count = 1 if self._sites is None else self._sites.count
        self._latency = cast("float", links.latency) if self._sites is None else self._sites.largest
        self._jitter, self._loss, self._cpu = cast("tuple[float, ...]", (links.jitter, links.loss, links.cpu))
        self._time_per_byte = 0.0 if links.bandwidth is None else 1 / cast("float", links.bandwidth)
        self._is_ordered = links.ordered
        self.largest_latency = self._latency + self._jitter
        self._random = Random(f"{seed}/links").random
        self._cpu_free_at: defaultdict[int, float] = defaultdict(float)
        self._line_free_at: defaultdict[int, float] = defaultdict(float)
        self._last_arrivals: defaultdict[int, dict[int, float]] = defaultdict(dict)  # by sender and receiver
        self._stops: dict[int, list[float]] = {}
        self._pauses: dict[int, list[tuple[float, float]]] = {}

    def plan(self, faults: Iterable[Fault], unit: float = 1.0, origin: float = 0.0) -> None:
        """Take faults into account, whose times count in ``unit`` milliseconds, and are ``origin`` at this time 0."""
        for fault in faults:
            if isinstance(fault, Pause):
                span = (fault.at - origin) * unit, (fault.until - origin) * unit
                self._pauses.setdefault(fault.process, []).append(span)
            elif isinstance(fault, Crash | Down | Restart) and not (
                fault.process is None or isinstance(fault.at, After)
            ):
                self._stops.setdefault(fault.process, []).append((fault.at - origin) * unit)

    def latency(self, one: int, other: int) -> float:
        """Return the time from the site of one process or memory to that of another, without jitter."""
        if (sites := self._sites) is None:
            return self._latency
        return sites.between(one % self._site_count, other % self._site_count)

    def send(self, sender: int, to: int, size: int, now: float, extra: float = 0.0) -> float | None:
        """Return when a message arrives, or None if it is lost. ``extra`` is what a schedule or partition adds."""
        began = now
        if self._cpu:
            now = self._compute(sender, now)
        if sender != to:
            now = self.request(sender, to, size, now)
        if sender in self._stops and self._stops_early(sender, began, self._cpu_free_at, self._line_free_at):
            return None
        if self._loss and sender != to and self._random() < self._loss:
            return None
        now += extra
        if self._is_ordered:
            last_arrivals = self._last_arrivals[sender]
            last = last_arrivals.get(to, now)
            now = last_arrivals[to] = last if last > now else now
        return now

    def receive(self, process: int, now: float) -> float | None:
        """Return when a process will have handled a message that arrives now, or None if it stops before that."""
        handled = self._compute(process, now)
        return None if process in self._stops and self._stops_early(process, now, self._cpu_free_at) else handled

    def _stops_early(self, process: int, now: float, *queues: dict[int, float]) -> bool:
        """Return whether a process stops before one of its queues is empty. That empties the queue."""
        stop = min((time for time in self._stops[process] if time > now), default=math.inf)
        unfinished = [free_at for free_at in queues if free_at[process] >= stop]
        for free_at in unfinished:
            free_at[process] = stop
        return bool(unfinished)

    def _compute(self, process: int, now: float) -> float:
        """Give a process's CPU one more message, and return when it will have handled that."""
        free_at = self._cpu_free_at[process]
        if process in self._pauses:
            start = max(free_at, now)
            free_at = next((until for at, until in self._pauses[process] if at <= start < until), start)
        free_at = self._cpu_free_at[process] = (free_at if free_at > now else now) + self._cpu
        return free_at

    def request(self, process: int, memory: int, size: int, now: float) -> float:
        """Return when the request of an operation reaches its memory."""
        if self._time_per_byte:
            free_at = self._line_free_at[process]
            now = self._line_free_at[process] = (free_at if free_at > now else now) + size * self._time_per_byte
        now += self._latency if self._sites is None else self.latency(process, memory)
        return now + self._jitter * self._random() if self._jitter else now

    def response(self, process: int, memory: int, size: int, now: float) -> float:
        """Return when the response to an operation reaches its process."""
        now += size * self._time_per_byte + self.latency(memory, process)
        return now + self._jitter * self._random() if self._jitter else now

    def payload_size(self, value: Any) -> int:
        """Return the bytes of an operation's argument or response, or 0 if they cost no time."""
        if not self._time_per_byte or value is None or isinstance(value, Outcome | Permission):
            return 0
        return len(ENCODE(value))
