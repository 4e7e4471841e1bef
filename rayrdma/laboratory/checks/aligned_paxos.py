"""Checks of Aligned Paxos, based on the messages and memory operations in a trace.

This module checks L1 to L6 of `rayrdma.protocols.aligned_paxos`. An *agent* is a process or a memory, and all n + m
agents are acceptors. A *number* is a proposal number, or ballot. A memory accepts number b by acknowledging the write
of (b, b, value), and a process by sending `Accepted`.

The invariants of Paxos that concern only processes, and those of Protected Memory Paxos that concern only memories, are
checked as well.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from operator import itemgetter
from typing import NamedTuple

from rayrdma.model.operations import READ_REGION
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Record
from rayrdma.model.trace import Delivered, Issued, Responded, TookEffect
from rayrdma.protocols.dissemination import Decision
from rayrdma.protocols.paxos import Accepted, Promise
from rayrdma.protocols.protected_memory_paxos import FIRST_PROPOSAL

from . import paxos
from .observation import Check, Observation, Violation, cached_per_observation, events
from .paxos import BallotUse, Chosen, a3_acceptors_keep_promises, decisions, sent
from .protected_memory_paxos import (
    acks,
    is_proposal,
    m1_single_writer,
    m2_proposals_never_decrease,
    m6_permission_kept_since_taken,
    one_round_trip,
    uses,
    writes,
)


class AgentResponse(NamedTuple):
    """An agent's promise or acceptance of a ballot, with the trace position at which the proposer received it."""

    position: int
    kind: type[Record]
    number: int
    agent: str


class RespondingAgents(NamedTuple):
    """The agents ("p0", "m0") that had responded to ballot ``number`` when ``process`` proposed or decided."""

    process: int
    number: int
    agents: frozenset[str]

    def __str__(self) -> str:
        return f"{{{', '.join(sorted(self.agents))}}} for number {self.number}"


def l1_one_value_a_number(observation: Observation) -> Violation | None:
    """Check L1: each ballot belongs to one process and carries one value, in messages and writes alike."""
    return paxos.one_value_a_ballot("L1", _uses(observation))


def l2_memories_keep_promises(observation: Observation) -> Violation | None:
    """Check L2: a memory never accepts a ballot below one that was announced on it.

    A3 of Paxos is the corresponding invariant for processes.
    """
    promised: dict[int, int] = {}
    for _, event, slot in writes(observation, TookEffect):
        if event.response is ACK:
            before = promised.get(event.memory, 0)
            if is_proposal(slot) and slot.accepted_proposal < before:
                return Violation(
                    "L2", f"m{event.memory}, where {before} was announced, accepted {slot!r} of p{event.process}"
                )
            promised[event.memory] = max(before, slot.minimum_proposal)
    return None


def l3_quorums_meet(observation: Observation) -> Violation | None:
    """Check L3: any two sets of agents that proposers relied on as quorums intersect, and each is a majority."""
    heard = list(_quorums(observation))
    need, agents = majority(observation.n + observation.memories), observation.n + observation.memories
    for one, other in itertools.combinations(heard, 2):
        if not one.agents & other.agents:
            return Violation("L3", f"p{one.process} relied on {one}, p{other.process} on {other}")
    for quorum in heard:
        if len(quorum.agents) < need:
            return Violation("L3", f"p{quorum.process} relied on {quorum}, not a majority of {agents} agents")
    return None


def l4_chosen_value_stays(observation: Observation) -> Violation | None:
    """Check L4: once a majority of the agents accepted value v in ballot b, every higher ballot proposes v."""
    return paxos.chosen_value_stays("L4", _uses(observation), _choices(observation))


def l5_decisions_were_chosen(observation: Observation) -> Violation | None:
    """Check L5: a majority of the agents had accepted each decided value in a single ballot.

    Agreement and validity are left to the checks in `outcome`.
    """
    return paxos.decisions_were_chosen("L5", _choices(observation), decisions(observation))


