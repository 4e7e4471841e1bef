"""The arithmetic of `Links`, which both engines use. All times are in milliseconds.

A process has one CPU and one outgoing line, and each serves its work in order of arrival. A message takes the sender's
CPU, the sender's line, the latency with its jitter, and the receiver's CPU. The request of a memory operation takes the
line and the latency. Its response takes the latency and its size over the bandwidth, and waits for nothing.

All state belongs to one process, so each Ray actor can have a model of its own.
"""

from __future__ import annotations

from collections import defaultdict
from random import Random
from typing import Any, cast

from rayrdma.model.outcomes import Outcome
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import ENCODE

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

    def latency(self, one: int, other: int) -> float:
        """Return the time from the site of one process or memory to that of another, without jitter."""
        if (sites := self._sites) is None:
            return self._latency
        return sites.between(one % self._site_count, other % self._site_count)

    def send(self, sender: int, to: int, size: int, now: float, extra: float = 0.0) -> float | None:
        """Return when a message arrives, or None if it is lost. ``extra`` is what a schedule or partition adds."""
        if self._cpu:
            now = self.receive(sender, now)
        if sender != to:
            now = self.request(sender, to, size, now)
            if self._loss and self._random() < self._loss:
                return None
        now += extra
        if self._is_ordered:
            last_arrivals = self._last_arrivals[sender]
            last = last_arrivals.get(to, now)
            now = last_arrivals[to] = last if last > now else now
        return now

    def receive(self, process: int, now: float) -> float:
        """Give a process's CPU one more message, and return when it will have handled that."""
        free_at = self._cpu_free_at[process]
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

    def reset(self, process: int) -> None:
        """Forget the work that a process had queued before it went down."""
        self._cpu_free_at.pop(process, None)
        self._line_free_at.pop(process, None)

    def payload_size(self, value: Any) -> int:
        """Return the bytes of an operation's argument or response, or 0 if they cost no time."""
        if not self._time_per_byte or value is None or isinstance(value, Outcome | Permission):
            return 0
        return len(ENCODE(value))
