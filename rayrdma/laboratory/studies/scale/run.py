"""Run the consensus protocol Hybrid Ben-Or (HBO) on a shared-memory graph of up to 100,000 processes.

The algorithm is that of the protocol ``hybrid-ben-or``, and each process has its own messages and coin.
`rayrdma.laboratory.simulator.batch` executes it phase by phase, with the processes divided into shards, each a Ray
actor. `rayrdma.laboratory.simulator.batch.rounds` describes what such a run does and does not model.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import numpy.typing as npt

from rayrdma.clusters.topology import Topology
from rayrdma.laboratory.faults.plan import CrashSet
from rayrdma.laboratory.inputs.crash_sets import SEED_LIMIT, crash_count, random_order, worst_survivors
from rayrdma.laboratory.inputs.scenario import ENGINES, check_choice
from rayrdma.laboratory.results.folder import RunFolder
from rayrdma.laboratory.results.result import BLOCKED, DECIDED, UNKNOWN, VIOLATED
from rayrdma.laboratory.simulator.batch import kernels
from rayrdma.laboratory.simulator.batch.footprint import local_peak_bytes, peak_bytes
from rayrdma.laboratory.simulator.batch.population import Population, Votes
from rayrdma.laboratory.simulator.batch.rounds import BatchRun, LocalShards, Shards, Stage, run_rounds
from rayrdma.laboratory.simulator.batch.shard import ARRIVALS, ASYNCHRONOUS, COINS, COMMON, LOCAL, Setting, toss
from rayrdma.model.errors import UsageError
from rayrdma.system.capacity import require_bytes

from .result import Machine, ScaleResult, describe

CRASHES = ("none", "random", "worst")
INPUTS = ("equal", "mixed")

Alive = npt.NDArray[np.bool_]
Progress = Callable[[Stage], None]
"""A callback that receives the current stage of the run."""


@dataclass(frozen=True)
class ScaleConfig:
    """The configuration of a large-scale run.

    Args:
        topology: the shared-memory graph, which also sets the number of processes.
        crash: which processes crash before the start: ``none``, ``random`` or ``worst``. Their memories stay available.
            ``worst`` uses the heuristic search in `rayrdma.clusters.attack`, so a worse set may exist.
        fraction: the fraction of the processes that crash. With ``worst``, None means as many as the graph is known to
            tolerate.
        survivors: the ids of the processes that stay alive, as an alternative to ``crash`` and ``fraction``.
        coin: ``local`` gives each process its own coin, as in the paper. ``common`` gives all the same pre-shared coin.
        arrival: with ``asynchronous``, each process receives messages in its own order and continues as soon as it has
            enough. With ``synchronous``, it first receives the messages of all survivors.
        inputs: ``equal`` (all 1), ``mixed`` (random), or a sequence with 0 or 1 for each process.
        seed: the seed for all random choices.
        shards: the number of shards to divide the processes into. None uses one per CPU of the cluster.
        max_rounds: the number of rounds after which an undecided run stops.
        engine: ``ray`` runs each shard as an actor; ``sim`` runs all shards in the current OS process.
        address: the address of a Ray cluster. None uses the running cluster, or starts a local one.
        storage: the directory in which to create a run folder. None writes nothing.
    """

    topology: Topology
    crash: str = "none"
    fraction: float | None = None
    survivors: Sequence[int] | None = None
    coin: str = COMMON
    arrival: str = ASYNCHRONOUS
    inputs: str | Sequence[int] = "mixed"
    seed: int = 0
    shards: int | None = None
    max_rounds: int = 1000
    engine: str = "ray"
    address: str | None = None
    storage: Path | str | None = None

    def __post_init__(self) -> None:
        check_choice("crash", self.crash, CRASHES)
        check_choice("coin", self.coin, COINS)
        check_choice("arrival", self.arrival, ARRIVALS)
        check_choice("engine", self.engine, ENGINES)
        if not 0 <= self.seed < SEED_LIMIT:
            raise UsageError(f"the seed must be 0 or more and below 2^63, not {self.seed}")
        for what, count in (("shards", self.shards), ("max_rounds", self.max_rounds)):
            if count is not None and count < 1:
                raise UsageError(f"{what} must be 1 or more, not {count}")
        if self.crash == "none" and self.fraction is not None:
            raise UsageError("a crash fraction was given, but crash is 'none'; set crash to 'random' or 'worst'")
        if self.crash == "random" and self.fraction is None:
            raise UsageError("random crashes need the fraction of the processes that crash, such as 0.7")
        if self.crash != "none" and self.survivors is not None:
            raise UsageError("survivors and crash cannot be combined; pass only one of them")


def run_scale(config: ScaleConfig, progress: Progress = lambda stage: None) -> ScaleResult:
    """Run HBO once, and check the protocol's invariants after every phase.

    Raises:
        UsageError: the configuration is invalid, or the run would not fit in memory (the message gives the estimate).
        EnvironmentProblem: Ray is unavailable, or a shard cannot be started.
    """
    topology = config.topology
    alive, crashed_by = choose_survivors(config)
    never_struck = unmet_crashes(config, alive)
    population = Population(alive, make_inputs(config), *topology.closed())
    began = time.perf_counter()
    with _shards(config, population) as shards:
        folder = None if config.storage is None else RunFolder(config.storage, "scale")
        run = run_rounds(shards, config.max_rounds, progress)
        seconds = time.perf_counter() - began
    left, taken = shards.population, run.taken
    lost = topology.n - int(left.memory_available.sum())
    verdict, reason = judge(run, config, len(left.senders), lost)
    machines = node_summaries(shards)
    result = ScaleResult(
        **describe(topology, crashed_by, config.seed, folder),
        survivors=len(left.senders),
        represented=left.represented(),
        lost=lost,
        crash=config.crash,
        coin=config.coin,
        arrival=config.arrival,
        inputs=config.inputs if isinstance(config.inputs, str) else "given",
        input_counts=population.input_counts(),
        rounds=run.rounds,
        decision=run.value,
        decided_own=run.own,
        decided_told=run.told,
        messages_mean=float(taken @ np.arange(len(taken)) / max(1, taken.sum())),
        messages_p99=int(np.searchsorted(taken.cumsum(), 0.99 * taken.sum())),
        phase_seconds=run.phase_seconds,
        seconds=seconds,
        exchanged_bytes=shards.published.total(),
        peak_bytes=peak_bytes() + sum(summary.peak_bytes for summary in shards.last_summaries.values()),
        engine=config.engine,
        shards=shards.count,
        nodes=max(1, len(machines)),
        machines=machines,
        verdict=verdict,
        reason=reason,
        never_struck=never_struck,
    )
    if folder is not None:
        folder.write("scale.json", result.json())
        folder.mark_latest()
    return result


def node_summaries(shards: Shards) -> list[Machine]:
    """Return each node's share of the run: its processes, CPU time, peak memory and published bytes."""
    machines = []
    for place in dict.fromkeys(shards.places.values()):
        spans = [span for span, where in shards.places.items() if where == place]
        summaries = [shards.last_summaries[span] for span in spans if span in shards.last_summaries]
        machines.append(
            Machine(
                address=place[1],
                processes=sum(last - first for first, last in spans),
                lost=sum(last - first for first, last in set(spans) - set(shards.spans)),
                seconds=sum(summary.seconds for summary in summaries),
                peak_bytes=sum(summary.peak_bytes for summary in summaries),
                exchanged_bytes=sum(shards.published[span] for span in spans),
            )
        )
    return machines


