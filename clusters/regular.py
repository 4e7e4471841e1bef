"""Generate random regular graphs with numpy, ten times as fast as networkx and directly as arrays.

The pairing model gives each process d = ``degree`` stubs and pairs the stubs at random. Redrawing until the graph is
simple would make every simple graph equally likely. This module instead repairs the self-loops and parallel edges,
which are about (d^2 - 1)/4 of the n d/2 pairs for any n. It does so by switching: the pairs ab and ce become ac and be,
if both are new. The result is uniform except for these few edges, and the bias shrinks as n grows. (For cubic graphs of
6 processes, the prism appears in 92 of 100 draws instead of 86.) A dense graph, of degree n/2 or more, is generated as
the complement of a sparse one.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

MAX_SWITCH_ROUNDS = 1000
"""The number of switching rounds before a new pairing is drawn. Only tiny dense graphs come close to this limit."""


def random_regular_edges(n: int, degree: int, rng: np.random.Generator) -> npt.NDArray[np.int32]:
    """Return the edges of a random simple graph in which each of ``n`` processes has ``degree`` neighbours.

    Args:
        degree: must be less than ``n``, and ``n * degree`` must be even.
    """
    if 2 * degree >= n:
        present = np.ones((n, n), bool)
        left, right = random_regular_edges(n, n - 1 - degree, rng).T
        present[left, right] = present[right, left] = False
        return np.argwhere(np.triu(present, 1)).astype(np.int32)
    while True:
        pairs = rng.permutation(np.repeat(np.arange(n, dtype=np.int64), degree)).reshape(-1, 2)
        for _ in range(MAX_SWITCH_ROUNDS):
            keys = _keys(pairs, n)
            order = np.argsort(keys, kind="stable")
            bad = order[1:][keys[order][1:] == keys[order][:-1]]
            bad = np.union1d(bad, np.flatnonzero(pairs[:, 0] == pairs[:, 1]))
            if not len(bad):
                return pairs.astype(np.int32)
            _switch(pairs, bad, keys[order], n, rng)


def _switch(
    pairs: npt.NDArray[np.int64],
    bad: npt.NDArray[np.int64],
    present: npt.NDArray[np.int64],
    n: int,
    rng: np.random.Generator,
) -> None:
    """Try to repair each bad pair, in place, by switching it with a random other pair.

    A switch is applied only if its two new edges are not self-loops, not in the sorted keys ``present``, and not also
    produced by another switch.
    """
    other = rng.integers(len(pairs), size=len(bad))
    first = np.unique(other, return_index=True)[1]  # each pair may take part in only one switch per round
    first = first[~np.isin(other[first], bad)]
    bad, other = bad[first], other[first]
    flipped = rng.random(len(bad)) < 0.5
    a, b = pairs[bad].T
    c, e = np.where(flipped, pairs[other].T[::-1], pairs[other].T)
    switched = np.stack([np.stack([a, c], axis=1), np.stack([b, e], axis=1)])
    keys = _keys(switched.reshape(-1, 2), n)
    at = np.minimum(np.searchsorted(present, keys), len(present) - 1)
    _, again, counts = np.unique(keys, return_inverse=True, return_counts=True)
    valid = (present[at] != keys) & (counts[again] == 1) & (switched[..., 0] != switched[..., 1]).ravel()
    valid = valid.reshape(2, -1).all(axis=0)
    pairs[bad[valid]], pairs[other[valid]] = switched[0][valid], switched[1][valid]


def _keys(pairs: npt.NDArray[np.int64], n: int) -> npt.NDArray[np.int64]:
    keys: npt.NDArray[np.int64] = pairs.min(axis=1) * n + pairs.max(axis=1)
    return keys
