"""The receiver's side of message delivery, which filters out duplicates.

A dispatcher may deliver a message more than once. The receiver keeps a *receipt* (the number and result) for each
recent message, and returns that instead of executing the message again. A message is *in doubt* if an earlier delivery
attempt may still deliver it. The rules M1 to M7 are defined in `rayrdma.framework.core.state_machine.outbox`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.state_machine.outbox_records import (
    Forget,
    Message,
    Receipt,
    Receive,
    failure_receipt,
)
from rayrdma.model.errors import EnvironmentProblem

MAX_IDLE_SENDERS = 1_000
"""The maximum number of idle senders to remember after `Forget`.

A sender with a storage path may be restored from a backup, and then sends its old messages again.
"""


class Inbox:
    """The receipts that an actor keeps for each sender, so that it executes no message twice.

    Attributes:
        receipts: by sender, the receipts that the sender may not have processed yet, in ascending order of number.
        pinned: an ordered set of the senders that can never be forgotten, because a late duplicate may still arrive.
        idle: an ordered set of the stored senders that may be forgotten, oldest first.
    """

    def __init__(self, receipts: dict[str, list[Receipt]], pinned: Iterable[str], idle: Iterable[str]) -> None:
        self.receipts = receipts
        self.pinned = dict.fromkeys(pinned)
        self.idle = dict.fromkeys(idle)

    def last_number(self, sender: str) -> int:
        """Return the number of the last message from a sender that was executed, or 0 if none is remembered."""
        receipts = self.receipts.get(sender)
        return receipts[-1].number if receipts else 0

    def receive(self, command: Receive, execute: Callable[[list[Message]], list[Receipt]]) -> list[Receipt]:
        """Pass the messages that are not duplicates to ``execute``, and return a receipt for every message."""
        sender = command.sender
        # A sender numbers its messages in ascending order, so one with a number up to `last` is a duplicate (M2).
        kept = self.receipts.get(sender, [])
        last = self.last_number(sender)
        if any(message.in_doubt for message in command.messages):
            self.pinned[sender] = None  # a duplicate may arrive at any time, so never forget this sender (M7)
            self.idle.pop(sender, None)
        if new := execute([message for message in command.messages if message.number > last]):
            if new[0].number <= last:
                raise InvariantBroken(f"Q1: message {new[0].number} was executed after message {last}")
            first = command.messages[0].number  # the sender has durably processed all earlier receipts (M4)
            kept = self.receipts[sender] = [receipt for receipt in kept if receipt.number >= first] + new
            self.idle.pop(sender, None)
        if sender in self.pinned and sender in self.idle:
            raise InvariantBroken("M7: a sender with a message in doubt may be forgotten")
        known = {receipt.number: receipt for receipt in kept}
        return [known.get(message.number) or _substitute_receipt(message) for message in command.messages]

    def forget(self, command: Forget) -> None:
        """Drop a sender's receipts if no duplicate can arrive. If it may have a backup, only mark it as idle."""
        sender = command.sender
        # Keep the receipts if a duplicate may still arrive, or if newer messages have overtaken this command (M7).
        if sender in self.pinned or self.last_number(sender) != command.number:
            return
        if not command.stored:
            del self.receipts[sender]
            return
        self.idle[sender] = None
        if len(self.idle) > MAX_IDLE_SENDERS:
            oldest = next(iter(self.idle))
            del self.idle[oldest], self.receipts[oldest]


def _substitute_receipt(message: Message) -> Receipt:
    """Return a substitute receipt for a duplicate message whose original receipt has been dropped.

    Such a duplicate comes from a late dispatcher, or from a sender that was restored from a backup.
    """
    if not message.needs_answer:
        return Receipt(message.number)
    return failure_receipt(
        message, EnvironmentProblem("the message was already executed, but its result is no longer kept")
    )
