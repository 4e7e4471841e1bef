"""Compute how many crashes a shared-memory graph tolerates, with Hybrid Ben-Or and with any algorithm.

See P18 ("Passing Messages while Sharing Memory"), section 4. Each process owns a memory that its neighbours can also
access. *Hybrid Ben-Or (HBO)* makes progress when the survivors C represent a majority: |N[C]| > n/2, where N[C] is C
with its neighbours. Its exact tolerance is the largest f such that every set of n - f processes represents a majority.
The paper derives a bound from the vertex expansion h = min |dS| / |S| over 1 <= |S| <= n/2, where dS is the set of
neighbours outside S:

    f < (1 - 1 / (2 (1 + h))) n

The talk's slide says f < (1 - 1 / (2 h)) n. The two agree if the slide's h is defined over N[S] instead of dS, which
adds 1 to it. With h over dS the slide's formula is still true but weaker: it is undefined for h = 0 and negative for h
< 1/2.

*No algorithm* survives f crashes if there is an SM-cut whose sides have n - f processes each. An SM-cut is a pair of
sets S and T that can reach no common memory: N[S] and N[T] are disjoint. The partition bound is the largest f without
such a cut. The register of Attiya, Kumari and Schiller (OPODIS 2020) achieves it.

Every result has one of three kinds:

* *exact*: the value is proved, and its witness shows that one more crash is too many.
* *certified*: a proved lower bound. The graph may tolerate more.
* *attack*: an upper bound. A search found a witness with which one more crash is too many.
"""

from __future__ import annotations

import math
import threading
import time
import warnings
from collections.abc import Callable
from fractions import Fraction
from functools import partial
from typing import Any

import msgspec
import numpy as np
import numpy.typing as npt

from . import attack, exact
from .spectral import Spectrum, spectrum
from .topology import Topology

EXACT, CERTIFIED, ATTACK = "exact", "certified", "attack"

MAX_SOLVER_PROCESSES = 64
"""The largest graph that goes to the solver without a time limit. A larger one needs a limit that gives it a chance."""
SOLVER_SECONDS_PER_ENTRY = 0.003
"""The least time that is worth giving to a larger graph, for each process and each direction of an edge.

With less, the solver proves nothing that eigenvalues do not.
"""
MAX_SOLVER_NODES = 2_000
"""The solver's limit on search tree nodes when results must not depend on host speed: about ten seconds for n = 64."""


class Bound(msgspec.Struct, frozen=True):
    """A bound on the number of crashes that Hybrid Ben-Or tolerates on a graph.

    Attributes:
        value: the number of crashes tolerated: exactly, at least (certified) or at most (attack).
        kind: ``exact``, ``certified`` or ``attack``.
        witness: a set of processes that does not represent a majority, and is large enough to be all the survivors of
            value + 1 crashes. Empty if no such set is known.
    """

    value: int
    kind: str
    witness: list[int] = []


class Cut(msgspec.Struct, frozen=True):
    """An SM-cut: two sides, ``s`` and ``t``, that can reach no common memory.

    The remaining processes lie between the sides: ``b1`` has the neighbours of ``s``, and ``b2`` the rest. No edge
    joins s with t, s with b2, or t with b1.
    """

    s: list[int]
    t: list[int]
    b1: list[int]
    b2: list[int]


class CutBound(msgspec.Struct, frozen=True):
    """A bound on the number of crashes that the best possible algorithm tolerates on a graph.

    Attributes:
        value: the number of crashes tolerated: exactly, at least (certified) or at most (attack).
        kind: ``exact``, ``certified`` or ``attack``.
        witness: a cut that shows why value + 1 crashes are too many. Each side is large enough to be all the survivors,
            so it must decide without the other, and the two could disagree. None if no such cut is known.
    """

    value: int
    kind: str
    witness: Cut | None = None


class Expansion(msgspec.Struct, frozen=True):
    """The vertex expansion of a graph, or a bound on it.

    Attributes:
        fraction: the value as an exact fraction, such as "2/3"; None for a certified bound, which has no witness.
        witness: the set of processes that has this expansion.
    """

    value: float
    kind: str
    fraction: str | None = None
    witness: list[int] = []


class Tolerance(msgspec.Struct, frozen=True):
    """Everything that is known about a graph's fault tolerance.

    If a result is only a certified lower bound, the matching ``*_attack`` field holds an upper bound. Otherwise that
    field is None.

    Attributes:
        topology: the graph's name.
        names: the name of each process in the graph's file; empty if the names are just 0 to n - 1.
        spectral_gap: a lower bound on the second eigenvalue of the Laplacian. For a regular graph, that is the degree
            minus the second eigenvalue of the adjacency matrix.
        message_passing: the crashes tolerated without shared memory: (n - 1) // 2.
        expansion: the vertex expansion h; None for a single process.
        paper_bound: the largest f < (1 - 1/(2 (1 + h))) n. It has the same kind as ``expansion``.
        slide_bound_closed: the slide's formula with h defined over N[S], which equals ``paper_bound``.
        slide_bound_open: the slide's formula with h defined over dS; None if h is 0.
        hbo_tolerance: the crashes that Hybrid Ben-Or tolerates.
        partition_bound: the crashes that the best possible algorithm tolerates.
    """

    topology: str
    n: int
    edges: int
    degree_min: int
    degree_max: int
    connected: bool
    spectral_gap: float
    message_passing: int
    expansion: Expansion | None
    expansion_attack: Expansion | None
    paper_bound: Bound | None
    slide_bound_closed: Bound | None
    slide_bound_open: Bound | None
    hbo_tolerance: Bound
    hbo_attack: Bound | None
    partition_bound: CutBound
    partition_attack: CutBound | None
    names: tuple[str, ...] = ()


