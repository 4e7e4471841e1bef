"""Ben-Or's randomised binary consensus over messages (PODC 1983), the basis of Hybrid Ben-Or (HBO).

Assumes: crash faults; n > 2f; reliable links; full asynchrony; no failure detector and no memory.

Claims: termination with probability 1, which is all that holds against an adversary. Each process tosses its own coin,
so the number of rounds can be exponential in n. If all inputs agree, it decides in 2 delays.

The code follows P18's presentation of HBO, of which this is the special case without shared memory. A process votes
only for itself, and waits until more than half of the processes are *represented* in the messages that it has received.

Invariants:
    H1  all votes sent on behalf of one process in one phase are equal.
    H2  all votes other than '?' in the second phase of a round are equal.
    H3  all decisions are equal, and are some process's input.
    H4  a process never receives two different votes for the same process and phase.
    H5  once v is decided in a round, every process starts the next round with v.
"""

from __future__ import annotations

import itertools
from typing import ClassVar

from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Value

from .dissemination import Decision, decide_and_tell, learn

UNSURE = 2
"""The paper's '?': the vote of a process that saw no majority for either value."""
Vote = int
"""0, 1 or `UNSURE`."""
Votes = tuple[tuple[int, Vote], ...]
"""The votes in one message: (process, vote) for each process that the sender represents."""
DECIDED_IN = "decided in round"
"""The trace label under which a process records the round in which it decided on its own, not from a `Decision`."""


class Report(Record, frozen=True):
    """The paper's <R, k, ...>: the estimates of the represented processes in the first phase of a round."""

    round: int
    votes: Votes


class Proposal(Record, frozen=True):
    """The paper's <P, k, ...>: the proposals of the represented processes (0, 1 or `UNSURE`) in the second phase."""

    round: int
    votes: Votes


Phase = type[Report] | type[Proposal]


class BenOr(Protocol):
    """One process of Ben-Or's algorithm."""

    name = "ben-or"
    messages: ClassVar[tuple[type[Record], ...]] = (Report, Proposal, Decision)
    needs_memories = False
    elects = False
    binary = True

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.early: dict[tuple[Phase, int], dict[int, Vote]] = {}  # votes received for later rounds

    async def propose(self, value: Value) -> None:
        await self.process.race(self.rounds(value), learn(self.process))

    async def rounds(self, estimate: Vote) -> None:
        """Run rounds of two phases each, until more than half of the processes propose the same value."""
        for round in itertools.count(1):
            self.rounds_taken = round
            reported = await self.exchange(Report, round, estimate)
            proposed = await self.exchange(Proposal, round, self.majority_of(reported, UNSURE))
            decision = self.majority_of(proposed, UNSURE)
            if decision != UNSURE:
                self.process.note(DECIDED_IN, round)
                decide_and_tell(self.process, decision)
                return
            # At most one value other than '?' was proposed, because it needed a majority in the first phase (H2).
            estimate = next((vote for vote in proposed.values() if vote != UNSURE), UNSURE)
            if estimate == UNSURE:
                estimate = self.coin(round)

    async def exchange(self, phase: Phase, round: int, vote: Vote) -> dict[int, Vote]:
        """Broadcast the votes of the processes that this one represents, and return the votes of a majority."""
        self.process.broadcast(phase(round, await self.speak(phase, round, vote)))
        return await self.hear(phase, round)

    async def speak(self, phase: Phase, round: int, vote: Vote) -> Votes:
        """Return the votes that this process broadcasts in a phase. In plain Ben-Or, that is only its own."""
        return ((self.process.id, vote),)

    async def hear(self, phase: Phase, round: int) -> dict[int, Vote]:
        """Collect and return the votes of more than n/2 *processes*. One message may carry several votes."""
        process = self.process
        represented = self.early.pop((phase, round), {})
        while not self.enough(len(represented)):
            _, message = await process.receive(
                phase, lacking=lambda: f"represented {len(represented)} of {process.n}, needs > {process.n // 2}"
            )
            if message.round == round:
                represented.update(message.votes)
            elif message.round > round:
                self.early.setdefault((phase, message.round), {}).update(message.votes)
        return represented

    def enough(self, count: int) -> bool:
        """Return whether ``count`` is more than half of the processes, so that any two such sets intersect."""
        return 2 * count > self.process.n

    def majority_of(self, votes: dict[int, Vote], otherwise: Vote) -> Vote:
        """Return 0 or 1 if more than half of *all* processes voted for it; return ``otherwise`` if neither has that."""
        return next((v for v in (0, 1) if self.enough(list(votes.values()).count(v))), otherwise)

    def coin(self, round: int) -> Vote:
        """Toss a fair coin that is private to this process."""
        return self.process.rng.randrange(2)
