"""One attempt to deliver a route's messages. A *route* is a pair of a sender and a receiver.

`Delivery` wraps the protocol in ``core/state_machine/delivery_attempt.py``: it addresses the commands, and
interprets their results and errors. A `DeliveryBatch` sends the commands.

Threads and locks: one thread at a time uses a delivery. Lanes pass it from thread to thread.
"""

from __future__ import annotations

import secrets
from collections.abc import Generator, Sequence
from itertools import takewhile
from typing import Any, TypeAlias

import msgspec
from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import REFUSE, StateTooLarge
from rayrdma.framework.core.coroutines.protocol import StateNotCopyable
from rayrdma.framework.core.executor.commands import ACTING_MESSAGE
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.serde.calls import MISSING_CODE_ERRORS, may_import, pack, pack_exception
from rayrdma.framework.core.state_machine.delivery_attempt import Outcome, attempt_commands
from rayrdma.framework.core.state_machine.outbox_records import (
    ITSELF,
    WITHDRAW,
    Collect,
    Forget,
    Message,
    Receipt,
    Receive,
    Receiver,
    failure_receipt,
)
from rayrdma.framework.replica.message_calls import Undelivered
from rayrdma.framework.replica.outbox_view import OutboxView
from rayrdma.framework.services.destinations import Address, Destination, Request
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.system.steady_clock import monotonic

ROUTE_TIME_SLICE_S = 1.0
"""How long a route with a continuous backlog keeps its place in a batch before it yields to other routes."""

Route: TypeAlias = tuple[str, Receiver]
"""A sender (a pooled actor's id, or an empty string for a stand-alone actor) and a receiver of its messages."""

_decode_messages = msgspec.msgpack.Decoder(list[Message] | None).decode
_decode_receipts = msgspec.msgpack.Decoder(list[Receipt]).decode


