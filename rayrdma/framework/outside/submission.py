"""Hands a recorded call to Ray."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import Any
from weakref import WeakValueDictionary

import ray
from ray.exceptions import ActorUnavailableError, TaskUnschedulableError, WorkerCrashedError

from rayrdma.framework.core.serde.inputs import load_for_ray
from rayrdma.framework.core.serde.values import dump, load, load_received
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall
from rayrdma.framework.outside.actors import KILL
from rayrdma.framework.outside.answers import failure
from rayrdma.framework.outside.handles import real_handle
from rayrdma.framework.outside.options import Variables, environment_option
from rayrdma.framework.outside.placement_groups import check_group_exists
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.head_requests import ask_head

NO_RESULT = dump(None, "the result")


def _load_function(callee: bytes, variables: Variables) -> Any:
    loaded = _functions_in_use.get((callee, variables))
    if loaded is None:
        function, options = load_received(callee)
        options |= environment_option(options, variables)
        loaded = ray.remote(**options)(function) if options else ray.remote(function)
        _functions_in_use[callee, variables] = loaded
    return loaded


# Cached, because Ray would treat each copy as a new function and export it again.
_function_of = per_process(lambda: lru_cache(maxsize=256)(_load_function))
# More functions than the cache holds may wait for their export, and each must still be the same one afterwards.
_functions_in_use: WeakValueDictionary[tuple[bytes, Variables], Any] = per_process(WeakValueDictionary)


def submit(
    call: OutsideCall, inputs: Mapping[str, Any], variables: Callable[[], Variables], **extra: Any
) -> list[ray.ObjectRef]:
    """Start a call to a task or a plain actor, and return its ObjectRefs, if it has any.

    Args:
        inputs: for each reference that was pending in the arguments, the answer or the ObjectRefs of its call.
        variables: returns what selects the code of a task's worker.
        extra: further keyword arguments for the callee.
    """
    options = load(call.options) if call.options else {}
    if call.method == KILL:
        ask_head((KILL, call.name), partial(ray.kill, real_handle(call.callee), **options))
        return []
    if call.method:
        target = getattr(real_handle(call.callee), call.method)
    else:
        target = _function_of(call.callee, variables())
        check_group_exists(target._default_options | options, TaskUnschedulableError)
        if "runtime_env" in options:  # it replaces the function's
            options |= environment_option(options, variables())
    args, kwargs = load_for_ray(call.arguments, inputs)
    refs = (target.options(**options) if options else target).remote(*args, **kwargs, **extra)
    if refs is None:
        return []
    return refs if isinstance(refs, list) else [refs]


def unknown_outcome(call: OutsideCall) -> bytes:
    """Return the answer of a call that an earlier leader may have started, and that must not be repeated."""
    if not call.method:
        return failure(WorkerCrashedError())
    why = "the process that called it was lost (set max_task_retries to have such calls sent again)"
    return failure(ActorUnavailableError(why, bytes.fromhex(call.receiver.origin)))
