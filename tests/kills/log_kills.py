"""Leaders of the log killed at random moments while clients ask for things: nothing that was answered is lost."""

from __future__ import annotations

import random

from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.results.quantities import percentile
from tests.framework.core.killed import IN_FLIGHT, Deaths

SMALL, LARGE = 8, 512
"""Slots of a ring. In a small one whoever is behind needs snapshots, in a large one the log itself."""
WRAPS = 100


class LogKills(Deaths):
    """Runs with rings of both sizes by turns."""

    transports = ("shm", "ray-channel", "verbs")
    leaders = 20

    def __init__(self) -> None:
        super().__init__(Coordinator.start, replicas=5)

    def run(self, transport: str, number: int, rng: random.Random) -> None:
        # The first run goes on until its ring was used a hundred times; no slot has more commands than are in flight.
        commands = 0 if number else WRAPS * SMALL * IN_FLIGHT
        self.kill_all_but_one(transport, LARGE if number % 2 else SMALL, commands, rng)

    def summary(self) -> str:
        assert self.wraps >= WRAPS, f"no ring was used {WRAPS} times"
        p50, p99 = (1000 * percentile(self.without, percent) for percent in (50, 99))
        return (
            f"{self.commands} commands answered in {self.slots} slots, none lost, none carried out twice, all "
            f"linearizable; one ring was used {self.wraps} times; time without an answer p50 {p50:.1f} ms, p99 "
            f"{p99:.1f} ms"
        )
