"""How many events a simulated round may have, and how many a traced round on Ray may record."""

from __future__ import annotations

from rayrdma.clusters.capacity import bytes_available, format_byte_count
from rayrdma.model.errors import UsageError

EVENT_LIMIT = 1_000_000
"""The limit of a small system. Replay files omit it, so it must not change."""
EVENTS_PER_PAIR = 20
"""A larger system may have this many events for each pair of a process and a process or memory."""
BYTES_PER_EVENT = 500
"""The RAM that an event takes in a trace and while it is checked, apart from large values."""


def default_event_limit(n: int, memories: int) -> int:
    """Return a limit that grows with the system, as far as the trace fits into half of the free RAM."""
    grown = EVENTS_PER_PAIR * n * (n + memories)
    if grown <= EVENT_LIMIT:
        return EVENT_LIMIT
    return max(EVENT_LIMIT, min(grown, bytes_available() // 2 // BYTES_PER_EVENT))


def check_event_limit(events: object) -> None:
    """Raise UsageError unless ``events`` is a positive number of events whose trace fits into the free RAM."""
    if not isinstance(events, int) or events < 1:
        raise UsageError(f"a limit of {events!r} events is invalid; use a positive integer (--max-events 5000000)")
    if events > EVENT_LIMIT and events * BYTES_PER_EVENT > (free := bytes_available()):
        raise UsageError(
            f"a trace of {events:,} events would take about {format_byte_count(events * BYTES_PER_EVENT)}, but only "
            f"{format_byte_count(free)} are free; use --max-events {free // BYTES_PER_EVENT} or less"
        )
