"""Sends this process's calls to one log, in order, and limits how many of them are in flight.

All handles share the channel of their log. Calls to the actors of one pool therefore keep their order too.

Threads and locks: there are no locks. Callers add to `Channel.unanswered`, and the sender thread does the rest.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from rayrdma.framework.caller.remote.call import DirectCall
from rayrdma.framework.caller.remote.call_latency import call_latency
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.spec.actor_spec import Storage
from rayrdma.framework.storage.paths import is_bucket
from rayrdma.system.steady_clock import monotonic

MIN_WINDOW, MAX_WINDOW = 4, 1024
"""The bounds on the number of calls in flight. Those calls delay other callers, and the log keeps their results."""
GROUPS_PER_WINDOW = 4
"""Into how many requests a full window is divided. Slow methods have a small window, so each gets its own response."""
TARGET_LATENCY_S = 0.05
"""The window grows while responses take less than this, and shrinks otherwise."""
BUCKET_TARGET_LATENCY_S = 1.0
"""The target if responses wait for a bucket. Each then takes up to six requests, however small the window is."""
MAX_WINDOW_BYTES = 1 << 22
"""The limit on the arguments in flight, and on the results that the window is expected to hold."""
METRIC_INTERVAL_S = 0.02
"""The minimum interval between two samples of the latency metric."""

OnResponse: TypeAlias = Callable[[DirectCall, Any], None]


class Channel:
    """The calls of this process to one log.

    Args:
        storage: where the log is stored; None if it is not.
    Attributes:
        unanswered: the calls that have been submitted and have no response yet, including those that a handle holds.
    """

    def __init__(
        self,
        name: str,
        storage: Storage | None,
        callers: SessionPool,
        call_soon: Callable[[Callable[[], None]], object],
    ) -> None:
        self.callers, self._call_soon = callers, call_soon
        waits_for_bucket = storage is not None and not storage.flush_seconds and is_bucket(storage.place)
        self._target_latency_s = BUCKET_TARGET_LATENCY_S if waits_for_bucket else TARGET_LATENCY_S
        self.unanswered: dict[DirectCall, None] = {}
        self._backlog: deque[tuple[DirectCall, OnResponse]] = deque()
        self._window, self._in_flight, self._in_flight_bytes = MIN_WINDOW, 0, 0
        self._is_reading = self._is_due = False
        # The `NotHere` responses that the backlog is due to get, by method suffix.
        self._departed: dict[str, bytes] = {}
        self._shrunk_at = self._sampled_at = 0.0
        self._latency = call_latency(name)

    def send(self, call: DirectCall, on_response: OnResponse) -> None:
        """Queue a call. ``on_response`` gets it with its response, an exception, or None if it was not sent."""
        self._backlog.append((call, on_response))
        self._schedule()

    def _schedule(self) -> None:
        """Fill the window after the loop's current step, so that the calls of a burst travel together."""
        if not self._is_due:
            self._is_due = True
            self._call_soon(self._fill_window)

    def _fill_window(self) -> None:
        self._is_due, backlog, now, session = False, self._backlog, monotonic(), None
        if self._departed:
            if self._in_flight:
                return
            self._reject_departed()
        while backlog and self._has_room():
            call, on_response = backlog[0]
            if not call.method and call.outcome is None and self._in_flight:
                break
            backlog.popleft()
            if not call.method or call.outcome is not None:
                on_response(call, None)
                continue
            try:
                session = session or self.callers.async_session()
            except Exception as error:
                on_response(call, error)
                continue
            # Only the log orders calls. A read bypasses it if the read is alone, and then later calls wait.
            self._is_reading = call.is_read and not (self._in_flight or backlog)
            self._in_flight += 1
            self._in_flight_bytes += (size := len(call.arguments))
            call.is_sent = True
            on_outcome = partial(self._on_response, call, on_response, size, now)
            session.start(call.method + call.ref.method_suffix, call.arguments, self._is_reading, on_outcome)
        if session is not None:
            session.set_group_size(self._window // GROUPS_PER_WINDOW)
            session.flush()

    def report_departure(self, call: DirectCall, response: bytes) -> None:
        """Give a command's `NotHere` to the queued calls of the same actor, which the pool would reject too (P2)."""
        if self._backlog and call.ref.method_suffix:
            self._departed[call.ref.method_suffix] = response

    def _reject_departed(self) -> None:
        departed, backlog = self._departed.copy(), self._backlog.copy()
        self._backlog.clear()
        rejected: list[tuple[DirectCall, OnResponse]] = []
        for entry in backlog:
            (rejected if entry[0].ref.method_suffix in departed else self._backlog).append(entry)
        for call, on_response in rejected:
            on_response(call, departed[call.ref.method_suffix] if call.method and call.outcome is None else None)
        self._departed.clear()

    def _has_room(self) -> bool:
        return self._in_flight < self._window and self._in_flight_bytes < MAX_WINDOW_BYTES and not self._is_reading

    def _on_response(self, call: DirectCall, on_response: OnResponse, size: int, sent_at: float, response: Any) -> None:
        is_large = isinstance(response, bytes) and len(response) * self._window > MAX_WINDOW_BYTES
        if (now := monotonic()) > sent_at + self._target_latency_s or is_large:
            if sent_at > self._shrunk_at:
                self._window, self._shrunk_at = max(MIN_WINDOW, self._window // 2), now
        elif self._backlog and self._window < MAX_WINDOW:
            self._window += 1
        self._in_flight -= 1
        self._in_flight_bytes -= size
        self._is_reading = False
        if now > self._sampled_at + METRIC_INTERVAL_S:
            self._sampled_at = now
            self._latency.observe(now - sent_at)
        on_response(call, response)
        if self._backlog:
            self._schedule()
