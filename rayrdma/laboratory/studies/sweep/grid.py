"""The validated description of a sweep: its points, and what each of them needs in order to run."""

from __future__ import annotations

import hashlib
import math
import shlex
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from numbers import Real
from typing import Any

from rayrdma.actors.laboratory import by_value
from rayrdma.clusters.generators import MAX_GRAPH_PROCESSES
from rayrdma.clusters.isolation import call_isolated
from rayrdma.laboratory.faults.tolerance import has_graph_tolerance
from rayrdma.laboratory.inputs.event_limit import check_event_limit
from rayrdma.laboratory.inputs.reference import check_protocol, reference_to, resolve
from rayrdma.laboratory.inputs.scenario import SCHEDULES, TRANSPORTS, check_choice
from rayrdma.laboratory.results.repetition import is_user_code
from rayrdma.laboratory.simulator.batch.shard import COMMON, LOCAL
from rayrdma.model.errors import EnvironmentProblem, UsageError, require_integer
from rayrdma.model.protocol import Protocol
from rayrdma.protocols.hybrid_ben_or import HybridBenOr, HybridBenOrCommonCoin
from rayrdma.protocols.mm_paxos import MMPaxos
from rayrdma.version import VERSION

from .code_digest import digest_protocol
from .rows import NO_GRAPH, Point, Row, describe_series
from .topologies import GRAPH_SEED, Family, format_option

SIMULATED, LIVE, ARRAY = ENGINES = "sim", "ray", "array"
MAX_POINTS = 1_000_000
"""The rows of a sweep stay in memory, at about a kilobyte each."""
MAX_REASON_CHARACTERS = 1000
DEFAULT_TIMEOUTS_S = {SIMULATED: 600.0, ARRAY: 600.0, LIVE: 60.0}
"""A live point that neither decides nor comes to rest takes the whole limit. A simulated one has a limit of events."""
ARRAY_COINS: dict[type[Protocol], str] = {HybridBenOr: LOCAL, HybridBenOrCommonCoin: COMMON, MMPaxos: COMMON}
"""The protocols of the array engine, each with the ``--coin`` of ``rayrdma scale``."""


@dataclass(frozen=True)
class Settings:
    """What all points of a sweep share. Each field is an argument of `Sweep` and a column of the results."""

    engine: str
    crash: str
    schedule: str
    memories: int | None
    transport: str
    timeout: float
    max_events: int | None

    def __post_init__(self) -> None:
        check_choice("choice of crashes", self.crash, ("random", "worst"))
        check_choice("schedule", self.schedule, SCHEDULES)
        check_choice("transport", self.transport, TRANSPORTS)
        if self.memories is not None:
            require_integer(self.memories, "the number of memories", 0)
        if not isinstance(self.timeout, Real) or not 0 < self.timeout < math.inf:
            raise UsageError(f"a timeout of {self.timeout!r} is invalid; use a finite number of seconds above 0")
        if self.max_events is not None:
            check_event_limit(self.max_events)
        # A row records these, and must not claim a setting that had no effect.
        if self.schedule != "constant" and self.engine != SIMULATED:
            raise UsageError("only the simulator has schedules; omit --schedule, or use --engine sim")
        if self.max_events is not None and self.engine == ARRAY:
            raise UsageError("the array engine has no events; omit --max-events")
        if self.transport != "auto" and self.engine != LIVE:
            raise UsageError("only live points have a transport; omit --transport, or use --engine ray")


BoundKey = tuple[str, int, bool]


