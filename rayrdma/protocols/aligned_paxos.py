"""Aligned Paxos (P19, section 5.2): processes and memories are equivalent *agents* of one Paxos.

Assumes: crash faults; n + m >= 2 f + 1, where f counts the crashes of processes and memories together; at least one
correct process; reliable links; Omega for termination; dynamic permissions as in Protected Memory Paxos.

Claims: agreement with any minority of the n + m agents crashed. The first decision takes 2 delays (one round trip) in
the common case, and 8 after a leader change whose majority includes a memory. Protected Memory Paxos needs a majority
of the memories and no other process, while Aligned Paxos needs a majority of all agents, so each tolerates some
failures that the other does not.

Each step has two versions: that of Paxos for a process, and that of Protected Memory Paxos for a memory. Both share the
proposal numbers, the value to adopt and the majority.

Invariants:
    Each memory keeps M1 (one writer), M2 (the minimum proposal never decreases) and M6 (an acknowledged
    write means an unchanged permission) of Protected Memory Paxos. Each process keeps A3 of Paxos (the
    minimum ballot never decreases). Across both kinds of agent:
    L1  a proposal number belongs to one process and carries one value.
    L2  an agent accepts no number below its promise. A memory's promise is an announcement written to it.
    L3  any two sets of agents that a leader heard from before it proposed or decided have an agent in common.
    L4  once a majority of the agents has accepted (b, v), every proposal with a number above b carries v.
    L5  all decisions are the same proposed value, which a majority of the agents accepted under one number.
    L6  common case: a decision after 2 delays, with one write per memory, no read and no permission change.
"""

from __future__ import annotations

from typing import TypeVar

from rayrdma.model.outcomes import NAK
from rayrdma.model.permissions import exclusive_writer
from rayrdma.model.process import Process
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Region, Value
from rayrdma.model.tasks import Event, Nursery

from .dissemination import decide_and_tell
from .paxos import Accept, Accepted, PaxosTwoPhase, Prepare, Promise, Refused
from .protected_memory_paxos import FIRST_LEADER, FIRST_PROPOSAL, SLOTS, ProtectedMemoryPaxos, Slot

Answer = TypeVar("Answer", Promise, Accepted)


class AlignedAttempt:
    """The state of one attempt by a leader: its proposal number, and the value that it will propose."""

    __slots__ = ("accepted", "announcement", "majority", "number", "nursery", "promises", "proposal", "value")

    def __init__(self, process: Process, nursery: Nursery, announcement: Slot, majority: int, value: Value) -> None:
        self.nursery = nursery
        self.announcement = announcement
        self.number = announcement.minimum_proposal
        self.majority = majority
        self.value = value
        self.accepted = 0  # the proposal number under which `value` was accepted; 0 for the leader's input
        self.promises = 0
        self.proposal: Event[Value] = process.event()
        if self.number == FIRST_PROPOSAL:  # nothing can have been accepted below the lowest number
            self.proposal.set(value)

    def promised(self, accepted: int, value: Value) -> None:
        """Record one agent's promise (the paper's analyze1), adopting the value accepted with the highest number.

        The proposal is fixed once a majority has promised. Later promises do not affect it, because any majority
        reveals a value that was already chosen.
        """
        if accepted > self.accepted:
            self.accepted, self.value = accepted, value
        self.promises += 1
        if self.promises == self.majority:
            self.proposal.set(self.value)


