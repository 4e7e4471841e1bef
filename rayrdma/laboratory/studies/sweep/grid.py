"""The validated description of a sweep: its points, and what each of them needs in order to run."""

from __future__ import annotations

import hashlib
import math
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import product
from numbers import Real
from typing import Any

import msgspec

from rayrdma.clusters.generators import MAX_GRAPH_PROCESSES
from rayrdma.laboratory.sites import Sites
from rayrdma.model.errors import UsageError, require_integer
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.mm_paxos import MMPaxos
from rayrdma.version import VERSION

from .columns import format_number
from .rows import NO_GRAPH, Point, Row, describe_series, join_values, split_values
from .settings import ARRAY, LIVE, SIMULATED, Settings
from .swept_protocol import ARRAY_COINS, SweptProtocol
from .topologies import GRAPH_SEED, Family, format_option
from .vary import apply_values, list_axes

MAX_POINTS = 1_000_000
"""The rows of a sweep stay in memory, at about a kilobyte each."""
MAX_REASON_CHARACTERS = 1000
BoundKey = tuple[str, int, bool]


@dataclass(frozen=True)
class Job:
    """A point with everything that a worker needs to run it.

    Attributes:
        family: None if the protocol needs no graph.
        settings: those of the sweep, with the point's own links and duration.
        parameters: the protocol's parameters that are axes, such as ``k=2``.
    """

    point: Point
    protocol: SweptProtocol
    family: Family | None
    settings: Settings
    parameters: tuple[str, ...]

    @property
    def digest(self) -> str:
        """A digest of the code, the graph's file and the latencies. The letter keeps it from being read as a number."""
        graph = "" if self.family is None else self.family.digest
        sites = "" if self.sites is None else f" {_digest_of_matrix(self.sites)}"
        return "d" + hashlib.sha256(f"{self.protocol.digest} {graph}{sites}".encode()).hexdigest()[:12]

    @property
    def sites(self) -> Sites | None:
        """The point's latencies, if they are a matrix."""
        latency = self.settings.links and self.settings.links.latency
        return latency if isinstance(latency, Sites) else None

    def with_parameters(self, reference: str) -> str:
        """Return a reference to the protocol that also sets the point's parameters."""
        return ",".join((reference, *self.parameters))

    def row(self, verdict: str, reason: str, **measured: Any) -> Row:
        """Return the row of this point."""
        line = " ".join(reason.split())
        return Row(
            **self.point._asdict(),
            **self.settings.cells(),
            **measured,
            verdict=verdict,
            reason=line if len(line) <= MAX_REASON_CHARACTERS else f"{line[:MAX_REASON_CHARACTERS]}...",
            command=self._command(),
            version=VERSION,
            digest=self.digest,
        )

    def _command(self) -> str:
        """Return the command that repeats this run, or nothing if there is none."""
        point, settings = self.point, self.settings
        if not self.protocol.reference:
            return ""
        if self.sites is not None and (not self.sites.source or "," in self.sites.source):
            return ""
        try:
            options = self._system_options()
        except UsageError:
            return ""
        options |= {"crash": settings.faults.crash_option(point.fraction) or None, "fraction": point.fraction or None}
        options |= {name: text for name, text in settings.faults.others.items() if name != "crash"}
        duration = None if settings.duration is None else f"{format_number(settings.duration)}ms"
        options |= {"machines": settings.machines, "duration": duration, "links": settings.links}
        reference = self.with_parameters(self.protocol.reference)
        options["seed"] = point.seed
        if settings.engine == ARRAY:
            name = MMPaxos.name if point.protocol == MMPaxos.name else HybridBenOr.name
            words = ["scale", "--protocol", name, "--coin", str(self.protocol.coin), "--engine", SIMULATED]
        elif settings.engine == LIVE:
            words = ["run", reference, "--engine", LIVE, "--transport", settings.transport]
            options |= {"timeout": settings.timeout, "max-events": settings.max_events}
        else:
            words = ["run", reference, "--schedule", settings.schedule]
            options["max-events"] = settings.max_events
        for option, value in options.items():
            words += () if value is None else (f"--{option}", format_option(value))
        return shlex.join(["rayrdma", *words])

    def _system_options(self) -> dict[str, Any]:
        if self.family is None:
            return {"processes": self.point.processes, "memories": self.settings.memories}
        seed = GRAPH_SEED if self.family.is_random else None
        return {"topology": self.family.name, **self.family.arguments(self.point.processes), "graph-seed": seed}


@lru_cache(maxsize=64)
def _digest_of_matrix(sites: Sites) -> str:
    return hashlib.sha256(msgspec.json.encode(sites)).hexdigest()


