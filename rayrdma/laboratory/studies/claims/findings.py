"""Turn measurements into the text of each table cell. The same measurements always give the same findings.

The table compares kinds of systems, as the talk does. A *finding* is one measured result for a cell. A protocol's
*bound* is the most failures that it claims to tolerate: runs *at* the bound must decide, and runs one failure *past* it
must not succeed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rayrdma.laboratory.results.quantities import round_trips, seconds
from rayrdma.laboratory.results.result import BLOCKED, DECIDED, VIOLATED
from rayrdma.model.protocol import Protocol
from rayrdma.protocols.aligned_paxos import AlignedPaxos
from rayrdma.protocols.fast_and_robust import FastAndRobust
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.mixed_consensus import MixedConsensus
from rayrdma.protocols.mm_paxos import MMPaxos, MMPaxosOptimal
from rayrdma.protocols.mm_robust_paxos import MMRobustPaxos

from .bounds import AT, PAST, BoundMeasured, DisksAlone, ForcedPaxos
from .cells import BYZANTINE, MESSAGE_PASSING, RDMA_FULL, RDMA_SCALE, Finding, Measurements, System
from .graph_bounds import ForcedHybridBenOr
from .live import Kill, Latency

PROCESSES, MEMORIES, BOTH = "processes", "memories", "processes and memories"


def crash(found: Measurements, system: System) -> Iterator[Finding]:
    """Yield the findings on process crashes: simulated at and past the bound, and with a leader killed on Ray."""
    messages = system is MESSAGE_PASSING
    at, past = _sides(found, system.protocol)
    yield from _verdict_finding(f"at the bound, n = {'2f' if messages else 'f'}+1", at)
    if at:
        crashed = [bound for bound in reversed(past) if bound.crashed_processes]
        yield from _verdict_finding(f"one past it, n = {'2f' if messages else 'f'}", crashed)
        if messages:
            yield from _disagreement_finding("with quorums of n-f", found, ForcedPaxos)
        yield from _kills(found, system)


def _sides(found: Measurements, protocol: str) -> tuple[list[BoundMeasured], list[BoundMeasured]]:
    """Return a protocol's results as two lists: those at its fault tolerance bound, and those past it."""
    measured = [bound for bound in found.bounds if bound.protocol == protocol]
    return [bound for bound in measured if bound.side == AT], [bound for bound in measured if bound.side == PAST]


def _verdict_finding(what: str, bounds: Sequence[BoundMeasured]) -> Iterator[Finding]:
    """Yield one finding that counts the schedules that decided or, past a bound, that blocked and why."""
    if bounds:
        past = bounds[0].side == PAST
        verdict, why = (BLOCKED, f": {explain(bounds[0])}") if past else (DECIDED, "")
        count = sum(bound.verdicts.get(verdict, 0) for bound in bounds)
        text = f"{verdict} in {count:,} of {sum(bound.schedules for bound in bounds):,} schedules{why}"
        yield Finding(what, text, all(bound.holds for bound in bounds))


def _disagreement_finding(
    what: str, found: Measurements, forced: type[Protocol], why: bool = False
) -> Iterator[Finding]:
    """Yield one finding that counts the disagreements of ``forced``, a deliberately unsafe protocol variant."""
    if bounds := [bound for bound in found.bounds if bound.protocol == forced.name]:
        disagreements, of = sum(bound.disagreements for bound in bounds), sum(bound.schedules for bound in bounds)
        text = f"two decisions in {disagreements:,} of {of:,} schedules{f': {bounds[0].why}' if why else ''}"
        yield Finding(what, text, all(bound.holds for bound in bounds))


def _kills(found: Measurements, system: System) -> Iterator[Finding]:
    for kill in found.kills:
        if kill.protocol == system.protocol:
            yield Finding("leader killed with -9 on Ray", format_kill(kill), kill.holds)


def without_permissions(found: Measurements) -> Iterator[Finding]:
    """Return the finding for the plain disk model, where one Byzantine process can overwrite every block."""
    return _disagreement_finding("one process that overwrites blocks", found, DisksAlone, why=True)


def byzantine(
    found: Measurements,
    protocol: type[Protocol],
    past_its_bound: type[Protocol],
    forced: type[Protocol],
    bound: str,
    with_quorums: str,
) -> Iterator[Finding]:
    """Yield the findings on Byzantine tolerance.

    ``protocol`` must decide under every attack at the bound. Past the bound, ``past_its_bound`` must block, and
    ``forced``, which has undersized quorums, must decide two different values.
    """
    yield from _verdict_finding(f"{protocol.name} at the bound, {bound}+1", _sides(found, protocol.name)[0])
    yield from _verdict_finding(f"one past it, {bound}", _sides(found, past_its_bound.name)[1])
    yield from _disagreement_finding(with_quorums, found, forced, why=True)


