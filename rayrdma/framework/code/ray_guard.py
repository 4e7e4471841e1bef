"""Redirects Ray's functions inside replicated methods. Otherwise every replica and every replay would repeat them.

This module does not import Ray, because a restore of an actor that never uses it should not wait for that.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from functools import cache, wraps
from importlib import import_module
from pkgutil import resolve_name
from types import ModuleType
from typing import Any, NamedTuple, NoReturn

from rayrdma.framework.code.shipped_modules import deferred_at_import
from rayrdma.framework.core.serde.references import follows
from rayrdma.framework.core.state_machine.context import (
    current_context,
    forbid_in_method,
    in_replicated_method,
)
from rayrdma.framework.determinism.patches import Patch, PatchGroup, replace_attribute
from rayrdma.framework.earlier import rules
from rayrdma.framework.outside.context import begin_effect, outside_method
from rayrdma.framework.outside.step_context import IN_STEPS, blocked_actor
from rayrdma.model.errors import UsageError

IN_METHODS = {
    "ray.get": "blocking.get",
    "ray.wait": "blocking.wait",
    "ray.put": "calls.put",
    "ray.cancel": "calls.cancel",
    "ray.get_actor": "actors.get_actor",
    "ray.kill": "actors.kill",
    "ray.remote_function.RemoteFunction._remote": "calls.call_task",
    "ray.actor.ActorClass._remote": "actors.create_actor",
    "ray.actor.ActorMethod._remote": "handles.call_actor",
    "ray.util.placement_group": "placement_groups.create",
    "ray.util.placement_group:PlacementGroup.ready": "placement_groups.ready",
}
"""For each of Ray's functions, the one in the package ``outside`` that takes its place in a method."""
LEADER_ONLY = (
    *("ray.nodes", "ray.cluster_resources", "ray.available_resources", "ray.util.list_named_actors"),
    *("ray.util.get_placement_group", "ray.util.remove_placement_group"),
    *("ray.util.placement_group_table", "ray.util.placement_group:PlacementGroup.wait"),
    *(f"ray.experimental.internal_kv._internal_kv_{name}" for name in ("get", "put", "del", "list", "exists")),
)
"""The functions that read or change the cluster. In a method they are effects."""


class SkippedCall(NamedTuple):
    """The result of a ``.remote()`` that a module calls on its own actor while it is imported for that actor."""

    actor: str

    def wait(self) -> NoReturn:
        """Raise UsageError, because the actor cannot respond before the import ends."""
        raise UsageError(
            f"a module cannot wait for the actor {self.actor!r} at import, because a replica must import it before it "
            "can respond; move that call into a function"
        )


def refuse_skipped_calls(refs: Any) -> None:
    """Raise UsageError if the argument of ``ray.get`` has a `SkippedCall`."""
    for ref in refs if isinstance(refs, list) else [refs]:
        if type(ref) is SkippedCall:
            ref.wait()


def redirected(path: str, real: Callable[..., Any]) -> Callable[..., Any]:
    """Return the function to put in place of one in `IN_METHODS`."""

    @wraps(real)
    def call(*args: Any, **kwargs: Any) -> Any:
        if path == "ray.get" and args:
            refuse_skipped_calls(args[0])
        if path in IN_STEPS and blocked_actor(None) is not None:
            return IN_STEPS[path](real, *args, **kwargs)
        return (replacement_for(path) if in_replicated_method() else real)(*args, **kwargs)

    return call


@cache
def replacement_for(path: str) -> Any:
    """Return what a method gets in place of one of the functions in `IN_METHODS`."""
    return resolve_name(f"rayrdma.framework.outside.{IN_METHODS[path]}")


def _as_effect(path: str, real: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(real)
    def call(*args: Any, **kwargs: Any) -> Any:
        machine: Any = current_context(None)
        if machine is None or not follows(rules.OUTSIDE_CALLS):
            return real(*args, **kwargs)
        begin_effect(machine, f"calls Ray's {real.__qualname__}")
        return outside_method(real, *args, **kwargs)

    return call


def _refused(path: str, real: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function of Ray that would act on the replica's own Ray actor, and not on the replicated one."""

    @wraps(real)
    def call(*args: Any) -> Any:
        forbid_in_method(f"call {path}")
        return real(*args)

    return call


def _ray_patches(ray: ModuleType) -> Iterator[Patch]:
    yield replace_attribute(ray, "init", deferred_at_import(ray.init))
    wrappers = dict.fromkeys(IN_METHODS, redirected) | dict.fromkeys(LEADER_ONLY, _as_effect)
    for path, wrap in (*wrappers.items(), ("ray.actor.exit_actor", _refused)):
        owner_path, _, name = path.rpartition(".")
        owner = resolve_name(owner_path)
        function = wrap(path, getattr(owner, name))
        yield replace_attribute(owner, name, function)
        # A class that did `from ray import get` looks it up in the defining module when it is unpickled.
        if isinstance(owner, ModuleType):
            yield replace_attribute(sys.modules[function.__module__], name, function)
    head_requests = import_module("rayrdma.system.ray_support.head_requests")  # it imports Ray
    for replacement in head_requests.export_replacements():
        yield replace_attribute(*replacement)


def _dataset_patches(module: ModuleType) -> Iterator[Patch]:
    """Refuse to execute a Dataset in a method. If Ray lacks this private module, that fails later and less clearly."""
    real = module.StreamingExecutor.execute

    @wraps(real)
    def execute(*args: Any, **kwargs: Any) -> Any:
        if in_replicated_method() and follows(rules.REFUSED_DATASETS):
            raise UsageError(
                "a replicated method cannot execute a Ray Dataset, which calls Ray from threads of its own; pass it to "
                "a @rayrdma.step or a task"
            )
        return real(*args, **kwargs)

    yield replace_attribute(module.StreamingExecutor, "execute", execute)


_PATCHES = PatchGroup({"ray": _ray_patches, "ray.data._internal.execution.streaming_executor": _dataset_patches})


@cache
def install_ray_guard() -> None:
    """Patch Ray in this process for good, as soon as it is imported. Outside methods, it behaves as before."""
    _PATCHES.acquire()