@dataclass(frozen=True)
class SweptProtocol:
    """One protocol of a sweep, in a form that a worker on any node can load.

    Attributes:
        reference: the protocol as the user has named it, for the command that repeats a run. It is empty for a user's
            class object, whose file may not define the same class.
        replayed_as: its reference in a replay file.
        pickled: its class or, if that cannot be pickled, its reference.
        coin: its entry in `ARRAY_COINS`, or None.
        has_graph_tolerance: whether its bound is the graph's Byzantine one, and not that for crashes.
        added_paths: the entries that loading its file has added to ``sys.path``, each with its position.
    """

    name: str
    reference: str
    replayed_as: str
    pickled: bytes
    digest: int
    needs_graph: bool
    coin: str | None
    has_graph_tolerance: bool
    is_user_code: bool
    added_paths: tuple[tuple[int, str], ...]

    @classmethod
    def of(cls, named: str | type[Protocol], engine: str) -> SweptProtocol:
        """Load a protocol.

        Raises:
            UsageError, ProtocolError: there is no such protocol, or its file cannot be loaded.
        """
        # A new worker sees the current version of a file, and has a fixed hash seed, so a list that is built from a set
        # has the same digest at every start. The driver of a live run needs the file's modules itself.
        if isinstance(named, str) and ":" in named and engine != LIVE:
            return call_isolated(partial(cls._of, named, engine), is_fresh=True)
        return cls._of(named, engine)

    @classmethod
    def _of(cls, named: str | type[Protocol], engine: str) -> SweptProtocol:
        known_paths = {*sys.path}
        protocol = resolve(named) if isinstance(named, str) else check_protocol(named)
        absolute = reference_to(protocol)
        reference = named if isinstance(named, str) else absolute if absolute == protocol.name else ""
        replayed_as = reference if reference and is_in_job_directory(absolute) else absolute
        # The digest comes first, because it loads the modules that the protocol imports late.
        digest = digest_protocol(protocol, checks_files=isinstance(named, str))
        try:
            pickled = by_value.dump(protocol, [protocol])
        except UsageError:  # it uses a lock or an open file, say, so each worker must load the file itself
            if not reference or engine == LIVE:
                raise
            pickled = by_value.dump(replayed_as, [])
        return cls(
            name=protocol.name,
            reference=reference,
            replayed_as=replayed_as,
            pickled=pickled,
            digest=digest,
            needs_graph=protocol.needs_graph,
            coin=ARRAY_COINS.get(protocol),
            has_graph_tolerance=has_graph_tolerance(protocol),
            is_user_code=is_user_code([protocol]),
            added_paths=tuple((position, path) for position, path in enumerate(sys.path) if path not in known_paths),
        )

    def load(self) -> type[Protocol]:
        """Return the class in a worker.

        Raises:
            EnvironmentProblem: the class could not be pickled, and this node lacks its file.
        """
        for position, path in self.added_paths:
            if path not in sys.path:
                sys.path.insert(position, path)
        loaded: type[Protocol] | str = by_value.load(self.pickled)
        try:
            return resolve(loaded) if isinstance(loaded, str) else loaded
        except UsageError as error:
            raise EnvironmentProblem(f"{self.name} cannot be pickled, so every node needs its file: {error}") from error


def is_in_job_directory(path: object) -> bool:
    """Return whether an absolute path lies in Ray's temporary copy of a job's working directory."""
    return "/runtime_resources/working_dir_files/" in str(path)