def byzantine_on_graphs(found: Measurements) -> Iterator[Finding]:
    """Yield the findings on Byzantine agreement in shared-memory graphs, which the talk does not claim."""
    for bound in found.bounds:
        if bound.protocol != MMRobustPaxos.name:
            continue
        side = f"{bound.protocol} at the bound, beyond the talk" if bound.side == AT else "one past it"
        what = f"{side}, {bound.topology}: {bound.byzantine} of {bound.processes} Byzantine"
        if bound.expected == VIOLATED:
            text = f"two decisions in {bound.disagreements:,} of {bound.schedules:,} schedules: {bound.why}"
            yield Finding(what, text, bound.holds)
        else:
            yield from _verdict_finding(what, [bound])


def crash_on_graphs(found: Measurements) -> Iterator[Finding]:
    """Yield the findings on crashes in shared-memory graphs.

    They cover Hybrid Ben-Or and the protocols beyond the talk, at and past each graph's exact bound. They also cover
    the disagreement that results if half of the processes, instead of a majority, count as a quorum.
    """
    beyond = ((of, f", {of.name}, beyond the talk") for of in (MMPaxos, MixedConsensus, MMPaxosOptimal))
    for protocol, what in ((HybridBenOr, ""), *beyond):
        at, past = _sides(found, protocol.name)
        for bound in at:
            x = bound.processes - 1 - bound.crashed_processes
            lost = f"{bound.crashed_processes} of {bound.processes} crashed, x = {x}"
            yield from _verdict_finding(f"{bound.topology}{what}: {lost}", [bound])
            yield from _verdict_finding(
                "one more", [one_more for one_more in past if one_more.topology == bound.topology]
            )
    for graph in {bound.topology for bound in found.bounds if bound.protocol == ForcedHybridBenOr.name}:
        yield from _disagreement_finding(f"{graph}, partitioned, with quorums of half", found, ForcedHybridBenOr)
    if any(bound.protocol == RDMA_SCALE.protocol for bound in found.bounds):
        yield from _kills(found, RDMA_SCALE)


def scalability(found: Measurements, system: System) -> Iterator[Finding]:
    """Yield the state that a NIC must hold and the modelled cost of an operation.

    For RDMA Scale, also yield the result of running Hybrid Ben-Or at each size.
    """
    for run in found.large_runs if system is RDMA_SCALE else ():
        what = f"n = {run.system.processes:,}, {run.system.protocol}, {run.system.mode}"
        yield Finding(what, f"{run.reason}; {seconds(run.seconds)}", run.holds)
    scales = found.scales
    if not scales:
        return
    for what, counts in (
        ("connections per NIC", [scale.connections for scale in scales]),
        ("permission entries per NIC", [scale.permissions for scale in scales]),
    ):
        held = [(count[system.protocol], scale.processes) for count, scale in zip(counts, scales, strict=True)]
        yield Finding(what, ", ".join(f"{count:,} at n = {n:,}" for count, n in held), None)
    first, last = scales[0], scales[-1]
    small, large = (scale.operation_ns[system.protocol] * 1e-9 for scale in (first, last))
    modelled = f"{seconds(small)} at n = {first.processes:,}, {seconds(large)} at n = {last.processes:,}"
    yield Finding("time per operation, from a model of the NIC's cache", modelled, None)
    if system is RDMA_SCALE:
        for scale in scales:
            yield Finding(
                f"n = {scale.processes:,}, degree {scale.degree}, {scale.survivors:,} survive, array engine",
                f"{scale.verdict}, {scale.arrival}; rounds: {scale.rounds}, {seconds(scale.seconds)} each",
                scale.holds,
            )


def memories(found: Measurements, system: System) -> Iterator[Finding]:
    """Yield the findings on memory crashes, at and past the bound."""
    at, past = _sides(found, system.protocol)
    yield from _verdict_finding("at the bound, f of 2f+1", at)
    yield from _verdict_finding("one past it, f+1 of 2f+1", [bound for bound in past if bound.crashed_memories])


def combined_crashes(found: Measurements) -> Iterator[Finding]:
    """Yield the findings on combined process and memory crashes in Aligned Paxos.

    If Protected Memory Paxos was run with the same crashes, its result follows for comparison.
    """
    shapes: dict[tuple[int, int, str], list[BoundMeasured]] = {}
    for bound in found.bounds:
        if bound.protocol == AlignedPaxos.name:
            shapes.setdefault((bound.processes, bound.memories, bound.side), []).append(bound)
    for (n, m, _), bounds in shapes.items():
        crashed = bounds[0].crashed_processes + bounds[0].crashed_memories
        yield from _verdict_finding(f"Aligned Paxos, n = {n}, m = {m}, {crashed} of {n + m} crashed", bounds)
        same = [
            other for other in found.bounds if other.protocol == RDMA_FULL.protocol and _same_failures(other, bounds)
        ]
        if same:
            lost = ((same[0].crashed_processes, "processes"), (same[0].crashed_memories, "memories"))
            gone = " and ".join(f"{count} {what}" for count, what in lost if count)
            yield from _verdict_finding(f"Protected Memory Paxos instead, without {gone}", same)


