"""Certified bounds on the fault tolerance of a graph of any size, from two eigenvalues.

Let L be the Laplacian of the graph, 0 = mu_1 <= mu_2 <= ... <= mu_n its eigenvalues, and lam = (mu_n - mu_2) / (mu_n +
mu_2). If C and D are disjoint and no edge joins them, then (Haemers)

    |C| |D| <= lam^2 (n - |C|) (n - |D|).

Survivors C *represent* N[C]: themselves and their neighbours. Take D = V - N[C]. Then a set that represents n/2
processes or fewer has at most n lam^2 / (1 + lam^2) members. Any larger set represents a majority, which is what Hybrid
Ben-Or needs. For d-regular graphs this is Tanner's bound with the best shift A + tI of the adjacency matrix (Tanner
uses t = 0, and t = 1 counts the set itself). The bound also holds for irregular graphs.

The sides S and T of an SM-cut can reach no common memory, so they are at distance 3 or more. Using the Chebyshev
polynomial of degree 2 in L instead of degree 1 gives |S| |T| <= lam'^2 (n - |S|) (n - |T|) with lam' = lam^2 / (2 -
lam^2). The smaller side therefore has at most n lam^2 / 2 members.

Finally, |N[C]| / |C| >= n / (|C| + lam^2 (n - |C|)) bounds the vertex expansion: h >= (1 - lam^2) / (1 + lam^2).

For graphs of up to 1,600 processes the full spectrum is computed, and "certified" means correct up to rounding. Larger
graphs use the Lanczos method, which approaches both ends of the spectrum from inside. After k steps from a random
vector, the probability that it misses them by more than e times the spread is at most 1.648 sqrt(n) exp(-(2k - 1)
sqrt(e)) (Kuczynski and Wozniakowski 1992, Theorem 4.2). The margin e is chosen to make that probability 10^-9, and is
applied in the conservative direction. It costs 0.001 n of tolerance for 100,000 processes of degree 16. (ARPACK,
through scipy's `eigsh`, takes two or three times as long to reach residuals of that size, and a residual bounds the
distance to some eigenvalue, not necessarily to the extreme one.)
"""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np

from .topology import Topology

MAX_DENSE_PROCESSES = 1_600
"""The largest graph, in processes, whose full spectrum is computed. That takes a second or two."""
LANCZOS_STEPS = 300
LANCZOS_FAILURE_PROBABILITY = 1e-9
"""The accepted probability that the error margin of the Lanczos method is too small."""
ROUNDING_MARGIN = 1e-9
"""A relative safety margin: far larger than the solver's rounding errors, and too small to weaken the bounds."""


@dataclass(frozen=True)
class Spectrum:
    """The bounds that follow from the eigenvalues of a graph's Laplacian.

    Attributes:
        n: the number of processes.
        gap: a certified lower bound on the spectral gap mu_2. For a regular graph, mu_2 is the degree minus the second
            eigenvalue of the adjacency matrix. 0 if the graph is disconnected or the gap is too small to compute.
        lam: an upper bound on (mu_n - mu_2) / (mu_n + mu_2). It is below 1 if the graph expands.
    """

    n: int
    gap: float
    lam: float

    @property
    def largest_blocking(self) -> int:
        """An upper bound on the size of a set of survivors that represents at most n/2 processes."""
        return _floor(self.n * self.lam**2 / (1 + self.lam**2))

    @property
    def largest_cut(self) -> int:
        """An upper bound on the size of the smaller side of an SM-cut."""
        return _floor(self.n * self.lam**2 / 2)

    @property
    def expansion(self) -> float:
        """A lower bound on the vertex expansion."""
        return max(0.0, (1 - self.lam**2) / (1 + self.lam**2) - ROUNDING_MARGIN)


def spectrum(topology: Topology) -> Spectrum:
    """Compute a graph's `Spectrum`, with error margins that keep every bound conservative."""
    if topology.n == 1 or not topology.connected:
        return Spectrum(topology.n, 0.0, 1.0)
    least, greatest = _dense_extremes(topology) if topology.n <= MAX_DENSE_PROCESSES else _lanczos(topology)
    margin = ROUNDING_MARGIN * greatest
    gap, top = max(0.0, least - margin), greatest + margin
    return Spectrum(topology.n, gap, (top - gap) / (top + gap))


def _dense_extremes(topology: Topology) -> tuple[float, float]:
    laplacian = np.diag(topology.degrees.astype(float)) - topology.matrix().toarray()
    values = np.linalg.eigvalsh(laplacian)
    return float(values[1]), float(values[-1])


def _lanczos(topology: Topology) -> tuple[float, float]:
    """Return a lower bound on mu_2 and an upper bound on mu_n, by the Lanczos method.

    All vectors are kept orthogonal to the constant vector, which excludes its eigenvalue mu_1 = 0.
    """
    from scipy.linalg import eigvalsh_tridiagonal

    n, degrees, adjacency = topology.n, topology.degrees, topology.matrix()
    diagonal: list[float] = []
    off_diagonal: list[float] = []
    before, q = np.zeros(n), np.random.default_rng(0).standard_normal(n)
    q -= q.mean()
    norm = np.linalg.norm(q)
    while len(diagonal) < LANCZOS_STEPS and norm > ROUNDING_MARGIN:
        q /= norm
        image = degrees * q - adjacency @ q - (off_diagonal[-1] if off_diagonal else 0.0) * before
        # These sums avoid BLAS, whose threads wait for each other in every call if the host is busy.
        diagonal.append(float((q * image).sum()))
        image -= diagonal[-1] * q
        image -= image.mean()
        norm = np.sqrt((image * image).sum())
        off_diagonal.append(float(norm))
        before, q = q, image
    values = eigvalsh_tridiagonal(np.array(diagonal), np.array(off_diagonal[:-1]))
    least, greatest = float(values[0]), float(values[-1])
    missed = (math.log(2 * 1.648 * math.sqrt(n) / LANCZOS_FAILURE_PROBABILITY) / (2 * LANCZOS_STEPS - 1)) ** 2
    margin = missed * (greatest - least) / (1 - 2 * missed)
    return least - margin, greatest + margin


def _floor(value: float) -> int:
    return math.floor(value * (1 + ROUNDING_MARGIN) + ROUNDING_MARGIN)
