"""Run one m&m (message-and-memory) Paxos decision on a shared-memory graph of up to a million processes."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
from rich.console import Console

from rayrdma.laboratory.results.folder import RunFolder, full_path
from rayrdma.laboratory.results.quantities import round_trips, seconds
from rayrdma.laboratory.results.result import BLOCKED, DECIDED, VIOLATED
from rayrdma.laboratory.results.terminal import headline
from rayrdma.laboratory.simulator.batch.ballots import decide
from rayrdma.laboratory.simulator.batch.footprint import peak_bytes
from rayrdma.laboratory.simulator.batch.population import Population
from rayrdma.protocols.mm_paxos import MMPaxos
from rayrdma.system.capacity import format_byte_count, require_bytes
from rayrdma.terminal import show_facts

from .result import OnGraph, describe, graph_summary_lines
from .run import ScaleConfig, choose_survivors, unmet_crashes

ENTRY_BYTES = 60
"""The estimated RAM per pair of a process and a memory that the process can access."""


class BallotsResult(OnGraph, frozen=True, kw_only=True):
    """The result of an m&m Paxos run in the batch engine.

    Attributes:
        leader: the process that decided.
        accepted: the number of memories that had accepted the value of process 0 when that process crashed.
        adopted: True if the value of process 0 was decided.
        delays: the number of delays to the decision.
        taken: the number of messages that the leader received in each phase.
        sent: the total number of messages sent in each phase.
    """

    protocol: str
    leader: int
    accepted: int
    adopted: bool
    delays: int
    taken: list[int]
    sent: list[int]


def run_ballots(config: ScaleConfig) -> BallotsResult:
    """Run one decision in the current OS process.

    Only the topology, the crash settings, the seed and the storage directory of ``config`` are used.

    Raises:
        UsageError: the run would not fit in memory. The message gives the estimate.
    """
    topology, n = config.topology, config.topology.n
    alive, crashed_by = choose_survivors(config)
    indptr, indices = topology.closed()
    require_bytes(ENTRY_BYTES * len(indices), f"a run of {n:,} processes")
    population = Population(alive, np.zeros(n, np.int8), indptr, indices)
    folder = None if config.storage is None else RunFolder(config.storage, "scale")
    decision = decide(population, config.seed)
    verdict, reason = DECIDED, f"p{decision.leader} decided after {round_trips(decision.delays)}"
    if decision.violation is not None:
        verdict, reason = VIOLATED, decision.violation
    elif not decision.taken[-1]:
        verdict, reason = BLOCKED, f"represented {decision.represented} of {n}, needs > {n // 2}"
    result = BallotsResult(
        **describe(topology, crashed_by, config.seed, folder),
        protocol=MMPaxos.name,
        survivors=len(population.senders),
        represented=decision.represented,
        leader=decision.leader,
        accepted=decision.accepted,
        adopted=decision.adopted,
        delays=decision.delays,
        taken=decision.taken,
        sent=decision.sent,
        phase_seconds=decision.seconds,
        seconds=sum(decision.seconds),
        peak_bytes=peak_bytes(),
        verdict=verdict,
        reason=reason,
        never_struck=unmet_crashes(config, alive),
    )
    if folder is not None:
        folder.write("scale.json", result.json())
        folder.mark_latest()
    return result


def show_ballots(console: Console, result: BallotsResult) -> None:
    """Print a summary of an m&m Paxos run."""
    show_facts(console, result.protocol, headline(result.verdict, result.never_struck), _lines(result))


def _lines(result: BallotsResult) -> Iterator[tuple[str, str]]:
    yield ("decision" if result.verdict == DECIDED else "why"), result.reason
    if result.accepted:
        adopted = f", and p{result.leader} adopted it" if result.adopted else ""
        yield "before", f"{result.accepted:,} memories had accepted the value of p0 when it crashed{adopted}"
    yield from graph_summary_lines(result)
    yield "messages", f"{sum(result.sent):,} in all; p{result.leader} received {sum(result.taken):,}"
    yield "time", f"{seconds(result.seconds)}, in this process"
    yield "memory", f"{format_byte_count(result.peak_bytes)} at the peak"
    if result.folder is not None:
        yield "folder", full_path(result.folder)
