"""A message-passing protocol run as a deterministic automaton: events go in, and messages come out.

The events that a process has seen determine what it must send next if it is correct. Each process runs its own protocol
this way. It also runs one automaton for every other process, to verify the messages that they send.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Generic, TypeVar

from rayrdma.model.errors import ProtocolError
from rayrdma.model.operations import Operation
from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record
from rayrdma.model.signatures import Signatures, Signed, T
from rayrdma.model.waits import Change, Sleep, Watch

I = TypeVar("I")  # noqa: E741 - the type of an input
EVERYBODY = -1
"""The destination that marks a message as a broadcast."""


class Input(Record, Generic[I], frozen=True):
    """The event that starts a process, with the value that it proposes."""

    value: I


class Received(Record, frozen=True):
    """The event that a process receives a message. ``number`` is its position among the sender's messages."""

    sender: int
    number: int


class Led(Record, frozen=True):
    """The event that a process's failure detector reports a new leader.

    Other processes accept this claim unverified, because only liveness depends on it.
    """

    leader: int


class Elapsed(Record, frozen=True):
    """The event that a timer expires. ``timer`` is its index among the process's timers, counted from 0.

    Other processes accept this claim unverified, because only liveness depends on it.
    """

    timer: int


class Automaton(Process):
    """A deterministic simulation of process ``id`` running ``protocol``.

    Args:
        real: the process that hosts the simulation. The automaton uses it only to verify signatures and for
            diagnostics.
    Raises:
        ProtocolError: from any method that feeds an event, if the protocol's code fails or does something that other
            processes could not replay: accessing memory, drawing random numbers or signing.

    Attributes:
        outbox: the sent messages that the caller has not collected yet, as (receiver or `EVERYBODY`, message).
        timers: all timers that the protocol has started, in order.
        set_timers: (index, duration) of each started timer that the caller has not collected yet.
    """

    def __init__(self, real: Process, id: int, protocol: type[Protocol]) -> None:
        super().__init__(id, real.n, {}, 0, "")
        self.real = real
        self.protocol = protocol(self)
        self.outbox: deque[tuple[int, Record]] = deque()
        self.timers: list[Sleep] = []
        self.set_timers: deque[tuple[int, float]] = deque()
        self._leader = 0
        self.started = False

    # Feeding events

    def propose(self, value: Any) -> None:
        self.started = True
        self.start(self.protocol.propose(value))
        self.run_ready()

    def take(self, sender: int, message: Record) -> None:
        self._deliver(sender, message, 0)
        self.run_ready()

    def follow(self, leader: int) -> None:
        self._leader = leader
        self._omega_changed()
        self.run_ready()

    def elapse(self, timer: int) -> None:
        self.timers[timer].complete(None, 0)
        self.run_ready()

    # Actions that the protocol may take

    def broadcast(self, message: Record) -> None:
        self.outbox.append((EVERYBODY, message))

    def _send(self, to: int, message: Record, depth: int) -> None:
        self.outbox.append((to, message))

    def leader(self) -> int:
        return self._leader

    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        self.set_timers.append((len(self.timers), duration))
        self.timers.append(sleep)

    def note(self, what: str, value: Any) -> None:
        if self.id == self.real.id:
            self.real.note(what, value)

    def refuse(self, liar: int, why: str) -> None:
        if self.id == self.real.id:
            self.real.refuse(liar, why)

    def _on_decide(self) -> None:
        """Do nothing: the automaton's owner checks ``decided`` after each event."""

    def memory_answers(self, memory: int) -> bool:
        return self.real.memory_answers(memory)

    def processes_alive(self) -> int:
        return self.real.processes_alive()

    def _make_signatures(self) -> Signatures:
        return self.real.signatures

    # Actions that are forbidden, because other processes could not replay them

    @property
    def rng(self) -> Any:
        raise _cannot_replay_error("draws random numbers")

    def sign(self, role: str, value: T) -> Signed[T]:
        raise _cannot_replay_error("signs")

    def _check_register(self, region: str, register: int) -> None:
        raise _cannot_replay_error("uses memory")

    def _issue(self, operation: Operation) -> None:
        raise _cannot_replay_error("uses memory")

    def _await_change(self, watch: Watch, change: Change) -> None:
        raise _cannot_replay_error("polls memory")


def _cannot_replay_error(what: str) -> ProtocolError:
    return ProtocolError(f"other processes cannot replay a protocol that {what}; use only messages, timers and Omega")
