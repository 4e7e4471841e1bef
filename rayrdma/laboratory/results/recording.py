"""Collects the rounds of a run as they finish, so that even an interrupted run has a `Result`.

A *round* executes the protocol once. The *run folder* is the directory for the run's result, trace and diagram.
"""

from __future__ import annotations

import warnings
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import TracebackType
from typing import NamedTuple

from msgspec import structs

from rayrdma.installed import versions
from rayrdma.laboratory.checks.locate import locate_violation
from rayrdma.laboratory.checks.observation import Observation, cached_per_observation
from rayrdma.laboratory.checks.registry import (
    NOT_REACHED,
    Checked,
    demands_trace,
    name_of,
    reads_whole_trace,
    run_checks,
)
from rayrdma.laboratory.costs import Costs
from rayrdma.laboratory.faults.plan import Crash, Down, Fault, Restart
from rayrdma.laboratory.faults.tolerance import has_graph_tolerance, tolerance_on, unmet_condition
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.metrics import Metrics, average, measure
from rayrdma.laboratory.samples import SampleBook, encode_samples
from rayrdma.laboratory.simulator.budget import fits, rare_collections
from rayrdma.laboratory.simulator.engine import Choices, SimulatedRound, simulate
from rayrdma.laboratory.simulator.tracing import Readers
from rayrdma.laboratory.simulator.watchdog import Watchdog
from rayrdma.model.errors import NotWritten, ProtocolError
from rayrdma.model.protocol import tolerated_failures
from rayrdma.model.trace import Event

from .folder import RunFolder, local_output_path
from .replay import encode_replay
from .result import BLOCKED, DECIDED, DONE, Cause, CheckResult, Result, Round, summarize_round
from .trace_file import TraceFile
from .verdict import Judgement, excused, judge

SIMULATED = "simulated"
RESULT, TRACE, REPLAY, DIAGRAM = "result.json", "trace.jsonl", "replay.json", "diagram.html"
SAMPLES = "samples.json"
DIAGRAM_BYTES_PER_EVENT = 500
"""A diagram shows only a part of a very long trace, but pairs the events of all of it."""
DIAGRAM_BYTES_PER_DRAWN_EVENT = 4000
MIN_DRAWN_EVENTS = 1000
"""If the memory is too small for a full diagram, it is cropped to this many events."""


class ResultNotWritten(NotWritten):
    """A run has finished with ``result``, but its run folder could not be written."""

    result: Result


class _RecordedRound(NamedTuple):
    """A finished round, with the size and the digest of the trace's text up to its end."""

    summary: Round
    choices: Choices | None
    trace_bytes: int
    trace_sha256: str


