"""m&m Paxos whose messages and memory are linear in the graph's edges. It extends the papers.

`mm_paxos` gives each memory n blocks, and every process relays the decision to all others. Here a memory holds a single
block, the state of a Paxos acceptor, which its users change by compare-and-swap. Only a leader announces the decision.
If it crashes halfway, the next leader either knows the decision and announces it, or runs a ballot and finds it.

Assumes: as `mm_paxos`, and compare-and-swap. Processes keep running after they decide.

Claims: the same tolerance as `mm_paxos`. One register per memory. With e edges, a phase takes n requests and at most
n + 2e responses, and each leader sends n - 1 announcements. The common case takes 4 delays, because a swap goes through
the NIC even on a process's own memory.

Invariants: G1 to G4 of `mm_paxos`.
"""

from __future__ import annotations

from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Record, Region, Value

from .disk_paxos import BLOCKS, Block
from .dissemination import Decision
from .mm_paxos import Answers, MMPaxos
from .paxos import Accept, Accepted, Prepare, Promise, Refused

EMPTY = Block(0, 0, None)


class MMPaxosLinear(MMPaxos):
    """One process of linear m&m Paxos."""

    name = "mm-paxos-linear"
    goes_on = True

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region(BLOCKS, registers=1, permission=everyone(n), of=Block)]

    async def propose(self, value: Value) -> None:
        await self.process.race(self.accept(), self.decide_and_announce(value))

    async def decide_and_announce(self, value: Value) -> None:
        """Decide, and announce the decision as soon as this process is the leader. Never return."""
        process = self.process
        await process.race(self.lead(value), self.learn())
        await process.elected()
        for other in range(process.n):
            if other != process.id:
                process.send(other, Decision(process.decision))
        await process.event()

    async def learn(self) -> None:
        """Decide what a leader announces."""
        _, decision = await self.process.receive(Decision)
        self.process.decide(decision.value)

    async def commit(self, ballot: int, value: Value) -> None:
        if await self.phase(Accept(ballot, value), Accepted) is not None:
            self.process.decide(value)

    async def speak_for(self, acceptor: int) -> None:
        process = self.process
        block = None
        answered = self.request
        while True:
            while self.request is answered:
                await self.asked.next()
            if acceptor != process.id:
                await process.sleep(self.patience)
            leader, request = answered = self.request
            block = await self.apply(request, acceptor, block)
            process.send(leader, self.answer(request, acceptor, [block]))

    async def apply(self, request: Prepare | Accept, acceptor: int, seen: Block | None) -> Block:
        """Apply a request to an acceptor's block, given its last known value. Return a value that answers the request.

        A swap fails only if another one has advanced the block, which each ballot does at most twice.
        """
        while True:
            old = seen or EMPTY
            if isinstance(request, Prepare):
                new = Block(request.ballot, old.bal, old.inp)
            else:
                new = Block(request.ballot, request.ballot, request.value)
            if old.mbal > request.ballot or old == new:
                return old
            found = await self.process.compare_and_swap(acceptor, BLOCKS, 0, seen, new)
            if found == seen:
                return new
            seen = found

    async def phase(self, request: Prepare | Accept, answer: type[Record]) -> list[Promise] | None:
        process = self.process
        process.broadcast(request)
        answers: Answers = {}
        # All responses for one acceptor are equivalent, so each is kept as if the memory's owner had sent it.
        while len(answers) < self.majority:
            _, reply = await process.receive(answer, Refused, lacking=lambda: self.lacking(answers))
            if reply.ballot != request.ballot:
                continue
            if isinstance(reply, Refused):
                self.highest_seen = max(self.highest_seen, reply.minimum_ballot)
                return None
            answers[reply.acceptor, reply.acceptor] = reply
        return list(answers.values())
