"""The sequence of commands with which a dispatcher delivers an outbox's messages to one receiver. It does no I/O.

The dispatcher alternates `Collect`, which fetches messages from the sender and settles earlier receipts, and `Receive`,
which executes them on the receiver. A final `Forget` lets the receiver drop its receipts. The rules M1 to M7 are
defined in `rayrdma.framework.core.state_machine.outbox`.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any

from rayrdma.framework.core.state_machine.outbox_records import (
    ITSELF,
    Collect,
    Forget,
    Receipt,
    Receive,
    Receiver,
)
from rayrdma.model.regions import Record


class Outcome(Record, frozen=True):
    """The result of delivering a `Receive`, which the dispatcher passes to `attempt_commands`.

    Attributes:
        receipts: a receipt for each of the first messages. This attempt has certainly completed none of the others.
        last: whether to end the attempt.
    """

    receipts: Sequence[Receipt]
    last: bool = False


def attempt_commands(
    sender: str, receiver: Receiver, attempt: int, limits: dict[str, int] | None = None, stored: bool = False
) -> Generator[Collect | Receive | Forget, Any, None]:
    """Yield the commands of one attempt to deliver the messages for a receiver.

    The caller sends in the result of each command; for a `Receive` that is an `Outcome`. If the result of a command is
    unknown, the caller must abandon the attempt.

    Args:
        sender: the sending actor's id.
        attempt: a random number that identifies this attempt.
        limits: how many messages to take at once, by method. The caller may change it between commands.
        stored: whether the sender is stored, so that a backup of it may still hold these messages.
    """
    # An actor can be addressed by name and by handle. Messages sent to the two addresses may overtake each other, so
    # the receiver must filter duplicates under a separate key for each address.
    known_as = f"{sender} to {receiver.name} {receiver.origin} {receiver.storage_path}"
    outcome = Outcome(())
    settled = 0
    while messages := (yield Collect(receiver, outcome.receipts, attempt, limits, outcome.last)):
        outcome = yield Receive("" if receiver == ITSELF else known_as, messages)
        settled = outcome.receipts[-1].number if outcome.receipts else settled
    if messages is not None and settled and receiver != ITSELF and not receiver.plain:
        yield Forget(known_as, settled, stored)
