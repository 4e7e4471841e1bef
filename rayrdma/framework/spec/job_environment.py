"""What an actor has taken from the ``runtime_env`` of the job that created it. Only names are stored, never values."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rayrdma.model.regions import Record

FILE_FIELDS = "working_dir", "py_modules", "pip", "uv", "conda"
"""The fields of a ``runtime_env`` that provide files."""
OWN_VARIABLES = "RAY_", "__RAY_", "RAYRDMA_", "PYTHONHASHSEED"
"""The prefixes of the variables that Ray and rayrdma may add to a ``runtime_env``."""
RESTORE_REMEDY = "restore it with its latest release, as in `rayrdma resume --working-dir DIR --runtime-env FILE`"
RESTART_REMEDY = f"call ray.kill(rayrdma.get_actor(NAME)) for the actor or its pool, then {RESTORE_REMEDY}"
"""How to give a stored actor that is running the environment of another job."""


class JobEnvironment(Record, frozen=True):
    """The names of a job's ``env_vars``, and the `FILE_FIELDS` that it sets."""

    variables: tuple[str, ...] = ()
    fields: tuple[str, ...] = ()

    def without(self, other: JobEnvironment) -> JobEnvironment:
        """Return the part of this environment that another lacks."""
        return JobEnvironment(
            tuple(name for name in self.variables if name not in other.variables),
            tuple(name for name in self.fields if name not in other.fields),
        )


NO_ENVIRONMENT = JobEnvironment()


def names_in(runtime_env: Mapping[str, Any]) -> JobEnvironment:
    """Return the names in a ``runtime_env``."""
    variables = (name for name in runtime_env.get("env_vars") or () if not name.startswith(OWN_VARIABLES))
    return JobEnvironment(tuple(sorted(variables)), tuple(name for name in FILE_FIELDS if runtime_env.get(name)))