def analyse(topology: Topology, *, seconds: float = 60.0, seed: int = 0) -> Tolerance:
    """Compute a graph's tolerance: exactly if the solver finishes in time, and otherwise as lower and upper bounds.

    Args:
        seconds: the solver's time limit. Its three problems (expansion, HBO, partition) run concurrently.
        seed: the seed of the heuristic attack search.
    """
    eigen = spectrum(topology)
    (expansion, expansion_attack), (hbo, hbo_attack), (partition, partition_attack) = _run_in_threads(
        partial(_expansion, topology, eigen, seconds, seed),
        partial(_hbo, topology, eigen, seconds, None, seed),
        partial(_partition, topology, eigen, seconds, None, seed),
    )
    paper = closed = opened = None
    if expansion is not None:
        h = Fraction(expansion.fraction or expansion.value)
        paper = Bound(paper_formula(topology.n, h), expansion.kind)
        closed = Bound(slide_formula(topology.n, 1 + h), expansion.kind)
        opened = Bound(slide_formula(topology.n, h), expansion.kind) if h else None
    return Tolerance(
        topology=topology.name,
        n=topology.n,
        edges=topology.edges,
        degree_min=topology.degree_min,
        degree_max=topology.degree_max,
        connected=topology.connected,
        spectral_gap=eigen.gap,
        message_passing=(topology.n - 1) // 2,
        expansion=expansion,
        expansion_attack=expansion_attack,
        paper_bound=paper,
        slide_bound_closed=closed,
        slide_bound_open=opened,
        hbo_tolerance=hbo,
        hbo_attack=hbo_attack,
        partition_bound=partition,
        partition_attack=partition_attack,
        names=topology.names,
    )


def hbo_tolerance(topology: Topology, *, seed: int = 0) -> Bound:
    """Return how many crashes HBO tolerates, exact or certified.

    The result does not depend on the host's speed. It takes a few seconds for n = 64.
    """
    return _hbo(topology, spectrum(topology), None, MAX_SOLVER_NODES, seed)[0]


def partition_bound(topology: Topology, *, seed: int = 0) -> CutBound:
    """Return the most crashes that cannot produce an SM-cut, exact or certified.

    The result does not depend on the host's speed. It takes a few seconds for n = 64.
    """
    return _partition(topology, spectrum(topology), None, MAX_SOLVER_NODES, seed)[0]


def resilience(topology: Topology, seconds: float) -> int:
    """Return a proved number of crashes that cannot produce an SM-cut, for a protocol that waits for n - f responses.

    Args:
        seconds: the solver's time limit on a graph above `MAX_SOLVER_PROCESSES`. If it expires, this function warns.
    """
    if topology.n <= MAX_SOLVER_PROCESSES:
        return partition_bound(topology).value
    # A protocol needs no witness, so there is no search for an attack, which would ignore the time limit.
    max_side = _max_cut_side(topology, spectrum(topology))
    if max_side and _solvable(topology, seconds):
        deadline = time.monotonic() + seconds
        _, at_most = exact.largest_cut(topology, seconds, MAX_SOLVER_NODES)
        if time.monotonic() < deadline:
            max_side = min(max_side, at_most)
        else:  # Its partial result is discarded, because that would give the same seed another run each time.
            warnings.warn(
                f"the solver has not finished with {topology.name} in {seconds:g} s, so the protocol relies on "
                f"{topology.n - max_side - 1:,} tolerated crashes; a longer timeout may prove more",
                stacklevel=1,
            )
    return topology.n - max_side - 1


def paper_formula(n: int, h: Fraction) -> int:
    """Return the largest f < (1 - 1/(2 (1 + h))) n, where ``h`` counts only the neighbours outside a set."""
    return slide_formula(n, 1 + h)


def slide_formula(n: int, h: Fraction) -> int:
    """Return the largest f < (1 - 1/(2 h)) n, for h > 0. A negative result means that nothing is guaranteed."""
    return math.ceil((1 - 1 / (2 * h)) * n) - 1


