"""Runs one point of a sweep. Apart from `measure_live`, these functions run in a worker process."""

from __future__ import annotations

import gc
from dataclasses import replace
from itertools import islice
from threading import Event
from typing import Any, NamedTuple

import msgspec

from rayrdma.clusters.isolation import TimedOut
from rayrdma.laboratory.costs import Costs
from rayrdma.laboratory.experiment import (
    Experiment,
    RunConfig,
    ScalingConfig,
    check_complete_size,
    record_run,
    resilience_of,
)
from rayrdma.laboratory.faults.listing import list_briefly
from rayrdma.laboratory.inputs.crash_sets import certified_survivors, crash_count
from rayrdma.laboratory.inputs.scenario import check_size
from rayrdma.laboratory.results.recording import Recording
from rayrdma.laboratory.results.replay import PlannedFault, RecordedByzantine, Replay
from rayrdma.laboratory.results.result import DECIDED, UNKNOWN, VIOLATED, Cause, Result
from rayrdma.laboratory.samples import Samples
from rayrdma.laboratory.studies.scale.ballots import run_ballots
from rayrdma.laboratory.studies.scale.run import ScaleConfig, run_scale
from rayrdma.laboratory.used_files import Digests, as_local, used_files, watching_files
from rayrdma.model.errors import EnvironmentProblem, ProtocolError, RayrdmaError, UsageError
from rayrdma.model.protocol import tolerated_failures
from rayrdma.protocols.mm_broadcast import byzantine_tolerance
from rayrdma.protocols.mm_paxos import MMPaxos
from rayrdma.system.capacity import NotEnoughMemory

from .columns import STATISTICS, metric_column, number_cell, summary_column
from .grid import Job
from .rows import ERROR, INVALID, LOST, TIMEOUT, Row, split_values
from .settings import ARRAY, SIMULATED
from .sketches import sketch
from .table import on_one_line
from .topologies import build_graph

DELAYS_PER_BEN_OR_ROUND = 6
"""In the array engine, each of a round's two phases is a swap and a message, for all processes together."""
MAX_REHEARSED_EVENTS = 100_000
"""How much of a live point is simulated to find its files."""
MAX_METRICS, MAX_SAMPLES = 200, 40
"""The limits for one run. More names than these are data that has ended up in the names."""
_AT_TIMEOUT = Cause.STILL_ACTIVE, Cause.SLOW_ACTOR, Cause.OWN_CODE


class Measured(NamedTuple):
    """The outcome of a point.

    Attributes:
        replay: the replay file of its violation, if it has one.
        files: the user's files that it has read.
        sketches: the file with the `Sketches` of its samples, if it has any.
    """

    row: Row
    replay: bytes | None = None
    files: Digests | None = None
    sketches: bytes | None = None


def prove_bound(job: Job) -> int | None:
    """Return how many crashes provably leave a majority represented on a point's graph, or None if it has no graph.

    A protocol that needs the graph's Byzantine bound gets that instead.
    """
    assert job.family is not None
    try:
        graph = build_graph(job.family, _checked_size(job))
        if job.protocol.has_graph_tolerance:
            return byzantine_tolerance(graph.n, resilience_of(graph, job.settings.timeout))
        return graph.n - certified_survivors(graph)
    except UsageError:  # the point's own row gives the reason
        return None


def measure(job: Job) -> Measured:
    """Run a point in the simulator or in the array engine."""
    gc.set_threshold(50_000, 20, 50)  # a trace has many objects, but no cycles
    if not job.protocol.is_user_code:
        return _measure(job)
    with watching_files():
        measured = _measure(job)
    return measured._replace(files=used_files())


def find_used_files(job: Job) -> Digests:
    """Return the files that the start of a live point uses in the simulator, which also loads its module anew."""
    settings = replace(job.settings, engine=SIMULATED, transport="auto", max_events=MAX_REHEARSED_EVENTS)
    return measure(replace(job, settings=settings)).files or {}


