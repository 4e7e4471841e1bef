"""How many events a simulated round may have, and how many a traced round on Ray may record."""

from __future__ import annotations

from rayrdma.model.errors import UsageError
from rayrdma.system.capacity import bytes_available, format_byte_count

EVENT_LIMIT = 1_000_000
"""The limit of a small system. Replay files omit it, so it must not change."""
EVENTS_PER_PAIR = 20
"""A larger system may have this many events for each pair of a process and a process or memory."""
MAX_DEFAULT_EVENTS = 100_000_000
"""A round that never ends reaches this limit within minutes."""
BYTES_PER_EVENT = 500
"""The RAM that an event takes in a trace and while it is checked, apart from large values."""
RUN_SHARE = 0.75
"""The share of the available RAM that a simulated run may take. The rest is left for its checks and its result."""


def simulated_event_limit(n: int, memories: int) -> int:
    """Return the default limit of a simulated round. It ignores the RAM, which the simulator measures as it runs."""
    return max(EVENT_LIMIT, min(EVENTS_PER_PAIR * n * (n + memories), MAX_DEFAULT_EVENTS))


def default_event_limit(n: int, memories: int, has_duration: bool = False) -> int:
    """Return the default limit of a trace on Ray: that of the simulator, as far as it fits into half the free RAM."""
    if (grown := MAX_DEFAULT_EVENTS if has_duration else simulated_event_limit(n, memories)) == EVENT_LIMIT:
        return EVENT_LIMIT
    return max(EVENT_LIMIT, min(grown, bytes_available() // 2 // BYTES_PER_EVENT))


def check_event_limit(events: object, keeps_trace: bool = True) -> None:
    """Raise UsageError unless ``events`` is a positive number, whose trace fits into the free RAM if it is kept."""
    if not isinstance(events, int) or events < 1:
        raise UsageError(f"a limit of {events!r} events is invalid; use a positive integer (--max-events 5000000)")
    if (
        keeps_trace
        and events > EVENT_LIMIT
        and events * BYTES_PER_EVENT > (usable := int(RUN_SHARE * bytes_available()))
    ):
        raise UsageError(
            f"a trace of {events:,} events would take about {format_byte_count(events * BYTES_PER_EVENT)}, but only "
            f"{format_byte_count(usable)} are free; use --max-events {usable // BYTES_PER_EVENT} or less"
        )
