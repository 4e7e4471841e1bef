"""Processes that wait for something in an object, beside the same on plain Ray actors."""

from __future__ import annotations

from rayrdma.actors.laboratory.wait_benchmark import awaited_events, time_events

from .figures import Figure, against, figure

EVENTS = 50
"""That somebody waits for, of each kind."""


def waits() -> list[Figure]:
    """How long it takes from an event until a process that waits for it goes on."""
    figures = []
    with awaited_events() as events:
        for what, pair in events.items():
            plain_times, times = time_events(pair, EVENTS)
            plain = figure(f"from {what} to who waits: a plain Ray actor", plain_times)
            figures += [
                plain,
                against(figure(f"from {what} to who waits: a replicated one", times), "a plain one", plain),
            ]
    return figures
