"""``Experiment(...).run() -> Result``: runs one protocol in one scenario, in the simulator or on Ray.

A protocol runs on *processes*, which exchange messages and access *memories*: sets of remotely accessible registers. A
run has one or more *rounds*, each of which executes the protocol once. A Byzantine process runs a *behaviour* instead.

This module follows Ray's library conventions. If Ray is already initialized, a run uses it and never shuts it down. A
run never prompts, and writes no files unless ``storage`` is set.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from msgspec import structs

from rayrdma.clusters.placement import Placement
from rayrdma.laboratory.checks.registry import reads_whole_trace
from rayrdma.laboratory.faults.byzantine import RENAMED_BEHAVIOURS
from rayrdma.laboratory.faults.plan import (
    Byzantine,
    CrashSet,
    Fault,
    MachineCrash,
    Partition,
    expand_node_faults,
    in_plain_times,
)
from rayrdma.laboratory.inputs.event_limit import check_event_limit
from rayrdma.laboratory.inputs.reference import LOGS, check_protocol, refuse_misnamed_checks, resolve
from rayrdma.laboratory.inputs.scenario import ENGINES, Scenario, check_choice, check_size
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.results.recording import Recording
from rayrdma.laboratory.results.repetition import check_repeatable, in_new_processes, is_user_code, keeping_worker
from rayrdma.laboratory.results.replay import NotReproduced, Replay, explain_changed_log, load_replay
from rayrdma.laboratory.results.result import Result
from rayrdma.laboratory.results.trace_file import TraceFile
from rayrdma.laboratory.simulator.budget import fits, rare_collections, require_fit
from rayrdma.laboratory.simulator.determinism import DEPENDS_ON_HASHES, TraceLines, trace_lines
from rayrdma.laboratory.simulator.engine import SimulatedRound, simulate
from rayrdma.laboratory.simulator.tracing import Readers
from rayrdma.laboratory.units import parse_time
from rayrdma.model.boundary import MAX_MESSAGE_BYTES, UNFIT_ERRORS
from rayrdma.model.errors import ProtocolError, RayrdmaError, UsageError
from rayrdma.model.graph import Graph, complete
from rayrdma.model.protocol import Protocol, regions_of
from rayrdma.model.regions import ENCODE, Value
from rayrdma.protocols.pbft import PBFT
from rayrdma.system.capacity import NotEnoughMemory
from rayrdma.system.needs import Needs

if TYPE_CHECKING:
    from rayrdma.clusters.topology import Topology  # imports NumPy, which runs without a graph do not need

Progress = Callable[[int, int], None]
"""A progress callback. Its arguments are the number of rounds done and the total number of rounds."""
Activity = Callable[[str, int, int], object]
"""A callback for what a run on Ray is doing, how many parts of that are done, and how many there are."""
MAX_COMPLETE_PROCESSES = 5000
"""The limit for the default graph, in which all processes are neighbours."""
SAMPLED_SIZES = 125, 250, 500, 1000, 2000
"""The regions of a larger run are first declared for these numbers of processes, to predict their size."""
BYTES_PER_PLANNED_PROCESS = 1000
"""The RAM of a process's input, faults and place, which exist before an engine measures anything."""
BYTES_PER_NEIGHBOUR, BYTES_PER_PERMITTED_PROCESS = 8, 80
"""The RAM of an entry in a graph, and in a set of a permission."""
MAX_REPLAY_HASH_SEEDS = 3
"""A run is checked with the first hash seed. The others only show whether a replay that differs depends on the seed."""
_RESILIENCE: WeakKeyDictionary[Topology, dict[float, int]] = WeakKeyDictionary()
"""The partition bound of each graph that has been used. The solver takes seconds, and a sweep runs a graph often."""
_GRAPHS: WeakKeyDictionary[Topology, Graph] = WeakKeyDictionary()
"""The latest conversion of each graph, which takes as long as a message to each process."""


