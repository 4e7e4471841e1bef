"""Forbids calls to Ray in replicated methods: every replica would make the call, and again on each replay."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import copy_context
from functools import cache, partial, wraps
from threading import Thread
from typing import Any

import ray

from rayrdma.actors.ray_support import ray_private
from rayrdma.replication.state_machine.context import forbid_call_in_method, forbid_in_method, in_replicated_method

GUARDED_RAY_FUNCTIONS = "get", "put", "wait", "get_actor", "kill", "cancel"
"""Ray's functions that have a side effect, or a result that could differ between replicas."""


@cache
def install_ray_guard() -> None:
    """Patch Ray in this replica process, so that calling it from a replicated method raises UsageError."""
    for name in GUARDED_RAY_FUNCTIONS:
        checked = _guarded(getattr(ray, name))
        # Patch the defining module too: a class that did `from ray import get` looks it up there when it is unpickled.
        for module in ray, sys.modules[checked.__module__]:
            setattr(module, name, checked)
    for path in ray_private.SUBMITTERS:
        if submit := ray_private.find(path):
            ray_private.replace(path, _guarded(submit))
    ray.actor.exit_actor = _refused(ray.actor.exit_actor, "call ray.actor.exit_actor")
    Thread.start = _with_context(Thread.start)  # type: ignore[assignment, method-assign]


def _guarded(call: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(call)
    def checked(*args: Any, **kwargs: Any) -> Any:
        forbid_call_in_method("Ray")
        return call(*args, **kwargs)

    return checked


def _refused(call: Callable[..., Any], what: str) -> Callable[..., Any]:
    """Wrap a function of Ray that would act on the replica's own Ray actor, and not on the replicated one."""

    @wraps(call)
    def checked(*args: Any) -> Any:
        forbid_in_method(what)
        return call(*args)

    return checked


def _with_context(start: Callable[[Thread], None]) -> Callable[[Thread], None]:
    """Wrap `Thread.start` so that a thread that a replicated method starts can never call Ray either."""

    @wraps(start)
    def started(thread: Thread) -> None:
        if in_replicated_method():
            thread.run = partial(copy_context().run, thread.run)  # type: ignore[method-assign]
        start(thread)

    return started
