"""Print the fault tolerance of a shared-memory graph, for `rayrdma topology`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
from rich.console import Console

from rayrdma.clusters.tolerance import Bound, CutBound, Expansion, Tolerance
from rayrdma.protocols.mm_broadcast import byzantine_tolerance
from rayrdma.terminal import show_facts

MAX_LISTED_PROCESSES = 24
"""The largest set of processes that is listed by name. A larger one is printed as a count; the JSON lists it all."""
KIND_LABELS = {"exact": "exact", "certified": "certified: at least", "attack": "attack found: at most"}


def show_tolerance(console: Console, tolerance: Tolerance) -> None:
    """Print a summary of a graph and the crashes that it tolerates."""
    show_facts(console, tolerance.topology, ("", ""), _lines(tolerance), width=16)


def as_json_object(tolerance: Tolerance) -> dict[str, Any]:
    """Return what `show_tolerance` prints, for ``--json``."""
    byzantine = byzantine_tolerance(tolerance.n, tolerance.partition_bound.value)
    return msgspec.structs.asdict(tolerance) | {"byzantine": byzantine}


def _lines(of: Tolerance) -> Iterator[tuple[str, str]]:
    yield "processes", f"{of.n:,}, {of.edges:,} edges, {'connected' if of.connected else 'not connected'}"
    span = f"{of.degree_min:,}" if of.degree_min == of.degree_max else f"{of.degree_min:,} to {of.degree_max:,}"
    yield "degree", f"{span} (connections per NIC)"
    yield "spectral gap", f"{of.spectral_gap:.4g}"
    for expansion in filter(None, (of.expansion, of.expansion_attack)):
        yield "expansion h", _expansion(of, expansion)
    yield "messages alone", f"tolerate {_crashes(of.message_passing)}"
    if of.paper_bound is not None and of.slide_bound_closed is not None:
        yield "paper", f"tolerates {_count(of.paper_bound, of.n)}, by f < (1 - 1/(2(1+h))) n"
        bound = of.slide_bound_open
        opened = f"{bound.value:,}" if bound is not None and bound.value >= 0 else "nothing"
        yield (
            "slide",
            f"by f < (1 - 1/(2h)) n: {of.slide_bound_closed.value:,} if h counts the set itself, which is the paper's "
            f"formula; {opened} if it does not",
        )
    for hbo in filter(None, (of.hbo_tolerance, of.hbo_attack)):
        blocked = f"; one more crash can block these survivors: {_members(of, hbo.witness)}" if hbo.witness else ""
        yield "Hybrid Ben-Or", f"tolerates {_count(hbo, of.n)}{blocked}"
    for partition in filter(None, (of.partition_bound, of.partition_attack)):
        yield "any algorithm", f"tolerates {_count(partition, of.n)}{_sides(of, partition)}"
    yield (
        "Byzantine",
        f"mm-robust-paxos tolerates {byzantine_tolerance(of.n, of.partition_bound.value):,} of {of.n:,} processes",
    )


def _expansion(of: Tolerance, expansion: Expansion) -> str:
    value = f"{expansion.fraction} = {expansion.value:.4g}" if expansion.fraction else f"{expansion.value:.4g}"
    witness = f", by {_members(of, expansion.witness)}" if expansion.witness else ""
    return f"{value} ({KIND_LABELS[expansion.kind]}{witness})"


def _crashes(count: int) -> str:
    return f"{count:,} {'crash' if count == 1 else 'crashes'}"


def _count(bound: Bound | CutBound, n: int) -> str:
    return f"{_crashes(bound.value)} of {n:,} ({KIND_LABELS[bound.kind]})"


def _sides(of: Tolerance, bound: CutBound) -> str:
    cut = bound.witness
    if cut is None:
        return ""
    return (
        f"; with one more crash, S = {_members(of, cut.s)} and T = {_members(of, cut.t)} share no memory, "
        f"with B1 = {_members(of, cut.b1)} and B2 = {_members(of, cut.b2)} between them crashed"
    )


def _members(of: Tolerance, processes: Sequence[int]) -> str:
    if len(processes) > MAX_LISTED_PROCESSES:
        return f"{len(processes):,} processes"
    return f"{{{', '.join(of.names[process] if of.names else str(process) for process in processes)}}}"