class Grid:
    """All points of a sweep.

    A protocol without a graph runs once for each size, whatever the topologies. A graph with a size of its own runs
    only at that size.

    Attributes:
        protocols: the protocols by their names.
        axes: those of ``--vary``.
        marks: the faults that a timeline shows.
    Raises:
        UsageError: an axis is empty or has an invalid value, or there are too many points.
    """

    def __init__(
        self,
        protocols: Sequence[SweptProtocol],
        families: Sequence[Family],
        sizes: Sequence[int],
        fractions: Sequence[float],
        seeds: int,
        settings: Settings,
        vary: Mapping[str, Sequence[object]],
    ) -> None:
        self.settings = settings
        self.protocols = _by_name(protocols)
        self._families = {family.label: family for family in families}
        self._seeds = require_integer(seeds, "the number of seeds", 1)
        self._fractions = sorted({_check_fraction(fraction) for fraction in fractions})
        if not self.protocols or not self._fractions:
            raise UsageError("a sweep needs at least one protocol, and at least one fraction, such as 0")
        for protocol in protocols:
            if settings.engine == ARRAY and protocol.coin is None:
                offered = ", ".join(each.name for each in ARRAY_COINS)
                raise UsageError(f"the array engine runs only {offered}; use --engine sim for {protocol.name}")
            if settings.faults.fraction_set.startswith("worst") and not protocol.needs_graph:
                raise UsageError(
                    f"the worst crashes depend on a graph, and {protocol.name} has none; use --crash random, or "
                    "compare with messages alone through --topology none"
                )
        self._sizes = sorted({require_integer(size, "a number of processes", 1) for size in sizes})
        if self._sizes and self._sizes[-1] > MAX_GRAPH_PROCESSES:
            raise UsageError(f"no engine runs {self._sizes[-1]:,} processes; use fewer")
        # The position of each (protocol, topology, size), which orders the rows.
        self._systems = {system: position for position, system in enumerate(self._list_systems())}
        self.axes = list_axes(vary, [*self.protocols.values()])
        combinations = math.prod(len(axis.values) for axis in self.axes)
        self.size = len(self._systems) * combinations * len(self._fractions) * self._seeds
        if self.size > MAX_POINTS:
            raise UsageError(
                f"this sweep has {self.size:,} points, and the limit is {MAX_POINTS:,}; use fewer seeds or values"
            )
        names = [axis.name for axis in self.axes]
        varied = (dict(zip(names, each, strict=True)) for each in product(*(axis.values for axis in self.axes)))
        self._variants = {join_values(values): position for position, values in enumerate(varied)}
        self._applied = lru_cache(maxsize=4096)(lambda vary: apply_values(self.axes, split_values(vary), settings))
        self._applied(next(iter(self._variants)))  # the engine may have no links or duration to vary
        self.marks = settings.faults.marks(self._fractions[-1], settings.engine == LIVE)

    def _list_systems(self) -> Iterator[tuple[str, str, int]]:
        own_sizes = sorted({family.fixed.n for family in self._families.values() if family.fixed is not None})
        count = 0
        for name, protocol in self.protocols.items():
            for label, family in self._families.items() if protocol.needs_graph else [(NO_GRAPH, None)]:
                if family is None:
                    sizes = self._sizes or own_sizes
                else:
                    sizes = self._sizes if family.fixed is None else [family.fixed.n]
                if not sizes:
                    raise UsageError(
                        f"{describe_series(name, label)} needs its numbers of processes, as in --processes 10,100"
                    )
                if (count := count + len(sizes)) > MAX_POINTS:  # even this list would be too long
                    raise UsageError(f"this sweep has more than the limit of {MAX_POINTS:,} points; use fewer values")
                yield from ((name, label, size) for size in sizes)

    def points(self) -> Iterator[Point]:
        """Yield the points seed by seed, so that the first ones predict the time that the others take."""
        for seed in range(self._seeds):
            for system, vary, fraction in product(self._systems, self._variants, self._fractions):
                yield Point(*system, fraction, seed, vary)

    def __contains__(self, point: Point) -> bool:
        has_values = point.vary in self._variants and point.fraction in self._fractions
        return point[:3] in self._systems and has_values and 0 <= point.seed < self._seeds

    def position(self, row: Row) -> tuple[int, int, float, int]:
        """Return the key that sorts the rows."""
        return (
            self._systems[row.protocol, row.topology, row.processes],
            self._variants[row.vary],
            row.fraction,
            row.seed,
        )

    def bound_key(self, point: Point | Row) -> BoundKey:
        """Return what the fault tolerance of a protocol on a graph depends on."""
        return point.topology, point.processes, self.protocols[point.protocol].has_graph_tolerance

    def job(self, point: Point) -> Job:
        """Return the job of one of the points."""
        return Job(
            point, self.protocols[point.protocol], self._families.get(point.topology), *self._applied(point.vary)
        )


def _by_name(protocols: Sequence[SweptProtocol]) -> Mapping[str, SweptProtocol]:
    named: dict[str, SweptProtocol] = {}
    for protocol in protocols:
        if not protocol.name or not protocol.name.isprintable():
            raise UsageError(f"the name {protocol.name!r} does not fit into a table; use one line of printable text")
        earlier = named.setdefault(protocol.name, protocol)
        if earlier.digest != protocol.digest:
            raise UsageError(f"two protocols are both named {protocol.name!r}; give each class its own `name`")
    return named


def _check_fraction(fraction: Any) -> float:
    """Return a fraction with no more digits than a spreadsheet keeps."""
    if not isinstance(fraction, Real) or not 0 <= round(float(fraction), 8) < 1:
        raise UsageError(f"a fraction that crashes must be 0 or more and, to 8 digits, less than 1, not {fraction!r}")
    return abs(round(float(fraction), 8))  # -0.0 is 0
