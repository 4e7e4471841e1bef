"""Assemble the talk's comparison table from measurements. Each cell has the claim and the measured result.

Assembly is separate from measurement, so the same measurements always give the same table.
"""

from __future__ import annotations

import platform

import msgspec

from rayrdma.installed import versions
from rayrdma.laboratory.results.folder import RunFolder
from rayrdma.laboratory.results.result import DONE, VIOLATED, exit_code_of
from rayrdma.laboratory.studies.tradeoff.points import Point
from rayrdma.protocols.aligned_paxos import AlignedPaxos
from rayrdma.protocols.disk_paxos import DiskPaxos
from rayrdma.protocols.fast_and_robust import FastAndRobust
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.mm_robust_paxos import MMRobustPaxos
from rayrdma.protocols.paxos import Paxos
from rayrdma.protocols.pbft import PBFT
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.system.capacity import processors

from .bounds import (
    BoundMeasured,
    FastAndRobustPastItsBound,
    ForcedBackup,
    ForcedPBFT,
    PBFTPastItsBound,
)
from .cells import (
    MESSAGE_PASSING,
    NOT_CLAIMED,
    RDMA_FULL,
    SHARED_MEMORY,
    SYSTEMS,
    Cell,
    Measurements,
    Row,
    System,
    cell_of,
)
from .delays import DelaysMeasured
from .findings import (
    BOTH,
    MEMORIES,
    best_case,
    byzantine,
    byzantine_on_graphs,
    combined_crashes,
    connections_summary,
    crash,
    crash_on_graphs,
    disk_tolerance_summary,
    memories,
    scalability,
    speed_summary,
    tolerance_summary,
    without_permissions,
)
from .live import Kill, Latency
from .scalability import ScaleMeasured


class Table(msgspec.Struct, frozen=True):
    """Everything that ``rayrdma table`` measured.

    Attributes:
        points: the crash tolerance and the connections per NIC of several graphs, for the chart.
        schedules: the number of schedules per bound. Slow configurations run fewer.
        seed: the seed of the first schedule. The others use consecutive seeds.
        elapsed: the total time, in seconds.
        unfinished: the reason why some measurements are missing, or None if all are complete.
        holds: True if every measurement matches its claim.
        untested: one line for each measurement that this host could not make.
    """

    engine: str
    seed: int
    schedules: int
    columns: list[System]
    rows: list[Row]
    bounds: list[BoundMeasured]
    delays: list[DelaysMeasured]
    scales: list[ScaleMeasured]
    points: list[Point]
    latencies: list[Latency]
    kills: list[Kill]
    machine: str
    versions: dict[str, str]
    elapsed: float
    unfinished: str | None
    holds: bool
    folder: str | None = None
    untested: list[str] = []

    @property
    def exit_code(self) -> int:
        """The command's exit code: 1 if a claim is refuted, 2 if a measurement is missing, and otherwise 0."""
        return exit_code_of(DONE if self.holds else VIOLATED, self.untested)


def assemble(
    found: Measurements,
    engine: str,
    seed: int,
    schedules: int,
    elapsed: float,
    unfinished: str | None = None,
    folder: RunFolder | None = None,
) -> Table:
    """Build the table from the measurements in ``found``."""
    return Table(
        engine=engine,
        seed=seed,
        schedules=schedules,
        columns=SYSTEMS,
        rows=_rows(found),
        bounds=found.bounds,
        delays=found.delays,
        scales=found.scales,
        points=found.points,
        latencies=found.latencies,
        kills=found.kills,
        machine=f"{platform.system()} {platform.machine()}, {processors()} cores",
        versions=versions(),
        elapsed=round(elapsed, 1),
        unfinished=unfinished,
        holds=found.hold,
        untested=[
            f"{run.system.processes:,} {run.system.mode} processes: {run.reason}"
            for run in found.large_runs
            if run.holds is None
        ],
        folder=str(folder.path) if folder is not None else None,
    )


def _rows(found: Measurements) -> list[Row]:
    crashes = [
        cell_of("n > f", tolerance_summary(found, DiskPaxos), crash(found, SHARED_MEMORY)),
        cell_of("n > 2f", tolerance_summary(found, Paxos), crash(found, MESSAGE_PASSING)),
        cell_of("n > f", tolerance_summary(found, ProtectedMemoryPaxos), crash(found, RDMA_FULL)),
        cell_of("n > f + x", tolerance_summary(found, HybridBenOr), crash_on_graphs(found)),
    ]
    of_messages = byzantine(found, PBFT, PBFTPastItsBound, ForcedPBFT, "n = 3f", "with quorums of 2f")
    of_memories = byzantine(
        found, FastAndRobust, FastAndRobustPastItsBound, ForcedBackup, "n = 2f", "with quorums of f"
    )
    byzantine_cells = [
        cell_of("N/A", disk_tolerance_summary(found), without_permissions(found)),
        cell_of("n > 3f", tolerance_summary(found, PBFT), of_messages),
        cell_of("n > 2f", tolerance_summary(found, FastAndRobust), of_memories),
        cell_of("-", f"{tolerance_summary(found, MMRobustPaxos)} beyond the talk", byzantine_on_graphs(found)),
    ]
    best = [
        cell_of(claim, speed_summary(found, system), best_case(found, system))
        for claim, system in zip(("2", "1", "1", "-"), SYSTEMS, strict=True)
    ]
    sizes = [
        cell_of(claim, connections_summary(found, system), scalability(found, system))
        for claim, system in zip(("10-100", "10,000-100,000", "10-100", "10-100,000"), SYSTEMS, strict=True)
    ]
    failing = [
        cell_of("m > 2f", tolerance_summary(found, DiskPaxos, MEMORIES), memories(found, SHARED_MEMORY)),
        Cell("none", NOT_CLAIMED, "runs without memories", []),
        cell_of("m > 2f", tolerance_summary(found, ProtectedMemoryPaxos, MEMORIES), memories(found, RDMA_FULL)),
        Cell("none fails", NOT_CLAIMED, "memories outlive their owners here", []),
    ]
    combined = [Cell("-", NOT_CLAIMED, NOT_CLAIMED, []) for _ in SYSTEMS]
    combined[SYSTEMS.index(RDMA_FULL)] = cell_of(
        "n + m > 2f", tolerance_summary(found, AlignedPaxos, BOTH), combined_crashes(found)
    )
    largest = f" at n = {found.scales[-1].processes:,}" if found.scales else ""
    return [
        Row("Crash tolerance", "crashes survived", crashes),
        Row("Byzantine tolerance", "Byzantine faults survived", byzantine_cells),
        Row("Best-case round trips", "to the first decision, and its time on Ray", best),
        Row("Processes in network", f"connections{largest}", sizes),
        Row("Memories", "crashes of memories", failing, beyond=True),
        Row("Processes and memories", "crashes of both", combined, beyond=True),
    ]


def format_run_counts(table: Table) -> str:
    """Summarise how much was run: the number of simulated runs, and of rounds and leader kills on Ray."""
    simulated = sum(bound.schedules for bound in table.bounds) + 2 * len(table.delays)
    rounds = sum(latency.rounds for latency in table.latencies)
    parts = [f"{simulated:,} simulated runs"] if simulated else []
    parts += [f"{rounds:,} rounds and {len(table.kills)} kills of the leader on Ray"] if rounds else []
    return ", ".join(parts)
