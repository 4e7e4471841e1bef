"""The public summary of a graph's fault tolerance. `tolerance.py` computes it, and has the definitions."""

from __future__ import annotations

from dataclasses import dataclass
from numbers import Real

from rayrdma.model.errors import UsageError, require_integer
from rayrdma.protocols.mm_broadcast import byzantine_tolerance

from .tolerance import analyse
from .topology import Topology


@dataclass(frozen=True, kw_only=True)
class FaultTolerance:
    """The faults that a shared-memory graph tolerates, as ``rayrdma topology`` reports them.

    Each plain value is a proved lower bound, so it is safe to rely on. The true value lies between it and the matching
    ``*_at_most``, and ``*_exact`` says whether the two are equal.

    Attributes:
        message_passing: the crashes tolerated without shared memory. It is always exact.
        hybrid_ben_or: the crashes that Hybrid Ben-Or tolerates.
        any_algorithm: the crashes that the best possible algorithm tolerates.
        byzantine: the Byzantine processes that ``mm-robust-paxos`` tolerates, given ``any_algorithm``.
        expansion: the vertex expansion h; None for a single process.
        paper_bound: the crashes that the paper guarantees, given ``expansion``: the largest f < (1 - 1/(2 (1 + h))) n.
    """

    message_passing: int
    hybrid_ben_or: int
    hybrid_ben_or_at_most: int
    any_algorithm: int
    any_algorithm_at_most: int
    byzantine: int
    expansion: float | None
    expansion_at_most: float | None
    paper_bound: int | None

    @property
    def hybrid_ben_or_exact(self) -> bool:
        """Whether one crash more than `hybrid_ben_or` is known to block Hybrid Ben-Or."""
        return self.hybrid_ben_or == self.hybrid_ben_or_at_most

    @property
    def any_algorithm_exact(self) -> bool:
        """Whether one crash more than `any_algorithm` is known to be too many for every algorithm."""
        return self.any_algorithm == self.any_algorithm_at_most

    @property
    def expansion_exact(self) -> bool:
        """Whether `expansion` is the true value, so that `paper_bound` is the best that the paper's formula gives."""
        return self.expansion == self.expansion_at_most


def fault_tolerance(topology: Topology, *, seconds: float = 60.0, seed: int = 0) -> FaultTolerance:
    """Compute how many faults a graph tolerates: exactly if the solver finishes in time, and otherwise as bounds.

    Args:
        seconds: the exact solver's time limit. With 0, the bounds come from eigenvalues and a search for attacks.
        seed: the seed of that search.
    Raises:
        UsageError: an argument is invalid.
    """
    if not isinstance(topology, Topology):
        raise UsageError(
            f"topology must be a Topology, not a {type(topology).__name__}; "
            "build one with make_topology or Topology.from_networkx"
        )
    if not isinstance(seconds, Real) or not seconds >= 0:
        raise UsageError(f"seconds must be a number >= 0, not {seconds!r}")
    found = analyse(topology, seconds=seconds, seed=require_integer(seed, "seed", 0))
    # An exact result has no attack, and is its own upper bound.
    expansion_at_most = found.expansion_attack or found.expansion
    return FaultTolerance(
        message_passing=found.message_passing,
        hybrid_ben_or=found.hbo_tolerance.value,
        hybrid_ben_or_at_most=(found.hbo_attack or found.hbo_tolerance).value,
        any_algorithm=found.partition_bound.value,
        any_algorithm_at_most=(found.partition_attack or found.partition_bound).value,
        byzantine=byzantine_tolerance(found.n, found.partition_bound.value),
        expansion=found.expansion.value if found.expansion else None,
        expansion_at_most=expansion_at_most.value if expansion_at_most else None,
        paper_bound=found.paper_bound.value if found.paper_bound else None,
    )
