"""The determinism check: two runs with the same seed must produce the same trace.

A protocol may use only the clock, randomness and state that the simulator gives it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from itertools import zip_longest
from typing import Any

from msgspec.structs import astuple

from rayrdma.model.errors import ProtocolError
from rayrdma.model.protocol import Protocol
from rayrdma.model.trace import EVENTS_PER_PIECE, Event, as_json_value, encode_json, encode_trace

TraceLines = Sequence[bytes]
"""A run as lines: the `trace_lines` of its events, followed by its violations."""
MAX_EVENT_CHARACTERS = 120
"""The maximum number of characters of an event that an error message shows."""
MAX_PLAIN_VALUE_BYTES = 256
"""The digest of a longer value takes its place in a line. This decides only what the check costs."""
DEPENDS_ON_HASHES = (
    "depends on the order of a set or on hash(), which change with Python's hash seed; use sorted(), a list or a dict"
)


def trace_lines(events: Sequence[Event]) -> list[bytes]:
    """Return a short line for each event. Two traces are equal exactly if their lines are.

    Events share their values, so the text of a long Byzantine history would take gigabytes. Each long value is
    therefore encoded once, and stands in its events as a digest.
    """
    lines: list[bytes] = []
    digests = _Digests()
    has_long_values = False  # most traces have none, and are encoded ten times as fast without looking at each value
    for start in range(0, len(events), EVENTS_PER_PIECE):
        piece = events[start : start + EVENTS_PER_PIECE]
        if not has_long_values:
            text = encode_trace(piece)
            has_long_values = len(text) > len(piece) * MAX_PLAIN_VALUE_BYTES
        if has_long_values:
            text = encode_trace([type(event)(*map(digests.of_field, astuple(event))) for event in piece])
        lines += text.splitlines()
    return lines


class _Digests:
    """Replaces the long values of one trace, which must outlive it because it knows them by their identity."""

    def __init__(self) -> None:
        self._known: dict[int, Any] = {}

    def of_field(self, value: Any) -> Any:
        """Return a field of an event, or its digest."""
        # Each read of several registers returns a new tuple, of values that are known already.
        return _shorten(tuple(map(self._of_value, value))) if type(value) is tuple else self._of_value(value)

    def _of_value(self, value: Any) -> Any:
        if id(value) not in self._known:
            self._known[id(value)] = _shorten(value)
        return self._known[id(value)]


def _shorten(value: Any) -> Any:
    try:
        text = encode_json(as_json_value(value))
    except (TypeError, ValueError, RecursionError):  # `encode_trace` explains this
        return value
    return value if len(text) <= MAX_PLAIN_VALUE_BYTES else f"sha256:{hashlib.sha256(text).hexdigest()}"


def check_deterministic(protocol: type[Protocol], seed: int, one: TraceLines, other: TraceLines) -> None:
    """Check that two runs with the same seed produced the same lines.

    Raises:
        ProtocolError: the runs differ. The message shows the first event at which they do.
    """
    if difference := _first_difference(seed, one, other):
        raise ProtocolError(
            f"{protocol.name} is not deterministic: {difference}. "
            "It depends on its own clock or randomness, the order of a set, or "
            "state kept between runs. Use process.rng and process.sleep, and keep state on self."
        )


def check_hash_independent(protocol: type[Protocol], seed: int, one: TraceLines, other: TraceLines) -> None:
    """Check that the same run produced the same lines in two processes with different hash seeds.

    Raises:
        ProtocolError: the runs differ. The message shows the first event at which they do.
    """
    if difference := _first_difference(seed, one, other):
        raise ProtocolError(f"{protocol.name} is not deterministic: {difference}. It {DEPENDS_ON_HASHES}.")


def _first_difference(seed: int, one: TraceLines, other: TraceLines) -> str:
    for number, (event, instead) in enumerate(zip_longest(one, other, fillvalue=b"the end"), 1):
        if event != instead:
            here, there = _truncate_event(event), _truncate_event(instead)
            return f"event {number} of seed {seed} was {here} in one run and {there} in another"
    return ""


def _truncate_event(event: bytes) -> str:
    text = event.decode()
    return text if len(text) <= MAX_EVENT_CHARACTERS else f"{text[:MAX_EVENT_CHARACTERS]}..."