@dataclass(frozen=True)
class ScalingConfig:
    """The number of processes and memories in a run, and their placement on nodes.

    Args:
        processes: the number of processes, not counting clients. If None, one per input; without inputs, as many as the
            protocol needs to tolerate one fault, usually 3.
        memories: the number of memories. If None, 3, or 0 for a protocol that needs none.
        processes_per_actor: the number of processes that share a Ray actor. If None, each process gets its own actor,
            up to 7 processes. Above that, each node has about one actor per core.
        address: the address of a Ray cluster. If None, use the running cluster, or start one on this host.
        machines: the number of nodes, named node0, node1 and so on. Processes and memories are assigned to them
            round-robin. If None, all nodes on Ray, and one in the simulator.
        topology: the shared-memory graph, for a protocol that runs on one. Each process then owns one memory. If None,
            every process reaches every memory.
        placement: ``SPREAD`` uses all the nodes. ``PACK`` uses one node, which always fits because the actors reserve
            no CPU. ``STRICT_SPREAD`` uses enough nodes that no two memory actors share one, and no two process actors
            do.
        resources, labels: on Ray, use only nodes that have these resources and labels, such as ``{"rdma": 1}`` and
            ``{"rack": "b"}``. The processes and memories on a node share its resources without reserving them.
    """

    processes: int | None = None
    memories: int | None = None
    processes_per_actor: int | None = None
    address: str | None = None
    topology: Topology | None = None
    machines: int | None = None
    placement: str = "SPREAD"
    resources: Mapping[str, float] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class RunConfig:
    """The engine and the execution settings of a run.

    Args:
        engine: ``sim`` for the simulator, or ``ray``.
        transport: how processes reach memories on Ray: ``auto``, ``verbs``, ``shm``, ``tcp`` or ``ray-channel``.
        schedule: the simulator's schedule: ``constant`` (the common case), ``jitter`` or ``adversary``.
        seed: the seed for all random choices.
        rounds: the number of consecutive protocol instances to run on the same processes and memories.
        timeout: the seconds after which a round on Ray ends without a verdict. In both engines, the solver gets half as
            many to prove the tolerance of a large graph, if the protocol needs that.
        register_bytes: the size of each register. If None, use the protocol's own size.
        storage: the directory in which to create the run folder. If None, nothing is written.
        trace: whether to draw the last round as diagram.html in the run folder, and to write trace.jsonl even if it
            exceeds 32 MiB. A run on Ray records a trace only if this is set, or if the protocol has checks of its own.
        max_events: the number of events at which a simulated round, or the trace of a round on Ray, is cut short. If
            None, a million, or more for a large system or a run with a duration.
        duration: how long each round lasts, in milliseconds, which are the simulator's delays, or as text such as
            ``"2s"``. The round is then ``done``. If None, it lasts until the processes have finished.
        links: what messages and memory operations cost. If None, one delay each way in the simulator, and on Ray only
            what they really take.
    """

    engine: str = "sim"
    transport: str = "auto"
    schedule: str = "constant"
    seed: int = 0
    rounds: int = 1
    timeout: float = 30.0
    register_bytes: int | None = None
    storage: Path | str | None = None
    trace: bool = False
    max_events: int | None = None
    duration: float | str | None = None
    links: Links | None = None


