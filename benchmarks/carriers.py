"""Measures the calls that need Ray beside a plain actor's: ``python -m benchmarks.carriers``."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

import ray

import rayrdma
from rayrdma.actors.replicated.caller import call_router
from tests.firewall import put_behind_firewall

ROUNDS = 20
CALLS_PER_ROUND = 50


class Tally:
    """The actor whose calls are measured."""

    def __init__(self) -> None:
        self.total = 0

    def add(self, amount: int) -> int:
        """Add to the total, and return it."""
        self.total += amount
        return self.total


def median_seconds(actor: Any, argument: object) -> float:
    """Return the median duration of a ``.remote()`` call and its ``ray.get``."""
    durations = []
    for _ in range(CALLS_PER_ROUND):
        began = time.perf_counter()
        ray.get(actor.add.remote(argument))
        durations.append(time.perf_counter() - began)
    return statistics.median(durations)


def main() -> None:
    """Print each case's time as a multiple of a plain actor's, with the quartiles over alternating rounds."""
    ray.init(address="local", include_dashboard=False)
    plain = ray.remote(Tally).remote()
    local = rayrdma.replicated(Tally).remote()
    tunnelled = rayrdma.replicated(Tally).remote()
    put_behind_firewall(tunnelled)
    one = ray.put(1)

    def without_hooks() -> float:
        with patch.object(call_router, "has_hooks", lambda: False):
            return median_seconds(local, 1)

    cases: dict[str, Callable[[], float]] = {
        "ordinary": lambda: median_seconds(local, 1) / median_seconds(plain, 1),
        "with an ObjectRef argument": lambda: median_seconds(local, one) / median_seconds(plain, one),
        "through a tunnel": lambda: median_seconds(tunnelled, 1) / median_seconds(plain, 1),
        "through the relay": lambda: without_hooks() / median_seconds(plain, 1),
    }
    for name, ratio in cases.items():
        low, median, high = statistics.quantiles(ratio() for _ in range(ROUNDS))
        print(f"{name}: {median:.2f} ({low:.2f} to {high:.2f})")


if __name__ == "__main__":
    main()
