"""Hooks the functions through which an ObjectRef reaches Ray, so that they accept a `DirectObjectRef` (rule R2)."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from functools import cache
from typing import Any

import ray
from ray.util.client import ray as ray_client

from rayrdma.framework.caller.remote import waiting
from rayrdma.framework.caller.remote.forwarding import forwarder
from rayrdma.framework.caller.remote.hook_checks import FLATTEN_ARGS, check_hooks_fit, check_hooks_work
from rayrdma.framework.caller.remote.object_ref import (
    DirectObjectRef,
    forget_real_refs,
    real_ref,
    task_argument,
)
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.framework.caller.remote.worker_exit import delay_exit
from rayrdma.framework.common.background_failures import describe
from rayrdma.framework.outside.aliases import forwarded
from rayrdma.system.ray_support import ray_private

SWITCH = "RAYRDMA_DIRECT_REMOTE"
"""The environment variable that turns the hooks off if it is 0."""

logger = logging.getLogger(__name__)


def has_hooks() -> bool:
    """Return whether Ray accepts a `DirectObjectRef` in this process, which must be connected."""
    return not ray_client.is_connected() and _install()


def _with_real_arguments(real: Callable[..., Any], first: Any, args: Any, kwargs: dict[str, Any]) -> Any:
    """Call a function of Ray that prepares the arguments of a task."""
    if DirectObjectRef in map(type, (*args, *kwargs.values())):
        args = [*map(task_argument, args)]
        kwargs = {name: task_argument(value) for name, value in kwargs.items()}
    return real(first, args, kwargs)


def _with_real_refs(real: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Call a function of Ray that takes an ObjectRef or a list of them, and may return a dict with those as keys."""
    originals: dict[Any, Any] = {}

    def convert(value: Any) -> Any:
        if type(value) is DirectObjectRef:
            originals[value.real] = value
        return [*map(convert, value)] if isinstance(value, list) else real_ref(value)

    returned = real(*map(convert, args), **{name: convert(value) for name, value in kwargs.items()})
    return {originals.get(ref, ref): each for ref, each in returned.items()} if originals and returned else returned


def _deserialize(real: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Return the original of a forwarded reference that comes back to this process, so that both compare equal."""
    ref = real(*args, **kwargs)
    return forwarded.get(ref.binary(), ref) if forwarded else ref


def _on_task_cancelled(real: Callable[..., None], error: Any, *args: Any, **kwargs: Any) -> None:
    """Cancel the calls of a cancelled task. Ray creates this error in the task's process, with the task's id."""
    real(error, *args, **kwargs)
    if error.task_id is not None:
        sender.cancel_calls_of(error.task_id)


def disconnect(real: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Send the remaining calls before a function of Ray ends this process's connection."""
    try:
        sender.disconnect()
        forwarder.disconnect()
        forget_real_refs()
    finally:
        real(*args, **kwargs)


HOOKS: dict[str, Callable[..., Any]] = {
    "ray._private.worker.get": waiting.get,
    "ray._private.worker.wait": waiting.wait,
    "ray._private.worker.cancel": waiting.cancel,
    "ray._private.worker.disconnect": disconnect,
    # Ray reads this counter only after a task with max_calls, to decide whether its worker exits.
    "ray._private.function_manager.FunctionActorManager.get_task_counter": delay_exit,
    "ray.actor.exit_actor": delay_exit,
    "ray.exceptions.TaskCancelledError.__init__": _on_task_cancelled,
    "ray._private.serialization._object_ref_deserializer": _deserialize,
    FLATTEN_ARGS: _with_real_arguments,
    "ray.cross_language._format_args": _with_real_arguments,
    "ray.experimental.locations.get_object_locations": _with_real_refs,
    "ray.experimental.locations.get_local_object_locations": _with_real_refs,
}
FREE = "ray._private.internal_api.free"
"""A function that only older versions of Ray have."""


@cache
def _install() -> bool:
    """Install the hooks, and return whether that was possible and wanted."""
    if os.environ.get(SWITCH) == "0":
        return False
    hooks = HOOKS | ({FREE: _with_real_refs} if ray_private.find(FREE) else {})
    try:
        check_hooks_fit(hooks)
        if not ray_private.hook_in_place(hooks):
            raise TypeError("a function that needs a hook is no plain Python function")
        check_hooks_work()  # if this fails, the hooks stay, but pass everything on to Ray
    except Exception as error:
        logger.warning(
            ".remote() calls to replicated actors are slower, because Ray %s differs from what rayrdma expects (%s); "
            "upgrade rayrdma, or install an older Ray",
            ray.__version__,
            describe(error),
        )
        return False
    return True
