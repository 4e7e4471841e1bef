"""The effect of partitions on the network between a run's processes and memories."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from .plan import Fault, Partition


class Network:
    """Computes the extra latency and the reachability that a run's partitions cause.

    Times are measured from the start of the run. Processes and memories are named as in faults: "p0", "m2". A network
    without partitions is falsy.
    """

    def __init__(self, faults: Iterable[Fault] = ()) -> None:
        self.partitions = tuple(fault for fault in faults if isinstance(fault, Partition))

    def __bool__(self) -> bool:
        return bool(self.partitions)

    def extra_latency(self, one: str, other: str, now: float) -> float:
        """Return the extra latency of a message sent from ``one`` to ``other`` at time ``now``."""
        return max((cut.late(now) for cut in self.partitions if cut.parts(one, other)), default=0.0)

    def hears(self, one: str, other: str, now: float) -> bool:
        """Return whether ``one`` can receive from ``other`` at time ``now``. A link that is only slow still counts."""
        return not any(cut.slow is None and cut.late(now) and cut.parts(other, one) for cut in self.partitions)

    def leader(self, process: int, up: Sequence[int], now: float) -> int:
        """Return the leader as ``process`` sees it: the first of the live processes ``up`` that it can receive from.

        If there is none, the process is its own leader.
        """
        return next((other for other in up if self.hears(f"p{process}", f"p{other}", now)), process)
