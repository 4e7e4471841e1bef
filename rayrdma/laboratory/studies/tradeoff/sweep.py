"""Compute the crash tolerance and connection cost of shared-memory graphs, and confirm with Hybrid Ben-Or (HBO) runs.

HBO decides if the surviving processes *represent* a majority; they represent themselves and their neighbours. An
*attack* is a set of crashes after which they do not.

The two extremes need no search, because formulas give their exact tolerance. Without shared memory a majority must
survive, so f = floor((n-1)/2). In the complete graph any single survivor represents all processes, so f = n-1. The
complete graph of 100,000 processes, with 5 x 10^9 connections, is therefore never built.
"""

from __future__ import annotations

import hashlib
import platform
import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec

from rayrdma.clusters.attack import blocking_set
from rayrdma.clusters.attack_kernels import grow
from rayrdma.clusters.exact import largest_blocking_set
from rayrdma.clusters.nic import NicCache
from rayrdma.clusters.spectral import spectrum
from rayrdma.clusters.tolerance import MAX_SOLVER_PROCESSES
from rayrdma.clusters.topology import Topology, make_topology
from rayrdma.installed import versions
from rayrdma.laboratory.experiment import Experiment
from rayrdma.laboratory.results.folder import RunFolder, local_output_path
from rayrdma.laboratory.results.plots import encode
from rayrdma.laboratory.simulator.batch.shard import ASYNCHRONOUS, COMMON, SYNCHRONOUS
from rayrdma.laboratory.simulator.pools import local_pool
from rayrdma.laboratory.studies.scale.run import ScaleConfig, run_scale
from rayrdma.laboratory.studies.sweep.pools import Countdown, Progress, run_all
from rayrdma.laboratory.studies.sweep.table import FolderInUse, Layout, Table, locked_folder
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.mm_paxos import MMPaxos
from rayrdma.protocols.paxos import Paxos
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.system.capacity import processors
from rayrdma.version import VERSION

from .points import (
    MESSAGE_PASSING,
    RDMA_FULL,
    RDMA_SCALE,
    Point,
    Run,
    Tradeoff,
    as_expected,
    operations_per_round,
    round_ns,
)

PROCESSES = (100, 1_000, 10_000, 100_000)
DEGREES = (4, 8, 16, 32)
MAX_COMPLETE_EDGES = 1_000_000
"""A complete graph with more edges than this is not built, so HBO is not run on it."""
MAX_ASYNCHRONOUS_PROCESSES = 10_000
"""The largest run, in processes, that gives each process its own message order. A phase then takes O(n^2) time."""
SOLVER_TIMEOUT_S = 20.0
"""The solver's time limit. If it expires, the bound proved so far is reported as certified instead of exact."""
MAX_ROUNDS = 100
"""The round limit of a run. A common coin needs two rounds on average, and over 100 with probability about 2^-100."""

PROTOCOLS_OF: dict[str, tuple[type[Protocol], ...]] = {
    MESSAGE_PASSING: (Paxos,),
    RDMA_SCALE: (MMPaxos, HybridBenOr),
    RDMA_FULL: (ProtectedMemoryPaxos,),
}
"""The protocols whose delays are compared in the speed chart, for each system."""

EXACT, CERTIFIED = "exact", "certified"
FORMULA = "formula"


class SavedPoint(msgspec.Struct, frozen=True):
    """A `Point` of an unfinished study."""

    json: str


@dataclass(frozen=True)
class KnownBounds:
    """The known bounds on the crashes that a graph tolerates, and the survivors with which to test them.

    Attributes:
        worst: the survivors for the run with ``tolerated`` crashes: ``blocking``, extended greedily by the processes
            that represent the fewest additional processes.
        blocking: the survivors of the attack with ``blocked`` crashes, who cannot decide.
    """

    tolerated: int
    kind: str
    found_by: str
    blocked: int | None
    worst: Sequence[int]
    blocking: Sequence[int]


