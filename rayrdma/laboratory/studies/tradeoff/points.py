"""The result types of ``rayrdma tradeoff``: one `Point` per number of processes and degree of the graph."""

from __future__ import annotations

import msgspec

from rayrdma.clusters.nic import NicCache
from rayrdma.laboratory.results.result import BLOCKED, DECIDED

MESSAGE_PASSING, RDMA_SCALE, RDMA_FULL = "message passing", "RDMA Scale", "RDMA Full"
"""The talk's names for a graph with no edges, a sparse random regular graph, and the complete graph."""


class Run(msgspec.Struct, frozen=True):
    """One run of Hybrid Ben-Or (HBO) on a graph, with some processes crashed before the start.

    Attributes:
        crashed: the number of crashed processes.
        verdict: the outcome for the survivors: ``decided`` or ``blocked``.
        represented: the number of survivors and their neighbours. A decision needs more than half of all processes.
        rounds: the number of rounds started.
        arrival: ``asynchronous`` if each process receives messages in its own order; ``synchronous`` if all arrive at
            once.
    """

    crashed: int
    verdict: str
    represented: int
    rounds: int
    arrival: str


class Point(msgspec.Struct, frozen=True):
    """The cost and the fault tolerance of one graph.

    Attributes:
        system: the talk's name for this kind of graph.
        degree: the number of neighbours of each process.
        connections_per_nic: the queue pairs to other hosts. With one process per host, this equals the degree.
        connections: the total number of connections, each counted once.
        permissions_per_nic: the permission entries in a NIC, one per region and user. HBO has one region, and its users
            are the owner and the neighbours. (The owner also goes through its NIC, because a NIC's atomic operations
            are not atomic with respect to the CPU's.)
        tolerated: a number of crashes that the graph survives, whichever processes crash.
        kind: ``exact`` if one more crash than ``tolerated`` can block; ``certified`` if ``tolerated`` is a lower bound.
        found_by: the method that proved ``tolerated``: a formula, an integer program or eigenvalues.
        blocked: the fewest crashes known to block the survivors; None if no number of crashes can.
        inside: the HBO run with ``tolerated`` crashes and the worst survivors found; None if it was not run.
        beyond: the HBO run with ``blocked`` crashes; None if it was not run or ``blocked`` is None.
        miss_rate, operation_ns: the fraction of cache misses and the time per operation, from the NIC cache model.
        operations_per_round: the memory operations of one process in an HBO round: two for each memory that it can
            access.
        round_ns: the modelled time of those operations, run sequentially.
        seconds: the time that it took to compute this point.
    """

    system: str
    processes: int
    degree: int
    topology: str
    connections_per_nic: int
    connections: int
    permissions_per_nic: int
    tolerated: int
    kind: str
    found_by: str
    blocked: int | None
    inside: Run | None
    beyond: Run | None
    miss_rate: float
    operation_ns: float
    operations_per_round: int
    round_ns: float
    seconds: float

    @property
    def name(self) -> str:
        """A label that distinguishes this graph from the others of the same size."""
        return f"degree {self.degree}" if self.system == RDMA_SCALE else self.system

    @property
    def share(self) -> float:
        """The tolerated crashes as a fraction of all processes, f/n."""
        return self.tolerated / self.processes


class Tradeoff(msgspec.Struct, frozen=True):
    """The results of one sweep over graph sizes and degrees.

    Attributes:
        processes, degrees: the swept values, in ascending order. The empty and the complete graph are always added.
        nic: the NIC cache model that was used.
        delays: the simulated delays to the first decision, by system and then by protocol.
        elapsed: the total time, in seconds.
        holds: True if every run within a bound decided and every run beyond one blocked.
    """

    processes: list[int]
    degrees: list[int]
    seed: int
    nic: NicCache
    points: list[Point]
    delays: dict[str, dict[str, int]]
    machine: str
    versions: dict[str, str]
    elapsed: float
    holds: bool
    folder: str | None = None


def as_expected(points: list[Point]) -> bool:
    """Return True if every run within its bound decided and every run beyond it blocked."""
    decided = all(point.inside.verdict == DECIDED for point in points if point.inside is not None)
    return decided and all(point.beyond.verdict == BLOCKED for point in points if point.beyond is not None)


def operations_per_round(degree: int) -> int:
    """Return the number of memory operations that one process issues in an HBO round.

    In each of the two phases, a process accesses its own memory and each neighbour's. Message passing (degree 0) issues
    none.
    """
    return 2 * (degree + 1) if degree else 0


def round_ns(nic: NicCache, degree: int) -> float:
    """Return the modelled time, in nanoseconds, of one process's operations in an HBO round, run sequentially."""
    return operations_per_round(degree) * nic.operation_ns(degree)


def percent(share: float) -> str:
    """Format a fraction as a percentage with one decimal. Truncate, so that n - 1 of n never shows as 100%."""
    return f"{int(share * 1000) / 10:.1f}%"
