"""The outbox: messages, which are calls that a replicated method schedules on another actor or for a later time.

Messages are part of the sender's state, so they survive every failure that the state survives. A *dispatcher* delivers
them. It keeps no state of its own: it may die at any point, and several may run at once. One run of `attempt_commands`
is an *attempt*. A message is a *timer* until its time comes, and is *due* from then on. The receiver returns a
*receipt* for each message, which the sender *settles* by removing the message.

This module is the sender's side. `inbox` is the receiver's, `delivery_attempt` is the dispatcher's, and
`outbox_records` defines what they exchange.

Claims:
    Q1  An actor executes each message at most once, and one sender's messages in the order in which they became due.
    Q2  A message leaves its sender only if it was executed or cancelled, or its receiver is permanently gone.
    Q3  The sender's ``then`` callback gets each result exactly once.
    Q4  If `Outbox.cancel` returns True, no receiver completes the message. If it returns False, Q1 to Q3 still hold.
    Q5  A receiver keeps no state for a sender whose messages were all delivered without a failure.

Rules:
    M1  A message is numbered when it becomes due, not when it is sent. Otherwise a delayed message would be mistaken
        for a duplicate.
    M2  A receiver keeps each sender's last number in its state, because sessions expire. Both are identified by actor
        id, not by name alone: an actor that was stopped and recreated is a different actor.
    M3  A single command removes a message and enqueues its result for the ``then`` callback.
    M4  A dispatcher gets a command's result only after the command is stored, regardless of ``flush_seconds``.
    M5  The sender records which messages an attempt holds. When another attempt takes over they are *in doubt*: the
        first may still deliver them, at any time. Only messages that are neither held nor in doubt can be cancelled.
    M6  Messages to the sender itself need no such record, because one log orders their execution and cancellation.
    M7  A receiver may forget a sender whose receipts are all settled, unless it got a message that was in doubt. The
        sender accepts receipts only from the latest attempt, so that the receiver sees every such message as in doubt.
        A later actor of the same name may not see it, so a sender never lets such a name's actors forget it.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from itertools import islice
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.serde.tracebacks import shortened, with_traceback
from rayrdma.framework.core.state_machine.earlier_code import JOB_CODE, EarlierCode, NamesByCode
from rayrdma.framework.core.state_machine.inbox import Inbox
from rayrdma.framework.core.state_machine.outbox_records import (
    ITSELF,
    CallChange,
    Cancellation,
    Collect,
    Forget,
    Message,
    Outgoing,
    OutsideCall,
    Receipt,
    Receive,
    Receiver,
    Settlement,
    Timer,
)
from rayrdma.framework.core.state_machine.outside_calls import OutsideCalls, StoredCalls
from rayrdma.model.regions import ENCODE

MAX_PENDING_MESSAGES = 100_000
"""The limit on pending messages per actor. Without it, messages that each send more could exhaust the node's memory."""
MAX_MESSAGES_PER_DELIVERY = 100
"""The maximum number of messages that a dispatcher takes at once. Replayed messages derive their seeds from it."""
MAX_DELIVERY_BYTES = 1 << 15
"""The maximum total size of the messages that a dispatcher takes at once. A single message may be larger."""
MAX_RECENT_FAILURES = 5
"""The number of recent delivery failures that are kept for ``status()``."""


class Checkout(msgspec.Struct, array_like=True, gc=False):
    """The sender's record of which messages for one receiver a dispatcher may be delivering (M5).

    Attributes:
        attempt: the id of the latest delivery attempt.
        held: the number of the last message that this attempt holds.
        in_doubt: the number of the last message that an earlier attempt held.
    """

    attempt: int = 0
    held: int = 0
    in_doubt: int = 0


def removed_positions(outgoing: Sequence[Outgoing]) -> tuple[int, ...]:
    """Return the indexes of a method's successful cancellations, which a rollback needs to replay the method."""
    return tuple(position for position, each in enumerate(outgoing) if type(each) is Cancellation and each.removed)


