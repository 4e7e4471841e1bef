"""The dry run of a read on a copy of an actor, which checks that the read changes nothing.

If a check fails, the caller gets a *refusal*: a packed exception that takes the call's place.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from copy import copy
from typing import Any, Protocol, TypeAlias

from rayrdma.framework.core.consensus.interface import READ_MOMENT, StateMachine
from rayrdma.framework.core.serde.calls import pack, pack_exception
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.paths import named_parts
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.model.errors import UsageError

Work: TypeAlias = Callable[[], AbstractContextManager[None]]
MAX_REFUSAL_BYTES = 1_000
"""The size limit of an exception in a refusal. If an exception is larger, only the start of its message is logged."""
MAX_USAGE_REFUSAL_BYTES = 8_000
"""That limit for a UsageError. Callers catch it by its class, and its remedy comes last, after the user's own names."""


class CopyableMachine(StateMachine, Protocol):
    """A state machine whose shallow copy shares no state with it once the copy has restored a snapshot.

    Attributes:
        value: the instance of the user's class.
        execution: the record of the running call.
    """

    value: Any
    execution: Execution


def pack_refusal(error: BaseException) -> bytes:
    """Return a refusal: the arguments of a ``REFUSE`` command that returns ``error`` to the caller of a failed call."""
    max_bytes = MAX_USAGE_REFUSAL_BYTES if isinstance(error, UsageError) else MAX_REFUSAL_BYTES
    return pack((pack_exception(error, max_bytes),))


def dry_run_read(machine: CopyableMachine, method: str, arguments: bytes, copying: Work = nullcontext) -> bytes:
    """Execute a read on a copy of the actor. Return a refusal if it changed the copy, and otherwise empty bytes.

    Args:
        copying: surrounds the work that takes time in proportion to the state.
    """
    scratch = copy(machine)
    try:
        with copying():
            scratch.restore(snapshot := machine.snapshot())
            before = scratch.digest()
        with machine.execution.replaying():
            scratch.call(method, arguments, READ_MOMENT)
        with copying():
            if scratch.digest() == before:
                return b""
            name, changed = type(machine.value).__name__, _changed_part(scratch, snapshot)
    except UsageError:  # the state cannot be copied; commands report that error, so let the read proceed
        return b""
    remedy = "remove @rayrdma.read from it, or the change, which may be a defaultdict's lookup without get()"
    return pack((pack_exception(UsageError(f"{name}.{method} is read-only but changes {changed}; {remedy}")),))


def _changed_part(scratch: CopyableMachine, snapshot: bytes) -> str:
    name = type(scratch.value).__name__
    after = [*named_parts(name, scratch.value)]
    scratch.restore(snapshot)  # the instance itself may have a cache that its copies lack
    original = dict(named_parts(name, scratch.value))
    return next((part for part, value in after if digest(value) != digest(original.get(part, ...))), name)
