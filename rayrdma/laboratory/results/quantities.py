"""Percentiles, and formatting of durations and counts for display."""

from __future__ import annotations

import math
from collections.abc import Sequence


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile: the smallest value that is at least as large as that share of the values."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(len(ordered) * percent / 100) - 1)]


def seconds(value: float) -> str:
    """Format a duration in seconds with three significant digits, in µs, ms or s."""
    for limit, factor, unit in ((1e-3, 1e6, "µs"), (1.0, 1e3, "ms")):
        if value < limit:
            return f"{_digits(value * factor)} {unit}"
    return f"{_digits(value)} s"


def round_trips(delays: int) -> str:
    """Format a number of delays as round trips. One round trip is two delays."""
    trips = f"{delays / 2:g}"
    return f"{trips} round trip{'' if trips == '1' else 's'}"


def _digits(value: float) -> str:
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}"


def format_party_counts(processes: int, clients: int, memories: int) -> str:
    """Format a run's size, such as ``3 processes and 2 clients, 1 memory``. ``processes`` includes the clients."""
    with_clients = f" and {format_count(clients, 'client')}" if clients else ""
    others = format_count(processes - clients, "process", "processes")
    return f"{others}{with_clients}, {format_count(memories, 'memory', 'memories')}"


def format_count(number: int, one: str, many: str = "") -> str:
    """Format a count with its noun, such as ``1 slot`` or ``2 slots``. Pass ``many`` for an irregular plural."""
    return f"{number} {one if number == 1 else many or f'{one}s'}"
