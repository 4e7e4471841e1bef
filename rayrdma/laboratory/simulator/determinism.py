"""The determinism check: two runs with the same seed must produce the same trace.

A protocol may use only the clock, randomness and state that the simulator gives it.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest

from rayrdma.model.errors import ProtocolError
from rayrdma.model.protocol import Protocol

TraceLines = Sequence[bytes]
"""A run as lines: its trace, as `rayrdma.model.trace.encode_trace` writes it, followed by its violations."""
MAX_EVENT_CHARACTERS = 120
"""The maximum number of characters of an event that an error message shows."""
DEPENDS_ON_HASHES = (
    "depends on the order of a set or on hash(), which change with Python's hash seed; use sorted(), a list or a dict"
)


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
