"""Hybrid Ben-Or (HBO): randomised binary consensus on a sparse shared-memory graph (P18, section 4).

Every process also votes on behalf of its neighbours. For each process q, round and phase, q's memory holds a wait-free
consensus object that only q and its neighbours use. They agree through it on q's vote, so the surviving processes
*represent* every process whose memory one of them can access.

Assumes: crash faults; a shared-memory graph; the memory of a crashed process stays accessible; reliable links; no
failure detector. Any n - f processes and their neighbours must be more than half of all processes. In a graph with
vertex expansion h, this holds for f < (1 - 1/(2(1+h))) n and often for larger f (`rayrdma topology` finds the largest).

Claims: termination with probability 1. If all inputs agree, it decides in 6 delays, because each of the two phases
takes a compare-and-swap and a message.

Invariants: H1 to H5 of `ben_or`. The consensus objects ensure H1: all votes sent on behalf of one process in one phase
are equal.
"""

from __future__ import annotations

from typing import ClassVar

from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Region
from rayrdma.model.tasks import Shortfall

from .ben_or import BenOr, Phase, Report, Vote, Votes

OBJECTS = "objects"


class HybridBenOr(BenOr):
    """One process of HBO. Each consensus object is one word, and the first vote swapped into it wins.

    Attributes:
        last_round: the number of rounds for which a memory has consensus objects, which are never reused. A process
            that gets past this round can only wait for another process's decision.
    """

    name = "hybrid-ben-or"
    needs_memories = True
    needs_graph = True
    last_round: ClassVar[int] = 512

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region(OBJECTS, registers=2 * cls.last_round, permission=everyone(n), of=Vote, register_bytes=8)]

    async def speak(self, phase: Phase, round: int, vote: Vote) -> Votes:
        """Return the vote of every process whose memory this one can access, as agreed in that memory's object."""
        process = self.process
        if round > self.last_round:
            lack = Shortfall(f"needs objects for more than {self.last_round} rounds", is_limit=True)
            await process.receive(lacking=lambda: lack)
        with process.nursery() as nursery:
            agreed = [(owner, nursery.start(self.agree(owner, phase, round, vote))) for owner in process.reach]
            await nursery.first(len(agreed))
        return tuple((owner, task.value) for owner, task in agreed)

    async def agree(self, owner: int, phase: Phase, round: int, vote: Vote) -> Vote:
        """Propose ``vote`` to the consensus object in the memory of ``owner``, and return the winning vote.

        This is the paper's RVals[q, k].propose(vote) or PVals[q, k].propose(vote), with q = ``owner``. It takes one
        round trip, regardless of which processes have crashed.
        """
        first: Vote | None = await self.process.compare_and_swap(owner, OBJECTS, object_index(phase, round), None, vote)
        return vote if first is None else first


class HybridBenOrCommonCoin(HybridBenOr):
    """HBO with a pre-shared coin that gives all processes the same toss. This extension is in neither paper.

    The expected number of rounds is two for any n, whereas private coins may need a number that is exponential in n.
    """

    name = "hybrid-ben-or-common-coin"

    def coin(self, round: int) -> Vote:
        return self.process.common_coin(round)


def object_index(phase: Phase, round: int) -> int:
    """Return the index of the consensus object for a round and phase, which is the same in every memory."""
    return 2 * (round - 1) + (phase is not Report)
