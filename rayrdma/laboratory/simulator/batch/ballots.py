"""Batch simulation of one decision of m&m (message-and-memory) Paxos among very many processes.

The algorithm is that of the `mm-paxos` protocol, computed phase by phase. If process 0 is alive, it leads and needs one
phase. Otherwise it crashed while its first request was in flight: each survivor received that request with probability
0.5, and applied it to all memories that it can access. The lowest-numbered survivor then takes over and needs two
phases.

Each survivor responds at once for its own memory, and later for its neighbours' memories if the leader still needs
them. Both sets of responses reach the leader in uniformly random order, and the leader proceeds as soon as it has a
quorum. That is one legal schedule. Concurrent leaders are not covered here; the event-based simulator covers them.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, field

import numpy as np
import numpy.typing as npt

from . import kernels
from .population import Population
from .shard import rows_of, toss

Processes = npt.NDArray[np.int32]
ROUND_TRIP_DELAYS, NEIGHBOUR_ACCESS_DELAYS = 2, 4
"""Costs in delays: a message round trip, and the additional write and read on a neighbour's memory."""


@dataclass
class BatchDecision:
    """The result of one batch decision.

    Attributes:
        leader: the process that leads, and so decides first.
        adopted: whether the leader decides the value that the crashed process 0 had proposed.
        accepted: the number of memories that had accepted the crashed process 0's value.
        delays: the number of delays until the decision.
        represented: the number of memories for which some process responds in the last phase, in time or not.
        taken, sent: for each phase, the number of messages that the leader needed, and the number sent in total.
        seconds: the wall-clock time of each phase.
        violation: a description of the violated invariant, or None if all held.
    """

    leader: int
    adopted: bool = False
    accepted: int = 0
    delays: int = 0
    represented: int = 0
    taken: list[int] = field(default_factory=list)
    sent: list[int] = field(default_factory=list)
    seconds: list[float] = field(default_factory=list)
    violation: str | None = None


def decide(population: Population, seed: int) -> BatchDecision:
    """Simulate one decision and return its result."""
    n = population.n
    decision = BatchDecision(leader=int(population.senders[0]))
    accepted = np.zeros(n, bool)  # for each memory, whether it holds process 0's value
    if not population.alive[0]:
        reached = population.senders[toss(seed, kernels.REACHED, 0, population.senders) == 1]
        accepted[rows_of(reached, population.indptr, population.indices)[1]] = True
        decision.accepted = int(accepted.sum())
    for phase in range(1 if population.alive[0] else 2):
        began = time.perf_counter()
        speakers, acceptors = ordered_responses(population, seed, phase)
        taken, decision.represented = responses_until_quorum(acceptors, n // 2 + 1)
        # The first phase collects promises, which report any previously accepted value.
        if phase == 0 and not population.alive[0]:
            decision.adopted = bool(accepted[acceptors[:taken]].any())
        decision.taken.append(taken)
        decision.sent.append(n + len(speakers))
        decision.seconds.append(time.perf_counter() - began)
        if not taken:
            return decision
        decision.delays += (
            ROUND_TRIP_DELAYS if 2 * len(population.senders) > n else ROUND_TRIP_DELAYS + NEIGHBOUR_ACCESS_DELAYS
        )
    if 2 * decision.accepted > n and not decision.adopted:
        decision.violation = f"G2: {decision.accepted} of {n} memories had accepted a value, but another was decided"
    return decision


def ordered_responses(population: Population, seed: int, phase: int) -> tuple[Processes, Processes]:
    """Return a phase's responses in arrival order, as two arrays: the sender, and the memory that it responds for."""
    senders = population.senders
    own = senders[_order(seed, phase, senders)]
    # A majority is alive, so the leader has its quorum before any process responds for a neighbour.
    if 2 * len(own) > population.n:
        return own, own
    pointers, spoken = rows_of(senders, population.indptr, population.indices)
    speakers = np.repeat(senders, np.diff(pointers))
    others = np.flatnonzero(speakers != spoken).astype(np.int32)
    others = others[_order(seed, phase, others)]
    return np.concatenate([own, speakers[others]]), np.concatenate([own, spoken[others]])


def responses_until_quorum(acceptors: Processes, need: int) -> tuple[int, int]:
    """Count the responses that the leader must receive to cover ``need`` distinct memories.

    Returns:
        That count, or 0 if all responses together are too few; and the number of memories that all responses cover.
    """
    first = np.unique(acceptors, return_index=True)[1]
    taken = int(np.partition(first, need - 1)[need - 1]) + 1 if len(first) >= need else 0
    return taken, len(first)


def _order(seed: int, phase: int, things: Processes) -> npt.NDArray[np.int64]:
    return np.argsort(kernels.draws(seed, kernels.ARRIVAL, phase, things), kind="stable")