class Experiment:
    """A protocol together with the inputs, configuration and faults to run it with.

    Args:
        protocol: a built-in name, ``path/to/file.py:ClassName``, or a `Protocol` subclass.
        inputs: the value that each process proposes, or one value per client if the protocol has clients. If None,
            "v0", "v1", ..., or 0, 1, 0, ... for a binary protocol.
        scaling: the number and placement of processes and memories.
        run: the engine and execution settings.
        faults: the faults to inject, such as crashes, pauses and partitions.
    """

    def __init__(
        self,
        protocol: str | type[Protocol],
        inputs: Sequence[Value] | None = None,
        *,
        scaling: ScalingConfig | None = None,
        run: RunConfig | None = None,
        faults: Iterable[Fault | MachineCrash | CrashSet] = (),
    ) -> None:
        self.protocol = protocol
        self.inputs = inputs
        self.scaling = scaling or ScalingConfig()
        self.config = run or RunConfig()
        self.faults = tuple(faults)

    def scenario(self) -> Scenario:
        """Fill in the defaults and return the validated `Scenario`.

        Raises:
            UsageError: the configuration is invalid.
        """
        check_choice("engine", self.config.engine, ENGINES)
        protocol = resolve(self.protocol) if isinstance(self.protocol, str) else check_protocol(self.protocol)
        refuse_misnamed_checks(protocol)
        if self.config.max_events is not None:
            keeps_trace = self.config.engine == "ray" or self.config.trace or reads_whole_trace(protocol)
            check_event_limit(self.config.max_events, keeps_trace)
        topology = self.scaling.topology
        if isinstance(topology, str):
            raise UsageError(
                "the topology must be a graph, not text; pass make_topology(name) or make_topology('file', file=path)"
            )
        if topology is not None and not protocol.needs_graph:
            raise UsageError(f"{protocol.name} does not run on a shared-memory graph; omit the topology")
        n = self.scaling.processes
        if n is None and topology is not None:
            n = topology.n
        if n is None:
            n = (
                max(protocol.usual_processes, protocol.needs_processes)
                if self.inputs is None or protocol.clients
                else len(self.inputs)
            )
        if n < 1:
            raise UsageError(f"a run needs at least one process, not {n}")
        check_size(n, self.scaling.memories or 0)
        require_fit("planning a run of", n, n * BYTES_PER_PLANNED_PROCESS)
        proposers = protocol.clients or n
        inputs = self._inputs(protocol, proposers)
        if len(inputs) != proposers:
            who = "clients" if protocol.clients else "processes"
            raise UsageError(f"{proposers} {who} need {proposers} inputs, one each; {len(inputs)} were given")
        if protocol.clients:
            inputs = ("",) * n + inputs
        is_common_case = (self.config.engine, self.config.schedule, self.config.links) == ("sim", "constant", None)
        if self.faults or not is_common_case:  # or else no view changes
            _check_view_change_fits(protocol, inputs)
        memories = self.scaling.memories
        if memories is None:
            memories = n if protocol.needs_graph else 3 * protocol.sets if protocol.needs_memories else 0
        if memories and len(inputs) > SAMPLED_SIZES[2]:
            _check_permissions_fit(protocol, len(inputs))
        graph = None
        if protocol.needs_graph:
            graph = _complete_graph(n) if topology is None else _graph(protocol, topology, self.config.timeout)
        place = partial(Placement.of, len(inputs), memories, graph=graph is not None)
        per_actor = self.scaling.processes_per_actor
        single_node = place(1, per_actor)
        machines = self._node_count(single_node)
        if self.scaling.placement == "STRICT_SPREAD":  # a node gets one actor, however many cores it has
            per_actor = len(single_node.processes[0])
        faults, empty_faults = self._expand_faults(place(machines, per_actor).parties() if machines else (), n)
        return Scenario(
            protocol=protocol,
            inputs=inputs,
            memories=memories,
            faults=faults,
            seed=self.config.seed,
            rounds=self.config.rounds,
            schedule=self.config.schedule,
            transport=self.config.transport,
            timeout=self.config.timeout,
            register_bytes=self.config.register_bytes,
            processes_per_actor=per_actor,
            trace=self.config.trace,
            address=self.scaling.address,
            graph=graph,
            machines=machines,
            needs=Needs(self.scaling.resources, self.scaling.labels),
            max_events=self.config.max_events,
            empty_faults=empty_faults,
            duration=None if self.config.duration is None else float(parse_time(self.config.duration, "duration")),
            links=self.config.links,
        )

    def _expand_faults(
        self, nodes: Sequence[Sequence[str]], n: int
    ) -> tuple[tuple[Fault, ...], tuple[CrashSet | MachineCrash, ...]]:
        """Return the faults of single parties that the given ones stand for, and the given ones that stand for none.

        Args:
            nodes: the parties on each node.
        """
        given = [in_plain_times(each, 1000 if self.config.engine == "ray" else 1) for each in self.faults]
        faults = [*expand_node_faults((each for each in given if not isinstance(each, CrashSet)), nodes)]
        empty: list[CrashSet | MachineCrash] = [
            each for each in given if isinstance(each, MachineCrash) and not nodes[each.machine]
        ]
        for crash_set in given:
            if isinstance(crash_set, CrashSet):
                from rayrdma.laboratory.inputs.crash_sets import choose_crashes  # imported late: loads NumPy

                crashes = choose_crashes(crash_set, faults, n, self.scaling.topology, self.config.seed)
                faults += crashes
                if crash_set.is_unmet_by(len(crashes)):
                    empty.append(crash_set)
        return tuple(faults), tuple(empty)

    def _node_count(self, actors: Placement) -> int | None:
        """Return the number of nodes that the placement strategy requires, or None to use all available nodes."""
        machines, placement = self.scaling.machines, self.scaling.placement
        if machines is not None and machines < 1:
            raise UsageError(f"a run needs at least one node, not {machines}")
        counts = {"SPREAD": machines, "PACK": 1, "STRICT_SPREAD": max(len(actors.processes), len(actors.memories))}
        check_choice("placement", placement, tuple(counts))
        if machines not in (None, counts[placement]):
            raise UsageError(f"{placement} needs machines={counts[placement]} here, not {machines}; omit machines")
        return counts[placement]

    def _inputs(self, protocol: type[Protocol], n: int) -> tuple[Value, ...]:
        if self.inputs is None:
            return tuple(id % 2 if protocol.binary else f"v{id}" for id in range(n))
        if protocol.binary:  # inputs from the command line are strings, so convert "0" and "1"
            return tuple(
                {"0": 0, "1": 1}.get(value, value) if isinstance(value, str) else value for value in self.inputs
            )
        return tuple(self.inputs)

    def run(self, progress: Progress | None = None, *, activity: Activity | None = None) -> Result:
        """Run the experiment, verify each round with the protocol's checks, and return the result.

        Args:
            progress: called after each round, with the number of rounds done and their total.
            activity: on Ray, called about once a second during the set-up and a long round, with a description, the
                number of parts done and their total. `print` will do.
        Raises:
            UsageError: the scenario is invalid.
            EnvironmentProblem: the host or cluster lacks something that a run on Ray needs.
            ProtocolError: the protocol's code raised an exception or broke a rule of the model.
            NotGivingWay: the protocol's code ran without yielding, so the run would never have ended.
        """
        if self.config.engine == "ray" and any(map(_refers_to_node, self.faults)):
            # Faults that name a node need the cluster's node count. Validate everything else before starting Ray.
            rest = Experiment(self.protocol, self.inputs, scaling=self.scaling, run=self.config).scenario()
            if rest.machines is None:
                from rayrdma.actors.coordinator import count_machines

                with count_machines(rest.address, rest.needs) as machines:
                    scaling = replace(self.scaling, machines=machines)
                    counted = Experiment(
                        self.protocol, self.inputs, scaling=scaling, run=self.config, faults=self.faults
                    )
                    return counted.run(progress, activity=activity)
        return record_run(self, progress, activity).result()


