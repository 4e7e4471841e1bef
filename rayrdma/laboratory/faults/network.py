"""The effect of partitions on the network between a run's processes and memories."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import cached_property

from .plan import Fault, Partition


class Network:
    """Computes the extra latency and the reachability that a run's partitions cause.

    Times are measured from the start of the run. Processes and memories are named as in faults: "p0", "m2". A network
    without partitions is falsy.
    """

    def __init__(self, faults: Iterable[Fault] = ()) -> None:
        self.partitions = tuple(fault for fault in faults if isinstance(fault, Partition))
        self._sides = [
            {party: side for side, parties in enumerate(cut.sides) for party in parties} for cut in self.partitions
        ]
        # Parties on the same sides of all partitions form a group, so the table does not grow with the parties.
        numbers: dict[tuple[int | None, ...], int] = {}
        parties = {party for sides in self._sides for party in sides}
        self._groups = {party: numbers.setdefault(self.sides_of(party), len(numbers)) for party in parties}
        self._between_groups: dict[tuple[int | None, int | None], tuple[Partition, ...]] = {}

    @cached_property
    def representatives(self) -> dict[int, int]:
        """For each process on any side, one that stands for all that are on the same sides of all partitions."""
        chosen: dict[tuple[int | None, ...], int] = {}
        ids = {int(party[1:]) for sides in self._sides for party in sides if party[0] == "p"}
        return {id: chosen.setdefault(self.sides_of(f"p{id}"), id) for id in sorted(ids)}

    def __bool__(self) -> bool:
        return bool(self.partitions)

    def sides_of(self, party: str) -> tuple[int | None, ...]:
        """Return a party's side in each partition, or None where it is on no side."""
        return tuple(sides.get(party) for sides in self._sides)

    def _affecting(self, one: str, other: str) -> tuple[Partition, ...]:
        """Return the partitions that `Partition.parts` selects. They are looked for once for each two groups."""
        groups = self._groups.get(one), self._groups.get(other)
        if (cuts := self._between_groups.get(groups)) is None:
            cuts = self._between_groups[groups] = tuple(
                cut
                for cut, sides in zip(self.partitions, self._sides, strict=True)
                if one in sides and other in sides and sides[one] != sides[other] and (sides[other] or not cut.one_way)
            )
        return cuts

    def may_part(self, one: str, other: str) -> bool:
        """Return whether any partition ever affects the traffic between two parties."""
        return bool(self._affecting(one, other) or self._affecting(other, one))

    def separates(self, these: Iterable[int], those: Collection[int], now: float) -> bool:
        """Return whether none of these processes can exchange messages with any of those, of which there are some."""
        if not (self.partitions and those):
            return False
        # A process on no side has no representative. "pNone" is on no side either, and so stands for it.
        ones, others = ([f"p{id}" for id in {*map(self.representatives.get, group)}] for group in (these, those))
        return not any(self.hears(one, other, now) and self.hears(other, one, now) for one in ones for other in others)

    def extra_latency(self, one: str, other: str, now: float) -> float:
        """Return the extra latency of a message sent from ``one`` to ``other`` at time ``now``."""
        latency = 0.0
        for cut in self._affecting(one, other):
            if cut.at <= now < cut.until:
                latency = max(latency, cut.late(now))
        return latency

    def hears(self, one: str, other: str, now: float) -> bool:
        """Return whether ``one`` can receive from ``other`` at time ``now``. A link that is only slow still counts."""
        return not any(cut.slow is None and cut.late(now) for cut in self._affecting(other, one))

    def leader(self, process: int, up: Iterable[int], now: float) -> int:
        """Return the leader as ``process`` sees it: the first of the live processes ``up`` that it can receive from.

        If there is none, the process is its own leader.
        """
        return next((other for other in up if self.hears(f"p{process}", f"p{other}", now)), process)
