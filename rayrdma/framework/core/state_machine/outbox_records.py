"""The records of messages between actors, and the commands with which a dispatcher delivers them.

`rayrdma.framework.core.state_machine.outbox` describes a delivery, and defines the rules M1 to M7.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

import msgspec

from rayrdma.framework.core.serde.calls import error_in, pack_exception
from rayrdma.model.regions import Record

OUTBOX_PREFIX = "the mail: "
"""The prefix of the method name in every dispatcher command. Stored logs contain it, so it must never change."""

REPLY, WITHDRAW = "take a reply", "withdraw a call"
"""The methods of two built-in messages: a suspended call's result for its sender, and that sender's cancellation."""

STEP_PREFIX = "step "
"""Precedes a step's name in its `Receiver` and its references. Stored states contain it."""


def names_step(target: str) -> bool:
    """Return whether the target of a call is a step. Others are the name of a task, or ``actor.method``."""
    return target.startswith(STEP_PREFIX) and "." not in target


class Receiver(Record, frozen=True):
    """The address of a message.

    Attributes:
        name: the name of a replicated actor, or of a Ray task or Ray actor; empty for the sender itself.
        origin: the receiving actor's id; empty to address whichever actor has the name at delivery.
        storage_path: where the receiving actor is stored; empty if it is not stored.
        plain: whether the receiver is a Ray task or a plain Ray actor. Those may get a message twice.
    """

    name: str = ""
    origin: str = ""
    storage_path: str = ""
    plain: bool = False


ITSELF = Receiver()


class Message(Record, frozen=True):
    """A call that a dispatcher is to make on behalf of the sender.

    Attributes:
        method: the name of the receiver's method.
        arguments: the packed arguments.
        then: the sender's method that gets the result, and its packed leading arguments; None for no callback.
        callee: the pickled Ray task or Ray actor; empty if the receiver is a replicated actor.
        answer: in a callback, the packed result of the earlier message. It is passed as the last argument.
        number: higher than the number of every message that fell due earlier; 0 until this one falls due.
        in_doubt: whether an earlier attempt may have delivered the message, or still may (M5).
        cancelled: whether it was cancelled while a Ray task or actor may have been running it. It is not retried.
        call: the name of the `OutsideCall` that the message carries; empty if it comes from ``rayrdma.send``.
    """

    method: str
    arguments: bytes
    then: tuple[str, bytes] | None = None
    callee: bytes = b""
    answer: bytes = b""
    number: int = 0
    in_doubt: bool = False
    cancelled: bool = False
    call: str = ""

    @property
    def needs_answer(self) -> bool:
        """Whether the sender waits for the result."""
        return bool(self.then or self.call)


class Timer(Record, frozen=True):
    """A message that is not due yet.

    Attributes:
        name: the id by which it is cancelled. Timers with equal due times fall due in the order of their names.
        due: the log time at which it falls due, in nanoseconds.
        every: the period of a repeating timer, in nanoseconds; 0 if it does not repeat.
        digest: a hash of the call, which replicas compare because equal arguments may pickle to different bytes.
    """

    name: str
    due: int
    every: int
    receiver: Receiver
    message: Message
    digest: int = 0


class Cancellation(Record, frozen=True):
    """A record of one `Outbox.cancel` call: the name of the message, and whether cancelling it succeeded."""

    name: str
    removed: bool


class OutsideCall(msgspec.Struct, array_like=True):
    """A ``.remote()`` call that a method has made.

    Attributes:
        receiver: for a plain Ray actor, its ``origin`` is Ray's id of that actor; for a task, that is empty.
        inputs: the answers that ``arguments`` lacks, by name; empty for the calls that are still pending.
        callee, options: the pickled Ray task or actor, and Ray's options; empty for a replicated actor.
        is_retried: whether a later leader may start the call again.
        digest: as in `Timer`.
        is_held: whether the call certainly has not started, because it waits for an input or for an earlier call.
        is_cancelled, is_forced: whether ``ray.cancel`` was called, and with ``force=True``.
        answer: the result from a replicated actor, which has yet to reach the references.
        holder: the replicated actor in which the call is suspended.
        has_lost_waiter: whether it is a step, and a coroutine was cancelled while it awaited that step (S5).
    """

    receiver: Receiver
    method: str = ""
    name: str = ""
    arguments: bytes = b""
    inputs: dict[str, bytes] = {}
    callee: bytes = b""
    options: bytes = b""
    is_retried: bool = False
    digest: int = 0
    is_held: bool = True
    is_cancelled: bool = False
    is_forced: bool = False
    answer: bytes = b""
    holder: Receiver | None = None
    has_lost_waiter: bool = False

    @property
    def is_step(self) -> bool:
        """Whether it is an awaited step."""
        return not self.method and names_step(self.receiver.name)

    @property
    def has_object_refs(self) -> bool:
        """Whether Ray has references to its results, for which a method or another such call can wait."""
        return self.receiver.plain and not self.is_step