def judge(run: BatchRun, config: ScaleConfig, survivors: int, lost: int) -> tuple[str, str]:
    """Return the verdict of a run and a one-line reason. ``lost`` counts the processes of shards that have died."""
    n = config.topology.n
    if run.violation is not None:
        return VIOLATED, f"round {run.rounds}: {run.violation}"
    if run.blocked:
        lack = f"represented {run.represented} of {n}, needs > {n // 2}"
        # An accident says nothing about the protocol.
        return (UNKNOWN, f"{lost} processes were lost with their shards; {lack}") if lost else (BLOCKED, lack)
    if run.value is not None:
        return DECIDED, f"{survivors} of {n} processes decided {run.value}"
    reason = f"no process decided in {run.rounds} rounds"
    if config.coin == LOCAL and config.arrival == ASYNCHRONOUS:
        reason += ": local coins with asynchronous arrival need exponentially many rounds in n; use --coin common"
    else:
        reason += "; allow more with --max-rounds"
    return UNKNOWN, reason


def choose_survivors(config: ScaleConfig) -> tuple[Alive, str]:
    """Return a mask of the processes that stay alive, and a description of how the crashes were chosen.

    Raises:
        UsageError: no process would survive, or a given survivor does not exist.
    """
    n = config.topology.n
    if config.survivors is not None:
        survivors = np.unique(np.asarray(config.survivors, np.int64))
        if not len(survivors) or survivors[0] < 0 or survivors[-1] >= n:
            raise UsageError(f"survivors must be one or more of the processes 0 to {n - 1}")
        chosen = "given survivors"
    elif config.crash == "worst":
        survivors = worst_survivors(config.topology, config.fraction, config.seed)
        chosen = "the worst crashes found"
        if config.fraction is None:
            chosen += f", {n - len(survivors):,}: as many as are known to be tolerated"
    elif config.fraction is not None:
        survivors = random_order(n, config.seed)[crash_count(config.fraction, n) :]
        chosen = "crashes at random"
    else:
        return np.ones(n, bool), "nobody crashed"
    alive = np.zeros(n, bool)
    alive[survivors] = True
    return alive, chosen


def unmet_crashes(config: ScaleConfig, alive: Alive) -> list[str]:
    """Return the requested set of crashes if it contains nobody, in the form of ``never_struck``."""
    requested = [] if config.crash == "none" else [CrashSet(config.crash, config.fraction)]
    return [str(each) for each in requested if each.is_unmet_by(len(alive) - int(alive.sum()))]


def make_inputs(config: ScaleConfig) -> Votes:
    """Return the input value, 0 or 1, of each process.

    Raises:
        UsageError: the inputs are neither a known keyword nor exactly one 0 or 1 per process.
    """
    n = config.topology.n
    if isinstance(config.inputs, str):
        check_choice("kind of inputs", config.inputs, INPUTS)
        if config.inputs == "equal":
            return np.ones(n, np.int8)
        return toss(config.seed, kernels.INPUT, 0, np.arange(n, dtype=np.int32))
    if len(config.inputs) != n:
        raise UsageError(f"{n} processes need {n} inputs, one each; {len(config.inputs)} were given")
    given = np.asarray(config.inputs)
    if not np.isin(given, (0, 1)).all():
        raise UsageError("every input must be 0 or 1: hybrid-ben-or is binary")
    return given.astype(np.int8)


def _shards(config: ScaleConfig, population: Population) -> AbstractContextManager[Shards]:
    setting = Setting(config.seed, config.coin, config.arrival)
    if config.engine == "ray":
        from rayrdma.actors.shards import shards_on_ray

        return shards_on_ray(setting, population, config.shards, config.address)
    senders = len(population.senders)
    count = min(config.shards or 1, senders)
    require_bytes(
        local_peak_bytes(population, count), f"a run of {population.n:,} processes, {senders:,} of them alive,"
    )
    return nullcontext(LocalShards(setting, population, count))
