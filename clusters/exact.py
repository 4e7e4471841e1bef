"""Exact fault tolerance of a shared-memory graph, by integer programming (HiGHS, in `solver.py`).

Each process owns a memory that its neighbours can also access. N[v] is process v with its neighbours, and a set C of
survivors *represents* N[C]. There are three programs:

* Blocking set. Choose W with |W| <= n/2 to maximise the number of processes v with N[v] inside W. Those processes are
  the largest set of survivors with which Hybrid Ben-Or blocks, because they do not represent a majority.
* SM-cut: two sets that can reach no common memory. Choose S and T, with no pair between them at distance two or less,
  to maximise the smaller size. (Colouring each memory by the side that can reach it is an alternative formulation, but
  takes three times as long.)
* Vertex expansion, by Dinkelbach's method. With p/q the smallest ratio so far, look for a set C with
  q |N[C]| - (p + q) |C| < 0.

On random 4-regular graphs and two cores, HiGHS solves the first program in about 1 second for n = 32, 3 for 40, 5 for
48, 20 for 56 and 60 for 64. Cubic graphs take 30 seconds for n = 80. HiGHS was chosen over OR-tools' CP-SAT, which
takes 5 times as long for n = 32 and proves almost nothing for n = 40 in 2 minutes (a bound of 36, against HiGHS's 10).

The solver uses floating point, with an integrality tolerance of 1e-6 on coefficients of 0 and +-1. Its solutions are
recounted in integers, but its claim that no better solution exists is trusted.
"""

from __future__ import annotations

import math
import threading
import time
from fractions import Fraction
from typing import Any

import numpy as np
import numpy.typing as npt

from .attack import represented, within_two
from .solver import Program, maximise
from .topology import Topology

Processes = npt.NDArray[np.int64]

TOLERANCE = 1e-6


def largest_blocking_set(
    topology: Topology, seconds: float | None, nodes: int | None = None, cancelled: threading.Event | None = None
) -> tuple[Processes, int]:
    """Find the largest set of survivors that represents at most n/2 processes.

    Args:
        seconds: the solver's time limit, or None.
        nodes: the solver's limit on search tree nodes. Unlike a time limit, it gives the same result on every host.
        cancelled: an event with which another thread stops the solver.
    Returns:
        The set in ascending order, and an upper bound on the size of any such set. The bound equals the set's size
        unless the solver hit a limit or crashed.
    """
    from scipy.sparse import block_array

    n, half = topology.n, topology.n // 2
    source, target, total = _constraint_blocks(*topology.closed())
    # The variables are membership in C (the survivors), then in W.
    matrix = block_array([[-source, target], [None, -total]])
    low = np.concatenate([np.zeros(source.shape[0]), [-half]])
    program = Program(np.repeat([1.0, 0.0], n), matrix, low, np.ones(2 * n))
    solution, bound = maximise(program, seconds, nodes, cancelled)
    return _interior(topology, solution[n:] > 0.5), _integer_bound(bound, half)


def largest_cut(
    topology: Topology, seconds: float | None, nodes: int | None = None, cancelled: threading.Event | None = None
) -> tuple[Processes, int]:
    """Find the largest side of an SM-cut: a set that shares no reachable memory with an equally large set.

    Returns:
        The side in ascending order, and an upper bound on the smaller side of any cut. The bound is at most the
        returned side's size unless the solver hit a limit or crashed.
    """
    from scipy.sparse import block_array

    n, half = topology.n, topology.n // 2
    source, target, total = _constraint_blocks(*within_two(topology))
    one = np.ones((1, 1))
    # The variables are membership in S, membership in T, and the size of the smaller side.
    matrix = block_array([[-source, -target, None], [total, None, -one], [None, total, -one]])
    low = np.concatenate([-np.ones(source.shape[0]), [0, 0]])
    highest = np.append(np.ones(2 * n), half)
    program = Program(np.append(np.zeros(2 * n), 1.0), matrix, low, highest)
    solution, bound = maximise(program, seconds, nodes, cancelled)
    return np.flatnonzero(solution[:n] > 0.5), _integer_bound(bound, half)


def least_expanding(
    topology: Topology, best: Processes, seconds: float, cancelled: threading.Event | None = None
) -> tuple[Processes, bool]:
    """Find the set of 1 to n/2 processes with the fewest outside neighbours per member.

    Args:
        best: the best set known so far.
    Returns:
        The set in ascending order, and True if the solver proved it optimal within ``seconds``.
    """
    from scipy.sparse import block_array

    n = topology.n
    source, target, total = _constraint_blocks(*topology.closed())
    matrix = block_array([[-source, target], [total, None], [-total, None]])
    low = np.concatenate([np.zeros(source.shape[0]), [1, -(n // 2)]])
    deadline = time.monotonic() + seconds
    while True:
        least = expansion_of(topology, best)
        p, q = least.numerator, least.denominator
        program = Program(np.repeat([float(p + q), float(-q)], n), matrix, low, np.ones(2 * n))
        solution, bound = maximise(program, deadline - time.monotonic(), None, cancelled)
        found = np.flatnonzero(solution[:n] > 0.5)
        if 1 <= len(found) <= n // 2 and expansion_of(topology, found) < least:
            best = found
        else:
            return best, bound < 1 - TOLERANCE * n


def expansion_of(topology: Topology, chosen: Processes) -> Fraction:
    """Return the expansion of a set: the number of its outside neighbours divided by its size."""
    return Fraction(represented(topology, chosen) - len(chosen), len(chosen))


def _constraint_blocks(indptr: Processes, indices: npt.NDArray[np.int32]) -> tuple[Any, Any, Any]:
    """Return the three blocks from which constraint matrices are built.

    The first two have one row per entry (v, u) of the sparse graph, and select v and u respectively. The third is a
    single row of ones, which sums over all processes.
    """
    from scipy.sparse import csr_array

    count, n = len(indices), len(indptr) - 1
    rows = np.arange(count + 1)
    source = csr_array((np.ones(count), np.repeat(np.arange(n), np.diff(indptr)), rows), shape=(count, n))
    return source, csr_array((np.ones(count), indices, rows), shape=(count, n)), np.ones((1, n))


def _interior(topology: Topology, colour: npt.NDArray[np.bool_]) -> Processes:
    """Return each process whose closed neighbourhood (itself and its neighbours) lies inside the mask ``colour``."""
    return np.flatnonzero(colour & (topology.matrix() @ ~colour == 0))


def _integer_bound(bound: float, maximum: int) -> int:
    return math.floor(min(bound + TOLERANCE, maximum))