class Withdrawal(Record, frozen=True):
    """A record of ``ray.cancel`` on the `OutsideCall` of this name.

    Attributes:
        is_recursive: whether a replicated actor must also cancel all that the call awaits, as for ``rayrdma cancel``.
    """

    name: str
    is_forced: bool
    is_recursive: bool = False


class LostWaiter(Record, frozen=True):
    """A record that a coroutine was cancelled while it awaited the step of this `OutsideCall`."""

    name: str


class Settlement(Record, frozen=True):
    """A record that the references of the `OutsideCall` of this name have got its answer."""

    name: str
    answer: bytes


CallChange: TypeAlias = OutsideCall | Withdrawal | LostWaiter | Settlement
Outgoing: TypeAlias = Timer | Cancellation | CallChange | str
"""An entry in the list of messages that a running method has sent or cancelled.

A string is the name in a cancellation that an older release logged (`FORMAT` 3). It only removes a timer.
"""


class Receipt(Record, frozen=True):
    """The result of delivering a message.

    Attributes:
        number: the message's number.
        answer: the packed result if the message `Message.needs_answer`, and otherwise empty.
        error: the text of the exception that the receiver raised; empty if it returned.
        holder: the receiver's exact address, if the call is suspended there. A `REPLY` then brings the result.
        traceback: that of the error, if the sender gets no answer.
    """

    number: int
    answer: bytes = b""
    error: str = ""
    holder: Receiver | None = None
    traceback: str = ""


class FallDue(Record, frozen=True):
    """A command to the sender: turn the timers whose time has come into due messages."""


class Collect(Record, frozen=True):
    """A command to the sender: settle these receipts, and return the next messages for this receiver.

    With this command, the attempt also declares that it has not completed the other messages it held, and never will.
    The result is None if another attempt has taken over.

    Attributes:
        attempt: a random number that identifies the attempt; 0 in commands of `FORMAT` 3.
        limits: the maximum number of messages to take, by method; 1 for unlisted methods. None takes as many as fit.
        last: whether the attempt ends with this command, and so takes no more messages.
    """

    receiver: Receiver
    receipts: Sequence[Receipt]
    attempt: int = 0
    limits: dict[str, int] | None = None
    last: bool = False


class Receive(Record, frozen=True):
    """A command to the receiver: execute the messages that are not duplicates, and return a receipt for every message.

    The leader may end it after any message. The later ones get no receipt then, and have not been executed.

    Attributes:
        sender: the key under which the receiver tracks the sender; empty if the actor sent the messages to itself.
        addresses: the exact addresses of the sender and of the receiver, for calls that are suspended.
    """

    sender: str
    messages: Sequence[Message]
    addresses: tuple[Receiver, Receiver] = (ITSELF, ITSELF)


class Forget(Record, frozen=True):
    """A command to the receiver: the sender has settled the receipts up to this number, so they may be dropped (M7).

    Attributes:
        stored: whether a backup of the sender may exist, in which these messages are still pending.
    """

    sender: str
    number: int
    stored: bool


OutboxCommand = FallDue | Collect | Receive | Forget
read_command: Callable[[bytes], OutboxCommand] = msgspec.msgpack.Decoder(OutboxCommand).decode


def failure_receipt(message: Message, error: BaseException) -> Receipt:
    """Return the receipt of a message that has failed with an exception."""
    answer = pack_exception(error)
    return Receipt(message.number, answer if message.needs_answer else b"", error_in(answer))