def _hbo(
    topology: Topology,
    eigen: Spectrum,
    seconds: float | None,
    nodes: int | None,
    seed: int,
    cancelled: threading.Event | None = None,
) -> tuple[Bound, Bound | None]:
    n = topology.n
    upper_bound = 0 if topology.degree_min + 1 > n // 2 else min(eigen.largest_blocking, _trivial_size_bound(topology))
    found = attack.blocking_set(topology, most=upper_bound, seed=seed)
    if len(found) < upper_bound and _solvable(topology, seconds):
        solved, at_most = exact.largest_blocking_set(topology, seconds, nodes, cancelled)
        found, upper_bound = max(found, solved, key=len), min(upper_bound, at_most)
    refuted = Bound(n - len(found) - 1, ATTACK, found.tolist())
    if len(found) == upper_bound:
        return msgspec.structs.replace(refuted, kind=EXACT), None
    return Bound(n - upper_bound - 1, CERTIFIED), refuted


def _partition(
    topology: Topology,
    eigen: Spectrum,
    seconds: float | None,
    nodes: int | None,
    seed: int,
    cancelled: threading.Event | None = None,
) -> tuple[CutBound, CutBound | None]:
    n = topology.n
    upper_bound = _max_cut_side(topology, eigen)
    cut = _cut(topology, attack.cut_side(topology, most=upper_bound, seed=seed))
    if _smaller_side(cut) < upper_bound and _solvable(topology, seconds):
        side, at_most = exact.largest_cut(topology, seconds, nodes, cancelled)
        cut, upper_bound = max(cut, _cut(topology, side), key=_smaller_side), min(upper_bound, at_most)
    found = _smaller_side(cut)
    refuted = CutBound(n - found - 1, ATTACK, cut if found else None)
    if found == upper_bound:
        return msgspec.structs.replace(refuted, kind=EXACT), None
    return CutBound(n - upper_bound - 1, CERTIFIED), refuted


def _expansion(
    topology: Topology, eigen: Spectrum, seconds: float, seed: int, cancelled: threading.Event
) -> tuple[Expansion | None, Expansion | None]:
    n = topology.n
    if n == 1:
        return None, None
    # Take the best of three lower bounds on |N[S]|: the minimum degree + 1, |S| + 1 if the graph is connected, and the
    # spectral bound.
    outside = max(topology.degree_min + 1 - n // 2, int(topology.connected))
    lower_bound = max(Fraction(outside, n // 2), Fraction(eigen.expansion))
    found = attack.least_expanding(topology, least=lower_bound, seed=seed)
    proved = exact.expansion_of(topology, found) == lower_bound
    if not proved and _solvable(topology, seconds):
        found, proved = exact.least_expanding(topology, found, seconds, cancelled)
    h = exact.expansion_of(topology, found)
    refuted = Expansion(float(h), EXACT if proved else ATTACK, str(h), found.tolist())
    return (refuted, None) if proved else (Expansion(_round_down(lower_bound), CERTIFIED), refuted)


def _round_down(exactly: Fraction) -> float:
    """Convert a fraction to a float, rounding down so that a lower bound stays valid."""
    value = float(exactly)
    return value if value <= exactly else math.nextafter(value, 0)


def _cut(topology: Topology, side: npt.NDArray[np.int64]) -> Cut:
    """Build the cut with s = ``side``. Side t gets every process that can reach no memory in common with s."""
    matrix = topology.matrix()
    s = np.zeros(topology.n, bool)
    s[side] = True
    reached = s | (matrix @ s > 0)
    t = ~(reached | (matrix @ reached > 0))
    return Cut(*(np.flatnonzero(part).tolist() for part in (s, t, reached & ~s, ~reached & ~t)))


def _max_cut_side(topology: Topology, eigen: Spectrum) -> int:
    """Return the upper bound on the smaller side of an SM-cut that is known without the solver."""
    return 0 if attack.all_within_two(topology) else min(eigen.largest_cut, _trivial_size_bound(topology))


def _trivial_size_bound(topology: Topology) -> int:
    """Return a trivial upper bound on the size of a blocking set, or of the smaller side of a cut.

    The bound is n // 2, or one less in a connected graph, where the set must have a neighbour outside itself.
    """
    return topology.n // 2 - int(topology.connected)


def _smaller_side(cut: Cut) -> int:
    return min(len(cut.s), len(cut.t))


def _solvable(topology: Topology, seconds: float | None) -> bool:
    """Return whether a graph goes to the solver, given its time limit, or None for no limit."""
    if topology.n <= MAX_SOLVER_PROCESSES:
        return seconds != 0
    return seconds is not None and seconds >= SOLVER_SECONDS_PER_ENTRY * (len(topology.indices) + topology.n)


def _run_in_threads(*functions: Callable[[threading.Event], Any]) -> list[Any]:
    """Call the functions in parallel threads and return their results in order.

    Each function gets an event that is set on Ctrl-C, which stops its solver. The threads are daemons because the
    search for attacks cannot be interrupted, and Ctrl-C should not wait for it.
    """
    results: dict[int, Any] = {}
    failures: list[BaseException] = []
    cancelled = threading.Event()

    def answer(number: int) -> None:
        try:
            results[number] = functions[number](cancelled)
        except BaseException as error:
            failures.append(error)

    threads = [threading.Thread(target=answer, args=(number,), daemon=True) for number in range(len(functions))]
    try:
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    finally:
        cancelled.set()
    if failures:
        raise failures[0]
    return [results[number] for number in range(len(functions))]