class AlignedPaxos(PaxosTwoPhase):
    """One process of Aligned Paxos. It is a proposer, and also an agent that acts as a Paxos acceptor."""

    name = "aligned-paxos"
    needs_memories = True

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.agents = process.n + len(process.memories)
        self.majority = majority(self.agents)
        # The number and value of this proposer's last phase 2. A new announcement repeats them, and raises only the
        # minimum proposal.
        self.proposed = 0
        self.proposed_value: Value = None

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return Protected Memory Paxos's region: one slot per process, with process 0 as the first writer."""
        return ProtectedMemoryPaxos.regions(n)

    async def lead(self, value: Value) -> None:
        """Make attempts whenever Omega reports this process as the leader, until one of them decides."""
        process = self.process
        while not process.decided:
            await process.elected()
            await self.attempt(value)

    async def attempt(self, value: Value) -> None:
        """Run both phases at all agents in parallel, until a majority has accepted or one agent rejects the attempt."""
        process = self.process
        # Build the announcement once for all memories. If a slow memory got a newer one, this attempt's own phase 2
        # would look like another leader's there.
        announcement = Slot(self.next_ballot(), self.proposed, self.proposed_value)
        with process.nursery() as nursery:
            attempt = AlignedAttempt(process, nursery, announcement, self.majority, value)
            for memory in process.memories:
                nursery.start(self.at_memory(memory, attempt))
            for agent in range(process.n):
                nursery.start(self.at_process(agent, attempt))
            accepted = await nursery.first(self.majority, self.lacking)
        # Leaving the nursery fenced all tasks of this attempt, so none of them can act late.
        if accepted is not None:
            decide_and_tell(process, attempt.proposal.value)

    def next_ballot(self) -> int:
        """Return the next ballot as in Paxos, except that process 0's first attempt uses the lowest number."""
        if self.process.id != FIRST_LEADER or self.highest_seen > 0:
            return super().next_ballot()
        self.highest_seen = FIRST_PROPOSAL
        return FIRST_PROPOSAL

    async def at_memory(self, memory: int, attempt: AlignedAttempt) -> None:
        """Run both phases at one memory, as in Protected Memory Paxos. Phase 2 must follow *this* memory's phase 1."""
        process = self.process
        if attempt.number != FIRST_PROPOSAL:
            # communicate1: take the permission and announce. Stop on NAK: lower numbers could not see this one.
            await process.change_permission(memory, SLOTS, exclusive_writer(process.id, process.n))
            if await process.write(memory, SLOTS, process.id, attempt.announcement) is NAK:
                return attempt.nursery.cancel()
            # hearBack1: an older leader's acknowledged write preceded the permission change, so this read sees it.
            slots = await process.read_region(memory, SLOTS)
            if slots is NAK:
                return attempt.nursery.cancel()
            found = [slot for slot in slots if slot is not None]
            self.highest_seen = max([self.highest_seen, *(slot.minimum_proposal for slot in found)])
            if self.highest_seen > attempt.number:
                return attempt.nursery.cancel()
            best = max(found, key=lambda slot: slot.accepted_proposal, default=attempt.announcement)
            attempt.promised(best.accepted_proposal, best.value)
        # communicate2: an ACK proves that no other process has taken over this memory since phase 1.
        slot = Slot(attempt.number, attempt.number, await self.proposal(attempt))
        if await process.write(memory, SLOTS, process.id, slot) is NAK:
            return attempt.nursery.cancel()

    async def at_process(self, agent: int, attempt: AlignedAttempt) -> None:
        """Run both phases at the process ``agent``, as in Paxos. The leader also runs them at itself."""
        process = self.process
        if attempt.number != FIRST_PROPOSAL:
            process.send(agent, Prepare(attempt.number))
            promise = await self.hear_back(agent, attempt, Promise)
            if promise is None:
                return attempt.nursery.cancel()
            attempt.promised(promise.accepted_ballot, promise.accepted_value)
        process.send(agent, Accept(attempt.number, await self.proposal(attempt)))
        if await self.hear_back(agent, attempt, Accepted) is None:
            return attempt.nursery.cancel()

    async def proposal(self, attempt: AlignedAttempt) -> Value:
        """Wait until a majority has promised, then remember and return the value for phase 2."""
        value = await attempt.proposal
        self.proposed, self.proposed_value = attempt.number, value
        return value

    async def hear_back(self, agent: int, attempt: AlignedAttempt, answer: type[Answer]) -> Answer | None:
        """Wait for the response of process ``agent`` to *this attempt*. Return None if it rejected the attempt."""
        while True:
            _, reply = await self.process.receive(answer, Refused, sender=agent)
            if reply.ballot != attempt.number:
                continue  # ignore a late response to an earlier attempt
            if isinstance(reply, Refused):
                self.highest_seen = max(self.highest_seen, reply.minimum_ballot)
                return None
            assert isinstance(reply, answer)
            return reply

    def lacking(self) -> str:
        """Describe how many agents are needed and how many are alive, to explain a blocked run."""
        process = self.process
        alive = process.processes_alive() + sum(map(process.memory_answers, process.memories))
        return f"needs {self.majority} of {self.agents} agents, {alive} alive"
