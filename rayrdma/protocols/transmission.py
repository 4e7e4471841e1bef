"""T-send and T-receive, which accept only messages that a correct process could have sent (P19, section 4.1).

Clement, Junqueira, Kate and Rodrigues (PODC'12) show that non-equivocation and transferable authentication make a
crash-tolerant protocol Byzantine-tolerant. Every message is broadcast with its sender's *history*: the events since the
sender's previous message, with received messages identified by number. A receiver replays that history on its own copy
of the protocol, and compares the output with the message. A Byzantine process can then only stop, be slow, or pretend
not to have received a message, which looks like a crash.

A claim to have received a message is also verified. The broadcast (`Certified`) certifies one message per number, and
the receiver waits until it has delivered and verified that message itself before it replays the claim. If the message
never arrives, nothing more is accepted from the process that claimed it.
"""

from __future__ import annotations

import typing
from collections import deque
from collections.abc import Callable
from functools import reduce
from operator import or_
from typing import Any, ClassVar, Generic, TypeVar

from rayrdma.model.errors import ProtocolError
from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE, Record, Value

from .automaton import EVERYBODY, Automaton, Elapsed, Input, Led, Received
from .broadcast import Certified
from .sizes import fits

B = TypeVar("B")
I = TypeVar("I")  # noqa: E741 - the type of an input
HistoryEvent = Input[Any] | Received | Led | Elapsed


class Transmission(Record, Generic[B, I], frozen=True):
    """A message for one process or for all, with the events that its sender saw since its previous message."""

    to: int
    body: B
    history: tuple[Input[I] | Received | Led | Elapsed, ...]


def transmission_of(protocol: type[Protocol], input: Any) -> Any:
    """Return the `Transmission` type for processes that run ``protocol`` with inputs of type ``input``."""
    transmission: Any = Transmission
    return transmission[reduce(or_, protocol.messages), input]


class Links(typing.Protocol):
    """One process's endpoint of a broadcast with the interface and the invariants I1 to I5 of `Certified`."""

    def __init__(self, process: Process, deliver: Callable[[int, int, Any], None]) -> None: ...

    def broadcast(self, content: Any) -> None:
        """Broadcast ``content`` as this process's next message."""

    async def serve(self) -> None:
        """Deliver messages forever."""


class Peer:
    """The verifier of one process's messages, which replays that process's history on a local automaton.

    Attributes:
        waiting: the process's delivered messages that are not verified yet.
        right: the process's verified messages in order, with message k at index k - 1.
        faulty: whether the process sent something that no correct process would send. It then counts as crashed.
    """

    def __init__(
        self,
        process: Process,
        id: int,
        protocol: type[Protocol],
        peers: list[Peer],
        acceptable: Callable[[Any], bool] = fits,
    ) -> None:
        self.id = id
        self.waiting: deque[Transmission[Any, Any]] = deque()
        self.right: list[Transmission[Any, Any]] = []
        self.faulty = False
        self._automaton = Automaton(process, id, protocol)
        # The number of the last message from each sender. With a list, a run would take n³ words before it starts.
        self._consumed: dict[int, int] = {}
        self._peers = peers
        self._acceptable = acceptable

    def followable(self, transmission: Transmission[Any, Any]) -> bool:
        """Return whether a transmission can be verified now.

        Each message that its history claims to have received must already be verified, or come from a faulty sender.
        """
        for event in transmission.history:
            if isinstance(event, Received) and 0 <= event.sender < len(self._peers):
                sender = self._peers[event.sender]
                if not sender.faulty and len(sender.right) < event.number:
                    return False
        return True

    def follows(self, transmission: Transmission[Any, Any]) -> bool:
        """Replay a transmission's history, and return whether a correct process would have sent this message next."""
        outbox = self._automaton.outbox
        try:
            for event in transmission.history:
                # A correct process sends all of its pending messages before it handles another event.
                if outbox or not self._replay_event(event):
                    return False
        except ProtocolError:
            return False
        if not outbox:
            return False
        to, body = outbox.popleft()
        return to == transmission.to and ENCODE(body) == ENCODE(transmission.body)

    def _replay_event(self, event: HistoryEvent) -> bool:
        """Replay one event of the peer's history. Return False if a correct process could not have seen that event."""
        automaton = self._automaton
        if isinstance(event, Input):
            if automaton.started or not self._acceptable(event.value):
                return False
            automaton.propose(event.value)
            return True
        if not automaton.started:
            return False
        if isinstance(event, Received):
            return self._replay_receive(event)
        if isinstance(event, Led):
            automaton.follow(event.leader)
            return True
        if not 0 <= event.timer < len(automaton.timers) or automaton.timers[event.timer].done:
            return False
        automaton.elapse(event.timer)
        return True

    def _replay_receive(self, event: Received) -> bool:
        if not (0 <= event.sender < len(self._peers) and event.number > self._consumed.get(event.sender, 0)):
            return False  # the sender does not exist, or the message is a duplicate or out of order
        right = self._peers[event.sender].right
        if event.number > len(right):
            return False  # the sender has no verified message with that number
        transmission = right[event.number - 1]
        if transmission.to not in (EVERYBODY, self.id):
            return False
        self._consumed[event.sender] = event.number
        self._automaton.take(event.sender, transmission.body)
        return True


