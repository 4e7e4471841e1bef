"""The part of a durable reference that needs no Ray, and the hooks through which Ray's references are pickled.

A reference stands for the packed result of a call, its *answer*. It is *pending* until the answer *settles* it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any

from rayrdma.framework.earlier.rules import Rule

UNMADE_CALL = "unmade"
"""The name of a call by a coroutine that runs again from its first line. It never starts, and equals no real one."""
RAY_REDUCERS: dict[type, Callable[[Any], Any]] = {}
"""The reducers of references and handles, by base class. The first argument in a result is all that digests cover."""
TASK_CHECKS: list[Callable[[type], Callable[[Any], str] | None]] = []
"""Given a type of Ray's tasks, each returns a function that says why a state must not hold one, or ""."""
RUNNING_METHOD: ContextVar[Any] = ContextVar("the context of the running replicated method")
"""The `MethodContext` of the replicated method that this thread is running. Unset outside of such a method."""
RECEIVER: ContextVar[type | None] = ContextVar("the class of the actor that receives a value, or None for a caller")
IS_NEW_CALL: ContextVar[bool] = ContextVar("whether a call that is not yet logged is loaded", default=False)
INPUTS: ContextVar[Mapping[str, Any]] = ContextVar("the answers for the pending references that are loaded")
PENDING: ContextVar[dict[str, Any]] = ContextVar("the pending references that have been pickled, by name")
SET_ASIDE: ContextVar[Callable[[bytes], Any]] = ContextVar("returns what to pickle in place of a reference's answer")


def follows(rule: Rule) -> bool:
    """Return whether a rule holds in this thread. It does unless this is the replay of a command that predates it."""
    context = RUNNING_METHOD.get(None)
    return context is None or rule.holds_for(context.moment.format)


class Reference:
    """The result of a call that a method has made.

    Attributes:
        name: identifies the call.
        index: which of the call's results this is, if it has ``num_returns``.
        target: what was called, for messages.
        answer: the packed result; empty while the reference is pending.
        waiters: the futures of the coroutines that await the answer. Each has this reference as ``object_ref``.
    """

    name: str
    index: int
    target: str
    answer: bytes
    waiters: list[asyncio.Future[Any]]

    def settle(self, answer: bytes) -> None:
        """Take the answer, and wake the coroutines that wait for it."""
        raise NotImplementedError


def ray_reducer(kind: type) -> Callable[[Any], Any] | None:
    """Return the entry of `RAY_REDUCERS` for a type, or None if it has none."""
    for base in kind.__mro__:
        if base in RAY_REDUCERS:
            return RAY_REDUCERS[base]
    return None


def noting_pending(serialize: Callable[..., bytes], *args: Any) -> tuple[bytes, dict[str, Any]]:
    """Return the result of a function that pickles, and the references whose answers that pickle lacks, by name.

    Those include ObjectRefs, for whose values a pickler otherwise waits.
    """
    pending: dict[str, Any] = {}
    token = PENDING.set(pending)
    try:
        return serialize(*args), pending
    finally:
        PENDING.reset(token)
