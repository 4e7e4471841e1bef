"""Measure how fast a caller that is blocked on a replicated queue, lock or barrier wakes up, against plain actors."""

from __future__ import annotations

from benchmarks.systems.wait_actors import awaited_events, time_events
from rayrdma.laboratory.bench.figures import Figure, against, figure

SAMPLES_PER_EVENT = 50
"""The number of samples for each kind of event."""


def waits() -> list[Figure]:
    """Measure the time from an event (a put, a release, a barrier's last arrival) until its waiter wakes up."""
    figures = []
    with awaited_events() as events:
        for what, pair in events.items():
            plain_times, times = time_events(pair, SAMPLES_PER_EVENT)
            plain = figure(f"from {what} to who waits: a plain Ray actor", plain_times)
            figures += [
                plain,
                against(figure(f"from {what} to who waits: a replicated one", times), "a plain one", plain),
            ]
    return figures
