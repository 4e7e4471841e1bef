"""Messages: calls that a replicated method wants to be made elsewhere, or later.

They are part of the sender's state, so they outlive whatever that does. A *courier* takes them to their receivers. It
keeps nothing: it may die at any step, and several may be at work at once.

Claims:
    E1  An object carries out each message at most once, and those of one sender in the order in which they fell due.
    E2  A message leaves its sender only when it was carried out, or its receiver is gone for ever.
    E3  The sender's method ``then`` hears each answer exactly once.

Rules:
    M1  A message gets its number when it falls due, not when it is sent. Else a late one would pass for a repetition.
    M2  A receiver keeps each sender's last number in its state, for sessions expire. Both are known by their origin,
        not by their name alone: an object that was stopped and made anew is another one.
    M3  One command removes a message and sends its answer to ``then``.
    M4  A courier hears the answer to a command only when that is stored, whatever ``flush_seconds`` says.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterable, Sequence
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import replace

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE, Record

from .packing import error_in, raised

MAIL = "the mail: "
"""The commands of couriers begin with this in place of a method's name."""
MOST = 100_000
"""Messages of one object that may wait. With more, a chain of messages that multiply would fill the machine."""
TOGETHER, TOGETHER_BYTES = 100, 1 << 15
"""The most messages that a courier takes at once, and the most bytes of them unless it is a single one."""
FAILURES = 5
"""So many of the last failures are kept for the status."""


class Receiver(Record, frozen=True):
    """Who gets a message.

    Attributes:
        name: of an object, or of a function or an actor of Ray; empty for the sender itself.
        origin: of the object; empty for whichever one has the name.
        storage_path: where the object is stored, if it is.
        plain: whether it is Ray's, and may get a message twice.
    """

    name: str = ""
    origin: str = ""
    storage_path: str = ""
    plain: bool = False


ITSELF = Receiver()


class Message(Record, frozen=True):
    """A call that is to be made.

    Attributes:
        then: the sender's method that hears the answer, with its first arguments.
        callee: the function or actor of Ray, pickled.
        answer: to another message; it is the last argument.
        number: higher than that of each message that fell due before; 0 until this one does.
    """

    method: str
    arguments: bytes
    then: tuple[str, bytes] | None = None
    callee: bytes = b""
    answer: bytes = b""
    number: int = 0


class Timer(Record, frozen=True):
    """A message that is not due yet.

    Attributes:
        name: by which it is cancelled. Timers of one moment fall due in the order of their names.
        due: the time of the log, in nanoseconds.
        every: after so many nanoseconds it falls due again; 0: never.
        digest: of the call. Equal arguments may be other bytes.
    """

    name: str
    due: int
    every: int
    receiver: Receiver
    message: Message
    digest: int = 0


class Receipt(Record, frozen=True):
    """What came of a message: its answer, if ``then`` waits for that, and the text of its exception."""

    number: int
    answer: bytes = b""
    error: str = ""


class FallDue(Record, frozen=True):
    """A command to the sender: let the timers fall due whose time has come."""


class Collect(Record, frozen=True):
    """A command to the sender: take these receipts, and answer with the next messages for this receiver."""

    receiver: Receiver
    receipts: Sequence[Receipt]


class Receive(Record, frozen=True):
    """A command to the receiver: carry out those of the messages that are new, and answer with all receipts.

    Attributes:
        sender: as the receiver knows it; empty for itself.
    """

    sender: str
    messages: Sequence[Message]


MailCommand = FallDue | Collect | Receive


def failure(message: Message, error: BaseException) -> Receipt:
    """The receipt of a message whose answer is an exception."""
    answer = raised(error)
    return Receipt(message.number, answer if message.then else b"", error_in(answer))


def carry(sender: str, receiver: Receiver) -> Generator[Collect | Receive, Any, None]:
    """What a courier asks for until no message waits for a receiver. It is sent the answer to each command.

    Args:
        sender: its origin.
    """
    # One object may be several receivers, by its name and by a handle. Their messages overtake each other.
    known_as = f"{sender} to {receiver.name} {receiver.origin} {receiver.storage_path}"
    receipts: Sequence[Receipt] = ()
    while messages := (yield Collect(receiver, receipts)):
        receipts = yield Receive("" if receiver == ITSELF else known_as, messages)


