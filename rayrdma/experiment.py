"""``Experiment(...).run() -> Result``: one protocol, one scenario, either engine.

Follows Ray's library conventions: a Ray that is already initialised is joined and never shut down; nothing
asks questions; without ``storage`` nothing is written.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from dataclasses import dataclass, field, replace
from io import StringIO
from pathlib import Path
from typing import TYPE_CHECKING

from rayrdma.clusters.needs import Needs
from rayrdma.clusters.placement import Placement
from rayrdma.faults.byzantine import RENAMED
from rayrdma.faults.plan import Byzantine, Fault, MachineCrash, Partition, on_parties
from rayrdma.inputs.reference import LOGS, check_protocol, resolve
from rayrdma.inputs.scenario import ENGINES, Scenario, check_size, choose
from rayrdma.model.errors import ProtocolError, UsageError
from rayrdma.model.graph import Graph, complete
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value
from rayrdma.model.trace import encode_trace
from rayrdma.results.recording import Recording
from rayrdma.results.replay import NotReproduced, Replay, load_replay
from rayrdma.results.result import Result
from rayrdma.simulator.determinism import expect_same
from rayrdma.simulator.engine import SimulatedRound, simulate

if TYPE_CHECKING:
    from rayrdma.clusters.topology import Topology  # it takes numpy, and most runs have no graph

Progress = Callable[[int, int], None]
"""Called with (rounds done, rounds)."""


@dataclass(frozen=True)
class ScalingConfig:
    """How many parties there are, and how live ones are spread.

    Args:
        processes: how many, without clients; None: as many as there are inputs, else what the protocol needs for one
            fault, mostly 3.
        memories: how many; None: 3, and 0 for a protocol that needs none.
        processes_per_actor: live processes that share a Ray actor; None: one each up to 16.
        address: of a Ray cluster; None: the one that is there, else one of its own on this machine.
        machines: how many the parties are on, called node0 and so on; memories and processes go round. None: on Ray as
            many as there are, else one.
        topology: the shared-memory graph, for a protocol that runs on one: every process has one memory. None:
            everybody reaches every memory.
        placement: ``SPREAD``: over these machines. ``PACK``: on one, as parties ask for no CPU. ``STRICT_SPREAD``: on
            so many that no two actors with memories share one, nor two with processes.
        resources, labels: on Ray, only machines that have these are chosen, as ``{"rdma": 1}`` and ``{"rack": "b"}``.
            The parties of a machine share its resources, and reserve none.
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
    """How it is run.

    Args:
        engine: ``sim`` or ``ray``.
        transport: of live memories: ``auto``, ``verbs``, ``shm`` or ``ray-channel``.
        schedule: of the simulator: ``constant`` (the common case), ``jitter`` or ``adversary``.
        seed: of everything random.
        rounds: instances, one after the other, on the same parties.
        timeout: seconds after which a live round counts as blocked.
        register_bytes: the size of every register, instead of the protocol's own.
        storage: the folder in which to make a run folder; None: nothing is written.
        trace: whether the last round is drawn, as diagram.html in the run folder. For that live processes keep what
            they see; the simulator always does.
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


class Experiment:
    """A protocol to be run.

    Args:
        protocol: a built-in name, ``path/to/file.py:ClassName``, or a class of your own.
        inputs: what each process proposes, or where there are clients, each of them; None: "v0", "v1", ..., or 0, 1,
            0, ... for a binary protocol.
        scaling: how many parties.
        run: how.
        faults: what crashes, pauses or is cut.
    """

    def __init__(
        self,
        protocol: str | type[Protocol],
        inputs: Sequence[Value] | None = None,
        *,
        scaling: ScalingConfig | None = None,
        run: RunConfig | None = None,
        faults: Iterable[Fault | MachineCrash] = (),
    ) -> None:
        self.protocol = protocol
        self.inputs = inputs
        self.scaling = scaling or ScalingConfig()
        self.config = run or RunConfig()
        self.faults = tuple(faults)

    def scenario(self) -> Scenario:
        """What this comes down to, validated.

        Raises:
            UsageError: it makes no sense.
        """
        choose("engine", self.config.engine, ENGINES)
        protocol = resolve(self.protocol) if isinstance(self.protocol, str) else check_protocol(self.protocol)
        topology = self.scaling.topology
        if topology is not None and not protocol.needs_graph:
            raise UsageError(f"{protocol.name} does not run on a shared-memory graph; leave out the topology")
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
        asking = protocol.clients or n
        inputs = self._inputs(protocol, asking)
        if len(inputs) != asking:
            who = "clients" if protocol.clients else "processes"
            raise UsageError(f"{asking} {who} need {asking} inputs, one each; {len(inputs)} were given")
        if protocol.clients:
            inputs = ("",) * n + inputs
        memories = self.scaling.memories
        if memories is None:
            memories = n if protocol.needs_graph else 3 * protocol.sets if protocol.needs_memories else 0
        graph = None
        if protocol.needs_graph:
            graph = complete(n) if topology is None else _graph(protocol, topology)
        there = Placement.of(len(inputs), memories, 1, self.scaling.processes_per_actor, graph=graph is not None)
        machines = self._machines(there)
        return Scenario(
            protocol=protocol,
            inputs=inputs,
            memories=memories,
            faults=tuple(on_parties(self.faults, replace(there, machines=machines).parties() if machines else ())),
            seed=self.config.seed,
            rounds=self.config.rounds,
            schedule=self.config.schedule,
            transport=self.config.transport,
            timeout=self.config.timeout,
            register_bytes=self.config.register_bytes,
            processes_per_actor=self.scaling.processes_per_actor,
            trace=self.config.trace,
            address=self.scaling.address,
            graph=graph,
            machines=machines,
            needs=Needs(self.scaling.resources, self.scaling.labels),
        )

    def _machines(self, there: Placement) -> int | None:
        """How many there are to be; None: as many as there are."""
        machines, placement = self.scaling.machines, self.scaling.placement
        if machines is not None and machines < 1:
            raise UsageError(f"a run needs at least one machine, not {machines}")
        counts = {"SPREAD": machines, "PACK": 1, "STRICT_SPREAD": max(len(there.processes), len(there.memories))}
        choose("placement", placement, tuple(counts))
        if machines not in (None, counts[placement]):
            raise UsageError(f"{placement} needs machines={counts[placement]} here, not {machines}; leave machines out")
        return counts[placement]

    def _inputs(self, protocol: type[Protocol], n: int) -> tuple[Value, ...]:
        if self.inputs is None:
            return tuple(id % 2 if protocol.binary else f"v{id}" for id in range(n))
        if protocol.binary:  # on the command line they are text
            return tuple(
                {"0": 0, "1": 1}.get(value, value) if isinstance(value, str) else value for value in self.inputs
            )
        return tuple(self.inputs)

    def run(self, progress: Progress | None = None) -> Result:
        """Run it and hold every round against the checks.

        Raises:
            UsageError: the scenario makes no sense.
            EnvironmentProblem: the place lacks something that a live run needs.
            ProtocolError: the protocol's code did what no protocol may do.
            NotGivingWay: it would not have come to an end.
        """
        if self.config.engine == "ray" and any(map(_names_machine, self.faults)):
            # What is wrong with the rest is said before a Ray is started.
            rest = Experiment(self.protocol, self.inputs, scaling=self.scaling, run=self.config).scenario()
            if rest.machines is None:
                from rayrdma.actors.laboratory.coordinator import count_machines

                with count_machines(rest.address, rest.needs) as machines:
                    scaling = replace(self.scaling, machines=machines)
                    counted = Experiment(
                        self.protocol, self.inputs, scaling=scaling, run=self.config, faults=self.faults
                    )
                    return counted.run(progress)
        scenario = self.scenario()
        _dry_run_byzantine_log(scenario, self.config.engine)
        with Recording(scenario, self.config.engine, self.config.storage) as recording, _blaming_liars(scenario):
            if self.config.engine == "ray":
                _run_live(scenario, recording, progress)
            else:
                _run_simulated(scenario, recording, progress)
        return recording.result()


@contextmanager
def _blaming_liars(scenario: Scenario) -> Iterator[None]:
    """Code that knows crashes only may fail at what a liar says; the error is to tell that."""
    try:
        yield
    except ProtocolError as error:
        if not scenario.byzantine() or scenario.protocol.byzantine:
            raise
        refuse_byzantine_log(scenario, str(error))
        name = scenario.protocol.name
        raise ProtocolError(f"{name} promises nothing if processes are Byzantine, and fails here: {error}") from error


def _is_byzantine_log(scenario: Scenario) -> bool:
    """Return whether one of the library's logs has Byzantine processes, and no code of the user's takes part."""
    return scenario.protocol in LOGS.values() and bool(scenario.byzantine()) and not _own(scenario)


def refuse_byzantine_log(scenario: Scenario, failure: str) -> None:
    """Raise UsageError if a protocol that has failed is one of the library's logs, with Byzantine processes.

    The logs tolerate only crashes. Whether they survive a behaviour depends on the process and the schedule, so a list
    of behaviours would also refuse runs that work.
    """
    if _is_byzantine_log(scenario):
        liars = ",".join(f"p{process}:{behaviour.name}" for process, behaviour in scenario.byzantine().items())
        raise UsageError(
            f"{scenario.protocol.name} tolerates only crashes and cannot run with {liars}, so use --crash or the "
            f"behaviour silent: {failure}"
        )


def _dry_run_byzantine_log(scenario: Scenario, engine: str) -> None:
    """Refuse a log that fails with its Byzantine processes, before a run starts, reports progress or writes a file.

    The simulator is deterministic, so its dry run covers every round and predicts the run exactly. Ray's schedule
    cannot be predicted, so one simulated round stands in for it.
    """
    if not _is_byzantine_log(scenario) or all(each.name == "silent" for each in scenario.byzantine().values()):
        return
    if engine != "ray":
        with Recording(scenario, engine, None) as recording, _blaming_liars(scenario):
            _run_simulated(scenario, recording, None)
    else:
        from rayrdma.simulator.explore.case import Case  # few runs need the explorer

        liars = tuple(fault for fault in scenario.faults if isinstance(fault, Byzantine))
        course = Case(Scenario(scenario.protocol, scenario.inputs, scenario.memories, liars, scenario.seed)).run()
        if course.observation is None:
            refuse_byzantine_log(scenario, course.wrong[0].what)


def _names_machine(fault: Fault | MachineCrash) -> bool:
    if isinstance(fault, Partition):
        return any(name.startswith("node") for side in fault.sides for name in side)
    return isinstance(fault, MachineCrash)


def _graph(protocol: type[Protocol], topology: Topology) -> Graph:
    if not protocol.needs_resilience:
        return topology.graph()
    from rayrdma.clusters.tolerance import partition_bound  # the solver is loaded only where it is used

    return topology.graph(partition_bound(topology).value)


def replay(file: Path | str, storage: Path | str | None = None) -> Result:
    """Run a recorded simulation once more, with the same choices.

    Args:
        file: the ``replay.json`` of a run folder.
        storage: the folder in which to make a run folder, with the diagram of the last round; None: nothing is written.
    Raises:
        UsageError: it is no replay file of this version, or its protocol is not there any more.
        NotReproduced: the run went another way this time.
    """
    recorded = load_replay(Path(file))
    scenario = replace(_recorded(recorded), trace=storage is not None)
    digest = hashlib.sha256()
    with Recording(scenario, "sim", storage) as recording:
        try:
            for simulated in simulate(scenario, recorded.choices):
                recording.add(simulated.observation, simulated.quiescent, simulated.choices)
                recording.never_struck = simulated.never_struck
                digest.update(encode_trace(list(simulated.observation.trace)))
        except UsageError as error:
            raise NotReproduced(f"{file} is not reproduced: {error}") from error
        if digest.hexdigest() != recorded.trace_sha256:
            raise NotReproduced(
                f"{file} is not reproduced: the trace is another one; it was recorded with rayrdma "
                f"{recorded.versions.get('rayrdma', '?')} and the protocol or the library has changed, "
                "or the protocol draws on something else than process.rng"
            )
    return recording.result()


def _recorded(recorded: Replay) -> Scenario:
    """What was run. If behaviours had other names then, the trace tells."""
    scenario, renamed = recorded.scenario(), recorded.scenario(RENAMED)
    if scenario != renamed:
        digest = hashlib.sha256()
        with suppress(UsageError):
            for simulated in simulate(renamed, recorded.choices):
                digest.update(encode_trace(list(simulated.observation.trace)))
        if digest.hexdigest() == recorded.trace_sha256:
            return renamed
    return scenario


def _run_simulated(scenario: Scenario, recording: Recording, progress: Progress | None) -> None:
    for simulated in simulate(scenario):
        if recording.rounds == 0 and _own(scenario):
            _expect_the_same_again(scenario, simulated)
        going_on = recording.add(simulated.observation, simulated.quiescent, simulated.choices)
        recording.never_struck = simulated.never_struck
        _tell(progress, recording)
        if not going_on:
            break


def _own(scenario: Scenario) -> bool:
    """Whether somebody else's code takes part."""
    code = [scenario.protocol, *(fault.does for fault in scenario.faults if isinstance(fault, Byzantine))]
    return not all(each.__module__.startswith("rayrdma.") for each in code)


def _expect_the_same_again(scenario: Scenario, simulated: SimulatedRound) -> None:
    """Run the first round once more, without a word of it."""
    with redirect_stdout(StringIO()), redirect_stderr(StringIO()):
        again = next(simulate(replace(scenario, rounds=1)))
    one, other = (encode_trace(list(run.observation.trace)).splitlines() for run in (simulated, again))
    expect_same(scenario.protocol, scenario.seed, one, other)


def _run_live(scenario: Scenario, recording: Recording, progress: Progress | None) -> None:
    from rayrdma.actors.laboratory.coordinator import Coordinator  # Ray is imported only where it is used

    with Coordinator.start(scenario) as coordinator:
        for observation in coordinator.rounds():
            going_on = recording.add(observation)
            recording.transports, recording.messages = coordinator.transports, coordinator.messages
            recording.queue_pairs, recording.machines = coordinator.queue_pairs, coordinator.machines
            recording.addresses = coordinator.addresses
            _tell(progress, recording)
            if not going_on:
                break
        recording.never_struck = coordinator.never_struck()


def _tell(progress: Progress | None, recording: Recording) -> None:
    if progress is not None:
        progress(recording.rounds, recording.scenario.rounds)