def sweep(
    processes: Sequence[int] = PROCESSES,
    degrees: Sequence[int] = DEGREES,
    seed: int = 0,
    nic: NicCache | None = None,
    storage: Path | str | None = None,
    progress: Progress | None = None,
) -> Tradeoff:
    """Analyse every graph, run HBO on both sides of its bound, and write the report.

    Args:
        processes: the graph sizes.
        degrees: the degrees of the random regular graphs. The empty and the complete graph are always added.
        seed: the seed for the graphs, the attack search and the runs.
        nic: the NIC cache model. None uses the default parameters.
        storage: the directory in which to create a run folder with tradeoff.json, .csv, .parquet and .html, and the
            charts as .png and .svg. None writes and draws nothing. An interrupted study continues there.
    Raises:
        UsageError: a requested graph cannot exist, or does not fit in memory.
    """
    nic = nic or NicCache()
    processes, degrees = check_sweep(processes, degrees, seed)
    began = time.monotonic()
    with _unfinished_points(storage, processes, degrees, seed, nic) as saved:
        points = _analyse_all(processes, degrees, seed, nic, saved, progress)
        folder = RunFolder(storage, "tradeoff") if storage is not None else None
        tradeoff = Tradeoff(
            processes=processes,
            degrees=degrees,
            seed=seed,
            nic=nic,
            points=points,
            delays={system: dict(map(_count_delays, protocols)) for system, protocols in PROTOCOLS_OF.items()},
            machine=f"{platform.system()} {platform.machine()}, {processors()} cores",
            versions=versions(),
            elapsed=round(time.monotonic() - began, 1),
            holds=as_expected(points),
            folder=None if folder is None else str(folder.path),
        )
        if folder is not None:
            _write(folder, tradeoff)
    return tradeoff


def _count_delays(protocol: type[Protocol]) -> tuple[str, int]:
    """Return the protocol's name and its delays to the first decision, in a failure-free run with equal inputs."""
    counted = Experiment(protocol, [1, 1, 1]).run().first_decision_delays
    assert counted is not None
    return protocol.name, counted


def check_sweep(processes: Sequence[int], degrees: Sequence[int], seed: int) -> tuple[list[int], list[int]]:
    """Validate a sweep before any work starts, and return ``processes`` and ``degrees`` sorted and deduplicated.

    Raises:
        UsageError: a list is empty, the seed is negative, or one of the graphs cannot exist.
    """
    if not processes or not degrees:
        raise UsageError("a sweep needs at least one number of processes and one degree")
    if seed < 0:
        raise UsageError(f"the seed must be 0 or more, not {seed}")
    for degree in degrees:
        if degree < 1:
            raise UsageError(f"degrees must be 1 or more, not {degree}; degree 0 (message passing) is always included")
        for n in processes:
            if degree >= n:
                raise UsageError(f"no graph of {n} processes has degree {degree}; use {degree + 1} or more processes")
            if n * degree % 2:
                raise UsageError(
                    f"{n} processes cannot have {degree} connections each, because each connection has two ends; "
                    "make one of the two numbers even"
                )
    return sorted(set(processes)), sorted(set(degrees))


def _analyse_all(
    processes: Sequence[int],
    degrees: Sequence[int],
    seed: int,
    nic: NicCache,
    saved: Table[SavedPoint] | None,
    progress: Progress | None,
) -> list[Point]:
    """Return the point of each graph. Analyse those that ``saved`` lacks, and add each to it at once."""
    graphs = [(n, degree) for n in processes for degree in dict.fromkeys((0, *degrees, n - 1))]
    earlier = [] if saved is None else [msgspec.json.decode(row.json, type=Point) for row in saved.load()]
    points = {(point.processes, point.degree): point for point in earlier}
    pending = [graph for graph in graphs if graph not in points]
    pending.sort(reverse=True)  # the largest first, so that no core ends up alone with one of them
    countdown = Countdown(progress, "analysing graphs", len(points), len(graphs))
    with local_pool() as pool:
        for graph, result in run_all(pool, pending, lambda graph: partial(analyse_graph, *graph, seed, nic)):
            points[graph] = result()
            if saved is not None:
                saved.append([SavedPoint(msgspec.json.encode(points[graph]).decode())])
            countdown.advance()
    return [points[graph] for graph in graphs]


@contextmanager
def _unfinished_points(storage: Path | str | None, *arguments: object) -> Iterator[Table[SavedPoint] | None]:
    """Provide the table from which a study with the same arguments continues. Remove it once it is not needed."""
    if storage is None:
        yield None
        return
    name = hashlib.sha256(repr((VERSION, arguments)).encode()).hexdigest()[:12]
    table = Table(local_output_path(storage) / "tradeoff" / f"unfinished-{name}" / "points.csv", Layout(SavedPoint))
    with ExitStack() as stack:
        try:
            stack.enter_context(locked_folder(table.path.parent))
        except FolderInUse:  # the same study is running, and saves these points. Each still gets its own run folder.
            yield None
            return
        try:
            yield table
            table.path.unlink(missing_ok=True)
        except KeyboardInterrupt as error:
            error.add_note("the same command continues")
            raise
        finally:
            if not table.path.exists():
                shutil.rmtree(table.path.parent)