class Outbox:
    """One actor's pending messages and timers, and its receipts for the messages that it has received.

    Args:
        snapshot: the serialized outbox to start from; empty for a new one.
    Attributes:
        due: the due messages for each receiver, in delivery order.
        timers: the messages that are not due yet, by name.
        calls: the ``.remote()`` calls. The messages that carry them are not counted again.
        earlier_code: the code of the calls and messages to Ray that were made before an upgrade.
        pending_count: the total number of due messages, timers and calls.
        failed: the number of messages that raised an exception and had no ``then`` callback to receive it.
        failures: the error texts of the most recent of those failures.
        new_failures: a message for the log about each that `collect` has found. Its caller removes them.
        change_count: a counter that grows whenever the dispatcher's work changes.
        replayed_cancellations: None, except while a rollback replays an earlier call. Then it holds that call's
            `removed_positions`, so that `cancel` returns what it returned originally, although the outbox has changed
            since.
    """

    def __init__(self, snapshot: bytes = b"") -> None:
        state = _decode(snapshot) if snapshot else _Snapshot()
        self._last_number = state.last
        self._sent_hash = state.sent
        self.failed = state.failed
        self.failures = state.failures
        self.new_failures: tuple[str, ...] = ()
        self._inbox = Inbox(state.heard, state.pinned, state.idle)
        self.due = {receiver: deque(messages) for receiver, messages in state.due}
        self.timers = {timer.name: timer for timer in state.timers}
        self.calls = OutsideCalls(state.calls or StoredCalls())
        due_count = sum(not message.call for _, messages in state.due for message in messages)
        self.pending_count = self.change_count = len(self.timers) + due_count + len(self.calls.pending)
        self.replayed_cancellations: Collection[int] | None = None
        # Older releases (`FORMAT` 3) stored no `Checkout`, so any due message may be in flight. Treat all of them
        # as in doubt.
        if state.checkouts is None:
            self._checkouts = {
                receiver: Checkout(in_doubt=self._last_number) for receiver in self.due if receiver != ITSELF
            }
            state.names = {timer.message.number: timer.name for timer in state.timers}
        else:
            self._checkouts = dict(state.checkouts)
        self._names: dict[int, str] = {}  # the name of each due message, by message number
        self._due_by_name: dict[str, tuple[Receiver, int]] = {}
        for receiver, messages in state.due:
            for message in messages:
                if message.number in state.names:
                    self._index_due_message(state.names[message.number], receiver, message.number)
        self._executing_number = 0  # the number of the message to the actor itself that is executing now; 0 if none is
        self._staged = _Staged()
        self._rebuild_timer_heap()
        self.earlier_code = EarlierCode(state.earlier_code or {})
        if state.earlier_code is None:
            self.keep_code(JOB_CODE)

    def keep_code(self, code: bytes) -> None:
        """Record that the pending calls and messages to Ray need this encoded code, unless they need an earlier one."""
        names = [name for name, call in self.calls.pending.items() if call.receiver.plain]
        names += [name for name, timer in self.timers.items() if timer.receiver.plain]
        names += [name for name, (receiver, _) in self._due_by_name.items() if receiver.plain]
        self.earlier_code.assign(names, code)

    def calls_by_code(self) -> dict[bytes, int]:
        """Return how many calls and messages to Ray are pending from before an upgrade, by their encoded code."""
        counts = {code: sum(map(self._is_pending, names)) for code, names in self.earlier_code.grouped().items()}
        return {code: count for code, count in counts.items() if count and code != JOB_CODE}

    def awaited_from_ray(self) -> Iterator[tuple[str, str, bytes, Iterable[bytes]]]:
        """Yield the name, receiver's name, callee and arguments of each call or message that gets a result from Ray."""
        for name, call in self.calls.pending.items():
            if call.receiver.plain:
                yield name, call.receiver.name, call.callee, (call.arguments, *call.inputs.values())
        for name, receiver, message in self._waiting_messages():
            if receiver.plain and message.then:
                yield name, receiver.name, message.callee, (message.arguments,)

    def _waiting_messages(self) -> Iterator[tuple[str, Receiver, Message]]:
        for receiver, messages in self.due.items():
            yield from ((self.name_of(message.number), receiver, message) for message in messages)
        for name, timer in self.timers.items():
            yield name, timer.receiver, replace(timer.message, number=0)

    def _is_pending(self, name: str) -> bool:
        return name in self.calls.pending or name in self.timers or name in self._due_by_name

    def name_of(self, number: int) -> str:
        """Return the name of a due message; empty if it is no longer due."""
        return self._names.get(number, "")

    def _index_due_message(self, name: str, receiver: Receiver, number: int) -> None:
        self._names[number] = name
        self._due_by_name[name] = (receiver, number)

    def _rebuild_timer_heap(self) -> None:
        # A heap of (due time, name). Entries of cancelled timers stay in it until they are popped or it is rebuilt.
        self._timer_heap = [(timer.due, name) for name, timer in self.timers.items()]
        heapify(self._timer_heap)

    def cancel(self, name: str, outgoing: list[Outgoing]) -> bool:
        """Append a cancellation to the running method's ``outgoing`` list, and return whether it succeeds (Q4).

        The cancellation takes effect in `post`, so a method that is rolled back cancels nothing.
        """
        if self.replayed_cancellations is not None:
            removed = len(outgoing) in self.replayed_cancellations
        elif (staged := self._staged.find(name, outgoing)) is not None:
            removed = isinstance(staged, Timer)
        elif name not in self._due_by_name:
            removed = name in self.timers
        else:
            receiver, number = self._due_by_name[name]
            # Cancelling a repeating timer to the actor itself succeeds even if its due occurrence has already run,
            # because all later occurrences are removed.
            removed = self._is_removable(receiver, number) or (receiver == ITSELF and name in self.timers)
        outgoing.append(Cancellation(name, removed))
        return removed

    def _is_removable(self, receiver: Receiver, number: int) -> bool:
        """Return whether a due message is certain not to be executed if it is removed now."""
        if receiver == ITSELF:
            return number > max(self._executing_number, self._inbox.last_number(""))  # M6
        checkout = self._checkouts.get(receiver)
        return checkout is None or number > max(checkout.held, checkout.in_doubt)  # M5

    def _apply_cancellation(self, name: str) -> None:
        """Remove the timer with this name, and its due message if that is certain not to be executed."""
        self.pending_count -= self.timers.pop(name, None) is not None
        if name not in self._due_by_name:
            return
        receiver, number = self._due_by_name[name]
        due = self.due[receiver]
        position = bisect_left(due, number, key=_NUMBER)
        if self._is_removable(receiver, number):
            self._remove(due, position)
            self._drop_if_empty(receiver)
            self.change_count += 1
        elif receiver.plain:
            due[position] = replace(due[position], cancelled=True)
            self.change_count += 1

    def _remove(self, due: deque[Message], position: int) -> Message:
        message = due[position]
        del due[position]
        if message.number in self._names:
            del self._due_by_name[self._names.pop(message.number)]
        self.pending_count -= not message.call
        return message

    def _drop_if_empty(self, receiver: Receiver) -> None:
        if not self.due.get(receiver):
            self.due.pop(receiver, None)
            checkout = self._checkouts.pop(receiver, None)
            if checkout is not None and _has_lasting_doubt(receiver, checkout):
                self._checkouts[receiver] = Checkout(in_doubt=checkout.in_doubt)

    def post(self, outgoing: Iterable[Outgoing], time: int) -> None:
        """Apply the sends and cancellations of a method that has ended, at the log time ``time`` in nanoseconds."""
        self._staged.clear()
        for timer in outgoing:
            if isinstance(timer, Cancellation):
                self._apply_cancellation(timer.name)
                continue
            if isinstance(timer, str):
                self.pending_count -= self.timers.pop(timer, None) is not None
                continue
            if not isinstance(timer, Timer):
                self.change_call(timer, time)
                continue
            self._sent_hash = (31 * self._sent_hash + timer.digest + timer.due) % (1 << 61)
            if timer.due <= time:
                self._fire_timer(timer, time)
            else:
                self._add_timer(timer)
        if len(self._timer_heap) > 2 * len(self.timers):
            self._rebuild_timer_heap()

    def change_call(self, change: CallChange, time: int) -> None:
        """Add, cancel or settle a ``.remote()`` call, and enqueue the messages that this releases."""
        if isinstance(change, OutsideCall):
            self._sent_hash = (31 * self._sent_hash + change.digest + time) % (1 << 61)
        elif isinstance(change, Settlement):
            self._move_inputs_to_message(change.name)
        count_before = len(self.calls.pending)
        for receiver, message in self.calls.apply(change):
            self._enqueue(receiver, message, time)
        self.pending_count += len(self.calls.pending) - count_before
        self.change_count = self.change_count or 1  # a pool ignores an outbox that has never changed

    def _move_inputs_to_message(self, name: str) -> None:
        """Complete the message of a call that is settled before its receipt arrives, since it may be sent again."""
        call = self.calls.pending.get(name)
        if call is None or call.receiver.plain or call.is_held or not call.inputs:
            return
        due = self.due.get(call.receiver, deque())
        for position, message in enumerate(due):
            if message.call == name:
                due[position] = self.calls.completed(message)
                return

    def _add_timer(self, timer: Timer) -> None:
        self.timers[timer.name] = timer
        self.pending_count += 1
        heappush(self._timer_heap, (timer.due, timer.name))
        self.change_count += self._timer_heap[0][1] == timer.name

    @property
    def next_due_ns(self) -> int | None:
        """A lower bound on the log time at which the next timer is due, in nanoseconds; None if there are no timers."""
        return self._timer_heap[0][0] if self._timer_heap else None

    @property
    def next_own_number(self) -> int:
        """The number of the first due message that the actor has sent to itself; 0 if there is none."""
        return self.due[ITSELF][0].number if ITSELF in self.due else 0

    def is_cancelled(self, receiver: Receiver, number: int) -> bool:
        """Return whether a receiver's first due message has this number and is marked as cancelled.

        This method is safe to call from any thread.
        """
        try:
            first = self.due[receiver][0]
        except LookupError:
            return False
        return first.number == number and first.cancelled

    def pending_calls(self) -> Iterator[tuple[Receiver, Message]]:
        """Yield every message that an upgrade may break, with its receiver. A callback is one to the actor itself."""
        receipts = self._inbox.receipts.get("", [])
        answers = {receipt.number: receipt.answer for receipt in receipts}
        for name, receiver, message in self._waiting_messages():
            keeps_code = receiver.plain and name and self.earlier_code.find(name) != JOB_CODE
            if message.number not in answers and not message.cancelled and not keeps_code:
                yield receiver, message
            if message.then is not None:
                yield ITSELF, Message(*message.then, answer=answers.get(message.number) or _UNKNOWN_RESULT)

    def fire_due_timers(self, time: int) -> None:
        """Turn every timer that has expired by the log time ``time`` into a due message. This executes `FallDue`."""
        while self._timer_heap and self._timer_heap[0][0] <= time:
            if (timer := self.timers.pop(heappop(self._timer_heap)[1], None)) is not None:
                self.pending_count -= 1
                self._fire_timer(timer, time)

    def _fire_timer(self, timer: Timer, time: int) -> None:
        """Enqueue a timer's message, and reschedule the timer if it repeats.

        A repeating timer skips missed periods, and enqueues nothing while its previous message is still undelivered.
        """
        message = timer.message
        due = self.due.get(timer.receiver)
        if not due or due[0].number > message.number:
            message = self._enqueue(timer.receiver, message, time)
            self._index_due_message(timer.name, timer.receiver, message.number)
        if timer.every:
            self._add_timer(replace(timer, due=time + timer.every - (time - timer.due) % timer.every, message=message))

    def _enqueue(self, receiver: Receiver, message: Message, time: int) -> Message:
        # Number the message now that it is due (M1). Numbers follow the clock, so that they are not reused after the
        # sender is restored from an older backup.
        self._last_number = max(self._last_number + 1, time // 1_000)
        message = replace(message, number=self._last_number)
        self.change_count += receiver not in self.due
        self.due.setdefault(receiver, deque()).append(message)
        self.pending_count += not message.call
        return message

    def collect(self, command: Collect, time: int) -> list[Message] | None:
        """Settle an attempt's receipts, and return its next messages, or None if it must end without a `Forget`.

        All returned messages call the same method, so that the receiver can check them as one call.
        """
        receiver = command.receiver
        checkout = Checkout() if receiver == ITSELF else self._checkouts.setdefault(receiver, Checkout())
        if receiver != ITSELF and (checkout.attempt != command.attempt or not command.attempt):
            # A superseded attempt must not settle messages (M7).
            if command.attempt and (command.receipts or command.last):
                self._drop_if_empty(receiver)
                return None
            # A new attempt takes over, so the messages that the previous one held are now in doubt (M5).
            checkout.attempt = command.attempt
            checkout.in_doubt = max(checkout.in_doubt, checkout.held)
        due = self.due.get(receiver, deque())
        for receipt in command.receipts:
            if due and due[0].number == receipt.number:  # else it was cancelled, or another dispatcher was quicker
                self._settle(receiver, self._remove(due, 0), receipt, time)
        self._drop_if_empty(receiver)
        batch = [] if command.last or not due else _next_batch(due, command, self.calls)
        checkout.held = batch[-1].number if batch else 0
        self._assert_invariants(receiver, batch)
        if not batch and _has_lasting_doubt(receiver, checkout):
            return None
        return [replace(each, in_doubt=True) if each.number <= checkout.in_doubt else each for each in batch]

    def _assert_invariants(self, receiver: Receiver, batch: Sequence[Message]) -> None:
        """Check the outbox before messages leave it. No method runs now, so none can catch the failure."""
        if self.pending_count < len(self.timers) + len(self.calls.pending):
            raise InvariantBroken("Q2: the outbox has lost count of its pending messages")
        if batch and not batch[0].number <= batch[-1].number <= self._last_number:
            raise InvariantBroken("M1: due messages are not numbered in ascending order")
        if batch and receiver != ITSELF and self._is_removable(receiver, batch[-1].number):
            raise InvariantBroken("M5: a message that a dispatcher holds can still be cancelled")

    def _settle(self, receiver: Receiver, message: Message, receipt: Receipt, time: int) -> None:
        if message.call:
            if message.call in self.calls.pending:  # it may stay suspended for long
                self.calls.pending[message.call].inputs = {}
            self.calls.record_response(message.call, receipt.answer, receipt.holder)
        elif message.then is not None:
            self._enqueue(ITSELF, Message(*message.then, answer=receipt.answer), time)  # M3
        elif receipt.error:
            called = ".".join(filter(None, (receiver.name or "self", message.method)))
            self.failed += 1
            report = f"the message or timer that called {called} failed: {shortened(receipt.error)}"
            self.new_failures += (with_traceback(report, receipt.traceback),)
            text = f"{called}: {receipt.error[:300]}"
            self.failures = [*(other for other in self.failures if other != text), text][-MAX_RECENT_FAILURES:]

    def receive(
        self, command: Receive, call: Callable[[Message], Receipt], is_last: Callable[[int], bool] = lambda _: False
    ) -> list[Receipt]:
        """Execute `Receive`, and return a receipt for each of its messages up to the last one.

        The actor's messages to itself are skipped if they are cancelled, even by an earlier one of the batch (M6).

        Args:
            call: executes one message.
            is_last: gets the number of a message that has just run, and returns whether the others must wait.
        """
        last: float = math.inf

        def execute(messages: list[Message]) -> list[Receipt]:
            nonlocal last
            receipts = []
            for message in messages:
                if command.sender or self._is_due(message.number):
                    self._executing_number = 0 if command.sender else message.number
                    receipts.append(call(message))
                    if is_last(message.number):
                        last = message.number
                        break
            return receipts

        try:
            receipts = self._inbox.receive(command, execute)
        finally:
            self._executing_number = 0
        return [receipt for receipt in receipts if receipt.number <= last]

    def _is_due(self, number: int) -> bool:
        due = self.due.get(ITSELF, ())
        position = bisect_left(due, number, key=_NUMBER)
        return position < len(due) and due[position].number == number

    def forget(self, command: Forget) -> None:
        """Execute `Forget`: let this actor, as a receiver, drop the receipts that a sender has settled."""
        self._inbox.forget(command)

    def snapshot(self) -> bytes:
        """Return the outbox and inbox, serialized; empty bytes if both are still unused."""
        receipts = self._inbox.receipts
        if not (self._last_number or self._sent_hash or self.timers or receipts or self.calls.created_actors):
            return b""
        due = [(receiver, list(messages)) for receiver, messages in self.due.items()]
        state = _Snapshot(
            self._last_number, self._sent_hash, due, [*self.timers.values()], receipts, self.failed, self.failures
        )
        state.checkouts, state.names = [*self._checkouts.items()], self._names
        state.pinned = [*self._inbox.pinned]
        state.idle = [*self._inbox.idle]
        state.calls = self.calls.stored()
        self.earlier_code.forget_finished(self._is_pending)
        state.earlier_code = self.earlier_code.grouped()
        return ENCODE(state)

    def digest(self) -> int:
        """Return a hash that is equal on replicas that sent the same messages in the same order; 0 if none was sent."""
        return self._sent_hash + self._last_number + self.pending_count


def _has_lasting_doubt(receiver: Receiver, checkout: Checkout) -> bool:
    """Return whether a late duplicate may reach an actor that has not seen it in doubt, but has the same name (M7)."""
    return bool(checkout.in_doubt) and not (receiver.origin or receiver.plain)


class _Staged:
    """An index of what the running method has sent and cancelled, so that a loop of cancellations takes linear time."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self._outgoing: list[Outgoing] | None = None
        self._indexed = 0
        self._latest: dict[str, Timer | Cancellation] = {}

    def find(self, name: str, outgoing: list[Outgoing]) -> Timer | Cancellation | None:
        """Return the last entry of ``outgoing`` with this name, or None.

        Only new entries are indexed. That is safe because the list only grows: a rollback replaces it with a new list.
        """
        if outgoing is not self._outgoing:
            self.clear()
            self._outgoing = outgoing
        self._latest.update(
            (each.name, each) for each in outgoing[self._indexed :] if isinstance(each, Timer | Cancellation)
        )
        self._indexed = len(outgoing)
        return self._latest.get(name)


def _next_batch(due: deque[Message], command: Collect, calls: OutsideCalls) -> list[Message]:
    """Return the first due messages, as many as may be delivered by one command."""
    limit = (
        MAX_MESSAGES_PER_DELIVERY
        if command.limits is None
        else min(MAX_MESSAGES_PER_DELIVERY, command.limits.get(due[0].method, 1))
    )
    batch: list[Message] = []
    size = 0
    for message in map(calls.completed, islice(due, limit)):
        size += len(message.arguments) + len(message.answer) + len(message.callee)
        if batch and (size > MAX_DELIVERY_BYTES or message.method != batch[0].method or command.receiver.plain):
            break
        batch.append(message)
    return batch


class _Snapshot(msgspec.Struct, array_like=True):
    """The stored form of `Outbox`. In `FORMAT` 3 it ends after ``failures``.

    Attributes:
        last: the highest message number assigned so far.
        sent: a running hash of all messages sent.
        heard: the receipts that this actor keeps as a receiver, by sender.
        names: the name of each due message, by message number.
        pinned: the senders that this actor can never forget, because a duplicate may still arrive.
        idle: the stored senders that this actor may forget, oldest first.
        earlier_code: None in the snapshots of releases up to 0.3.0.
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
    calls: StoredCalls | None = None
    earlier_code: NamesByCode | None = None


_NUMBER = attrgetter("number")
_UNKNOWN_RESULT = ENCODE(None)
_decode = msgspec.msgpack.Decoder(_Snapshot).decode
