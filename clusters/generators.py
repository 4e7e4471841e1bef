"""Generators of shared-memory graphs. Each returns the number of processes and an array of edges.

Parameter names match the command-line options, and a generator's signature defines which options its graph requires.
Edges may come in any order and may repeat, because `Topology.from_edges` merges duplicates. All generators are
vectorised: 100,000 processes of degree 32 take a second or two.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import pairwise

import numpy as np
import numpy.typing as npt

from rayrdma.model.errors import UsageError
from rayrdma.system.capacity import require_own_bytes

from .regular import random_regular_edges

Edges = tuple[int, npt.NDArray[np.int32]]

BYTES_PER_EDGE = 80
"""Peak memory per edge while a `Topology` is built: the pair, a key for each direction, and the sort of the keys."""
BYTES_PER_PROCESS = 32
SUGGESTED_SHARE = 0.9
"""The share of the free memory that a suggested size takes, so that it still fits a moment later."""
MAX_GRAPH_PROCESSES = 2**31 - 1
"""The maximum graph size, chosen so that a process id fits in a signed 32-bit integer."""


def complete(processes: int) -> Edges:
    """Generate the complete graph, in which every two processes share memory (the talk's "RDMA Full")."""
    n = _check_min_processes(1, processes, "a complete graph")
    _check_graph_fits(n, n * (n - 1) // 2, is_dense=True)
    return n, _clique(n)


def none(processes: int) -> Edges:
    """Generate a graph without edges: no shared memory, only message passing."""
    n = _check_min_processes(1, processes, "a graph")
    _check_graph_fits(n, 0)
    return n, np.empty((0, 2), np.int32)


def ring(processes: int) -> Edges:
    """Generate a cycle through all processes."""
    n = _check_min_processes(3, processes, "a ring")
    return circulant(n, (1,))


def path(processes: int) -> Edges:
    """Generate a path from process 0 to process n - 1."""
    n = _check_min_processes(1, processes, "a path")
    _check_graph_fits(n, n - 1)
    left = np.arange(n - 1, dtype=np.int32)
    return n, _pairs(left, left + 1)


def star(processes: int) -> Edges:
    """Generate a star, in which process 0 is adjacent to every other process."""
    n = _check_min_processes(2, processes, "a star")
    _check_graph_fits(n, n - 1)
    return n, _pairs(np.zeros(n - 1, np.int32), np.arange(1, n, dtype=np.int32))


def hypercube(processes: int) -> Edges:
    """Generate a hypercube of 2^d processes, in which the ids of neighbours differ in one bit."""
    n = _check_min_processes(2, processes, "a hypercube")
    if n & (n - 1):
        below = 1 << (n.bit_length() - 1)
        raise UsageError(f"the size of a hypercube must be a power of two, such as {below} or {2 * below}, not {n}")
    dimensions = n.bit_length() - 1
    _check_graph_fits(n, n * dimensions // 2)
    every = np.arange(n, dtype=np.int32)
    return n, np.concatenate([_pairs(low := every[every >> d & 1 == 0], low | 1 << d) for d in range(dimensions)])


def torus(sizes: Sequence[int]) -> Edges:
    """Generate a grid that wraps around. ``sizes`` gives its length in each dimension."""
    if not sizes or min(sizes) < 2:
        raise UsageError(f"a torus needs sizes of 2 or more, such as 4,4, not {_format_numbers(sizes)}")
    n = math.prod(sizes)
    _check_graph_fits(n, n * len(sizes))
    every = np.arange(n, dtype=np.int32).reshape(sizes)
    return n, np.concatenate([_pairs(every.ravel(), np.roll(every, -1, axis).ravel()) for axis in range(len(sizes))])


def petersen() -> Edges:
    """Generate the Petersen graph: 10 processes of degree 3, with any two at distance 2 or less."""
    outer = np.arange(5, dtype=np.int32)
    inner = outer + 5
    edges = (_pairs(outer, (outer + 1) % 5), _pairs(outer, inner), _pairs(inner, 5 + (outer + 2) % 5))
    return 10, np.concatenate(edges)


def random_regular(processes: int, degree: int, seed: int) -> Edges:
    """Generate a random graph in which every process has ``degree`` neighbours. It is almost surely an expander."""
    n = _check_min_processes(1, processes, "a random regular graph")
    if not 0 <= degree < n:
        raise UsageError(f"with {n} processes the degree must be 0 to {n - 1}, not {degree}")
    if n * degree % 2:
        raise UsageError(
            f"no graph has {n} processes of degree {degree}: processes times degree must be even; "
            f"use {n + 1} processes or degree {degree + 1 if degree + 1 < n else degree - 1}"
        )
    _check_graph_fits(n, n * degree // 2 if 2 * degree < n else n * (n - 1) // 2)
    return n, random_regular_edges(n, degree, np.random.default_rng(seed))


def margulis_gabber_galil(processes: int) -> Edges:
    """Generate the Margulis-Gabber-Galil expander on k x k processes.

    Process (x, y) is adjacent to (x + 2y, y), (x + 2y + 1, y), (x, y + 2x) and (x, y + 2x + 1), modulo k. The
    construction gives an 8-regular graph with self-loops and parallel edges. Both are useless as connections and are
    dropped, so some processes have fewer than 8 neighbours.
    """
    n = _check_min_processes(1, processes, "a Margulis-Gabber-Galil graph")
    side = math.isqrt(n)
    if side * side != n:
        raise UsageError(
            f"the size of a Margulis-Gabber-Galil graph must be a square, such as {side**2} or {(side + 1) ** 2}, "
            f"not {n}"
        )
    _check_graph_fits(n, 4 * n)
    every = np.arange(n)
    x, y = every // side, every % side
    to = [(x + shift) % side * side + y for shift in (2 * y, 2 * y + 1)]
    to += [x * side + (y + shift) % side for shift in (2 * x, 2 * x + 1)]
    return n, _without_loops(np.concatenate([_pairs(every, other) for other in to]))


def chordal_cycle(processes: int) -> Edges:
    """Generate an expander on a prime number p of processes: a cycle, plus an edge from x to 1/x modulo p.

    The construction gives a 3-regular graph with self-loops (at 0, 1 and p - 1) and parallel edges. Both are dropped,
    so some processes have 2 neighbours.
    """
    p = _check_min_processes(3, processes, "a chordal cycle")
    if not _is_prime(p):
        raise UsageError(
            f"the size of a chordal cycle must be a prime, such as {_nearest_valid(p, _is_prime)}, not {p}"
        )
    _check_graph_fits(p, 2 * p)
    every = np.arange(p)
    inverse = np.array([0, *(pow(x, -1, p) for x in range(1, p))])
    return p, _without_loops(np.concatenate([_pairs(every, (every + 1) % p), _pairs(every, inverse)]))


def paley(processes: int) -> Edges:
    """Generate the Paley graph of a prime p = 4k + 1: x and y are adjacent if x - y is a square modulo p.

    The degree is (p - 1)/2, and the expansion is the best for that degree. For another modulus the relation is not
    symmetric, or is not over a field. Prime powers are not supported.
    """
    q = _check_min_processes(2, processes, "a Paley graph")

    def fits(number: int) -> bool:
        return number % 4 == 1 and _is_prime(number)

    if not fits(q):
        raise UsageError(
            f"the size of a Paley graph must be a prime of the form 4k + 1, such as {_nearest_valid(q, fits)}, "
            f"not {q}: other sizes give directed edges"
        )
    _check_graph_fits(q, q * (q - 1) // 4, is_dense=True)
    squares = np.unique(np.arange(1, q, dtype=np.int64) ** 2 % q)
    return circulant(q, squares[squares <= q // 2].tolist())


def circulant(processes: int, offsets: Sequence[int]) -> Edges:
    """Generate a circulant graph: process x is adjacent to x + o and x - o, modulo n, for each offset o."""
    n = _check_min_processes(2, processes, "a circulant graph")
    if not offsets or min(offsets) < 1 or max(offsets) > n // 2 or len(set(offsets)) < len(offsets):
        raise UsageError(
            f"offsets for {n} processes must be distinct numbers from 1 to {n // 2}, not {_format_numbers(offsets)}"
        )
    _check_graph_fits(n, n * len(offsets))
    every = np.arange(n, dtype=np.int64)
    return n, np.concatenate([_pairs(every, (every + offset) % n) for offset in offsets])


def complete_bipartite(sizes: Sequence[int]) -> Edges:
    """Generate two sides of the given sizes, with an edge from every process of one side to all of the other."""
    if len(sizes) != 2 or min(sizes) < 1:
        raise UsageError(f"a complete bipartite graph needs two sizes, such as 3,3, not {_format_numbers(sizes)}")
    left, right = sizes
    n = left + right
    _check_graph_fits(n, left * right)
    edges = _pairs(np.repeat(np.arange(left), right), np.tile(np.arange(left, n), left))
    return n, edges


def bridged_cliques(processes: int) -> Edges:
    """Generate two cliques of n/2 processes each, joined by a single edge."""
    n = _check_min_processes(2, processes, "a pair of cliques")
    if n % 2:
        raise UsageError(f"two equal cliques need an even number of processes, such as {n - 1} or {n + 1}, not {n}")
    return barbell((n // 2, 0))


def barbell(sizes: Sequence[int]) -> Edges:
    """Generate two cliques of ``sizes[0]`` processes each, joined by a path through ``sizes[1]`` further processes."""
    if len(sizes) != 2 or sizes[0] < 1 or sizes[1] < 0:
        raise UsageError(
            f"a barbell needs two sizes, for the cliques and the path between them, such as 5,2, "
            f"not {_format_numbers(sizes)}"
        )
    clique, between = sizes
    n = 2 * clique + between
    _check_graph_fits(n, clique * (clique - 1) + between + 1)
    along = np.arange(clique - 1, clique + between + 1)
    one = _clique(clique)
    return n, np.concatenate([one, _pairs(along[:-1], along[1:]), one + np.int32(clique + between)])


def disjoint_clusters(sizes: Sequence[int]) -> Edges:
    """Generate disconnected cliques of the given sizes. Processes share memory only within their own clique."""
    if not sizes or min(sizes) < 1:
        raise UsageError(f"clusters need sizes of 1 or more, such as 5,1,1, not {_format_numbers(sizes)}")
    starts = [0]
    for size in sizes:
        starts.append(starts[-1] + size)
    _check_graph_fits(starts[-1], sum(size * (size - 1) // 2 for size in sizes))
    return starts[-1], np.concatenate([_clique(end - start) + np.int32(start) for start, end in pairwise(starts)])


def _clique(n: int) -> npt.NDArray[np.int32]:
    one, other = np.triu_indices(n, 1)
    return _pairs(one, other)


def _pairs(one: npt.NDArray[np.integer], other: npt.NDArray[np.integer]) -> npt.NDArray[np.int32]:
    return np.stack([one, other], axis=1).astype(np.int32, copy=False)


def _without_loops(edges: npt.NDArray[np.int32]) -> npt.NDArray[np.int32]:
    kept: npt.NDArray[np.int32] = edges[edges[:, 0] != edges[:, 1]]
    return kept


def _check_min_processes(minimum: int, processes: int, what: str) -> int:
    if processes < minimum:
        raise UsageError(f"{what} needs {minimum} or more processes, not {processes}")
    return processes


def _check_graph_fits(n: int, edges: int, is_dense: bool = False) -> None:
    """Refuse a graph that is too large, with a size that would fit. A dense graph's edges grow as n squared."""

    def suggest_size(free_share: float) -> str:
        share = SUGGESTED_SHARE * free_share
        size = int(n * (math.sqrt(share) if is_dense else share))
        size -= size % 10 ** max(0, len(str(size)) - 2)  # two significant digits
        return f"about {size:,} processes would fit" if size > 1 else "free some memory"

    if n > MAX_GRAPH_PROCESSES:
        raise UsageError(f"{n:,} processes are too many: the maximum is {MAX_GRAPH_PROCESSES:,}")
    needed = n * BYTES_PER_PROCESS + edges * BYTES_PER_EDGE
    require_own_bytes(needed, f"a graph of {n:,} processes and {edges:,} edges", suggest_size)


def _is_prime(number: int) -> bool:
    return number >= 2 and all(number % divisor for divisor in range(2, math.isqrt(number) + 1))


def _nearest_valid(number: int, fits: Callable[[int], bool]) -> str:
    """Return the nearest numbers below and above ``number`` that satisfy ``fits``, as text such as "7 or 11"."""
    below = next((lower for lower in range(number - 1, 1, -1) if fits(lower)), None)
    above = next(higher for higher in range(number + 1, 4 * number + 8) if fits(higher))
    return str(above) if below is None else f"{below} or {above}"


def _format_numbers(numbers: Sequence[int]) -> str:
    return ",".join(map(str, numbers)) or "nothing"
