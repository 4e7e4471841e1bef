"""Gives the caller a worker's environment variables, for work that Ray would do in a worker, such as a constructor."""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from os import environ  # the real one even in a simulation, because the user's code reads it

import ray

from rayrdma.interrupts import InterruptSafe
from rayrdma.process_state import per_process

SUBMITTED_JOB_VARIABLE = "RAY_JOB_CONFIG_JSON_ENV_VAR"
"""The variable in which ``ray job submit`` passes the job's runtime environment to its driver."""
SETTING_PREFIXES = "RAY_", "RAYRDMA_"
"""A process keeps its own value of such a variable, which may say where its cluster or its stored actors are."""

_REFERENCE = re.compile(r"\$(?:(\w+)|\{([^}]*)\})", re.ASCII)
_UNSET_REFERENCE = re.compile(r"\$\{[A-Z0-9_]+\}")


class _Overrides:
    """The variables of all open `with_variables` blocks. Threads may leave their blocks in any order."""

    def __init__(self) -> None:
        # Reentrant, because a signal handler or a finalizer may look up an actor.
        self._lock = InterruptSafe(threading.RLock())
        self._blocks: dict[object, tuple[Mapping[str, str], Mapping[str, str]]] = {}
        self._replaced: dict[str, str | None] = {}

    def original(self, name: str) -> str | None:
        """Return the value that a variable has outside all blocks."""
        with self._lock:
            return self._replaced[name] if name in self._replaced else environ.get(name)

    @contextmanager
    def applied(self, of_job: Mapping[str, str], own: Mapping[str, str]) -> Iterator[None]:
        key = object()
        try:
            with self._lock:
                self._blocks[key] = of_job, own
                for name in (*of_job, *own):
                    self._replaced.setdefault(name, environ.get(name))
                    self._update(name)
            yield
        finally:
            with self._lock:
                self._blocks.pop(key, None)
                for name in self._replaced.keys() & {*of_job, *own}:
                    self._update(name)

    def _update(self, name: str) -> None:
        # An actor's value comes before the job's, so that a lookup during its constructor does not replace it.
        values = [own[name] for _, own in self._blocks.values() if name in own]
        values = values or [of_job[name] for of_job, _ in self._blocks.values() if name in of_job]
        if (value := values[-1] if values else self._replaced.pop(name)) is None:
            environ.pop(name, None)
        else:
            environ[name] = value


_overrides = per_process(_Overrides, reset_on_fork=True)


@contextmanager
def with_variables(env_vars: Mapping[str, str] | None = None) -> Iterator[None]:
    """Set the `worker_variables` in this process for the duration of the ``with`` block."""
    of_job = worker_variables(env_vars)
    own = {name: of_job.pop(name) for name in env_vars or ()}
    with _overrides.applied(of_job, own):
        yield


def worker_variables(env_vars: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the variables that a worker of this job with these ``env_vars`` would have on top of this process's.

    References such as ``${NAME}`` are expanded as Ray does, but with this process's values instead of the node's.
    """
    expanded: dict[str, str] = {}

    def value_of(reference: re.Match[str]) -> str:
        name = reference[1] or reference[2]
        value = expanded.get(name, _overrides.original(name))
        return reference[0] if value is None else value

    # Ray sets the variables in the order of their names, and each can refer to the earlier ones.
    for name, text in sorted({**_pending_job_variables(), **(env_vars or {})}.items()):
        expanded[name] = _UNSET_REFERENCE.sub("", _REFERENCE.sub(value_of, text))
    return expanded


def _pending_job_variables() -> dict[str, str]:
    """Return the job's ``env_vars`` that Ray has not set in this process. A second expansion would change a value."""
    if not ray.is_initialized():
        return {}
    context = ray.get_runtime_context()
    if getattr(context.worker, "mode", None) == ray.WORKER_MODE:  # Ray Client's worker has no mode
        return {}
    submitted = json.loads(environ.get(SUBMITTED_JOB_VARIABLE) or "{}").get("runtime_env") or {}
    already_set = submitted.get("env_vars") or {}
    return {
        name: text
        for name, text in (context.runtime_env.get("env_vars") or {}).items()
        if already_set.get(name) != text
        and not (name.startswith(SETTING_PREFIXES) and _overrides.original(name) is not None)
    }
