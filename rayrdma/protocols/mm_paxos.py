"""m&m Paxos: consensus in one round trip on a sparse shared-memory graph. It extends the papers.

This is Paxos (`paxos`) with memories as the acceptors (P18): acceptor q is the memory of process q. A process that
receives a leader's request responds for every acceptor that it can access, including those whose owner has crashed.
Several processes may respond for one acceptor, so each memory is used like a disk in Disk Paxos (`disk_paxos`): a
process writes its own block there, and then reads all blocks.

Assumes: crash faults; a shared-memory graph; the memory of a crashed process stays accessible; reliable links; Omega
for termination.

Claims: 2 delays in the common case, because a process accesses its own memory with no delay, and 4
delays after a leader change. While more than half of the processes are alive, no process accesses another's memory. It
tolerates the same crashes as Hybrid Ben-Or (`rayrdma topology`): the survivors and their neighbours must be more than
half of all processes. `MMPaxosOptimal` tolerates as many crashes as the graph allows. The first decision takes 2n
messages, but relaying it takes n (n - 1), and each memory has n blocks. `mm_paxos_linear` avoids both squares.

Why it agrees: suppose that more than half of the memories accepted (b, v), and more than half promised a higher ballot
b'. Some memory did both. There, a process wrote (b, v) and *then* read no promise above b, so the promise b' was
written later. The process that wrote the promise *then* read the blocks, and found (b, v) or a later ballot that
carries v.

Invariants:
    G1  each ballot has one leader and one value (A1 of `paxos`).
    G2  once more than half of the memories have accepted (b, v), every proposal above b carries v.
    G3  a block's promised ballot never decreases, and accepted ballot <= promised ballot (D1 of `disk_paxos`).
    G4  a decided value was accepted by more than half of all memories in one ballot.
    D5  in every phase, a process reads a memory only after it has written to it (as in `disk_paxos`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import ClassVar

from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Record, Region
from rayrdma.model.tasks import Shortfall

from .disk_paxos import BLOCKS, Block
from .dissemination import Decision
from .paxos import Accept, Accepted, Paxos, Prepare, Promise, Refused


class Promised(Promise, frozen=True):
    """Phase 1b: a promise sent on behalf of the memory ``acceptor``."""

    acceptor: int


class AcceptedBy(Accepted, frozen=True):
    """Phase 2b: an acceptance sent on behalf of the memory ``acceptor``."""

    acceptor: int


MAX_LISTED_MEMORIES = 8
"""The maximum number of memories that the explanation of a blocked run lists."""
Answers = dict[tuple[int, int], Promised]
"""The responses to one request, keyed by (responding process, acceptor)."""


class MMPaxos(Paxos):
    """One process of m&m Paxos. Its leader and learner roles are those of Paxos.

    Attributes:
        patience: how long a process waits before it responds for a neighbour's memory, in delays (milliseconds in a
            live run). The neighbour usually responds first, which saves the remote operations.
    """

    name = "mm-paxos"
    messages = (Prepare, Promised, Accept, AcceptedBy, Refused, Decision)
    needs_memories = True
    needs_graph = True
    steps_locally = True
    patience: ClassVar[float] = 4

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region(BLOCKS, registers=n, permission=everyone(n), of=Block)]

    async def accept(self) -> None:
        """Respond for every accessible acceptor, until this process has decided and announced the decision."""
        process = self.process
        self.request: tuple[int, Prepare | Accept] = process.id, Prepare(0)
        self.asked = process.signal()
        with process.nursery() as nursery:
            for acceptor in process.reach:
                nursery.start(self.speak_for(acceptor))
            while True:
                sender, request = await process.receive(Prepare, Accept)
                leader, newest = self.request
                if request.ballot < newest.ballot:
                    process.send(sender, Refused(request.ballot, newest.ballot))
                    continue
                if request.ballot == newest.ballot and isinstance(request, Prepare):
                    continue  # a reordered Prepare must not replace the Accept of the same ballot
                if 0 < newest.ballot < request.ballot:  # the older request may never be served, so reject it
                    process.send(leader, Refused(newest.ballot, request.ballot))
                self.request = sender, request
                self.asked.happens()

    async def speak_for(self, acceptor: int) -> None:
        """Serve the newest request on behalf of one acceptor, in a loop. Requests that were superseded are skipped."""
        process = self.process
        block = Block(0, 0, None)
        answered = self.request
        while True:
            while self.request is answered:
                await self.asked.next()
            if self.patience and acceptor != process.id:
                await process.sleep(self.patience)
            leader, request = answered = self.request
            if isinstance(request, Prepare):
                block = Block(request.ballot, block.bal, block.inp)
            else:
                block = Block(request.ballot, request.ballot, request.value)
            await process.write(acceptor, BLOCKS, process.id, block)
            process.send(leader, self.answer(request, acceptor, await process.read_region(acceptor, BLOCKS)))

    def answer(self, request: Prepare | Accept, acceptor: int, found: Sequence[Block | None]) -> Record:
        """Return the response to ``request`` on behalf of an acceptor, given the blocks read from that memory."""
        # The list is empty only if a Byzantine process erased the blocks.
        blocks = [block for block in found if block is not None] or [Block(0, 0, None)]
        highest = max(block.mbal for block in blocks)
        if highest > request.ballot:
            return Refused(request.ballot, highest)
        if isinstance(request, Prepare):
            latest = max(blocks, key=lambda block: block.bal)
            return Promised(request.ballot, latest.bal, latest.inp, acceptor)
        return AcceptedBy(request.ballot, acceptor)

    async def phase(self, request: Prepare | Accept, answer: type[Record]) -> list[Promise] | None:
        """Broadcast a request. Return responses to *this ballot* for enough acceptors, or None if one rejects it."""
        process = self.process
        process.broadcast(request)
        answers: Answers = {}
        while not self.enough(answers):
            sender, reply = await process.receive(answer, Refused, lacking=lambda: self.lacking(answers))
            if reply.ballot != request.ballot:
                continue  # ignore a late response to an earlier ballot
            if isinstance(reply, Refused):
                self.highest_seen = max(self.highest_seen, reply.minimum_ballot)
                return None
            answers[sender, reply.acceptor] = reply
        return list(answers.values())

    def enough(self, answers: Answers) -> bool:
        """Return whether the responses cover more than half of the acceptors, so that any two such sets intersect."""
        return len({acceptor for _, acceptor in answers}) >= self.majority

    def lacking(self, answers: Answers) -> str:
        n = self.process.n
        missing = sorted(set(range(n)) - {acceptor for _, acceptor in answers})
        named = " ".join(f"m{acceptor}" for acceptor in missing[:MAX_LISTED_MEMORIES]) + (
            " ..." if len(missing) > MAX_LISTED_MEMORIES else ""
        )
        brief = f"represented {n - len(missing)} of {n}, needs > {n // 2}"
        return Shortfall(f"{brief}; nobody answers for {named}", brief)


class MMPaxosOptimal(MMPaxos):
    """A variant of m&m Paxos that waits for n - f processes to respond for every acceptor that they can access.

    If f crashes cannot partition the system (P18's SM-cut), any two such sets of processes share a memory. No algorithm
    tolerates more crashes (Attiya, Kumari and Schiller, OPODIS 2020). A decision takes 6 delays, because neighbours'
    memories are also written and read.
    """

    name = "mm-paxos-optimal"
    needs_resilience = True
    patience = 0

    def enough(self, answers: Answers) -> bool:
        return len(self.whole(answers)) >= self.needed()

    def needed(self) -> int:
        graph = self.process.graph
        assert graph is not None
        assert graph.resilience is not None
        return graph.n - graph.resilience

    def whole(self, answers: Answers) -> list[int]:
        """Return the processes that have responded for every acceptor that they can access."""
        graph = self.process.graph
        assert graph is not None
        spoken = Counter(speaker for speaker, _ in answers)
        return [speaker for speaker, acceptors in spoken.items() if acceptors == len(graph.closed(speaker))]

    def lacking(self, answers: Answers) -> str:
        return f"{len(self.whole(answers))} processes responded for all of their memories, needs {self.needed()}"