class Transmitter:
    """The runner of a crash-tolerant protocol. It verifies every message, to reduce Byzantine faults to crashes.

    Args:
        protocol: the protocol to run. It may use only messages, timers and Omega.
        on_decide: called with the value that the protocol decides.
        acceptable: returns whether a value may be proposed. A process that proposes any other value is marked faulty.

    Attributes:
        broadcast: the class of the non-equivocating broadcast that carries the messages.
        follower: the class that verifies each process's messages.
        decided: whether the protocol has decided at this process.
    """

    broadcast: ClassVar[type[Links]] = Certified
    follower: ClassVar[type[Peer]] = Peer

    def __init__(
        self,
        process: Process,
        protocol: type[Protocol],
        on_decide: Callable[[Value], None],
        acceptable: Callable[[Any], bool] = fits,
    ) -> None:
        self.process = process
        self.links = self.broadcast(process, self._on_delivery)
        self.own = Automaton(process, process.id, protocol)
        self.peers: list[Peer] = []
        self.peers.extend(self.follower(process, id, protocol, self.peers, acceptable) for id in range(process.n))
        self.decided = False
        self._on_decide = on_decide
        self._history: list[HistoryEvent] = []
        self._timers: Any = None

    async def run(self, value: Any) -> None:
        """Propose ``value``, and keep serving the other processes forever."""
        with self.process.nursery() as self._timers:
            self.own.propose(value)
            self._record_event(Input(value))
            await self.links.serve()

    def lead(self, leader: int) -> None:
        self.own.follow(leader)
        self._record_event(Led(leader))

    def _record_event(self, event: HistoryEvent) -> None:
        """Append an event to the history, and act on the protocol's reaction: its messages, timers and decision."""
        self._history.append(event)
        while self.own.outbox:
            to, body = self.own.outbox.popleft()
            self.links.broadcast(Transmission(to, body, tuple(self._history)))
            self._history.clear()
        while self.own.set_timers:
            self._timers.start(self._elapse(*self.own.set_timers.popleft()))
        if self.own.decided and not self.decided:
            self.decided = True
            self._on_decide(self.own.decision)

    async def _elapse(self, timer: int, duration: float) -> None:
        await self.process.sleep(duration)
        self.own.elapse(timer)
        self._record_event(Elapsed(timer))

    def _on_delivery(self, origin: int, number: int, transmission: Transmission[Any, Any]) -> None:
        self.peers[origin].waiting.append(transmission)
        self._verify_waiting()

    def _verify_waiting(self) -> None:
        """Verify every queued transmission that can now be verified."""
        judged = True
        while judged:
            judged = any(self._verify_next(peer) for peer in self.peers)

    def _verify_next(self, peer: Peer) -> bool:
        """T-receive the next message of ``peer``: accept it or mark the peer faulty. Return False if none is ready."""
        if peer.faulty or not peer.waiting or not peer.followable(peer.waiting[0]):
            return False
        transmission = peer.waiting.popleft()
        if peer.id != self.process.id and not peer.follows(transmission):
            peer.faulty = True
            self.process.refuse(peer.id, "sends what no correct process would have sent")
            return True
        peer.right.append(transmission)
        self.process.note("received", (peer.id, len(peer.right), transmission.body))
        if transmission.to in (EVERYBODY, self.process.id):
            self.own.take(peer.id, transmission.body)
            self._record_event(Received(peer.id, len(peer.right)))
        return True