class Mail:
    """The messages of one object, and what it knows of those that it got.

    Args:
        snapshot: to begin with.
    Attributes:
        due: the messages that wait for each receiver, in their order.
        timers: by their names.
        waiting: how many there are of both.
        failed: how many messages raised an exception that no ``then`` heard of; ``failures`` tells of the last ones.
        news: grows whenever a courier has something else to do than before.
    """

    def __init__(self, snapshot: bytes = b"") -> None:
        self._last, self._sent, due, timers, self._heard, self.failed, self.failures = _decode(snapshot or _EMPTY)
        self.due = {receiver: deque(messages) for receiver, messages in due}
        self.timers = {timer.name: timer for timer in timers}
        self.waiting = self.news = len(timers) + sum(map(len, self.due.values()))
        self._sort()

    def _sort(self) -> None:
        self._times = [(timer.due, name) for name, timer in self.timers.items()]  # cancelled ones stay for a while
        heapify(self._times)

    def post(self, outgoing: Iterable[Timer | str], time: int) -> None:
        """Take what a method has sent, and the names of the timers that it has cancelled."""
        for timer in outgoing:
            if isinstance(timer, str):
                self.waiting -= self.timers.pop(timer, None) is not None
                continue
            self._sent = (31 * self._sent + timer.digest + timer.due) % (1 << 61)
            if timer.due <= time:
                self._ring(timer, time)
            else:
                self._set(timer)
        if len(self._times) > 2 * len(self.timers):
            self._sort()

    def _set(self, timer: Timer) -> None:
        self.timers[timer.name] = timer
        self.waiting += 1
        heappush(self._times, (timer.due, timer.name))
        self.news += self._times[0][1] == timer.name

    @property
    def next_time(self) -> int | None:
        """No timer falls due before this time; None: there is no timer."""
        return self._times[0][0] if self._times else None

    @property
    def next_to_itself(self) -> int:
        """The number of the first message that is due for the object itself; 0: there is none."""
        return self.due[ITSELF][0].number if ITSELF in self.due else 0

    def own_methods(self) -> set[str]:
        """The methods of the object itself that its messages are going to call."""
        waiting = [(timer.receiver, timer.message) for timer in self.timers.values()]
        waiting += [(receiver, message) for receiver, messages in self.due.items() for message in messages]
        called = {message.method for receiver, message in waiting if receiver == ITSELF}
        return called | {message.then[0] for _, message in waiting if message.then}

    def fall_due(self, time: int) -> None:
        """Carry out `FallDue`."""
        while self._times and self._times[0][0] <= time:
            if (timer := self.timers.pop(heappop(self._times)[1], None)) is not None:
                self.waiting -= 1
                self._ring(timer, time)

    def _ring(self, timer: Timer, time: int) -> None:
        """Let a timer fall due. One that repeats does not make up for times that it or its receiver has missed."""
        message, due = timer.message, self.due.get(timer.receiver)
        if not due or due[0].number > message.number:
            message = self._enqueue(timer.receiver, message, time)
        if timer.every:
            self._set(replace(timer, due=time + timer.every - (time - timer.due) % timer.every, message=message))

    def _enqueue(self, receiver: Receiver, message: Message, time: int) -> Message:
        # M1. With the time in it the number is new also after the sender was put back to a backup.
        self._last = max(self._last + 1, time // 1_000)
        message = replace(message, number=self._last)
        self.news += receiver not in self.due
        self.due.setdefault(receiver, deque()).append(message)
        self.waiting += 1
        return message

    def collect(self, command: Collect, time: int) -> list[Message]:
        """Carry out `Collect`. The messages are of one method, so that their receiver can try that on a copy."""
        due = self.due.get(command.receiver, deque())
        for receipt in command.receipts:
            if due and due[0].number == receipt.number:  # else another courier was quicker
                self._settle(command.receiver, due.popleft(), receipt, time)
        if not due:
            self.due.pop(command.receiver, None)
        taken: list[Message] = []
        size = 0
        for message in islice(due, TOGETHER):
            size += len(message.arguments) + len(message.answer) + len(message.callee)
            if taken and (size > TOGETHER_BYTES or message.method != taken[0].method or command.receiver.plain):
                break
            taken.append(message)
        return taken

    def _settle(self, receiver: Receiver, message: Message, receipt: Receipt, time: int) -> None:
        self.waiting -= 1
        if message.then is not None:
            self._enqueue(ITSELF, Message(*message.then, answer=receipt.answer), time)  # M3
        elif receipt.error:
            called = ".".join(filter(None, (receiver.name or "self", message.method)))
            self.failed += 1
            told = f"{called}: {receipt.error[:300]}"
            self.failures = [*(other for other in self.failures if other != told), told][-FAILURES:]

    def receive(self, command: Receive, call: Callable[[Message], Receipt]) -> list[Receipt]:
        """Carry out `Receive`; ``call`` carries out a message."""
        heard = self._heard.get(command.sender, [])  # M2
        last = heard[-1].number if heard else 0
        if new := [call(message) for message in command.messages if message.number > last]:
            first = command.messages[0].number  # the sender has the receipts of all before it (M4)
            heard = self._heard[command.sender] = [receipt for receipt in heard if receipt.number >= first] + new
        known = {receipt.number: receipt for receipt in heard}
        return [known.get(message.number) or _forgotten(message) for message in command.messages]

    def snapshot(self) -> bytes:
        """All of it; nothing if there never was a message."""
        if not (self._last or self._sent or self.timers or self._heard):
            return b""
        due = [(receiver, list(messages)) for receiver, messages in self.due.items()]
        return ENCODE((self._last, self._sent, due, [*self.timers.values()], self._heard, self.failed, self.failures))

    def digest(self) -> int:
        """Equal on replicas that have sent the same in the same order; 0: they have sent nothing."""
        return self._sent + self._last + self.waiting


def _forgotten(message: Message) -> Receipt:
    """For a courier that is late, or a sender that was put back to a backup."""
    if message.then is None:
        return Receipt(message.number)
    return failure(message, EnvironmentProblem("the message was carried out before, and its answer is not kept"))


_EMPTY = ENCODE((0, 0, [], [], {}, 0, []))
_decode = msgspec.msgpack.Decoder(
    tuple[int, int, list[tuple[Receiver, list[Message]]], list[Timer], dict[str, list[Receipt]], int, list[str]]
).decode
read_command: Callable[[bytes], MailCommand] = msgspec.msgpack.Decoder(MailCommand).decode
