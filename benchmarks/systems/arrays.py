"""Measure writes and reads of large NumPy arrays, against a plain actor."""

from __future__ import annotations

from collections.abc import Iterable

from benchmarks.systems.array_actors import time_arrays
from rayrdma.laboratory.bench.figures import Figure, against, figure

SIZES_MB = 1, 10, 100
ROUNDS = 6


def arrays(sizes_mb: Iterable[int] = SIZES_MB, rounds: int = ROUNDS) -> list[Figure]:
    """Measure ``.remote()`` calls that write or read an array of each size."""
    figures = []
    for megabytes in sizes_mb:
        for kind, (plain_times, times) in time_arrays(megabytes, rounds).items():
            name = f"a replicated actor and an array of {megabytes} MB: {kind}"
            plain = figure(name, plain_times, "ms", 1e-6)
            figures.append(against(figure(name, times, "ms", 1e-6), "a plain Ray actor", plain))
    return figures