def _measure(job: Job) -> Measured:
    started = Event()
    try:
        if job.settings.engine == ARRAY:
            return Measured(_run_arrays(job))
        recording = record_run(_experiment(job), on_start=started.set)
        result = recording.result()
        row = result_row(job, result)
        replay = _replay_file(job, recording) if row.verdict == VIOLATED else None
        return Measured(row, replay, sketches=_sketch_file(job, result))
    except BaseException as error:  # no Ctrl-C reaches a worker, so even a KeyboardInterrupt is the protocol's own
        return Measured(failure_row(job, error, started.is_set()))


def check_live(job: Job) -> Row | None:
    """Return the row of a live point that cannot start. This runs the protocol's class methods, which may hang."""
    try:
        scenario = _experiment(job).scenario()
        tolerated_failures(scenario.protocol, scenario.n, scenario.memories)
    except Exception as error:
        return failure_row(job, error, has_started=False)
    return None


def measure_live(job: Job) -> Measured:
    """Run a point on Ray, with this process as the driver."""
    started = Event()
    try:
        recording = record_run(_experiment(job), on_start=started.set, watches_files=job.protocol.is_user_code)
        result = recording.result()
        return Measured(result_row(job, result), files=as_local(recording.files), sketches=_sketch_file(job, result))
    except Exception as error:
        return Measured(failure_row(job, error, started.is_set()))


def failure_row(job: Job, error: BaseException, has_started: bool) -> Row:
    """Return the row of a point that has raised an exception. One that has started exists, so it is never invalid."""
    if isinstance(error, TimedOut):
        verdict, reason = TIMEOUT, f"still running after {job.settings.timeout:g} s; raise --timeout"
    elif isinstance(error, EnvironmentProblem | NotEnoughMemory | MemoryError | OSError):
        verdict, reason = LOST, str(error) or "out of memory"
    elif isinstance(error, UsageError) and not has_started:
        return job.row(INVALID, str(error))
    else:
        verdict, reason = ERROR, str(error) if isinstance(error, RayrdmaError) else f"{type(error).__name__}: {error}"
    return job.row(verdict, reason, crashed=round(job.point.fraction * job.point.processes))


def _checked_size(job: Job) -> int:
    """Return a point's size, unless its engine would refuse it only after a large graph has been built."""
    if job.settings.engine != ARRAY:
        check_size(job.point.processes, 0)
        if job.family is not None and job.family.name == "complete":  # the default, as in a single run
            check_complete_size(job.point.processes)
    return job.point.processes


def _experiment(job: Job) -> Experiment:
    point, settings = job.point, job.settings
    if job.family is None:
        scaling = ScalingConfig(point.processes, settings.memories, machines=settings.machines)
    else:
        scaling = ScalingConfig(topology=build_graph(job.family, _checked_size(job)), machines=settings.machines)
    config = RunConfig(
        engine=settings.engine,
        transport=settings.transport,
        schedule=settings.schedule,
        seed=point.seed,
        timeout=settings.timeout,
        max_events=settings.max_events,
        duration=settings.duration,
        links=settings.links,
    )
    protocol, byzantine = job.protocol.load(job.parameters)
    faults = [*settings.faults.timed(point.fraction), *byzantine]
    return Experiment(protocol, scaling=scaling, run=config, faults=faults)


def result_row(job: Job, result: Result) -> Row:
    """Return the row of a point that has run to its end."""
    # Even a decision is no measurement of this point, because it was reached with other faults than the row states.
    if result.losses and result.cause is not Cause.VIOLATION:
        return job.row(LOST, list_briefly(result.losses, "; "))
    verdict = TIMEOUT if result.cause in _AT_TIMEOUT else result.verdict
    reason = result.reason
    if result.cause is Cause.EVENT_LIMIT:  # its own reason also mentions plays
        reason = "the run reached its limit of events; raise --max-events"
    tolerated = None
    if job.family is None:
        protocol, _ = job.protocol.load(job.parameters)
        tolerated = tolerated_failures(protocol, result.processes, result.memories).processes
    return job.row(
        verdict,
        reason,
        crashed=crash_count(job.point.fraction, job.point.processes),
        tolerated=tolerated,
        delays=result.first_decision_delays,
        seconds=result.first_decision_seconds,
        rounds=result.round_log[-1].rounds_taken or None,
        never_struck=list_briefly(result.never_struck) if job.settings.faults.others else "",
        numbers=_numbers(job, result),
        **_cost_columns(result.costs, ""),
        **_cost_columns(result.first_decision_costs, "first_"),
    )


