"""The self-test of the hooks in Ray. It starts no task, and sends no request to the cluster.

Each function raises an exception that says what differs in the installed Ray.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from types import CodeType
from typing import Any, cast

import ray

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.remote.call import DirectCall
from rayrdma.framework.caller.remote.object_ref import DirectObjectRef
from rayrdma.framework.core.serde.values import dump
from rayrdma.lazy_annotations import signature_of
from rayrdma.system.ray_support import ray_private

FLATTEN_ARGS = "ray._common.signature.flatten_args"
PROBE_RESULT = "the result of the self-test"


def check_hooks_fit(hooks: Mapping[str, Callable[..., Any]]) -> None:
    """Check that each hook can take the place of its function, and that every task's arguments would pass a hook."""
    for path, hook in hooks.items():
        function = ray_private.find(path)
        if function is None:
            raise LookupError(f"{path} is missing")
        parameters = signature_of(function).parameters.values()
        positional = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
        keywords = {each.name: None for each in parameters if each.kind is each.KEYWORD_ONLY}
        try:
            signature_of(hook).bind(function, *positional, **keywords)
        except TypeError:
            raise TypeError(f"{path} has other parameters") from None
    for path in ray_private.SUBMITTERS:
        code = inspect.unwrap(ray_private.find(path)).__code__
        if FLATTEN_ARGS.rpartition(".")[2] not in _names_in(code):
            raise LookupError(f"{path} does not use {FLATTEN_ARGS}")


def check_hooks_work() -> None:
    """Pass the reference of a finished call to Ray's public functions, once the hooks are installed."""
    call = DirectCall(cast(ActorRef, None))  # only an error's message would name the actor
    call.finish(dump(PROBE_RESULT, "the result"))
    call.parent_task = ray_private.current_task_id()
    ref = DirectObjectRef(call)
    with ray_private.nested_serialization():
        if ray.get(ref, timeout=0) != PROBE_RESULT or ray.wait([ref], timeout=0) != ([ref], []):
            raise ValueError("ray.get or ray.wait bypasses its hook")
        ray.cancel(ref)


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)
