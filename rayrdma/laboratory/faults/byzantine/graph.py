"""Attacks on Byzantine agreement on a graph (`rayrdma.protocols.mm_robust_paxos`).

A *header* identifies a message by its origin, number and digest. A process keeps *copies* of the headers in each memory
that it can access, and *attests* those for which it finds no conflicting copy. The attacks of `transmission` apply too.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.graph import Graph
from rayrdma.model.regions import Record, Value
from rayrdma.model.signatures import Signed
from rayrdma.protocols.automaton import EVERYBODY, Input, Led
from rayrdma.protocols.broadcast import ATTEST, SENT, Sent, digest
from rayrdma.protocols.dissemination import Decision
from rayrdma.protocols.mm_broadcast import copy_of
from rayrdma.protocols.mm_robust_paxos import (
    ROTATIONS,
    Announced,
    Attested,
    Certificate,
    Header,
    MMRobustPaxos,
    max_message_bytes,
    max_messages,
    quorum_of,
)
from rayrdma.protocols.transmission import HistoryEvent, Transmission

from .generic import CONFLICTING_VALUE, INVALID_SIGNATURE, Distorting

FRAMED_NUMBERS = 3
"""How many of each origin's first messages `FramesOrigins` contradicts."""
LED_BYTES = 6
"""The smallest encoded size of a `Led` event."""


def unjustified_decision(number: int, padding: int = 0) -> Sent[Any]:
    """Return a message that announces a decision, with ``padding`` needless events in its history."""
    history: tuple[HistoryEvent, ...] = Input(CONFLICTING_VALUE), *[Led(0)] * padding
    return Sent(number, Transmission(EVERYBODY, Decision(CONFLICTING_VALUE), history))


def conflicting_header(origin: int, number: int) -> Header:
    """Return the header of a message that no correct process sends."""
    return Header(origin, number, digest(unjustified_decision(number)))


