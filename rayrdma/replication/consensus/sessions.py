"""Sessions: each command is executed at most once, and a client's commands in their order.

All of this happens as a slot is applied, so it is the same on all replicas, and it is part of every snapshot. A client
repeats a command with the same numbers, at any replica, until it has an answer.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import astuple

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import Pieces, Record, Value
from rayrdma.replication.consensus.entries import (
    Batch,
    Command,
    CommandPart,
    Configure,
    Expire,
    MemorySet,
    Open,
    Request,
    Upgraded,
)
from rayrdma.replication.consensus.interface import HUGE, NEVER, REFUSE, UPGRADE, Call, Moment, StateMachine
from rayrdma.replication.consensus.outages import Outages, with_outage
from rayrdma.replication.serde.calls import NO_ARGUMENTS, SHORT, largest_number, may_have_large

POSITIONS = 1 << 20
"""More than a batch has requests: with it slot and position make one number."""

TRIED = 1 << 20
"""Bytes of a state from which on it takes too long to try a method on a copy only to see what it leaves."""

UNKNOWN = 1 << 64
"""Bytes by which a call may make the state larger if none like it was tried: more than there can be."""

SIX = b"\x96"
"""With it MessagePack begins an array of as many things."""

NEW = 4
"""So many times `tidy` slots an answer is kept, whether there is room or not: with less, clients that look it up in the
log while others are busy would come too late."""


class AskAgain(Exception):
    """No answer: who was asked does not lead, or not any more; or a part of a command came that is not the last one.

    Attributes:
        early: a command came before the one that it follows. Nothing was done.
    """

    def __init__(self, early: bool = False) -> None:
        super().__init__(early)
        self.early = early


class UnknownSession(Record, frozen=True):
    """The answer to a command of a session that has expired or never was: it is not executed.

    What became of the session's last command is unknown. The client must not send it again under another session.
    """


class Forgotten(Record, frozen=True):
    """The answer to a command that was executed, if its answer is not kept any more.

    Its client said that it has it, or there was no room for it.
    """


# The tag is the name that replay files of released versions have for it.
class RequestRefused(Record, frozen=True, tag="Refused"):
    """The answer to a request that was not carried out, and never will be."""

    why: str


class Opened(Record, frozen=True):
    """The answer to `Open`."""

    session: int


class Session(msgspec.Struct, array_like=True):
    """What all replicas know of a client.

    Attributes:
        nonce: that it was opened with.
        last: the number of the last command that was executed.
        used: in which slot its last request was.
        answers: those that the client may still ask for, by the number of the command.
        parts: that there are so far of the next command.
    """

    nonce: Value
    last: int
    used: int
    answers: dict[int, bytes]
    parts: list[bytes] = []


class SessionsSnapshot(msgspec.Struct, array_like=True):
    """What `Sessions.pieces` encodes. Snapshots of format 3 end after ``time``."""

    memories: MemorySet
    sessions: dict[int, Session]
    machine: memoryview
    time: int
    outages: Outages = ()
    expired: bool = False


class Growth:
    """How much larger the calls of a method make the state, beside their arguments, as a leader has seen it on copies.

    Attributes:
        each: bytes, as of the last one that was tried.
        total: of all that were carried out.
        number: the largest that their arguments may have until one is tried again.
    """

    __slots__ = ("each", "number", "total")

    def __init__(self) -> None:
        self.each = self.total = self.number = 0


class Sessions:
    """The state machine, and who may change it.

    Args:
        most: sessions at a time; beyond, the one that was not used for the most slots expires.
        room: bytes for their answers; beyond, they are forgotten, in the same order of sessions.
        tidy: so many slots apart it is seen to that.

    Attributes:
        memories: the set that the next slot is on.
        time: of the last slot.
        outages: the most recent ones, up to that time.
        expired: whether `Expire` has ended the actor.
        present: returns the moment that a command would have now. A pool's maintenance reads judge ttls by it.
        size: of the state machine as it was last measured, in bytes, and of all that it was told since.
        calls: where to keep what the state machine is told; None: nowhere.
        known: the methods that were tried on a copy as this process led, and left a state that can be kept. Their calls
            are not tried again before they have larger numbers as arguments.
        on_executed: called with the method, arguments and result of each command, right after it was executed.
    """

    def __init__(self, machine: StateMachine, most: int, memories: MemorySet, room: int, tidy: int) -> None:
        self.machine = machine
        self.memories = memories
        self.time = 0
        self.outages: Outages = ()
        self.expired = False
        self.present: Callable[[], Moment] = lambda: Moment(self.time, 0, self.outages)
        self.size = 0
        self.calls: list[Call] | None = None
        self.known: dict[str, Growth] = {}
        self.on_executed: Callable[[str, bytes, bytes], None] | None = None
        self._growths: dict[str, Growth] = {}
        self._reads: dict[str, int] = {}  # calls of each method that only reads
        self._most = most
        self._room = room
        self._tidy = tidy
        self._open: dict[int, Session] = {}

    def apply(self, slot: int, batch: Batch) -> list[Any]:
        """Carry out what a slot decided: the answers to its requests, in their order."""
        if slot % self._tidy == 0:
            self._make_room(slot)
        self.time = time = batch.time
        if batch.outage_ns:
            self.outages = self.outages_at(time, batch.outage_ns)
        outages, legacy = self.outages, batch.outage_ns is None
        answers: list[Any] = []
        place = slot * POSITIONS
        for request in batch.requests:
            if type(request) is Command:
                self.size += len(request.arguments)
                if (growth := self._growths.get(request.method)) is not None:
                    self.size += growth.each
                    growth.total += growth.each
                answers.append(self._command(request, slot, Moment(time, place, outages, legacy)))
            elif type(request) is CommandPart:
                answers.append(self._part(request, slot, Moment(time, place, outages, legacy)))
            elif type(request) is Open:
                answers.append(Opened(self._opened(request.nonce, slot, place)))
            elif type(request) is Configure:
                if request.replaces == self.memories.base:
                    self.memories = MemorySet(slot, request.memories)
                answers.append(self.memories)
            elif type(request) is Expire:
                self.expired |= place == (request.after + 1) * POSITIONS
                answers.append(self.expired)
            place += 1
        return answers

    def outages_at(self, time: int, outage_ns: int) -> Outages:
        """Return the outages that the commands of the next batch see, given its `Batch.time` and `Batch.outage_ns`."""
        return with_outage(self.outages, time - outage_ns, time) if outage_ns else self.outages

    def read(self, method: str, arguments: bytes) -> bytes:
        """The answer to a call that changes nothing. On a copy it is tried whether that is so.

        A method may change something now and then, so it is tried again each time that it has twice as many calls. A
        state of more than 64 KB is copied once only.
        """
        calls = self._reads[method] = self._reads.get(method, 0) + 1
        tries = calls & (calls - 1) == 0 and self.size < (TRIED if calls == 1 else TRIED >> 4)
        if tries and (refusal := self.machine.try_read(method, arguments)):
            self._reads[method] = 0
            return self.machine.call(REFUSE, refusal, NEVER)
        return self.machine.call(method, arguments, NEVER)

    def answer(self, command: Command) -> bytes | None:
        """What was answered to a command, if it was carried out and that is kept."""
        session = self._open.get(command.session)
        return None if session is None else session.answers.get(command.number)

    def call_of(self, request: Request) -> tuple[str, bytes] | None:
        """What a request would call if it were carried out now, and with what; None: nothing."""
        if not isinstance(request, Command | CommandPart):
            return None
        session = self._open.get(request.session)
        if session is None or request.number != session.last + 1:
            return None
        if isinstance(request, Command):
            return request.method, request.arguments
        if request.index < request.parts - 1 or len(session.parts) < request.index:
            return None
        return _decode_call(b"".join((*session.parts[: request.index], request.data)))

    def _command(self, request: Command, slot: int, moment: Moment) -> Any:
        """The answer to a command, which is carried out if it is its turn."""
        session = self._open.get(request.session)
        if session is None:
            return UnknownSession()
        session.used = slot
        number, answers = request.number, session.answers
        if number == session.last + 1:
            if self.expired:  # the client retries until it finds the actor deleted
                return AskAgain()
            if self.calls is not None:
                self.calls.append((request.method, request.arguments, moment))
            answer = self.machine.call(request.method, request.arguments, moment)
            if self.on_executed is not None:
                self.on_executed(request.method, request.arguments, answer)
            session.last = number
            if session.parts:  # of this command, which may be another one than that was to be
                session.parts = []
            if request.done_below == number:  # the client asks for one thing at a time
                session.answers = {number: answer}
                return answer
            answers[number] = answer
        elif number > session.last:
            return AskAgain(early=True)  # nothing is done, and nothing is kept of it
        said = answers.get(number, Forgotten())
        while answers and (first := next(iter(answers))) < request.done_below:
            del answers[first]
        return said

    def _part(self, part: CommandPart, slot: int, moment: Moment) -> Any:
        """The answer to the command whose last part this is; to the other parts `AskAgain`."""
        session, method, arguments = self._open.get(part.session), "", b""
        if session is not None and part.number == session.last + 1:
            session.used = slot
            if part.index == len(session.parts):  # else it came before, from another leader
                session.parts.append(part.data)
                self.size += len(part.data)
            if len(session.parts) < part.parts:
                return AskAgain()
            method, arguments = _decode_call(b"".join(session.parts))
        return self._command(Command(part.session, part.number, part.done_below, method, arguments), slot, moment)

    def growth(self, method: str, arguments: bytes) -> int:
        """The most bytes by which a call makes the state larger, going by one that was tried; or `UNKNOWN`."""
        known = self.known.get(method)
        if known is None or largest_number(arguments) > known.number:
            return UNKNOWN
        return len(arguments) + known.each

    def begin_term(self) -> None:
        """From now on this replica may lead."""

    @property
    def comparable(self) -> bool:
        """Whether a leader may ask for a `digest` now."""
        return True

    def reads_anywhere(self, method: str) -> bool:
        """Whether replicas that do not lead may answer a read."""
        return True

    def touched(self) -> Callable[[str], bool]:
        """Tells of a method that only reads whether it may have another answer than when this was last called."""
        return bool

    def proposal(
        self, slot: int, time: int, requests: Sequence[Request], most: int, more: int, outage_ns: int = 0
    ) -> tuple[Request, ...]:
        """What a leader proposes for its next slot, if these requests wait: see `vetted` and `tried`."""
        if len(requests) == 1:
            return self.tried(slot, time, self.vetted(requests[0]), most, more, outage_ns)
        return tuple(map(self.vetted, requests))

    def vetted(self, request: Request) -> Request:
        """A request, or its refusal if the leader can not read its arguments.

        So the log says which calls were carried out, and that does not depend on what a machine has installed later.
        """
        if type(request) is Command:
            refusal = self.machine.try_arguments(request.method, request.arguments)
        elif type(request) is CommandPart and (call := self.call_of(request)) is not None:
            refusal = self.machine.try_arguments(*call)
        else:
            return request
        return Command(request.session, request.number, request.done_below, REFUSE, refusal) if refusal else request

    def tried(
        self, slot: int, time: int, request: Request, most: int, more: int, outage_ns: int = 0
    ) -> tuple[Request, ...]:
        """What a leader proposes for its next slot, to which this request alone belongs.

        An upgrade comes with the digest of the state that it makes here. A call is tried on a copy if with its `growth`
        and ``more`` bytes the state may take more than ``most``. Where that raises an exception, this takes the
        request's place, and nothing changes.
        """
        if type(request) is Command and (known := self.known.get(request.method)) is not None:
            arguments = request.arguments
            small = may_have_large(arguments, 0, SHORT) is None or largest_number(arguments) <= known.number
            if small and self.size + len(arguments) + known.each + more <= most:
                return (request,)  # as nearly all
        if not isinstance(request, Command | CommandPart) or (call := self.call_of(request)) is None:
            return (request,)
        if self.expired:
            return (request,)
        (method, arguments), moment = call, Moment(time, slot * POSITIONS, self.outages_at(time, outage_ns), False)
        if method == UPGRADE:
            self.known.clear()
            outcome = self.machine.try_upgrade(arguments, moment)
            if isinstance(outcome, int):
                return request, Upgraded(outcome)
        else:
            outcome = self._try(method, arguments, moment, most, more)
            if not outcome:
                return (request,)
        return (Command(request.session, request.number, request.done_below, REFUSE, outcome),)

    def _try(self, method: str, arguments: bytes, moment: Moment, most: int, more: int) -> bytes:
        """Why a call can not be made; nothing: it can, and others like it are `known`."""
        growth, large = self._growths.setdefault(method, Growth()), self.size >= TRIED
        known = 4 * growth.each <= self.size if large else self.growth(method, arguments) < UNKNOWN
        number = largest_number(arguments)
        more += len(arguments) + growth.each + (number if number > growth.number else 0)
        if not known or not self._has_room(more, most):
            outcome = self.machine.try_call((method, arguments, moment), most)
            if isinstance(outcome, bytes):
                return outcome
            growth.each = max(min(outcome, 1), outcome - len(arguments) + len(NO_ARGUMENTS))
        growth.number = max(growth.number, 2 * number)
        if 4 * growth.each <= (self.size if large else growth.total):
            self.known[method] = growth
        else:  # it may double what is there, again and again
            self.known.pop(method, None)
        return b""

    def _has_room(self, more: int, most: int) -> bool:
        """Whether the state may surely have so many bytes more."""
        if self.size + more > most:
            with suppress(UsageError):  # whoever tries a call hears of that
                self.measure()
        return self.size + more <= most

    def _opened(self, nonce: Value, slot: int, place: int) -> int:
        """The session of this nonce: the same again, or a new one.

        It is named after its place in the log: a name that the client chose would come to life again with an old
        request, after it had expired.
        """
        for name, session in self._open.items():
            if session.nonce == nonce:
                return name
        self._open[place] = Session(nonce, 0, slot, {})
        if len(self._open) > self._most:
            del self._open[min(self._open, key=lambda name: (self._open[name].used, name))]
        return place

    def _make_room(self, slot: int) -> None:
        """Forget answers that have no room, but for new ones: their clients may be about to ask for them."""
        for name in self._without_room():
            if self._open[name].used <= slot - NEW * self._tidy:
                self._open[name].answers = {}

    def _without_room(self) -> set[int]:
        """The sessions for whose answers there is no room: those that were not used for the most slots."""
        held = {name: sum(map(len, session.answers.values())) for name, session in self._open.items()}
        excess, without = sum(held.values()) - self._room, set()
        for name in sorted(held, key=lambda name: (self._open[name].used, name)):
            if excess > 0:
                excess -= held[name]
                without.add(name)
        return without

    def digest(self) -> int:
        """The same at replicas whose state is the same, and hardly ever else; never 0.

        Answers do not count: equal ones may be other bytes.
        """
        sessions = [(name, session.nonce, session.last, session.used) for name, session in self._open.items()]
        return zlib.crc32(_encode((self.memories, sessions, self.machine.digest()))) + 1

    def snapshot(self) -> bytes:
        """All that `apply` depends on, but for answers that have no room: they would keep the state from having any."""
        return b"".join(self.pieces())

    def pieces(self) -> Sequence[bytes]:
        """The same in pieces."""
        machine = self.measure()
        without = self._without_room()
        sessions = {
            name: msgspec.structs.replace(session, answers={}) if name in without else session
            for name, session in self._open.items()
        }
        rest = _encode(self.time) + _encode(self.outages) + _encode(self.expired)
        return SIX, _encode(self.memories), _encode(sessions), *machine.encoded, rest

    def measure(self) -> Pieces:
        """A snapshot of the state machine; from now on its size is known."""
        state = Pieces(self.machine.pieces())
        self.size = state.size
        return state

    def restore(self, data: bytes) -> None:
        """Go on from a snapshot."""
        self.memories, self._open, machine, self.time, self.outages, self.expired = astuple(_decode(data))
        self.machine.restore(machine if len(machine) > HUGE else bytes(machine))  # a view takes no room
        self.size = len(machine)


def machine_in(snapshot: bytes) -> bytes:
    """The snapshot of the state machine in one of `Sessions`."""
    return bytes(_decode(snapshot).machine)


def split(command: Command, size: int) -> Iterator[CommandPart]:
    """A command in parts of at most ``size`` bytes."""
    data = _encode((command.method, command.arguments))
    parts = -(-len(data) // size)
    for index in range(parts):
        part = data[index * size : (index + 1) * size]
        yield CommandPart(command.session, command.number, command.done_below, index, parts, part)


_decode_call = msgspec.msgpack.Decoder(tuple[str, bytes]).decode
_encode: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode
_decode: Callable[[bytes], SessionsSnapshot] = msgspec.msgpack.Decoder(SessionsSnapshot).decode
