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

_WITHOUT_PAYLOAD = Outcome, Permission


class _Endpoint:
    """The queues and planned faults of one process. They are one object, so that a message needs few lookups.

    Attributes:
        last_arrivals: by receiver, when the latest message on an ordered link arrives.
        stops: the times at which the process crashes, restarts or goes down.
        pauses: the start and end of each pause.
    """

    __slots__ = ("cpu_free_at", "last_arrivals", "line_free_at", "pauses", "stops")

    def __init__(self) -> None:
        self.cpu_free_at = self.line_free_at = 0.0
        self.last_arrivals: dict[int, float] = {}
        # These are tuples, because most processes can then share the empty one.
        self.stops: tuple[float, ...] = ()
        self.pauses: tuple[tuple[float, float], ...] = ()

    def compute(self, now: float, duration: float) -> float:
        """Give the CPU one more message, and return when it will have handled that."""
        start = self.cpu_free_at if self.cpu_free_at > now else now
        if self.pauses:
            for at, until in self.pauses:
                if at <= start < until:
                    start = until
                    break
        self.cpu_free_at = end = start + duration
        return end

    def stops_early(self, now: float, is_sending: bool) -> bool:
        """Return whether the process stops before its CPU, or a sender's line, is free. That empties the queue."""
        stop = min((time for time in self.stops if time > now), default=math.inf)
        is_early = False
        if self.cpu_free_at >= stop:
            self.cpu_free_at, is_early = stop, True
        if is_sending and self.line_free_at >= stop:
            self.line_free_at, is_early = stop, True
        return is_early


class LinkModel:
    """Computes when messages and the legs of memory operations arrive.

    Attributes:
        largest_latency: the longest time of one way, with jitter but without any queue.
    """

    def __init__(self, links: Links, seed: str) -> None:
        self.links = links
        self._sites = links.latency if isinstance(links.latency, Sites) else None
        self._site_count = 1 if self._sites is None else self._sites.count
        self._matrix = () if self._sites is None else self._sites.matrix
        self._latency = cast("float", links.latency) if self._sites is None else self._sites.largest
        self._jitter, self._loss, self._cpu = cast("tuple[float, ...]", (links.jitter, links.loss, links.cpu))
        self._time_per_byte = 0.0 if links.bandwidth is None else 1 / cast("float", links.bandwidth)
        self._is_ordered = links.ordered
        self.largest_latency = self._latency + self._jitter
        self._random = Random(f"{seed}/links").random
        self._endpoints: defaultdict[int, _Endpoint] = defaultdict(_Endpoint)

    def plan(self, faults: Iterable[Fault], unit: float = 1.0, origin: float = 0.0) -> None:
        """Take faults into account, whose times count in ``unit`` milliseconds, and are ``origin`` at this time 0."""
        for fault in faults:
            if isinstance(fault, Pause):
                span = (fault.at - origin) * unit, (fault.until - origin) * unit
                self._endpoints[fault.process].pauses += (span,)
            elif isinstance(fault, Crash | Down | Restart) and not (
                fault.process is None or isinstance(fault.at, After)
            ):
                self._endpoints[fault.process].stops += ((fault.at - origin) * unit,)

    def latency(self, one: int, other: int) -> float:
        """Return the time from the site of one process or memory to that of another, without jitter."""
        if self._matrix:  # saves a call for each message
            return self._matrix[one % self._site_count][other % self._site_count]
        if self._sites is None:
            return self._latency
        return self._sites.between(one % self._site_count, other % self._site_count)

    def send(self, sender: int, to: int, size: int, now: float, extra: float = 0.0) -> float | None:
        """Return when a message arrives, or None if it is lost. ``extra`` is what a schedule or partition adds."""
        endpoint = self._endpoints[sender]
        time = endpoint.compute(now, self._cpu) if self._cpu > 0.0 else now
        if sender != to:
            time = self.request(sender, to, size, time)
        if endpoint.stops and endpoint.stops_early(now, is_sending=True):
            return None
        if self._loss > 0.0 and sender != to and self._random() < self._loss:
            return None
        time += extra
        if self._is_ordered:
            if (last := endpoint.last_arrivals.get(to, time)) > time:
                return last
            endpoint.last_arrivals[to] = time
        return time

    def receive(self, process: int, now: float) -> float | None:
        """Return when a process will have handled a message that arrives now, or None if it stops before that."""
        endpoint = self._endpoints[process]
        handled = endpoint.compute(now, self._cpu)
        return None if endpoint.stops and endpoint.stops_early(now, is_sending=False) else handled

    def request(self, process: int, memory: int, size: int, now: float) -> float:
        """Return when the request of an operation reaches its memory."""
        if self._time_per_byte > 0.0:
            endpoint = self._endpoints[process]
            free_at = endpoint.line_free_at
            now = endpoint.line_free_at = (free_at if free_at > now else now) + size * self._time_per_byte
        now += self._latency if self._sites is None else self.latency(process, memory)
        return now + self._jitter * self._random() if self._jitter > 0.0 else now

    def response(self, process: int, memory: int, size: int, now: float) -> float:
        """Return when the response to an operation reaches its process."""
        now += size * self._time_per_byte + self.latency(memory, process)
        return now + self._jitter * self._random() if self._jitter else now

    def payload_size(self, value: Any) -> int:
        """Return the bytes of an operation's argument or response, or 0 if they cost no time."""
        if not self._time_per_byte or value is None or isinstance(value, _WITHOUT_PAYLOAD):
            return 0
        return len(ENCODE(value))