class Recording:
    """A context manager that collects a run's rounds, and completes the run folder on exit, even after an exception.

    Args:
        scenario: the scenario being run.
        engine: ``sim`` or ``ray``.
        storage: the directory in which to create the run folder. If None, nothing is written.
        needs_digest: whether to compute `trace_sha256` even without a run folder.
    Raises:
        ResultNotWritten: on exit, if the run folder could not be written.

    Attributes:
        transports: the number of (process, memory) pairs that use each transport.
        queue_pairs: the total number of RDMA queue pairs on the processes' devices.
        messages: the name of the transport that carries messages.
        fallbacks: a line for each transport that did not work.
        machines: for each node, the processes and memories on it, such as "p0" or "m2".
        addresses: the IP address of each node, on Ray.
        files: the digests of the files that Ray's actors have used, if the scenario watches them.
        never_struck: the planned faults that have not triggered so far.
        judgement: the verdict on the rounds so far. A run stops at the first round that does not decide.
    """

    def __init__(self, scenario: Scenario, engine: str, storage: Path | str | None, needs_digest: bool = False) -> None:
        self.scenario = scenario
        self.engine = engine
        graph = scenario.graph
        pairs = scenario.n * scenario.memories if graph is None else graph.n + sum(map(len, graph.neighbours))
        self.transports: dict[str, int] = {SIMULATED: pairs} if pairs and engine == "sim" else {}
        self.queue_pairs = 0
        self.fallbacks: list[str] = []
        self.messages = SIMULATED if engine == "sim" else ""
        self.machines: Sequence[Sequence[str]] = scenario.placement(scenario.machines or 1).parties()
        self.addresses: Sequence[str] = ()
        self.files: dict[str, str] = {}
        self.never_struck: Sequence[Fault] = ()
        self.judgement = Judgement(Cause.STOPPED, "stopped before the first round ended")
        self._storage = None if storage is None else local_output_path(storage)
        self._encodes_trace = needs_digest or storage is not None
        self._folder: RunFolder | None = None
        self._draws = scenario.trace
        self._write_error: NotWritten | None = None
        # Only a simulation can produce its trace again.
        self._trace_file = TraceFile(self._append_to_trace, is_required=scenario.trace or engine != "sim")
        self._recorded_rounds: list[_RecordedRound] = []
        self._last_events = 0
        self._last: Observation | None = None
        self._checked: list[Checked] = []
        self._samples = SampleBook()
        self._metrics: list[Metrics] = []

    @property
    def rounds(self) -> int:
        """The number of rounds added so far."""
        return len(self._recorded_rounds)

    @property
    def trace_sha256(self) -> str:
        """The digest of the trace of the rounds added so far."""
        return self._recorded_rounds[-1].trace_sha256

    @property
    def readers(self) -> Readers:
        """What this recording needs of each simulated round."""
        keeps_trace = reads_whole_trace(self.scenario.protocol)
        if not self._encodes_trace:
            return Readers(trace=keeps_trace, choices=False)
        return Readers(trace=keeps_trace or self.scenario.trace, stream=self._trace_file.add)

    def add(self, observation: Observation, ended: bool = True, choices: Choices | None = None) -> bool:
        """Run the checks on a finished round, and record the round.

        Args:
            ended: True if no further event was possible in the round; False if it was cut short.
            choices: the simulator's scheduling choices, if they were recorded.
        Returns:
            True if the round decided or completed, so the run should continue.
        """
        with Watchdog(), rare_collections(observation.n):
            checked = run_checks(observation)
        for position, earlier in enumerate(self._checked):
            if checked[position].not_run == NOT_REACHED:  # one round that reaches the state is enough
                checked[position] = earlier
        trace_file = self._trace_file
        if self._encodes_trace:
            trace_file.finish_round(observation.log if observation.trace is None else observation.trace)
        summary = summarize_round(observation, live=self.engine != "sim")
        # A single append commits the round, so an interrupt leaves it either fully recorded or not recorded at all.
        self._recorded_rounds.append(_RecordedRound(summary, choices, trace_file.size, trace_file.digest))
        self._last, self._checked = observation, checked
        self.judgement = judge(observation, checked, ended)
        self._measure(observation)
        return self.judgement.verdict in (DECIDED, DONE)

    def _measure(self, observation: Observation) -> None:
        self._samples.merge({name: each for name, each in observation.samples.items() if not name.startswith("_")})
        if not observation.protocol.metrics:
            return
        try:
            with Watchdog():
                has_trace = self.scenario.trace or demands_trace(observation.protocol)
                self._metrics.append(measure(observation, has_trace))
        except ProtocolError:
            # A round that was violated or cut short may lack what a metric expects, and its verdict matters more.
            if self.judgement.verdict in (DECIDED, DONE, BLOCKED):
                raise

    def add_simulated(self, simulated: SimulatedRound) -> bool:
        """Record a simulated round as `add` does, together with the faults that have not struck."""
        self.never_struck, self._last_events = simulated.never_struck, simulated.events
        return self.add(simulated.observation, simulated.is_over, simulated.choices)

    def result(self) -> Result:
        """Return the result of the rounds recorded so far."""
        last, scenario = self._last, self.scenario
        rounds = [round.summary for round in self._recorded_rounds]
        decided = next((round for round in reversed(rounds) if round.decided), Round(None, None, None, 0))
        decisions = sorted(last.decisions, key=lambda decided: decided.process) if last is not None else []
        costs, first_decision_costs = (None, None) if last is None else _costs_of(last)
        return Result(
            protocol=scenario.protocol.name,
            engine=self.engine,
            transports=self.transports,
            queue_pairs=self.queue_pairs,
            messages=self.messages,
            fallbacks=self.fallbacks,
            processes=scenario.n,
            clients=scenario.protocol.clients,
            machines={f"node{number}": list(parties) for number, parties in enumerate(self.machines)}
            if len(self.machines) > 1
            else {},
            addresses={f"node{number}": address for number, address in enumerate(self.addresses)},
            needed=[f"node{number}" for number, parties in enumerate(self.machines) if self._is_critical_node(parties)],
            memories=scenario.memories,
            seed=scenario.seed,
            inputs=list(scenario.inputs),
            decisions={f"p{decision.process}": decision.value for decision in decisions},
            slots={f"p{decision.process}": decision.slot for decision in decisions if decision.slot},
            first_decision_delays=decided.first_decision_delays,
            first_decision_seconds=decided.first_decision_seconds,
            faults=[str(fault) for fault in (*scenario.faults, *scenario.empty_faults)],
            never_struck=[str(fault) for fault in (*self.never_struck, *scenario.empty_faults)],
            verdict=self.judgement.verdict,
            reason=self.judgement.reason,
            cause=self.judgement.cause,
            losses=[] if last is None else list(last.losses),
            excused={} if last is None else excused(last),
            rounds=len(rounds),
            round_log=rounds,
            signatures={
                f"p{process}": {"made": made, "verified": verified}
                for process, (made, verified) in (last.signatures if last is not None else {}).items()
            },
            promises=_guarantee_note(scenario),
            checks=[name_of(each.check) for each in self._checked if not each.not_run],
            check_results=[
                CheckResult(name_of(each.check), each.status, str(each.violation or each.not_run))
                for each in self._checked
            ],
            violations=[str(each.violation) for each in self._checked if each.violation is not None],
            versions=versions(),
            topology=scenario.graph.name if scenario.graph is not None else None,
            names={
                f"p{id}": name for id, name in enumerate(scenario.graph.names if scenario.graph is not None else ())
            },
            folder=str(self._folder.path) if self._folder is not None else None,
            diagram=str(self._folder.path / DIAGRAM) if self._folder and last and self._draws else None,
            refused_by_devices=dict(sum((Counter(round.refused_by_devices) for round in rounds), Counter())),
            samples=dict(self._samples),
            metrics=average(self._metrics),
            links=str(scenario.links or ""),
            costs=costs,
            first_decision_costs=first_decision_costs,
        )

    def replay_of_only_round(self) -> bytes:
        """Return the replay file of a simulated run of one round without a run folder, which runs again for that."""
        text = TraceFile()
        scenario = replace(self.scenario, max_events=max(1, self._last_events))
        (again,) = simulate(scenario, readers=Readers(trace=False, stream=text.add))
        assert again.choices is not None
        assert self._last is not None
        text.add(again.observation.trace or ())
        choices = structs.replace(again.choices, shortage=self._last._shortage or again.choices.shortage)
        return encode_replay(scenario, [choices], text.digest, versions())

    def _is_critical_node(self, parties: Sequence[str]) -> bool:
        """Return whether losing the node that hosts ``parties`` would exceed the protocol's fault tolerance.

        Return False if there is only one node, or on a shared-memory graph, where counts do not determine tolerance.
        """
        if len(self.machines) == 1 or self.scenario.graph is not None:
            return False
        tolerated = self.scenario.protocol.tolerates(self.scenario.n, self.scenario.memories)
        servers = self.scenario.n - self.scenario.protocol.clients  # the tolerance does not count the clients
        processes = sum(party[0] == "p" and int(party[1:]) < servers for party in parties)
        return processes > tolerated.processes or sum(party[0] == "m" for party in parties) > tolerated.memories

    def __enter__(self) -> Recording:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # A violation has been seen, whatever fails afterwards.
        if error is not None and self.rounds and self.judgement.cause is not Cause.VIOLATION:
            how = "interrupted" if isinstance(error, KeyboardInterrupt) else f"stopped by {type(error).__name__}"
            self.judgement = Judgement(Cause.STOPPED, f"{how} after {self.rounds} of {self.scenario.rounds} rounds")
        with self._deferring_write_errors():
            self._complete_folder()
        if error is not None and self._folder is not None:
            error.add_note(f"partial results are in {self._folder.path.absolute()}")
        if error is None and self._write_error is not None:
            failure = ResultNotWritten(str(self._write_error))
            failure.result = self.result()
            raise failure from self._write_error

    @contextmanager
    def _deferring_write_errors(self) -> Iterator[None]:
        """Continue without a run folder if it cannot be written, so that the run still reaches its verdict."""
        try:
            yield
        except NotWritten as error:
            self._write_error = error
            self._storage = None
            self._folder = None

    def _complete_folder(self) -> None:
        if self._folder is None:
            return
        rounds = self._recorded_rounds
        if self._trace_file.is_dropped:
            self._folder.remove(TRACE)
        else:
            self._folder.truncate(TRACE, rounds[-1].trace_bytes if rounds else 0)
        choices = [round.choices for round in rounds if round.choices is not None]
        if choices:
            self._folder.write(REPLAY, encode_replay(self.scenario, choices, self.trace_sha256, versions()))
        self._draws = self._draws and self._has_memory_to_draw()
        result = self.result()
        if self._samples:
            self._folder.write(SAMPLES, encode_samples(self._samples))
        self._folder.write(RESULT, result.json())
        if result.diagram is not None and self._last is not None:
            self._folder.write(DIAGRAM, self._draw(self._last, result, choices[-1] if choices else None).encode())
        self._folder.mark_latest()

    def _draw(self, last: Observation, result: Result, choices: Choices | None) -> str:
        """Return the page with the diagram of the last round."""
        from .diagram import MAX_DRAWN_EVENTS, page  # imported late: the many actors that import this module never draw

        at: int | None = None
        cited: Sequence[Sequence[Event]] = ()
        if violated := next((each for each in self._checked if each.violation is not None), None):
            assert violated.violation is not None
            with Watchdog():
                at = locate_violation(violated.check, last)
            cited = violated.violation.events
        events = len(last.trace or last.log)
        needed = events * DIAGRAM_BYTES_PER_EVENT + min(events, MAX_DRAWN_EVENTS) * DIAGRAM_BYTES_PER_DRAWN_EVENT
        max_events = MAX_DRAWN_EVENTS if fits(needed) else MIN_DRAWN_EVENTS
        made_by = None if choices is None else (self.scenario, choices)
        return page(last, result.verdict, result.reason, result.faults, result.rounds, made_by, at, cited, max_events)

    def _has_memory_to_draw(self) -> bool:
        """Return whether the last round's diagram fits, and warn if not. The run's budget has left no share for it."""
        events = 0 if self._last is None else len(self._last.trace or self._last.log)
        if not (has_memory := fits(events * DIAGRAM_BYTES_PER_EVENT)):
            warnings.warn(
                f"there is no memory left for a diagram of {events:,} events; read {TRACE}, or lower --max-events",
                stacklevel=1,
            )
        return has_memory

    def _append_to_trace(self, text: bytes) -> None:
        if self._storage is not None:
            with self._deferring_write_errors():
                if self._folder is None:  # create the folder only when there is a round to write
                    self._folder = RunFolder(self._storage, self.scenario.protocol.name)
                self._folder.append(TRACE, text)