def _same_failures(other: BoundMeasured, bounds: list[BoundMeasured]) -> bool:
    """Return True if ``other`` has the same system size and crash counts as one of ``bounds``."""
    shape = (other.processes, other.memories, other.crashed_processes, other.crashed_memories)
    return shape in [(b.processes, b.memories, b.crashed_processes, b.crashed_memories) for b in bounds]


def best_case(found: Measurements, system: System) -> Iterator[Finding]:
    """Yield the round trips to the first decision, as counted in the simulator, and the latency on Ray."""
    beside = {
        MESSAGE_PASSING.name: {name: f"{what}, Byzantine" for name, what in BYZANTINE.items()},
        RDMA_SCALE.name: {MMPaxos.name: f"{MMPaxos.name}, beyond the talk"},
        RDMA_FULL.name: {FastAndRobust.name: f"{FastAndRobust.name}, Byzantine"},
    }
    own = [measured for measured in found.delays if measured.protocol == system.protocol]
    others = [measured for measured in found.delays if measured.protocol in beside.get(system.name, ())]
    for measured in own + others:
        what = "common case" if measured in own else beside[system.name][measured.protocol]
        yield Finding(what, _trips(measured.common_case), measured.common_case == measured.claimed)
        if measured in own or measured.protocol == FastAndRobust.name:
            what = "after a failover" if measured in own else f"{measured.protocol} after a panic"
            yield Finding(what, _trips(measured.take_over), measured.take_over == measured.claimed_take_over)
    for latency in found.latencies:
        if latency.protocol == system.protocol:
            yield Finding("on Ray", format_latency(latency), latency.holds)


def _trips(delays: int | None) -> str:
    return f"{round_trips(delays)} ({delays} delays)" if delays is not None else "no decision"


def explain(bound: BoundMeasured) -> str:
    """Return a short reason for a failure past a bound."""
    return bound.shortfall or bound.why


def format_latency(latency: Latency) -> str:
    """Summarise one protocol's latency on Ray in one line."""
    if latency.p50 is None or latency.p99 is None:
        return f"{latency.verdict}: {latency.reason}"
    counted = " or ".join(sorted(latency.delays, key=int))
    return f"{counted} delays, p50 {seconds(latency.p50)}, p99 {seconds(latency.p99)} over {latency.rounds} rounds"


def format_kill(kill: Kill) -> str:
    """Summarise in one line what the survivors decided after their leader was killed."""
    if kill.first_decider is None or kill.seconds is None:
        return f"{kill.verdict}: {kill.reason}"
    value = next(iter(kill.decisions.values()))
    return f"{' and '.join(kill.decisions)} decided {value}, p{kill.first_decider} first, after {seconds(kill.seconds)}"


def disk_tolerance_summary(found: Measurements) -> str:
    """Return the Byzantine processes that plain disks tolerate, such as ``0 of 3``; empty if it was not measured.

    The count is 0 if one process that overwrites blocks caused a disagreement.
    """
    for bound in found.bounds:
        if bound.protocol == DisksAlone.name:
            return f"{0 if bound.disagreements else bound.byzantine} of {bound.processes}"
    return ""


def tolerance_summary(found: Measurements, protocol: type[Protocol], who: str = PROCESSES) -> str:
    """Return the highest proportion of failures tested at the protocol's bound, such as ``4 of 5``.

    ``who`` selects whether processes, memories or both are counted. The result is empty if nothing was measured.
    """
    shapes = []
    for bound in found.bounds:
        if bound.protocol == protocol.name and bound.side == AT:
            processes, memories = bound.crashed_processes + bound.byzantine, bound.crashed_memories
            shapes += {
                PROCESSES: [(processes, bound.processes)],
                MEMORIES: [(memories, bound.memories)],
                BOTH: [(processes + memories, bound.processes + bound.memories)],
            }[who]
    return "{} of {}".format(*max(shapes, key=lambda shape: (shape[0] / shape[1], shape[1]))) if shapes else ""


def speed_summary(found: Measurements, system: System) -> str:
    """Return the cell text for best-case speed: the round trips to the first decision, and the median time on Ray."""
    delays = [each.common_case for each in found.delays if each.protocol == system.protocol]
    times = [each.p50 for each in found.latencies if each.protocol == system.protocol]
    text = " in ".join([f"{count / 2:g}" for count in delays if count] + [seconds(time) for time in times if time])
    beyond = [each.common_case for each in found.delays if each.protocol == MMPaxos.name and system is RDMA_SCALE]
    return "; ".join([text, *(f"{count / 2:g} beyond the talk" for count in beyond if count)])


def connections_summary(found: Measurements, system: System) -> str:
    """Return the cell text for scalability: the connections per NIC at the largest size, and the large runs."""
    parts = [f"{found.scales[-1].connections[system.protocol]:,} per NIC"] if found.scales else []
    for run in found.large_runs if system is RDMA_SCALE else ():
        mode = run.system.mode
        parts.append(f"no large {mode} run" if run.holds is None else f"{run.system.processes:,} {mode}")
    return "; ".join(parts)