def l6_one_round_trip(observation: Observation) -> Violation | None:
    """Check L6: in the common case, the first decision takes 2 delays and each memory sees only one write."""
    return one_round_trip(observation, "L6")


@cached_per_observation
def _uses(observation: Observation) -> list[BallotUse]:
    """Return every use of a ballot in a sent message or an issued write, in trace order."""
    return sorted((*paxos.proposed(observation), *uses(observation, Issued)), key=itemgetter(0))


@cached_per_observation
def _choices(observation: Observation) -> list[Chosen]:
    by_processes = (
        vote._replace(acceptor=f"p{vote.acceptor}")
        for vote in paxos.accepted(sent(observation), paxos.proposed(observation))
    )
    accepted = sorted((*by_processes, *acks(observation)), key=itemgetter(0))
    return list(paxos.choices(accepted, majority(observation.n + observation.memories)))


def _agent_responses(observation: Observation) -> Iterator[AgentResponse]:
    """Yield the promises and acceptances that proposers received.

    A memory sends no messages. Instead, a proposer *announces* a ballot by writing it to its own slot (register) on the
    memory, and then reads all slots. If the write was acknowledged, the response to that read is the memory's promise.
    """
    slots = {(event.process, event.number): slot for _, event, slot in writes(observation, Issued)}
    reads = {
        (event.process, event.number) for _, event in events(observation, Issued) if event.operation is READ_REGION
    }
    announced: dict[tuple[int, int], int] = {}  # (process, memory) -> the last ballot announced there
    for position, delivery in events(observation, Delivered):
        if isinstance(delivery.message, Promise | Accepted):
            yield AgentResponse(position, type(delivery.message), delivery.message.ballot, f"p{delivery.sender}")
    for position, event in events(observation, Responded):
        if event.response is NAK:
            continue
        here, operation, memory = (event.process, event.memory), (event.process, event.number), f"m{event.memory}"
        slot = slots.get(operation)
        if slot is not None and is_proposal(slot):
            yield AgentResponse(position, Accepted, slot.accepted_proposal, memory)
        elif slot is not None:
            announced[here] = slot.minimum_proposal
        elif operation in reads and here in announced:
            yield AgentResponse(position, Promise, announced[here], memory)


def _quorums(observation: Observation) -> Iterator[RespondingAgents]:
    """Yield the agents that a proposer had heard from when it first proposed in a ballot, and when it decided."""
    answers = list(_agent_responses(observation))

    def heard(process: int, number: int, kind: type[Record], until: int) -> RespondingAgents:
        agents = (a.agent for a in answers if a.position < until and a.kind is kind and a.number == number)
        return RespondingAgents(process, number, frozenset(agents))

    began: dict[tuple[int, int], int] = {}  # (process, ballot) -> trace position of the first proposal
    for position, process, number, proposed, _ in _uses(observation):
        if number == proposed and (process, number) not in began:
            began[process, number] = position
            if number != FIRST_PROPOSAL:  # the lowest ballot needs no promises
                yield heard(process, number, Promise, position)
    learned = [
        (position, event.process)
        for position, event in events(observation, Delivered)
        if type(event.message) is Decision
    ]
    for position, process, _ in decisions(observation):
        if not any(before < position and other == process for before, other in learned):
            own = (number for (other, number), since in began.items() if other == process and since < position)
            yield heard(process, max(own, default=0), Accepted, position)


ALIGNED_PAXOS: tuple[Check, ...] = (
    m1_single_writer,
    m2_proposals_never_decrease,
    a3_acceptors_keep_promises,
    l1_one_value_a_number,
    l2_memories_keep_promises,
    l3_quorums_meet,
    l4_chosen_value_stays,
    l5_decisions_were_chosen,
    m6_permission_kept_since_taken,
    l6_one_round_trip,
)
