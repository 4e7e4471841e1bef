"""Messages: calls that a replicated method wants to be made elsewhere, or later.

They are part of the sender's state, so they survive whatever that survives. A *dispatcher* delivers them. It keeps no
state of its own: it may die at any step, and several may run at once. One run of `carry` is an *attempt*.

This module is the sender's side. `inbox` is the receiver's, `delivery_attempt` is the dispatcher's, and
`outbox_records` defines what they exchange.

Claims:
    E1  An actor executes each message at most once, and those of one sender in the order in which they fell due.
    E2  A message leaves its sender only when it was executed or cancelled, or its receiver is gone for ever.
    E3  The sender's method ``then`` gets each result exactly once.
    E4  If `Mail.cancel` returns True, no receiver completes the message. If it returns False, E1 to E3 still hold.
    E5  A receiver keeps nothing of a sender whose messages were all delivered without a failure.

Rules:
    M1  A message gets its number when it falls due, not when it is sent. Else a late one would pass for a duplicate.
    M2  A receiver keeps each sender's last number in its state, because sessions expire. Both are known by their
        origin, not by their name alone: an actor that was stopped and recreated is another one.
    M3  One command removes a message and sends its result to ``then``.
    M4  A dispatcher gets the result of a command only when that is stored, whatever ``flush_seconds`` says.
    M5  The sender records which messages an attempt holds. When another attempt takes over they are *in doubt*: the
        first may still deliver them, at any time. Only messages that are neither held nor in doubt can be cancelled.
    M6  Messages to the sender itself need no such record, because one log orders their execution and cancellation.
    M7  A receiver may forget a sender whose receipts are all settled, unless it got a message that was in doubt. So
        that it learns of each of those, the sender accepts receipts only from the latest attempt.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from itertools import islice
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from rayrdma.model.regions import ENCODE
from rayrdma.replication.state_machine.inbox import Inbox
from rayrdma.replication.state_machine.outbox_records import (
    ITSELF,
    Cancellation,
    Collect,
    Forget,
    Message,
    Outgoing,
    Receipt,
    Receive,
    Receiver,
    Timer,
)

MOST = 100_000
"""Messages of one object that may wait. With more, a chain of messages that multiply would fill the machine."""
TOGETHER, TOGETHER_BYTES = 100, 1 << 15
"""The most messages that a courier takes at once, and the most bytes of them unless it is a single one."""
FAILURES = 5
"""So many of the last failures are kept for the status."""


class Checkout(msgspec.Struct, array_like=True, gc=False):
    """The messages for one receiver that dispatchers may be delivering (M5).

    Attributes:
        attempt: the latest one.
        held: the number of the last message that it holds.
        in_doubt: the number of the last message that an earlier attempt held.
    """

    attempt: int = 0
    held: int = 0
    in_doubt: int = 0


def removed_positions(outgoing: Sequence[Outgoing]) -> tuple[int, ...]:
    """Return the positions of a method's successful cancellations, which `Mail.repeating` needs to repeat it."""
    return tuple(position for position, each in enumerate(outgoing) if type(each) is Cancellation and each.removed)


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
        repeating: set while an earlier call is repeated to roll the state back: its `removed_positions`. The messages
            have changed since, so its cancellations must return what they returned then.
    """

    def __init__(self, snapshot: bytes = b"") -> None:
        state = _decode(snapshot) if snapshot else _Snapshot()
        self._last, self._sent, self.failed, self.failures = state.last, state.sent, state.failed, state.failures
        self._inbox = Inbox(state.heard, state.pinned, state.idle)
        self.due = {receiver: deque(messages) for receiver, messages in state.due}
        self.timers = {timer.name: timer for timer in state.timers}
        self.waiting = self.news = len(self.timers) + sum(map(len, self.due.values()))
        self.repeating: Collection[int] | None = None
        if state.checkouts is None:  # format 3 did not record them
            self._checkouts = {receiver: Checkout(in_doubt=self._last) for receiver in self.due if receiver != ITSELF}
            state.names = {timer.message.number: timer.name for timer in state.timers}
        else:
            self._checkouts = dict(state.checkouts)
        self._names: dict[int, str] = {}  # of the due messages, by number
        self._due_by_name: dict[str, tuple[Receiver, int]] = {}
        for receiver, messages in state.due:
            for message in messages:
                if message.number in state.names:
                    self._name(state.names[message.number], receiver, message.number)
        self._running = 0  # the number of the message to the actor itself that a `Receive` is executing
        self._staged = _Staged()
        self._sort()

    def _name(self, name: str, receiver: Receiver, number: int) -> None:
        self._names[number], self._due_by_name[name] = name, (receiver, number)

    def _sort(self) -> None:
        self._times = [(timer.due, name) for name, timer in self.timers.items()]  # cancelled ones stay for a while
        heapify(self._times)

    def cancel(self, name: str, outgoing: list[Outgoing]) -> bool:
        """Add a cancellation to what the running method has sent so far, and return whether it succeeds (E4).

        It takes effect in `post`, so a method that is rolled back cancels nothing.
        """
        if self.repeating is not None:
            removed = len(outgoing) in self.repeating
        elif (staged := self._staged.find(name, outgoing)) is not None:
            removed = isinstance(staged, Timer)
        elif name not in self._due_by_name:
            removed = name in self.timers
        else:
            receiver, number = self._due_by_name[name]
            # Of a repeating timer, an occurrence that is known to have run does not matter: the later ones are removed.
            removed = self._is_removable(receiver, number) or (receiver == ITSELF and name in self.timers)
        outgoing.append(Cancellation(name, removed))
        return removed

    def _is_removable(self, receiver: Receiver, number: int) -> bool:
        """Return whether a due message is certain not to be executed if it is removed now."""
        if receiver == ITSELF:
            return number > max(self._running, self._inbox.last_number(""))  # M6
        checkout = self._checkouts.get(receiver)
        return checkout is None or number > max(checkout.held, checkout.in_doubt)  # M5

    def _withdraw(self, name: str) -> None:
        """Remove a timer, and its due message if that is removable."""
        self.waiting -= self.timers.pop(name, None) is not None
        if name not in self._due_by_name:
            return
        receiver, number = self._due_by_name[name]
        due = self.due[receiver]
        position = bisect_left(due, number, key=_NUMBER)
        if self._is_removable(receiver, number):
            self._remove(due, position)
            self._drop_if_empty(receiver)
            self.news += 1
        elif receiver.plain:
            due[position] = replace(due[position], cancelled=True)
            self.news += 1

    def _remove(self, due: deque[Message], position: int) -> Message:
        message = due[position]
        del due[position]
        if message.number in self._names:
            del self._due_by_name[self._names.pop(message.number)]
        self.waiting -= 1
        return message

    def _drop_if_empty(self, receiver: Receiver) -> None:
        if not self.due.get(receiver):
            self.due.pop(receiver, None)
            self._checkouts.pop(receiver, None)

    def post(self, outgoing: Iterable[Outgoing], time: int) -> None:
        """Apply what a method has sent and cancelled."""
        self._staged.clear()
        for timer in outgoing:
            if isinstance(timer, Cancellation):
                self._withdraw(timer.name)
                continue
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

    def is_cancelled(self, receiver: Receiver, number: int) -> bool:
        """Return whether the first due message of a receiver has this number and is marked as cancelled.

        Any thread may call this.
        """
        try:
            first = self.due[receiver][0]
        except LookupError:
            return False
        return first.number == number and first.cancelled

    def pending_calls(self) -> Iterator[tuple[Receiver, Message]]:
        """Yield every call that is yet to be made, with its receiver. A callback is a message to the actor itself."""
        heard = self._inbox.receipts.get("", [])
        answers = {receipt.number: receipt.answer for receipt in heard}
        waiting = [(receiver, message) for receiver, messages in self.due.items() for message in messages]
        waiting += [(timer.receiver, replace(timer.message, number=0)) for timer in self.timers.values()]
        for receiver, message in waiting:
            if message.number not in answers and not message.cancelled:
                yield receiver, message
            if message.then is not None:
                yield ITSELF, Message(*message.then, answer=answers.get(message.number) or _UNKNOWN_ANSWER)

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
            self._name(timer.name, timer.receiver, message.number)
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

    def collect(self, command: Collect, time: int) -> list[Message] | None:
        """Execute `Collect`. The messages are of one method, so that their receiver can try that on a copy."""
        receiver = command.receiver
        checkout = Checkout() if receiver == ITSELF else self._checkouts.setdefault(receiver, Checkout())
        if receiver != ITSELF and (checkout.attempt != command.attempt or not command.attempt):
            if command.attempt and (command.receipts or command.last):  # M7
                self._drop_if_empty(receiver)
                return None
            checkout.attempt, checkout.in_doubt = command.attempt, max(checkout.in_doubt, checkout.held)  # M5
        due = self.due.get(receiver, deque())
        for receipt in command.receipts:
            if due and due[0].number == receipt.number:  # else it was cancelled, or another dispatcher was quicker
                self._settle(receiver, self._remove(due, 0), receipt, time)
        self._drop_if_empty(receiver)
        taken = [] if command.last or not due else _next_batch(due, command)
        checkout.held = taken[-1].number if taken else 0
        return [replace(each, in_doubt=True) if each.number <= checkout.in_doubt else each for each in taken]

    def _settle(self, receiver: Receiver, message: Message, receipt: Receipt, time: int) -> None:
        if message.then is not None:
            self._enqueue(ITSELF, Message(*message.then, answer=receipt.answer), time)  # M3
        elif receipt.error:
            called = ".".join(filter(None, (receiver.name or "self", message.method)))
            self.failed += 1
            told = f"{called}: {receipt.error[:300]}"
            self.failures = [*(other for other in self.failures if other != told), told][-FAILURES:]

    def receive(self, command: Receive, call: Callable[[Message], Receipt]) -> list[Receipt]:
        """Execute `Receive`, and return a receipt for each of its messages. ``call`` executes one message."""
        if command.sender:
            return self._inbox.receive(command, lambda messages: [*map(call, messages)])
        return self._inbox.receive(command, lambda messages: self._receive_own(messages, call))

    def _receive_own(self, messages: list[Message], call: Callable[[Message], Receipt]) -> list[Receipt]:
        """Execute those messages to the actor itself that were not cancelled, not even by an earlier one (M6)."""
        receipts = []
        try:
            for message in messages:
                if self._is_due(message.number):
                    self._running = message.number
                    receipts.append(call(message))
        finally:
            self._running = 0
        return receipts

    def _is_due(self, number: int) -> bool:
        due = self.due.get(ITSELF, ())
        position = bisect_left(due, number, key=_NUMBER)
        return position < len(due) and due[position].number == number

    def forget(self, command: Forget) -> None:
        """Execute `Forget`."""
        self._inbox.forget(command)

    def snapshot(self) -> bytes:
        """Return the whole state, or nothing if there never was a message."""
        receipts = self._inbox.receipts
        if not (self._last or self._sent or self.timers or receipts):
            return b""
        due = [(receiver, list(messages)) for receiver, messages in self.due.items()]
        state = _Snapshot(self._last, self._sent, due, [*self.timers.values()], receipts, self.failed, self.failures)
        state.checkouts, state.names = [*self._checkouts.items()], self._names
        state.pinned, state.idle = [*self._inbox.pinned], [*self._inbox.idle]
        return ENCODE(state)

    def digest(self) -> int:
        """Equal on replicas that have sent the same in the same order; 0: they have sent nothing."""
        return self._sent + self._last + self.waiting


class _Staged:
    """An index of what the running method has sent and cancelled, so that a loop of cancellations takes linear time."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self._outgoing: list[Outgoing] | None = None
        self._indexed = 0
        self._latest: dict[str, Timer | Cancellation] = {}

    def find(self, name: str, outgoing: list[Outgoing]) -> Timer | Cancellation | None:
        """Return the last entry with this name. A list only grows: a rollback replaces it with another."""
        if outgoing is not self._outgoing:
            self.clear()
            self._outgoing = outgoing
        self._latest.update((each.name, each) for each in outgoing[self._indexed :] if not isinstance(each, str))
        self._indexed = len(outgoing)
        return self._latest.get(name)


