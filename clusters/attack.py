"""Heuristic search for the worst crashes in a shared-memory graph.

In such a graph, each process owns one memory (a set of shared registers), which its neighbours can also access. A
surviving process *represents* itself and its neighbours. The consensus protocol Hybrid Ben-Or (HBO) blocks unless the
survivors represent a majority, so an attack is a set of survivors that represents as few processes as possible.

The search grows a set greedily from several start processes and then swaps single members (simulated annealing). It
does not prove that no worse set exists, but each result is verified by counting, so a reported attack is always real.
(It found an optimal attack on every graph that was also solved exactly, up to 64 processes.) Run on the graph that
joins processes at distance two or less, the same search finds an SM-cut: two sets of processes that can reach no common
memory. Results depend on the seed and never on the clock.
"""

from __future__ import annotations

from fractions import Fraction

import numpy as np
import numpy.typing as npt

from rayrdma.model.errors import UsageError

from .topology import Topology

Rows = tuple[npt.NDArray[np.int64], npt.NDArray[np.int32]]
Processes = npt.NDArray[np.int64]

GREEDY_STARTS = 8
"""The number of processes to grow a set from: one of minimum degree, and the others chosen at random."""
ANNEALING_ROUNDS = 8
"""The number of annealing rounds in `_largest_set_within_cover`.

A round aims for a larger set if the previous round succeeded, and halves the increase if it failed.
"""
WORK_PER_ENTRY, MAX_ANNEALING_WORK = 50_000, 400_000_000
"""The annealing budget, in adjacency entries visited: per entry of the graph, and in total (about ten seconds)."""
MAX_DISTANCE_TWO_ENTRIES = 40_000_000
"""The maximum number of entries (4 bytes each) in the distance-two graph. Larger graphs skip the SM-cut search."""


def represented(topology: Topology, survivors: npt.ArrayLike) -> int:
    """Return the number of processes that the survivors represent: themselves and their neighbours."""
    alive = np.zeros(topology.n, bool)
    alive[np.asarray(survivors, np.int64)] = True
    return int(np.count_nonzero(alive | (topology.matrix() @ alive > 0)))


def attack(topology: Topology, survivors: int, *, seed: int = 0) -> Processes:
    """Search for a set of ``survivors`` processes that represents as few processes as possible.

    Returns:
        The surviving processes in ascending order. The attack crashes all the others.
    Raises:
        UsageError: ``survivors`` is not between 1 and n.
    """
    from . import attack_kernels as kernels

    n = topology.n
    if not 1 <= survivors <= n:
        raise UsageError(f"the number of survivors must be 1 to {n}, not {survivors}")
    rows = topology.closed()
    grown = (kernels.grow(*rows, start, survivors, n, 0) for start in _starts(topology, seed))
    chosen, covers = min(grown, key=lambda each: int(each[1][-1]))
    if survivors < n:
        annealed, cover = kernels.anneal(*rows, chosen, _annealing_budget(rows), seed)
        chosen = annealed if cover < covers[-1] else chosen
    return np.sort(chosen)


