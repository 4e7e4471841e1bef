"""The data types of the talk's comparison table: columns, rows, cells and the measurements behind them."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from rayrdma.laboratory.studies.tradeoff.points import Point, as_expected
from rayrdma.protocols.fab import FaB
from rayrdma.protocols.pbft import PBFT

from .bounds import BoundMeasured
from .delays import DelaysMeasured
from .large_runs import LargeRun
from .live import Kill, Latency
from .scalability import ScaleMeasured

ENGINES = ("sim", "ray", "both")
"""The engines that can measure the table: the simulator, Ray, or both."""

MEASURED, NOT_CLAIMED, NOT_MEASURED = "measured", "not claimed", "not measured"


class System(msgspec.Struct, frozen=True):
    """A column of the table: the talk's name for a kind of system, and the protocol that represents it."""

    name: str
    protocol: str
    algorithm: str


class Finding(msgspec.Struct, frozen=True):
    """One result for a cell. ``holds`` is whether it matches the claim, or None if the figure is only informational."""

    what: str
    found: str
    holds: bool | None


class Cell(msgspec.Struct, frozen=True):
    """One of the talk's claims, with what was measured for it.

    Attributes:
        measured: a short summary of the result, or the reason why nothing was measured.
        findings: the individual results behind the summary.
    """

    claim: str
    status: str
    measured: str
    findings: list[Finding]

    @property
    def holds(self) -> bool | None:
        """Whether every finding that tests the claim confirms it; None if no finding tests it."""
        judged = [finding.holds for finding in self.findings if finding.holds is not None]
        return all(judged) if judged else None


class Row(msgspec.Struct, frozen=True):
    """A row of the table: one property, compared across all systems.

    Attributes:
        measured: a caption that explains the figures in the row's cells.
        beyond: True if the row is an addition that the talk's table does not have.
    """

    name: str
    measured: str
    cells: list[Cell]
    beyond: bool = False


class Measurements(msgspec.Struct):
    """The measurements that have been collected so far."""

    bounds: list[BoundMeasured] = []
    delays: list[DelaysMeasured] = []
    scales: list[ScaleMeasured] = []
    points: list[Point] = []
    latencies: list[Latency] = []
    kills: list[Kill] = []
    large_runs: list[LargeRun] = []

    @property
    def hold(self) -> bool:
        """Whether something was measured and every measurement matches its claim."""
        held = [
            each.holds
            for measured in (self.bounds, self.delays, self.scales, self.latencies, self.kills)
            for each in measured
        ]
        held += [run.holds for run in self.large_runs if run.holds is not None]
        return bool(held) and all(held) and as_expected(self.points)


SHARED_MEMORY = System("Shared memory", "disk-paxos", "Disk Paxos")
MESSAGE_PASSING = System("Message passing", "paxos", "Paxos")
RDMA_FULL = System("RDMA Full", "protected-memory-paxos", "Protected Memory Paxos")
RDMA_SCALE = System("RDMA Scale", "hybrid-ben-or", "Hybrid Ben-Or on sparse graphs")
BYZANTINE = {PBFT.name: "PBFT with n > 3f", FaB.name: "FaB with n > 5f"}
"""The Byzantine-tolerant message-passing protocols, each with a label that says how many processes it needs."""
SYSTEMS = [SHARED_MEMORY, MESSAGE_PASSING, RDMA_FULL, RDMA_SCALE]


def cell_of(claim: str, measured: str, findings: Iterable[Finding]) -> Cell:
    """Build the cell for a claim. If there are no findings, the cell is marked as not measured."""
    findings = list(findings)
    if not findings:
        return Cell(claim, NOT_MEASURED, NOT_MEASURED, [])
    return Cell(claim, MEASURED, measured, findings)