@cached_per_observation
def _costs_of(observation: Observation) -> tuple[Costs | None, Costs | None]:
    return (None, None) if observation._count_costs is None else observation._count_costs()


def _graph_note(scenario: Scenario) -> str:
    """Return which condition fails if more processes are Byzantine or may crash than the graph tolerates."""
    protocol, graph = scenario.protocol, scenario.graph
    if graph is None or not has_graph_tolerance(protocol):
        return ""
    crashing = {fault.process for fault in scenario.faults if isinstance(fault, Crash) and fault.memory is None}
    faulty = len({*scenario.byzantine(), *crashing})
    limit = tolerance_on(protocol, scenario.n, scenario.memories, graph).processes
    if faulty <= limit:
        return ""
    promise = f"{protocol.name} promises nothing if more than {limit} of these {scenario.n} processes fail"
    return f"{promise}: {unmet_condition(graph, faulty)}"


def _guarantee_note(scenario: Scenario) -> str:
    if scenario.byzantine() and not scenario.protocol.byzantine:
        return f"{scenario.protocol.name} promises nothing if processes are Byzantine"
    if note := _graph_note(scenario):
        return note
    limit = (
        tolerated_failures(scenario.protocol, scenario.n, scenario.memories).processes if scenario.byzantine() else 0
    )
    # On a shared-memory graph the limit is only the worst case, and this graph may tolerate more, so add no note.
    if len(scenario.byzantine()) > limit and scenario.graph is None:
        return f"{scenario.protocol.name} promises nothing if more than {limit} of {scenario.n} processes are Byzantine"
    restarts = any(isinstance(fault, Restart) or (isinstance(fault, Down) and fault.at) for fault in scenario.faults)
    if restarts and not scenario.protocol.recovers:
        return f"{scenario.protocol.name} promises nothing if processes restart"
    loses_memory = any(isinstance(fault, Crash) and fault.memory is not None for fault in scenario.faults)
    if loses_memory and has_graph_tolerance(scenario.protocol):
        return f"{scenario.protocol.name} may block if a memory crashes"
    has_loss = scenario.links is not None and scenario.links.loss
    is_built_in = scenario.protocol.__module__.startswith("rayrdma.")
    if is_built_in and (has_loss or any(isinstance(fault, Down) for fault in scenario.faults)):
        return f"{scenario.protocol.name} assumes reliable links, and may block if messages are lost"
    return ""
