"""Adds the variables that select an actor's code to the Ray options of its tasks and created actors."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from typing import Any, TypeAlias

Variables: TypeAlias = tuple[tuple[str, str], ...]
"""The names and values of environment variables."""


def environment_option(options: Mapping[str, Any], variables: Variables) -> dict[str, Any]:
    """Return the option that adds variables to the ``runtime_env`` in ``options``. Ray merges it with the job's."""
    if not variables:
        return {}
    own = dict(options.get("runtime_env") or {})
    return {"runtime_env": own | {"env_vars": {**(own.get("env_vars") or {}), **dict(variables)}}}


def with_typed_environment(options: dict[str, Any]) -> dict[str, Any]:
    """Return options for ``ActorClass._remote``, which unlike ``options()`` takes no plain dict as ``runtime_env``."""
    if not options.get("runtime_env"):
        return options
    # A restore imports this module, and should not wait for Ray.
    return options | {"runtime_env": import_module("ray.runtime_env").RuntimeEnv(**options["runtime_env"])}


def changed_options(function: Any, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return those arguments of a task's ``_remote`` that come from ``.options()``."""
    defaults = function._default_options
    changed = {name: value for name, value in options.items() if name not in defaults or defaults[name] != value}
    changed.pop("serialized_runtime_env_info", None)  # Ray derives it from another option
    return changed