def record_run(
    experiment: Experiment,
    progress: Progress | None = None,
    activity: Activity | None = None,
    on_start: Callable[[], object] = lambda: None,
    watches_files: bool = False,
) -> Recording:
    """Run an experiment whose number of nodes is settled, and return its recording.

    Args:
        on_start: called when the engine has accepted the scenario, before any process takes a step.
        watches_files: whether Ray's actors report the files that they use.
    """
    with rare_collections(0):  # a large graph has many tuples and sets
        scenario, config = experiment.scenario(), experiment.config
    if watches_files:
        scenario = replace(scenario, watches_files=True)
    _dry_run_byzantine_log(scenario, config.engine)
    with Recording(scenario, config.engine, config.storage) as recording, _explain_byzantine_failure(scenario):
        if config.engine == "ray":
            _run_live(scenario, recording, progress, activity, on_start)
        else:
            _run_simulated(scenario, recording, progress, on_start)
    return recording


@contextmanager
def _explain_byzantine_failure(scenario: Scenario) -> Iterator[None]:
    """Add an explanation to a ProtocolError if the protocol tolerates only crashes but ran with Byzantine processes."""
    try:
        yield
    except ProtocolError as error:
        if not scenario.byzantine() or scenario.protocol.byzantine:
            raise
        refuse_byzantine_log(scenario, str(error))
        name = scenario.protocol.name
        raise ProtocolError(f"{name} promises nothing if processes are Byzantine, and fails here: {error}") from error


def _is_byzantine_log(scenario: Scenario) -> bool:
    """Return whether the scenario runs a built-in log with Byzantine processes, and includes no user code."""
    return scenario.protocol in LOGS.values() and bool(scenario.byzantine()) and not _has_user_code(scenario)