def split_into_sides(graph: Graph, processes: Sequence[int], size: int) -> tuple[set[int], set[int]]:
    """Return two sets of at least ``size`` processes without a common memory, or else two halves of all processes.

    The search is not exhaustive: the first set is a process with those that are nearest to it.
    """
    for start in processes:
        nearest = _by_distance(graph, start, processes)
        sharing = graph.represented(graph.represented(nearest[:size]))
        if len(others := set(processes) - sharing) >= size:
            return set(nearest[:size]), others
    nearest = _by_distance(graph, processes[0], processes) if processes else []
    return set(nearest[: len(nearest) // 2]), set(nearest[len(nearest) // 2 :])


def _by_distance(graph: Graph, start: int, processes: Sequence[int]) -> list[int]:
    order = [start]
    for member in order:  # this breadth-first search extends the list
        order += [other for other in graph.neighbours[member] if other not in order]
    return [process for process in dict.fromkeys((*order, *processes)) if process in processes]


class _Face(Facade):
    """One of the two executions of `TwoNeighbourhoods`. It uses only some memories, and addresses only one side."""

    def __init__(self, behaviour: Behaviour, side: set[int], memories: frozenset[int]) -> None:
        super().__init__(behaviour.process)
        self.reach = [memory for memory in self.reach if memory in memories]
        self._side = side
        self._members = behaviour.plan.members

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        # A colluder could not tell which of its executions a certificate is for. It gets each from that side instead.
        if to in self._side or (to in self._members and isinstance(message, Announced)):
            yield to, message
        if to == self.id and isinstance(message, Announced):
            self._deliver(self.id, message, self.current.depth)

    def hears(self, sender: int) -> bool:
        return sender in self._side


class TwoNeighbourhoods(Behaviour):
    """The attack that shows why the condition of `mm_broadcast` is necessary.

    The process runs two honest executions with different inputs. Each talks to one side of the correct processes, and
    shows its copies only in their memories. Colluders attest everything. If the sides have no common memory and are
    large enough, each gets its own certificates, and they decide different values.
    """

    name = "two-neighbourhoods"
    attacks = (MMRobustPaxos,)

    async def run(self, value: Value) -> None:
        graph = self.process.graph
        assert graph is not None
        correct = [other for other in range(graph.n) if other not in self.plan.members]
        self.plan.draw("sides").shuffle(correct)
        size = max(1, quorum_of(self.process) - len(self.plan.members))  # enough for a certificate
        first, second = split_into_sides(graph, correct, size)
        memories = graph.represented(first)
        self.act(_Face(self, first, memories), value)
        self.act(_Face(self, second, graph.represented(second) - memories), CONFLICTING_VALUE)
        await self.go_on(self.collude)

    def collude(self, sender: int, message: Record) -> None:
        process = self.process
        if isinstance(message, Announced):
            process.send(sender, Attested(process.sign(ATTEST, message.header.value)))
        elif isinstance(message, Attested) and sender in self.plan.members:
            for face in self.facades:
                face._deliver(sender, message, process.current.depth)


class SplitsCopies(Distorting):
    """A process that announces its messages honestly, but shows conflicting copies of them in half of the memories.

    Only some neighbourhoods attest those messages.
    """

    name = "splits-copies"
    attacks = (MMRobustPaxos,)

    def writes(self, memory: int, region: str, register: int, value: Any) -> tuple[Any, ...]:
        if memory not in self.plan.half(self.process.n, "memories"):
            return (value,)
        return (tuple(map(self.shown, value)),)

    def shown(self, copy: Signed[Header]) -> Signed[Header]:
        process = self.process
        if copy.signer != process.id:
            return copy
        return process.sign(SENT, conflicting_header(process.id, copy.value.number))


class FramesOrigins(Behaviour):
    """A process that shows conflicting copies of other origins' messages, so that its neighbourhoods attest none."""

    name = "frames-origins"
    attacks = (MMRobustPaxos,)
    leads = False

    async def run(self, value: Value) -> None:
        process = self.process
        forgeries: list[Signed[Header]] = []
        for origin in range(process.n):
            for number in range(1, FRAMED_NUMBERS + 1):
                own = process.sign(SENT, conflicting_header(origin, number))
                forgeries += own, msgspec.structs.replace(own, signer=origin)
        for memory in process.reach:
            process.write(memory, copy_of(process.id), 0, tuple(forgeries))
        await process.event()


class CertifiesToOne(Distorting):
    """A process that sends its certificates to only one other process."""

    name = "certifies-to-one"
    attacks = (MMRobustPaxos,)

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        if not isinstance(message, Certificate) or to == self.plan.draw("receiver").randrange(self.process.n):
            yield to, message


class ForgesAttestations(Distorting):
    """A process that sends a false certificate for each origin's first message.

    Its attestations are forged, are all its own, are too few, or are those of another message.
    """

    name = "forges-attestations"
    attacks = (MMRobustPaxos,)

    async def run(self, value: Value) -> None:
        process = self.process
        needed = quorum_of(process)
        for origin in range(process.n):
            own = process.sign(ATTEST, conflicting_header(origin, 1))
            forged = tuple(Signed(signer, ATTEST, own.value, INVALID_SIGNATURE) for signer in range(needed))
            attestations = self.rng.choice((forged, (own,) * needed, (own,)))
            process.broadcast(Certificate(origin, unjustified_decision(1), attestations))
        await super().run(value)

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        if isinstance(message, Certificate):
            yield to, msgspec.structs.replace(message, sent=unjustified_decision(message.sent.number))
        yield to, message


class _Deaf(Facade):
    def hears(self, sender: int) -> bool:
        return False


class Outbids(Behaviour):
    """A process that prepares the ballots of all its turns at once, up to the last, and completes none of them."""

    name = "outbids"
    attacks = (MMRobustPaxos,)

    async def run(self, value: Value) -> None:
        process = self.process
        self._facade = _Deaf(process)
        protocol = self.protocol(self._facade)
        assert isinstance(protocol, MMRobustPaxos)
        self._facade.start(protocol.transmitter.run(value))
        for turn in range(1, (ROTATIONS - 1) * process.n + process.id + 1):
            protocol.transmitter.lead(turn % process.n)
        await self.go_on(self.hear)

    def hear(self, sender: int, message: Record) -> None:
        if not isinstance(message, Certificate):
            self._facade._deliver(sender, message, self.process.current.depth)


class ExceedsLimits(Behaviour):
    """A process that gets a certificate for an oversized message, and floods one neighbour with announcements."""

    name = "exceeds-limits"
    attacks = (MMRobustPaxos,)

    async def run(self, value: Value) -> None:
        process = self.process
        oversized = unjustified_decision(1, padding=max_message_bytes(process.n) // LED_BYTES)
        header = Header(process.id, 1, digest(oversized))
        process.broadcast(Announced(process.sign(SENT, header)))
        for number in range(2, max_messages(process.n) + 2):
            announced = Announced(process.sign(SENT, conflicting_header(process.id, number)))
            process.send((process.id + 1) % process.n, announced)
        attestations = {process.id: process.sign(ATTEST, header)}
        while len(attestations) < quorum_of(process):
            sender, attested = await process.receive(Attested)
            if attested.header.value == header:
                attestations[sender] = attested.header
        process.broadcast(Certificate(process.id, oversized, tuple(attestations.values())))
        await process.event()


GRAPH_ATTACKS: tuple[type[Behaviour], ...] = (
    TwoNeighbourhoods,
    SplitsCopies,
    FramesOrigins,
    CertifiesToOne,
    ForgesAttestations,
    Outbids,
    ExceedsLimits,
)
