"""Dry runs of a call on a copy of an actor, which check the size of its state and that its reads change nothing.

A failed dry run returns a *refusal*: a packed exception that the leader logs in place of the call.
"""

from __future__ import annotations

from copy import copy
from typing import Any, Protocol

from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.interface import READ_MOMENT, Call, StateMachine, StateTooLarge
from rayrdma.replication.serde.calls import pack, pack_exception, raised_in
from rayrdma.replication.serde.class_state import check_class_attributes_unchanged, copy_class_attributes
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.global_state import read_globals, warn_if_globals_changed
from rayrdma.replication.serde.values import load, named_parts
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX, read_command

MAX_REFUSAL_BYTES = 1_000
"""The size limit of an exception in a refusal. If an exception is larger, only the start of its message is logged."""


class CopyableMachine(StateMachine, Protocol):
    """A state machine whose shallow copy shares no state with it once the copy has restored a snapshot.

    Attributes:
        value: the instance of the user's class.
    """

    value: Any


def pack_refusal(error: BaseException) -> bytes:
    """Return a refusal: the arguments of a ``REFUSE`` command that returns ``error`` to the caller of a failed call."""
    return pack((pack_exception(error, MAX_REFUSAL_BYTES),))


def dry_run_command(machine: CopyableMachine, call: Call, max_bytes: int) -> int | bytes:
    """Execute a command on a copy of the actor. Return by how many bytes the state grew, or a refusal.

    The command is refused if it grows the state beyond ``max_bytes``, runs out of memory, changes a class attribute,
    or leaves a state that cannot be copied.
    """
    method, arguments, _ = call
    # Outbox bookkeeping runs no user code, and an actor at its size limit needs it to drain its outbox.
    if method == OUTBOX_PREFIX:
        return 0
    if method.startswith(OUTBOX_PREFIX) and getattr(read_command(load(arguments)[0][0]), "sender", None) == "":
        # The actor's messages to itself count towards its size now, but are removed once they are delivered. Raise the
        # limit by their size.
        max_bytes += len(arguments)
    shadow = copy(machine)
    try:
        shadow.restore(machine.snapshot())
        size_before = sum(map(len, shadow.pieces()))  # measure the copy: equal states may pickle to different sizes
        class_attributes = copy_class_attributes(type(shadow.value))
        global_values = read_globals(type(shadow.value))
        result = shadow.call(*call)
        warn_if_globals_changed(type(shadow.value), global_values)
        check_class_attributes_unchanged(class_attributes)
        size_after = sum(map(len, shadow.pieces()))  # the host may lack the memory for a snapshot in one piece
    except UsageError as error:
        return pack_refusal(UsageError(f"{type(machine.value).__name__}.{method} was not executed, because {error}"))
    if raised_in(result, MemoryError):
        # Refuse the call: it might succeed on a host with more memory, and replicas would diverge.
        return pack((result,))
    if size_after > max(size_before, max_bytes):
        return pack_refusal(StateTooLarge(size_after, max_bytes))
    # Report at least 1 byte, so that the method is not taken for one that never grows the state. A method that doubles
    # the state adds nothing while the state is empty.
    return max(1, size_after - size_before)


def dry_run_read(machine: CopyableMachine, method: str, arguments: bytes) -> bytes:
    """Execute a read on a copy of the actor. Return a refusal if it changed the copy, and otherwise empty bytes."""
    shadow = copy(machine)
    try:
        snapshot = machine.snapshot()
        # Comparing snapshots is faster, but equal states may pickle differently. If they differ, compare the digests.
        for fingerprint in shadow.snapshot, shadow.digest:
            shadow.restore(snapshot)
            before = fingerprint()
            shadow.call(method, arguments, READ_MOMENT)
            if fingerprint() == before:
                return b""
    except UsageError:  # the state cannot be copied; commands report that error, so let the read proceed
        return b""
    name = type(machine.value).__name__
    original = dict(named_parts(name, machine.value))
    changed = (
        part for part, value in named_parts(name, shadow.value) if digest(value) != digest(original.get(part, ...))
    )
    message = f"{name}.{method} is read-only but changes {next(changed, name)}; remove @rayrdma.read from it"
    return pack((pack_exception(UsageError(message)),))