def refuse_byzantine_log(scenario: Scenario, failure: str) -> None:
    """Raise UsageError if a failed run was a built-in log with Byzantine processes. ``failure`` describes the failure.

    The replicated logs tolerate only crashes. Whether they survive a Byzantine behaviour depends on which process runs
    it and on the schedule. The run is therefore rejected only after it fails: a fixed list of forbidden behaviours
    would also reject runs that work.
    """
    if _is_byzantine_log(scenario):
        byzantine = ",".join(f"p{process}:{behaviour.name}" for process, behaviour in scenario.byzantine().items())
        raise UsageError(
            f"{scenario.protocol.name} tolerates only crashes and cannot run with {byzantine}, so use --crash or the "
            f"behaviour silent: {failure}"
        )


def _dry_run_byzantine_log(scenario: Scenario, engine: str) -> None:
    """Simulate a built-in log that has Byzantine processes, and raise UsageError if it fails.

    The error then comes before the real run starts, reports progress or writes a file. The simulator is deterministic,
    so its dry run covers every round and predicts the run exactly. Ray's schedule cannot be predicted, so one simulated
    round stands in for it.
    """
    if not _is_byzantine_log(scenario) or all(each.name == "silent" for each in scenario.byzantine().values()):
        return
    if engine != "ray":
        with Recording(scenario, engine, None) as recording, _explain_byzantine_failure(scenario):
            _run_simulated(scenario, recording, None, lambda: None)
    else:
        from rayrdma.laboratory.simulator.explore.case import Case  # imported late: few runs need the explorer

        byzantine = tuple(fault for fault in scenario.faults if isinstance(fault, Byzantine))
        course = Case(Scenario(scenario.protocol, scenario.inputs, scenario.memories, byzantine, scenario.seed)).run()
        if course.observation is None:
            refuse_byzantine_log(scenario, course.wrong[0].what)


def _refers_to_node(fault: Fault | MachineCrash | CrashSet) -> bool:
    if isinstance(fault, Partition):
        return any(name.startswith("node") for side in fault.sides for name in side)
    return isinstance(fault, MachineCrash)


def _check_view_change_fits(protocol: type[Protocol], inputs: Sequence[Value]) -> None:
    """Raise UsageError if PBFT would exceed the limit of a message, which it would do only after a view change."""
    if not issubclass(protocol, PBFT):
        return
    try:
        longest = max(inputs, key=lambda value: len(ENCODE(value)))
        size = protocol.largest_proposal_bytes(len(inputs), longest)
    except UNFIT_ERRORS:  # the scenario refuses such an input
        return
    if size > MAX_MESSAGE_BYTES:
        raise UsageError(
            f"with {len(inputs):,} processes, a view change of {protocol.name} needs a message of {size:,} bytes, "
            f"and the limit is {MAX_MESSAGE_BYTES >> 20} MiB; use fewer processes, or shorter inputs"
        )


def _check_permissions_fit(protocol: type[Protocol], n: int) -> None:
    """Raise NotEnoughMemory if the permissions of a protocol's regions name too many processes to fit.

    Permissions that name a group, such as a rack, seem quadratic in a sample that is smaller than the group. A refusal
    therefore rests on the largest sample that is cheap.
    """
    needed, is_quadratic = 0.0, False
    with suppress(RayrdmaError):  # the protocol need not support these sizes
        taken = BYTES_PER_PERMITTED_PROCESS * _count_permitted(protocol, SAMPLED_SIZES[0])
        for size in SAMPLED_SIZES[1:]:
            half, taken = taken, BYTES_PER_PERMITTED_PROCESS * _count_permitted(protocol, size)
            is_quadratic = taken > 3 * half  # twice the processes double a linear count, and quadruple a quadratic one
            needed = taken * (n / size) ** (2 if is_quadratic else 1)
            is_next_cheap = fits(2 * 4 * taken)  # it may take half of the budget
            if fits(needed) or not (is_quadratic and is_next_cheap):
                break
    require_fit("the regions' permissions of", n, needed, is_quadratic)


