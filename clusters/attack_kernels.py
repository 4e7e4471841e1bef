"""Python bindings for the compiled inner loops of `rayrdma.clusters.attack`.

The graph is passed as closed neighbourhoods in sparse rows: ``indices[indptr[v]:indptr[v + 1]]`` lists process v and
its neighbours. A set of survivors *covers* the union of their rows.

The functions in `attack_kernels.c` validate nothing, so these wrappers must pass arrays of the right types and sizes.
The calls release the GIL.
"""

from __future__ import annotations

import ctypes
from pathlib import Path

import numpy as np
import numpy.typing as npt

Ints = npt.NDArray[np.int64]
Rows = npt.NDArray[np.int32]

_kernels = ctypes.CDLL(str(Path(__file__).with_name("_attack_kernels.abi3.so")))
_NUMBER = ctypes.c_int64
_FLAGS, _ROWS, _INTS = (np.ctypeslib.ndpointer(kind, flags="C") for kind in (np.bool_, np.int32, np.int64))
_kernels.grow.restype = _kernels.anneal.restype = _NUMBER
_kernels.grow.argtypes = [
    _INTS, _ROWS, _NUMBER, _INTS, *[_NUMBER] * 4, _INTS, *[_FLAGS] * 2, *[_INTS] * 2,
]  # fmt: skip
_kernels.anneal.argtypes = [_INTS, _ROWS, _NUMBER, _INTS, *[_NUMBER] * 3, _FLAGS, _ROWS]


def grow(indptr: Ints, indices: Rows, chosen: Ints, size: int, limit: int, slope: int) -> tuple[Ints, Ints]:
    """Grow a set greedily, always adding the process that covers the fewest new processes.

    Ties go to the process that has had that cost the longest.

    Args:
        chosen: the initial set. It must not be empty.
        size: stop when the set has this many members.
        limit: stop before ``covered + slope * members`` would exceed this value.
    Returns:
        The members in the order in which they were added, and the number of covered processes after each addition.
    """
    n, size = len(indptr) - 1, max(size, len(chosen))
    order, covers = np.empty((2, size), np.int64)
    inside, covered = np.zeros((2, n), np.bool_)
    work = np.empty(5 * n + 2, np.int64)
    grown: int = _kernels.grow(
        indptr, indices, n, chosen, len(chosen), size, limit, slope, work, inside, covered, order, covers
    )
    return order[:grown].copy(), covers[:grown].copy()


def anneal(indptr: Ints, indices: Rows, chosen: Ints, work: int, seed: int) -> tuple[Ints, int]:
    """Reduce the cover of a set by simulated annealing. Each move swaps one member for a nearby non-member.

    Args:
        chosen: the initial set. It must be neither empty nor the whole graph.
        work: the budget, in row entries visited. A move costs more for a high-degree process than for a leaf.
    Returns:
        The final set and the number of processes that it covers, which may be more than the initial set covered.
    """
    n, chosen = len(indptr) - 1, chosen.copy()
    cover: int = _kernels.anneal(
        indptr, indices, n, chosen, len(chosen), work, seed, np.zeros(n, np.bool_), np.zeros(n, np.int32)
    )
    return chosen, cover