def _numbers(job: Job, result: Result) -> tuple[tuple[str, float | None], ...]:
    """Return a run's metrics and the summaries of its samples, each with its column."""
    if len(result.metrics) > MAX_METRICS and result.verdict != VIOLATED:
        raise ProtocolError(
            f"the run has {len(result.metrics):,} metrics, and a sweep takes {MAX_METRICS}; note samples instead"
        )
    axes = split_values(job.point.vary)
    numbers = {metric_column(name, axes): value for name, value in islice(result.metrics.items(), MAX_METRICS)}
    for name, samples in _samples(job, result).items():
        summary = samples.summary()
        numbers |= {summary_column(name, statistic): summary[statistic] for statistic in STATISTICS}
    return tuple((column, number_cell(numbers[column])) for column in sorted(numbers))


def _samples(job: Job, result: Result) -> dict[str, Samples]:
    """Return the `MAX_SAMPLES` samples with the most values. A released protocol may note under any number of names."""
    if not job.protocol.has_samples:
        return {}
    return dict(sorted(result.samples.items(), key=lambda each: (-len(each[1]), each[0]))[:MAX_SAMPLES])


def _sketch_file(job: Job, result: Result) -> bytes | None:
    sketches = {
        on_one_line(name): found
        for name, samples in _samples(job, result).items()
        if (found := sketch(samples.times, samples.values, job.settings.duration)) is not None
    }
    return msgspec.json.encode(sketches) if sketches else None


def _cost_columns(costs: Costs | None, prefix: str) -> dict[str, Any]:
    counts = {} if costs is None or costs.uncounted else msgspec.structs.asdict(costs)
    return {prefix + name: count for name, count in counts.items() if name != "uncounted"}


def _replay_file(job: Job, recording: Recording) -> bytes:
    replay = msgspec.json.decode(recording.replay_of_only_round(), type=Replay)
    # This worker has copies of the classes, which do not know their files.
    references = job.protocol.behaviours_replayed_as
    faults = [
        each if (own := each.byzantine) is None
        else PlannedFault(byzantine=RecordedByzantine(own.process, references[own.process]))
        for each in replay.faults
    ]  # fmt: skip
    protocol = job.with_parameters(job.protocol.replayed_as)
    return msgspec.json.encode(msgspec.structs.replace(replay, protocol=protocol, faults=faults))


def _run_arrays(job: Job) -> Row:
    assert job.family is not None
    assert job.protocol.coin is not None
    point = job.point
    config = ScaleConfig(
        build_graph(job.family, point.processes),
        crash=job.settings.faults.fraction_set if point.fraction else "none",
        fraction=point.fraction or None,
        coin=job.protocol.coin,
        seed=point.seed,
        engine=SIMULATED,
    )
    crashed = crash_count(point.fraction, point.processes)
    if point.protocol == MMPaxos.name:
        ballots = run_ballots(config)
        delays = ballots.delays if ballots.verdict == DECIDED else None
        return job.row(ballots.verdict, ballots.reason, crashed=crashed, delays=delays)
    result = run_scale(config)
    if result.verdict == UNKNOWN:  # its own reason names options that only `rayrdma scale` has
        why = f"no process decided in {result.rounds} rounds; with private coins that is usual, so use a common coin"
        return job.row(UNKNOWN, why, crashed=crashed)
    if result.verdict != DECIDED:
        return job.row(result.verdict, result.reason, crashed=crashed)
    delays = DELAYS_PER_BEN_OR_ROUND * result.rounds
    return job.row(result.verdict, result.reason, crashed=crashed, delays=delays, rounds=result.rounds)
