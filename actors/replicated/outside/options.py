"""Adds the variables that select an actor's code to the Ray options of its tasks and created actors."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypeAlias

Variables: TypeAlias = tuple[tuple[str, str], ...]
"""The names and values of environment variables."""


def environment_option(options: Mapping[str, Any], variables: Variables) -> dict[str, Any]:
    """Return the option that adds variables to the ``runtime_env`` in ``options``. Ray merges it with the job's."""
    if not variables:
        return {}
    own = dict(options.get("runtime_env") or {})
    return {"runtime_env": own | {"env_vars": {**(own.get("env_vars") or {}), **dict(variables)}}}
