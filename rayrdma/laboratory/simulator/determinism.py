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


def check_deterministic(protocol: type[Protocol], seed: int, one: TraceLines, other: TraceLines) -> None:
    """Check that two runs with the same seed produced the same lines.

    Raises:
        ProtocolError: the runs differ. The message shows the first event at which they do.
    """
    for number, (event, instead) in enumerate(zip_longest(one, other, fillvalue=b"the end"), 1):
        if event != instead:
            raise ProtocolError(
                f"{protocol.name} is not deterministic: event {number} of seed {seed} was {_truncate_event(event)} "
                f"in one run and {_truncate_event(instead)} in another. "
                "It depends on its own clock or randomness, the order of a set, or "
                "state kept between runs. Use process.rng and process.sleep, and keep state on self."
            )


def _truncate_event(event: bytes) -> str:
    text = event.decode()
    return text if len(text) <= MAX_EVENT_CHARACTERS else f"{text[:MAX_EVENT_CHARACTERS]}..."