class Delivery:
    """One attempt to deliver a route's messages. It ends when the route is empty, its time slice is over, or it fails.

    Args:
        source: the sender's destination.
    Attributes:
        address: the receiver's key in the `ReceiverCache`; None if the receiver needs no lookup.
        target: the receiver's destination, or the error that is the result of every message. None for a Ray task or
            actor, and before the lookup.
        request: the request to send next. None before the first `advance`, and once the attempt has ended.
        error: the error that has ended the attempt, if any.
        has_delivered: whether the attempt has obtained any receipt.
    """

    def __init__(self, route: Route, source: Destination, outboxes: OutboxView) -> None:
        self.route, self._source, self._outboxes = route, source, outboxes
        self.address: Address | None = None
        self.target: Destination | Exception | None = None
        self.request: Request | None = None
        self.error: Exception | None = None
        self.has_delivered, self._was_quick = False, True
        self._steps: Generator[Request, Any, None] | None = None

    def advance(self, outcome: Any = None, was_quick: bool = True) -> None:
        """Take the result or the exception of `request`, and compute the next request. The first call takes nothing.

        If the receiver is a Ray task or actor, this method calls it, and blocks meanwhile.

        Args:
            was_quick: whether the receiver has responded soon enough to be sent more messages at once.
        """
        steps = self._steps = self._steps or self._run()
        self._was_quick = was_quick
        try:
            self.request = steps.throw(outcome) if isinstance(outcome, Exception) else steps.send(outcome)
        except StopIteration:
            self.request = self._steps = None
        except (Exception, SystemExit) as error:
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """End the attempt with an error. A retry is always safe, because the sender still has the messages."""
        self.request = self._steps = None
        self.error = error if isinstance(error, Exception) else EnvironmentProblem(repr(error))

    def _run(self) -> Generator[Request, Any, None]:
        (sender, receiver), outboxes = self.route, self._outboxes
        limits: dict[str, int] = {}
        attempt = 1 + secrets.randbits(62)
        commands = attempt_commands(outboxes.sender_name(sender), receiver, attempt, limits, outboxes.is_stored)
        slice_end = monotonic() + ROUTE_TIME_SLICE_S
        response: Any = None
        undelivered = None
        while True:
            try:
                command = commands.send(response)
            except StopIteration:
                break
            if isinstance(command, Collect):
                response = _decode_messages((yield Request(self._source, command)))
            elif isinstance(command, Forget):
                response = (yield Request(self.target, command)) if isinstance(self.target, Destination) else None
            else:
                messages = command.messages
                try:
                    receipts = yield from self._deliver(command)
                except Undelivered as error:
                    # Record that nothing was delivered, so that the messages can be cancelled again.
                    response, undelivered = Outcome((), last=True), error
                    continue
                limits[messages[0].method] = 2 * len(receipts) if self._was_quick else max(1, len(receipts) // 2)
                is_last = monotonic() > slice_end or not outboxes.is_leader
                response, self.has_delivered = Outcome([*map(self._storable, messages, receipts)], is_last), True
        if undelivered is not None:
            raise undelivered

    def _deliver(self, command: Receive) -> Generator[Request, Any, Sequence[Receipt]]:
        """Deliver at least the first of some messages, and return their receipts.

        Raises:
            Undelivered: no message was executed to completion. After any other exception, the outcome is unknown.
        """
        target, first = self.target, command.messages[0]
        if isinstance(target, Exception):
            return [failure_receipt(message, target) for message in command.messages]
        if target is None:
            return [self._outboxes.deliver_to_ray(*self.route, first)]
        refused = self._outboxes.refused
        if (self.route, first.number) not in refused:
            if refused:
                others = takewhile(lambda each: (self.route, each.number) not in refused, command.messages)
                command = replace(command, messages=[*others])
            if any(message.call or message.method == WITHDRAW for message in command.messages):
                command = replace(command, addresses=(self._outboxes.address(self.route[0]), target.address))
            try:
                return _decode_receipts((yield Request(target, command, first.method)))
            except NotHere as moved:
                raise Undelivered(str(moved)) from moved
            except (UsageError, *MISSING_CODE_ERRORS) as refusal:
                self._record_refusal(command.messages, refusal)
                if (self.route, first.number) not in refused:
                    raise Undelivered(str(refusal)) from refusal
        # Deliver the refusal in the message's place and under the message's number, so that no other dispatcher can
        # still execute the message.
        replacement = replace(first, method=REFUSE, arguments=refused[self.route, first.number], answer=b"")
        receipts = _decode_receipts((yield Request(target, Receive(command.sender, [replacement]))))
        del refused[self.route, first.number]
        return receipts

    def _record_refusal(self, messages: Sequence[Message], refusal: Exception) -> None:
        """Record for which of some messages a refusal is final, if any. The others are tried again later."""
        # A receiver that is full may have space by then, and a suspended call may have finished.
        is_full = isinstance(refusal, StateTooLarge)
        may_pass = isinstance(refusal, StateNotCopyable) or (is_full and self._may_wait_for_space())
        # After several messages, the next attempt starts with a single one, which isolates the refused one.
        alone = messages[0].number if len(messages) == 1 and not may_pass else 0
        if number := getattr(refusal, ACTING_MESSAGE, 0) or alone:  # another attempt would repeat that message's I/O
            self._outboxes.refused[self.route, number] = pack((pack_exception(refusal),))

    def _may_wait_for_space(self) -> bool:
        """Return whether a message for a receiver whose state is at its size limit is retried instead of failing."""
        sender, receiver = self.route
        # A message to itself would block an actor at its own `state_bytes` forever. A lack of memory may pass.
        return receiver != ITSELF or self._outboxes.sender_spec(sender).shape.limit >= shape_for(NO_LIMIT).limit

    def _storable(self, message: Message, receipt: Receipt) -> Receipt:
        """Return the receipt, or a failure receipt if its result cannot be stored in the sender's state."""
        try:
            if message.then and may_import(receipt.answer):
                self._outboxes.check_loads(self.route[0], receipt.answer)
        except Exception as error:
            return failure_receipt(
                message, UsageError(f"the message was executed, but its result cannot be stored: {error}")
            )
        return receipt