def analyse_graph(n: int, degree: int, seed: int, nic: NicCache) -> Point:
    """Analyse one graph: compute its tolerance and modelled cost, and run HBO within and beyond the bound."""
    began = time.monotonic()
    topology = _build_graph(n, degree, seed)
    known = _find_bounds(topology, n, degree, seed)
    inside = beyond = None
    if topology is not None:
        inside = run_hbo(topology, known.worst, seed)
        if known.blocked is not None:
            beyond = run_hbo(topology, known.blocking, seed)
    return Point(
        system=MESSAGE_PASSING if not degree else RDMA_FULL if degree == n - 1 else RDMA_SCALE,
        processes=n,
        degree=degree,
        topology=_describe(n, degree) if topology is None else topology.name,
        connections_per_nic=degree,
        connections=n * degree // 2,
        permissions_per_nic=len(HybridBenOr.regions(1)) * (degree + 1) if degree else 0,
        tolerated=known.tolerated,
        kind=known.kind,
        found_by=known.found_by,
        blocked=known.blocked,
        inside=inside,
        beyond=beyond,
        miss_rate=nic.miss_rate(degree),
        operation_ns=nic.operation_ns(degree),
        operations_per_round=operations_per_round(degree),
        round_ns=round_ns(nic, degree),
        seconds=round(time.monotonic() - began, 3),
    )


def run_hbo(topology: Topology, survivors: Sequence[int], seed: int) -> Run:
    """Run HBO with random inputs and a common coin. All processes but ``survivors`` crash before the start."""
    arrival = ASYNCHRONOUS if topology.n <= MAX_ASYNCHRONOUS_PROCESSES else SYNCHRONOUS
    result = run_scale(
        ScaleConfig(
            topology, survivors=survivors, coin=COMMON, arrival=arrival, seed=seed, shards=1, max_rounds=MAX_ROUNDS,
            engine="sim",
        )
    )  # fmt: skip
    return Run(topology.n - result.survivors, result.verdict, result.represented, result.rounds, arrival)


def _find_bounds(topology: Topology | None, n: int, degree: int, seed: int) -> KnownBounds:
    if not degree:
        tolerated = (n - 1) // 2
        return KnownBounds(tolerated, EXACT, FORMULA, tolerated + 1, range(n - tolerated), range(n - tolerated - 1))
    if topology is None or degree + 1 > n // 2:  # any single survivor and its neighbours are already a majority
        return KnownBounds(n - 1, EXACT, FORMULA, None, range(1), ())
    blocking = blocking_set(topology, seed=seed)
    if n <= MAX_SOLVER_PROCESSES:
        found_by = "integer program"
        solved, max_blocking = largest_blocking_set(topology, SOLVER_TIMEOUT_S)
        blocking = max(blocking, solved, key=len)
        max_blocking = min(max_blocking, spectrum(topology).largest_blocking)  # in case the time has run out
    else:
        found_by = "eigenvalues"
        max_blocking = min(spectrum(topology).largest_blocking, n // 2)
    return KnownBounds(
        # A blocking set is a set of survivors that cannot decide. None has more than max_blocking processes, so every
        # crash pattern that leaves max_blocking + 1 survivors is tolerated.
        tolerated=n - max_blocking - 1,
        kind=EXACT if len(blocking) == max_blocking else CERTIFIED,
        found_by=found_by,
        blocked=n - len(blocking),
        worst=grow(*topology.closed(), blocking, max_blocking + 1, n, 0)[0].tolist(),
        blocking=blocking.tolist(),
    )


def _build_graph(n: int, degree: int, seed: int) -> Topology | None:
    """Build the graph. Return None for a complete graph that is too large, since a formula gives its tolerance."""
    if not degree:
        return make_topology("none", processes=n)
    if degree < n - 1:
        return make_topology("random-regular", processes=n, degree=degree, seed=seed)
    return make_topology("complete", processes=n) if n * degree // 2 <= MAX_COMPLETE_EDGES else None


def _describe(n: int, degree: int) -> str:
    return "no connections" if not degree else "all connections" if degree == n - 1 else f"degree {degree}"


def _write(folder: RunFolder, tradeoff: Tradeoff) -> None:
    """Write the data files, the charts and the HTML page to the run folder."""
    from .columns import encode_columns  # imported here because these modules take a second to load
    from .drawing import draw
    from .page import render

    folder.write("tradeoff.json", msgspec.json.format(msgspec.json.encode(tradeoff)))
    for name, content in encode_columns(tradeoff.points).items():
        folder.write(name, content)
    figures = draw(tradeoff.points, tradeoff.nic, tradeoff.delays)
    for name, figure in figures.items():
        for format in ("png", "svg"):
            folder.write(f"{name}.{format}", encode(figure, format))
    folder.write("tradeoff.html", render(tradeoff, figures).encode())
    folder.mark_latest()