def _next_batch(due: deque[Message], command: Collect) -> list[Message]:
    """Return the first due messages, as many as may be delivered by one command."""
    limit = TOGETHER if command.limits is None else min(TOGETHER, command.limits.get(due[0].method, 1))
    taken: list[Message] = []
    size = 0
    for message in islice(due, limit):
        size += len(message.arguments) + len(message.answer) + len(message.callee)
        if taken and (size > TOGETHER_BYTES or message.method != taken[0].method or command.receiver.plain):
            break
        taken.append(message)
    return taken


class _Snapshot(msgspec.Struct, array_like=True):
    """The stored form of `Mail`. In format 3 it ends after ``failures``.

    Attributes:
        heard: the last receipts of each sender.
        names: of the due messages, by number.
        pinned: the senders that can never be forgotten.
        idle: the stored senders that can be, oldest first.
    """

    last: int = 0
    sent: int = 0
    due: list[tuple[Receiver, list[Message]]] = []
    timers: list[Timer] = []
    heard: dict[str, list[Receipt]] = {}
    failed: int = 0
    failures: list[str] = []
    checkouts: list[tuple[Receiver, Checkout]] | None = None
    names: dict[int, str] = {}
    pinned: list[str] = []
    idle: list[str] = []


_NUMBER = attrgetter("number")
_UNKNOWN_ANSWER = ENCODE(None)
_decode = msgspec.msgpack.Decoder(_Snapshot).decode
