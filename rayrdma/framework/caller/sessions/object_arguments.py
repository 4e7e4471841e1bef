"""Replaces the ObjectRefs among a call's top-level arguments by their values, as Ray does, and fetches nested ones."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias

import ray
from ray.exceptions import GetTimeoutError, RayError, RayTaskError

from rayrdma.framework.caller.sessions.abandoned_calls import seconds_until
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.ray_tasks import get_result
from rayrdma.framework.common.threads import in_new_thread
from rayrdma.framework.core.serde.inputs import with_inputs
from rayrdma.framework.core.serde.values import MSGPACK_TYPES
from rayrdma.framework.outside.answers import NotReady, fetch_answer
from rayrdma.framework.outside.references import SLOW_FETCH_S
from rayrdma.process_state import per_process

Arguments: TypeAlias = tuple[tuple[Any, ...], dict[str, Any]]
_is_reference = partial(type.__instancecheck__, ray.ObjectRef)
SLOW_ARGUMENT = (
    "a call to a replicated actor waits for an ObjectRef inside its arguments, and so do this handle's later calls; "
    "if the value depends on those, let the actor start that task itself"
)
FIRST_WARNING_S = 0.1
"""Replaces `SLOW_FETCH_S` until a process has warned once. Even a finished ObjectRef takes some time to fetch."""

logger = logging.getLogger(__name__)


class _WaitWarning:
    """Warns of a process's first unfinished ObjectRef inside an argument, and after that only of slow ones."""

    delay_s = FIRST_WARNING_S

    def log(self, waited_s: float) -> None:
        if waited_s >= self.delay_s:  # otherwise another call that began to wait at the same time has warned
            self.delay_s = SLOW_FETCH_S
            logger.warning(SLOW_ARGUMENT)


_wait_warning = per_process(_WaitWarning)


def has_object_refs(args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    """Return whether any argument is an ObjectRef."""
    for value in (*args, *kwargs.values()) if kwargs else args:
        if type(value) not in MSGPACK_TYPES and _is_reference(value):
            return True
    return False


def object_refs_in(args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[Any, ray.ObjectRef]:
    """Return the arguments that are ObjectRefs, by position or keyword."""
    return {key: value for key, value in (*enumerate(args), *kwargs.items()) if _is_reference(value)}


def with_values(args: tuple[Any, ...], kwargs: dict[str, Any], values: dict[Any, Any]) -> Arguments:
    """Return the arguments with these values at their positions and keywords."""
    return (
        tuple(values.get(index, value) for index, value in enumerate(args)),
        {name: values.get(name, value) for name, value in kwargs.items()},
    )


def fetch_arguments(args: tuple[Any, ...], kwargs: dict[str, Any], deadline: float | None = None) -> Arguments:
    """Return the arguments with the values of their ObjectRefs. Raise the exception of one that has failed.

    Raises:
        GetTimeoutError: a value is missing at ``deadline`` on the monotonic clock.
    """
    if not has_object_refs(args, kwargs):
        return args, kwargs
    forks.require_ray()
    values = {key: get_result(ref, seconds_until(deadline)) for key, ref in object_refs_in(args, kwargs).items()}
    return with_values(args, kwargs, values)


async def fetch_arguments_async(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Arguments:
    """Do what `fetch_arguments` does, without blocking the event loop."""
    if not has_object_refs(args, kwargs):
        return args, kwargs
    forks.require_ray()
    try:
        values = await await_values(object_refs_in(args, kwargs))
    except RayTaskError as error:
        raise error.cause from error
    return with_values(args, kwargs, values)


async def await_values(refs: dict[Any, ray.ObjectRef]) -> dict[Any, Any]:
    """Return the value of each ObjectRef under the same key. Raise as soon as one has failed."""
    values = await asyncio.gather(*map(_await_value, refs.values()))
    return dict(zip(refs, values, strict=True))


async def _await_value(ref: ray.ObjectRef) -> Any:
    try:
        return await asyncio.shield(ref)  # Ray Client fails if one of its futures is cancelled
    except RayError:
        raise
    except Exception:  # a future of Ray Client also raises a value that merely is an exception
        return await in_new_thread(ray.get, ref)


def with_nested_values(arguments: bytes, nested: dict[str, ray.ObjectRef], deadline: float | None) -> bytes:
    """Complete the result of `noting_pending`. Raise GetTimeoutError if a value is missing at the deadline."""
    try:
        answers = {name: _fetch_or_warn(ref, deadline) for name, ref in nested.items()}
    except NotReady:
        raise GetTimeoutError("the call was not sent, because an ObjectRef in its arguments has no value yet") from None
    return with_inputs(arguments, answers)


def _fetch_or_warn(ref: ray.ObjectRef, deadline: float | None) -> bytes:
    timeout = seconds_until(deadline)
    delay = _wait_warning.delay_s
    if timeout is None or timeout > delay:
        with suppress(NotReady):
            return fetch_answer([ref], delay)
        _wait_warning.log(delay)
    return fetch_answer([ref], seconds_until(deadline))


async def with_nested_values_async(arguments: bytes, nested: dict[str, ray.ObjectRef]) -> bytes:
    """Do what `with_nested_values` does, without blocking the event loop."""
    answers: dict[str, bytes] = {}
    for name, ref in nested.items():
        while name not in answers:
            delay = _wait_warning.delay_s
            warning = asyncio.get_running_loop().call_later(delay, _wait_warning.log, delay)
            try:
                with suppress(Exception):  # the answer has the error
                    await asyncio.shield(ref)
            finally:
                warning.cancel()
            try:
                answers[name] = fetch_answer([nested[name]], timeout=0)
            except NotReady as missing:
                ref = missing.ref
    return with_inputs(arguments, answers)
