"""Outages: periods of log time in which an actor could not serve calls. They do not count against a lease or a ttl.

A leader measures them (see `log_clock`) and reports each in its next batch, so all replicas have the same history.
"""

from __future__ import annotations

from typing import TypeAlias

Outages: TypeAlias = tuple[tuple[int, int], ...]
"""The start and end of each outage in nanoseconds of log time, oldest first. They do not overlap."""

MAX_OUTAGES = 16
"""The number of outages retained. A dropped one counts as normal time, so frequent outages cannot prevent expiry."""
MAX_GAP_NS = 100_000_000
"""Outages at most this far apart are merged, because each batch during a storage stall reports a piece of the stall."""


def with_outage(outages: Outages, start_ns: int, end_ns: int) -> Outages:
    """Return ``outages`` with a new one added. At `MAX_OUTAGES`, drop the one that is shortest relative to its age."""
    kept = list(outages)
    if kept and start_ns <= kept[-1][1] + MAX_GAP_NS:
        start_ns = kept.pop()[0]
    if len(kept) >= MAX_OUTAGES:
        kept.remove(min(kept, key=lambda outage: (outage[1] - outage[0]) / (end_ns - outage[0])))
    return (*kept, (start_ns, end_ns))


def downtime_ns(outages: Outages, since_ns: int) -> int:
    """Return how much of the time after ``since_ns`` was lost to outages."""
    return sum(end - max(start, since_ns) for start, end in outages if end > since_ns)