def blocking_set(topology: Topology, *, most: int | None = None, seed: int = 0) -> Processes:
    """Search for the largest set that represents at most n/2 processes. HBO blocks if only that set survives.

    Args:
        most: stop searching once the set has this size, for example because it is a known upper bound.
    Returns:
        The set in ascending order. It is empty if every single process already represents a majority.
    """
    return _largest_set_within_cover(topology, topology.closed(), topology.n // 2, 0, most, seed)


def cut_side(topology: Topology, *, most: int | None = None, seed: int = 0) -> Processes:
    """Search for the largest side of an SM-cut.

    The other side is not returned. It has at least as many processes, and can reach none of this side's memories.

    Args:
        most: stop searching once the side has this size, for example because it is a known upper bound.
    Returns:
        The side in ascending order. It is empty if no cut was found or the graph is too large to search.
    """
    if not _distance_two_graph_fits(topology):
        return np.empty(0, np.int64)
    return _largest_set_within_cover(topology, within_two(topology), topology.n, 1, most, seed)


def within_two(topology: Topology) -> Rows:
    """Return the processes within distance two of each process, as sparse rows (``indptr``, ``indices``).

    Two processes can reach a common memory exactly if their distance is two or less.
    """
    from scipy.sparse import eye_array

    near = (topology.matrix() + eye_array(topology.n, format="csr")).astype(bool)  # `setdiag` warns in SciPy 1.12
    square = near @ near
    square.sort_indices()
    return square.indptr.astype(np.int64), square.indices.astype(np.int32)


def all_within_two(topology: Topology) -> bool:
    """Return True if every two processes can reach a common memory, which rules out an SM-cut.

    If the distance-two graph is too large to compute, the result is conservative: True only if some process is adjacent
    to all others.
    """
    if topology.degree_max == topology.n - 1:
        return True
    if 1 + topology.degree_min * topology.degree_max < topology.n:  # some process cannot reach that many in two steps
        return False
    return _distance_two_graph_fits(topology) and int(np.diff(within_two(topology)[0]).min()) == topology.n


def _distance_two_graph_fits(topology: Topology) -> bool:
    return int((topology.degrees**2).sum()) <= MAX_DISTANCE_TWO_ENTRIES


def least_expanding(topology: Topology, *, least: Fraction = Fraction(0), seed: int = 0) -> Processes:
    """Search for the set of at most n/2 processes with the fewest outside neighbours per member. Requires n >= 2.

    Args:
        least: a known lower bound on the expansion. Annealing is skipped once a set reaches it.
    """
    from . import attack_kernels as kernels

    n, rows = topology.n, topology.closed()
    best, fewest = np.empty(0, np.int64), Fraction(n)
    for start in _starts(topology, seed):
        order, covers = kernels.grow(*rows, start, n // 2, n, 0)
        ratios = covers / np.arange(1, len(order) + 1)
        at = int(ratios.argmin()) + 1
        found = Fraction(int(covers[at - 1]) - at, at)
        if found < fewest:
            best, fewest = order[:at], found
    for size in dict.fromkeys([len(best), n // 2]):
        if fewest == least:
            break
        start = kernels.grow(*rows, best[:size].copy(), size, n, 0)[0]
        chosen, cover = kernels.anneal(*rows, start, _annealing_budget(rows) // 2, seed)
        found = Fraction(int(cover) - size, size)
        if found < fewest:
            best, fewest = chosen, found
    return np.sort(best)


def _largest_set_within_cover(
    topology: Topology, rows: Rows, limit: int, slope: int, max_size: int | None, seed: int
) -> Processes:
    """Search for the largest set whose rows together contain at most ``limit - slope * len(set)`` processes.

    With a slope of 1, one process must stay outside the rows for each member, as the other side of an SM-cut requires.
    """
    from . import attack_kernels as kernels

    n = topology.n
    if np.diff(rows[0]).min() + slope > limit:
        return np.empty(0, np.int64)
    best = np.empty(0, np.int64)
    for start in _starts(topology, seed):
        if rows[0][start[0] + 1] - rows[0][start[0]] + slope <= limit:
            best = max(best, kernels.grow(*rows, start, n, limit, slope)[0], key=len)
    round_budget = _annealing_budget(rows) // ANNEALING_ROUNDS
    more = 0
    for round_number in range(ANNEALING_ROUNDS):
        if len(best) + more >= n or (max_size is not None and len(best) >= max_size):
            break
        aimed = kernels.grow(*rows, best, len(best) + more, n, 0)[0]
        chosen, cover = kernels.anneal(*rows, aimed, round_budget, seed + round_number)
        if cover + slope * len(chosen) <= limit:
            larger = kernels.grow(*rows, chosen, n, limit, slope)[0]
            more = max(1, len(larger) - len(best))
            best = larger
        else:
            more = max(1, more // 2)
    return np.sort(best)


def _starts(topology: Topology, seed: int) -> list[Processes]:
    rng = np.random.default_rng(seed)
    random_starts = rng.permutation(topology.n)[: GREEDY_STARTS - 1]
    return [np.array([start]) for start in dict.fromkeys([int(topology.degrees.argmin()), *random_starts.tolist()])]


def _annealing_budget(rows: Rows) -> int:
    return min(WORK_PER_ENTRY * len(rows[1]), MAX_ANNEALING_WORK)