def _count_permitted(protocol: type[Protocol], n: int) -> int:
    """Return the number of entries in the sets of a protocol's permissions. A shared set counts once."""
    permissions = [region.permission for region in regions_of(protocol, n)]
    sets = (members for each in permissions for members in (each.read, each.write, each.readers, each.writers))
    return sum({id(members): len(members) for members in sets}.values())


def check_complete_size(n: int) -> None:
    """Raise UsageError if ``n`` processes are too many for the default graph."""
    if n > MAX_COMPLETE_PROCESSES:
        raise UsageError(
            f"without a topology all {n:,} processes are neighbours, and the limit for that is "
            f"{MAX_COMPLETE_PROCESSES:,}; select a sparse graph, as in --topology random-regular --degree 8"
        )


def _complete_graph(n: int) -> Graph:
    check_complete_size(n)
    require_fit("the complete graph of", n, n * n * BYTES_PER_NEIGHBOUR, is_quadratic=True)
    return complete(n)


def _graph(protocol: type[Protocol], topology: Topology, timeout: float) -> Graph:
    resilience = resilience_of(topology, timeout) if protocol.needs_resilience else None
    if topology not in _GRAPHS or _GRAPHS[topology].resilience != resilience:
        _GRAPHS[topology] = topology.graph(resilience)
    return _GRAPHS[topology]


def resilience_of(topology: Topology, timeout: float) -> int:
    """Return the crashes that a run with this timeout can rely on a graph to tolerate."""
    from rayrdma.clusters.tolerance import resilience  # imported late: loads the solver

    known = _RESILIENCE.setdefault(topology, {})
    if timeout not in known:
        # A sweep's timeout covers a whole point, so the run itself keeps the other half.
        known[timeout] = resilience(topology, timeout / 2)
    return known[timeout]


def replay(file: Path | str, storage: Path | str | None = None) -> Result:
    """Replay a recorded simulation with the same scheduling choices, and return its result.

    Args:
        file: the ``replay.json`` in a run folder.
        storage: the directory in which to create a run folder with a diagram of the last round. If None, nothing is
            written.
    Raises:
        UsageError: the file is not a replay file of this version, or its protocol no longer exists.
        NotReproduced: the replay differs from the recording.
    """
    recorded = load_replay(Path(file))
    try:
        return _replay_here(file, recorded, storage)
    except (NotReproduced, ProtocolError) as error:
        if not _has_user_code(recorded.scenario()):
            raise
        # This process may only have other sets than the recording, whose run was checked with the first hash seed.
        traces = set()
        for outcome in islice(in_new_processes(partial(_try_replay, file, recorded, storage)), MAX_REPLAY_HASH_SEEDS):
            if isinstance(outcome, Result):
                return outcome
            traces.add(outcome)
        if len(traces) > 1:
            raise NotReproduced(
                f"{file} is not reproduced: its protocol is not deterministic; it has a clock or randomness of its "
                f"own, or it {DEPENDS_ON_HASHES}"
            ) from error
        raise


def _try_replay(file: Path | str, recorded: Replay, storage: Path | str | None) -> Result | str:
    """Return the result of a replay or, if it differs from the recording, the digest of its trace or its error."""
    try:
        digest = _digest_of_replay(recorded.scenario(), recorded)
    except RayrdmaError as error:
        return str(error)
    return _replay_here(file, recorded, storage) if digest == recorded.trace_sha256 else digest


def _digest_of_replay(scenario: Scenario, recorded: Replay) -> str:
    text = TraceFile()
    for simulated in simulate(scenario, recorded.choices, readers=Readers(trace=False, stream=text.add)):
        text.add(simulated.observation.trace or ())
    return text.digest


def _replay_here(file: Path | str, recorded: Replay, storage: Path | str | None) -> Result:
    scenario = replace(_recorded_scenario(recorded), trace=storage is not None)
    with Recording(scenario, "sim", storage, needs_digest=True) as recording, explain_changed_log(file, recorded):
        try:
            for simulated in simulate(scenario, recorded.choices, readers=recording.readers):
                recording.add_simulated(simulated)
        except NotEnoughMemory:
            raise
        except UsageError as error:
            raise NotReproduced(f"{file} is not reproduced: {error}") from error
        if recording.trace_sha256 != recorded.trace_sha256:
            raise NotReproduced(
                f"{file} is not reproduced: the trace differs from the one recorded with rayrdma "
                f"{recorded.versions.get('rayrdma', '?')}; either the protocol or the library has changed, "
                "or the protocol uses a source of randomness other than process.rng"
            )
    return recording.result()