@dataclass(frozen=True)
class Job:
    """A point with everything that a worker needs to run it. ``family`` is None if the protocol needs no graph."""

    point: Point
    protocol: SweptProtocol
    family: Family | None
    settings: Settings

    @property
    def digest(self) -> str:
        """A digest of the protocol's code and of the graph's file. The letter keeps it from being read as a number."""
        graph = "" if self.family is None else self.family.digest
        return "d" + hashlib.sha256(f"{self.protocol.digest} {graph}".encode()).hexdigest()[:12]

    def row(self, verdict: str, reason: str, **measured: Any) -> Row:
        """Return the row of this point."""
        line = " ".join(reason.split())
        return Row(
            **self.point._asdict(),
            **asdict(self.settings),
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
        try:
            options = self._system_options()
        except UsageError:
            return ""
        if point.fraction:
            options |= {"crash": settings.crash, "fraction": point.fraction}
        options["seed"] = point.seed
        if settings.engine == ARRAY:
            name = MMPaxos.name if point.protocol == MMPaxos.name else HybridBenOr.name
            words = ["scale", "--protocol", name, "--coin", str(self.protocol.coin), "--engine", SIMULATED]
        elif settings.engine == LIVE:
            words = ["run", self.protocol.reference, "--engine", LIVE, "--transport", settings.transport]
            options |= {"timeout": settings.timeout, "max-events": settings.max_events}
        else:
            words = ["run", self.protocol.reference, "--schedule", settings.schedule]
            options["max-events"] = settings.max_events
        for option, value in options.items():
            words += () if value is None else (f"--{option}", format_option(value))
        return shlex.join(["rayrdma", *words])

    def _system_options(self) -> dict[str, Any]:
        if self.family is None:
            return {"processes": self.point.processes, "memories": self.settings.memories}
        seed = GRAPH_SEED if self.family.is_random else None
        return {"topology": self.family.name, **self.family.arguments(self.point.processes), "graph-seed": seed}


class Grid:
    """All points of a sweep.

    A protocol without a graph runs once for each size, whatever the topologies. A graph with a size of its own runs
    only at that size.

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
    ) -> None:
        self.settings = settings
        self._protocols = _by_name(protocols)
        self._families = {family.label: family for family in families}
        self._seeds = require_integer(seeds, "the number of seeds", 1)
        self._fractions = sorted({_check_fraction(fraction) for fraction in fractions})
        if not self._protocols or not self._fractions:
            raise UsageError("a sweep needs at least one protocol, and at least one fraction, such as 0")
        for protocol in protocols:
            if settings.engine == ARRAY and protocol.coin is None:
                offered = ", ".join(each.name for each in ARRAY_COINS)
                raise UsageError(f"the array engine runs only {offered}; use --engine sim for {protocol.name}")
            if settings.crash == "worst" and not protocol.needs_graph:
                raise UsageError(
                    f"the worst crashes depend on a graph, and {protocol.name} has none; use --crash random, or "
                    "compare with messages alone through --topology none"
                )
        self._sizes = sorted({require_integer(size, "a number of processes", 1) for size in sizes})
        if self._sizes and self._sizes[-1] > MAX_GRAPH_PROCESSES:
            raise UsageError(f"no engine runs {self._sizes[-1]:,} processes; use fewer")
        # The position of each (protocol, topology, size), which orders the rows.
        self._systems = {system: position for position, system in enumerate(self._list_systems())}
        self.size = len(self._systems) * len(self._fractions) * self._seeds
        if self.size > MAX_POINTS:
            raise UsageError(
                f"this sweep has {self.size:,} points, and the limit is {MAX_POINTS:,}; use fewer seeds or values"
            )

    def _list_systems(self) -> Iterator[tuple[str, str, int]]:
        own_sizes = sorted({family.fixed.n for family in self._families.values() if family.fixed is not None})
        count = 0
        for name, protocol in self._protocols.items():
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
            for system in self._systems:
                yield from (Point(*system, fraction, seed) for fraction in self._fractions)

    def __contains__(self, point: Point) -> bool:
        return point[:3] in self._systems and point.fraction in self._fractions and 0 <= point.seed < self._seeds

    def position(self, row: Row) -> tuple[int, float, int]:
        """Return the key that sorts the rows."""
        return self._systems[row.protocol, row.topology, row.processes], row.fraction, row.seed

    def bound_key(self, point: Point | Row) -> BoundKey:
        """Return what the fault tolerance of a protocol on a graph depends on."""
        return point.topology, point.processes, self._protocols[point.protocol].has_graph_tolerance

    def job(self, point: Point) -> Job:
        """Return the job of one of the points."""
        return Job(point, self._protocols[point.protocol], self._families.get(point.topology), self.settings)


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
