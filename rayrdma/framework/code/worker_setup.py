"""Prepares the Ray workers that run an actor's tasks and created actors: its modules and its namespace (rule D2).

This is a setup hook of Ray. Ray stores it once, with the modules, for as long as the job or its actors live. A call has
only the hook's key, in a variable of its ``runtime_env``. Nested calls inherit that, and Ray never shares a worker
between two values of it.

The hook is pickled by value, because a task's own ``runtime_env`` may lack rayrdma. It must use only the standard
library, Ray and `shipped_modules`.
"""

from __future__ import annotations

import os
import sys
from functools import wraps
from pkgutil import resolve_name
from typing import Any

import ray

from rayrdma.framework.code import shipped_modules
from rayrdma.framework.code.bundle import ClassCode
from rayrdma.framework.code.shipped_modules import Outdated, ShippedModules, Source, deferred_at_import
from rayrdma.system.ray_support import ray_private
from rayrdma.system.ray_support.ray_private import GLOBAL_WORKER, RUN_SETUP_HOOK, SETUP_HOOK_VARIABLE

USER_HOOK_VARIABLE = "RAYRDMA_USER_SETUP_HOOK"
"""Holds the job's own ``worker_process_setup_hook``, whose place ours takes."""


def export_worker_setup(code: ClassCode, namespace: str) -> dict[str, str]:
    """Store a setup in the cluster, and return the environment variables that make a worker run it."""
    sources = code.sources
    removed = code.removed
    outdated = code.outdated

    def set_up_worker() -> None:
        _use_modules(sources, removed, outdated)
        _use_namespace(namespace)
        user_hook = os.environ.get(USER_HOOK_VARIABLE)
        if user_hook and (error := resolve_name(RUN_SETUP_HOOK)(user_hook)):
            raise RuntimeError(error)

    variables = ray_private.export_setup_hook(set_up_worker, by_value=(shipped_modules, sys.modules[__name__]))
    inherited = ray.get_runtime_context().runtime_env.get("env_vars") or {}
    # If a task of another actor has created this one, the inherited hook is that actor's and not the user's.
    user_hook = inherited.get(USER_HOOK_VARIABLE, inherited.get(ray_private.find(SETUP_HOOK_VARIABLE), ""))
    return variables | {USER_HOOK_VARIABLE: user_hook}


def _use_modules(sources: dict[str, Source], removed: tuple[str, ...], outdated: list[Outdated]) -> None:
    for name in sources:  # Ray may have preloaded the job's version
        sys.modules.pop(name, None)
    ShippedModules(sources, removed, outdated).install()
    ray.init = deferred_at_import(ray.init)


def _use_namespace(default: str) -> None:
    """Make a namespace the default of this worker. Ray has no option for that, and always takes the job's."""
    if ray.get_runtime_context().namespace == default:
        return
    real_get_actor = ray.get_actor
    real_create = ray.actor.ActorClass._remote
    real_list = ray.util.list_named_actors

    @wraps(real_get_actor)
    def get_actor(name: str, namespace: str | None = None) -> Any:
        return real_get_actor(name, default if namespace is None else namespace)

    @wraps(real_create)
    def create(cls: Any, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        return real_create(cls, args, kwargs, **options | {"namespace": options.get("namespace") or default})

    @wraps(real_list)
    def list_named_actors(all_namespaces: bool = False) -> Any:
        actors = real_list(all_namespaces=True)
        return actors if all_namespaces else [each["name"] for each in actors if each["namespace"] == default]

    for module in ray, sys.modules[real_get_actor.__module__]:  # a pickle names the defining module
        vars(module)["get_actor"] = get_actor
    ray.actor.ActorClass._remote = create
    ray.util.list_named_actors = list_named_actors
    type(resolve_name(GLOBAL_WORKER)).namespace = default