def _recorded_scenario(recorded: Replay) -> Scenario:
    """Return the recorded scenario.

    Some behaviours have changed, so a name in an old recording can be ambiguous. An older meaning is used if it
    reproduces the recorded trace digest.
    """
    scenario = recorded.scenario()
    tried = [scenario]
    for renamed in map(recorded.scenario, RENAMED_BEHAVIOURS):
        if renamed in tried:
            continue
        tried.append(renamed)
        with suppress(UsageError, ProtocolError):
            if _digest_of_replay(renamed, recorded) == recorded.trace_sha256:
                return renamed
    return scenario


def _run_simulated(
    scenario: Scenario, recording: Recording, progress: Progress | None, on_start: Callable[[], object]
) -> None:
    rounds = simulate(scenario, on_start=on_start, readers=recording.readers)
    for simulated in _with_first_repeated(scenario, rounds) if _has_user_code(scenario) else rounds:
        decided = recording.add_simulated(simulated)
        _report_progress(progress, recording)
        if not decided:
            break


def _has_user_code(scenario: Scenario) -> bool:
    return is_user_code([scenario.protocol, *scenario.byzantine().values()])


def _with_first_repeated(scenario: Scenario, rounds: Iterator[SimulatedRound]) -> Iterator[SimulatedRound]:
    """Yield the rounds, the first of them after the test of determinism."""
    with keeping_worker():
        first = next(rounds)
    yield _check_repeatable(scenario, first)
    del first  # its trace must not count against the memory of later rounds
    yield from rounds


def _check_repeatable(scenario: Scenario, first: SimulatedRound) -> SimulatedRound:
    """Repeat the beginning of the first round, which is all of a short one, and return that round.

    If there is no memory for the test, the round counts as cut short, so that it cannot pass untested.
    """
    observation = first.observation
    again = partial(_run_beginning, replace(scenario, rounds=1))
    classes, is_long = scenario.byzantine().values(), observation._beginning is not None
    try:
        check_repeatable(again, scenario.protocol, scenario.seed, classes, _lines_of_beginning(first), is_long=is_long)
    except NotEnoughMemory as error:
        shortage = observation._shortage or f"the test of determinism could not repeat the run: {error}"
        return structs.replace(first, observation=replace(observation, _shortage=shortage), is_over=False)
    return first


def _run_beginning(scenario: Scenario) -> TraceLines:
    readers = Readers(trace=False, choices=False, only_beginning=True)
    return _lines_of_beginning(next(simulate(scenario, readers=readers)))


def _lines_of_beginning(simulated: SimulatedRound) -> TraceLines:
    """Return the lines of a round's beginning, or raise NotEnoughMemory if the round was stopped within it."""
    observation = simulated.observation
    if observation._beginning is not None:
        return trace_lines(observation._beginning)
    if observation._shortage:
        raise NotEnoughMemory(observation._shortage)
    return trace_lines(observation.trace)


def _run_live(
    scenario: Scenario,
    recording: Recording,
    progress: Progress | None,
    activity: Activity | None,
    on_start: Callable[[], object],
) -> None:
    from rayrdma.actors.coordinator import Coordinator  # imported late: imports Ray

    with Coordinator.start(scenario, activity) as coordinator:
        on_start()
        for observation in coordinator.rounds():
            decided = recording.add(observation, ended=observation.holdup is None and not observation._shortage)
            recording.transports, recording.messages = coordinator.transports, coordinator.messages
            recording.fallbacks = coordinator.fallbacks
            recording.queue_pairs, recording.machines = coordinator.queue_pairs, coordinator.machines
            recording.addresses, recording.files = coordinator.addresses, coordinator.files
            _report_progress(progress, recording)
            if not decided:
                break
        recording.never_struck = coordinator.never_struck()


def _report_progress(progress: Progress | None, recording: Recording) -> None:
    if progress is not None:
        progress(recording.rounds, recording.scenario.rounds)
