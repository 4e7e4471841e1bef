"""The result types of `rayrdma scale`, and their terminal output."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec
from rich.console import Console

from rayrdma.clusters.topology import Topology
from rayrdma.installed import versions
from rayrdma.laboratory.results.folder import RunFolder, full_path
from rayrdma.laboratory.results.quantities import seconds
from rayrdma.laboratory.results.result import DECIDED, exit_code_of
from rayrdma.laboratory.results.terminal import headline
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.system.capacity import format_byte_count
from rayrdma.terminal import show_facts


class Machine(msgspec.Struct, frozen=True):
    """One Ray node's share of a run. A shard is an actor that simulates a range of the processes.

    Attributes:
        processes: the number of processes in the node's shards.
        lost: how many of those processes were in a shard that was lost.
        seconds: the CPU time of the node's shards.
        peak_bytes: the sum of the peak memory use of the node's shards.
        exchanged_bytes: the bytes that the node's shards published to other shards.
    """

    address: str
    processes: int
    lost: int
    seconds: float
    peak_bytes: int
    exchanged_bytes: int


class OnGraph(msgspec.Struct, frozen=True, kw_only=True):
    """The result fields that all runs on a large shared-memory graph have in common.

    Attributes:
        connected: True if the graph is connected.
        connections_per_nic: the mean number of neighbours. ``degree_min`` and ``degree_max`` are the extremes.
        survivors: the number of processes that did not crash.
        represented: the number of processes on whose behalf the survivors can act: themselves and their neighbours.
        crashed_by: a description of how the crashed processes were chosen.
        phase_seconds: the duration of each phase.
        seconds: the total duration, including the startup of any shards.
        peak_bytes: the sum of the peak memory use of the driver and of each shard actor, including the part of the
            object store that each has mapped.
        verdict: ``decided``, ``violated``, ``blocked`` or ``unknown``.
        reason: a one-line explanation of the verdict.
        never_struck: the requested set of crashes, if it contains nobody.
        folder: the run folder, or None if nothing was written.
    """

    processes: int
    topology: str
    connected: bool
    degree_min: int
    degree_max: int
    connections_per_nic: float
    survivors: int
    represented: int
    crashed_by: str
    seed: int
    phase_seconds: list[float]
    seconds: float
    peak_bytes: int
    verdict: str
    reason: str
    versions: dict[str, str]
    folder: str | None = None
    never_struck: list[str] = []

    @property
    def exit_code(self) -> int:
        """The command's exit code: 1 if violated, 2 if blocked, unknown or no crash struck, and otherwise 0."""
        return exit_code_of(self.verdict, self.never_struck)

    def json(self) -> bytes:
        """Encode the result as one JSON object."""
        return msgspec.json.encode(self)


class ScaleResult(OnGraph, frozen=True, kw_only=True):
    """The result of a Hybrid Ben-Or run in the batch engine.

    Attributes:
        lost: the number of processes lost during the run, with their memories, because a shard or its node failed.
        crash: ``none``, ``random`` or ``worst``.
        coin: ``local``, or ``common``, which is an extension of the paper.
        inputs: ``equal``, ``mixed`` or ``given``.
        input_counts: the numbers of live processes that start with 0 and with 1.
        rounds: the number of rounds started.
        decision: the decided value, or None if there is none.
        decided_own: the number of survivors that reached the decision themselves.
        decided_told: the number of survivors that learned the decision from another process.
        messages_mean, messages_p99: the mean and the 99th percentile of the messages that a process receives per phase.
        exchanged_bytes: the bytes that the shards published to each other.
        machines: each Ray node's share of the run; empty if all shards ran in the driver.
        nodes: the total number of nodes used.
        engine: ``ray``, or ``sim`` if all shards ran in the driver.
    """

    lost: int
    crash: str
    coin: str
    arrival: str
    inputs: str
    input_counts: tuple[int, int]
    rounds: int
    decision: int | None
    decided_own: int
    decided_told: int
    messages_mean: float
    messages_p99: int
    exchanged_bytes: int
    engine: str
    shards: int
    nodes: int
    machines: list[Machine]


def describe(topology: Topology, crashed_by: str, seed: int, folder: RunFolder | None) -> dict[str, Any]:
    """Return the `OnGraph` fields that are known before the run starts, as keyword arguments."""
    return {
        "processes": topology.n,
        "topology": topology.name,
        "connected": topology.connected,
        "degree_min": topology.degree_min,
        "degree_max": topology.degree_max,
        "connections_per_nic": 2 * topology.edges / topology.n,
        "crashed_by": crashed_by,
        "seed": seed,
        "versions": versions(),
        "folder": None if folder is None else str(folder.path),
    }


def graph_summary_lines(of: OnGraph) -> Iterator[tuple[str, str]]:
    """Yield (label, text) lines for the graph, the survivors, and the processes that the survivors represent."""
    n, degree = of.processes, f"{of.degree_min:,}"
    if of.degree_max != of.degree_min:
        degree += f" to {of.degree_max:,}, on average {of.connections_per_nic:,.1f}"
    yield "topology", f"{of.topology}{'' if of.connected else ', not connected'}; {degree} connections per NIC"
    yield "survivors", f"{of.survivors:,} of {n:,} ({of.survivors / n:.1%}); {of.crashed_by}"
    yield "represented", f"{of.represented:,} ({of.represented / n:.1%}); more than {n // 2:,} are needed"


def show_scale(console: Console, result: ScaleResult) -> None:
    """Print a summary of a Hybrid Ben-Or run."""
    show_facts(console, HybridBenOr.name, headline(result.verdict, result.never_struck), _lines(result))


def _lines(result: ScaleResult) -> Iterator[tuple[str, str]]:
    if result.verdict != DECIDED:
        yield "why", result.reason
    else:
        learned = f", {result.decided_told:,} learned it from others" if result.decided_told else ""
        yield "decision", f"{result.decision} in round {result.rounds}: {result.decided_own:,} by themselves{learned}"
    yield from graph_summary_lines(result)
    if result.lost:
        yield "lost", f"{result.lost:,} during the run, and their memories with them"
    extension = ", an extension of the paper" if result.coin == "common" else ""
    yield "run", f"{result.coin} coin{extension}; {result.arrival} arrival; seed {result.seed}"
    zeros, ones = result.input_counts
    yield "inputs", f"{result.inputs}: {zeros:,} start with 0, {ones:,} with 1"
    per_phase = f"mean {result.messages_mean:,.0f}, p99 {result.messages_p99:,}"
    yield "messages", f"{per_phase} received per process and phase"
    slowest = seconds(max(result.phase_seconds))
    yield "time", f"{seconds(result.seconds)}; {len(result.phase_seconds)} phases, the slowest {slowest}"
    yield "shards", f"{result.shards}, engine {result.engine}; {format_byte_count(result.exchanged_bytes)} exchanged"
    yield "memory", f"{format_byte_count(result.peak_bytes)} at the peak"
    for machine in result.machines if len(result.machines) > 1 else ():
        lost = f" ({machine.lost:,} lost)" if machine.lost else ""
        what = f"{machine.address}: {machine.processes:,} processes{lost}, busy for {seconds(machine.seconds)}"
        used = f"{format_byte_count(machine.peak_bytes)}, {format_byte_count(machine.exchanged_bytes)} exchanged"
        yield "node", f"{what}, {used}"
    if result.folder is not None:
        yield "folder", full_path(result.folder)
