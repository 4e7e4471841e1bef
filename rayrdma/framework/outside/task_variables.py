"""Keeps the credentials in the ``env_vars`` of plain Ray tasks and actors out of the storage.

They could get there in three ways. A pending call is stored with its options, so it names the variable from which a
credential has come instead. A class is stored with the tasks that it refers to, so a stored actor refuses those.
A state must not hold such a task either.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from typing import Any

import ray
from ray.actor import ActorClass
from ray.remote_function import RemoteFunction

from rayrdma.framework.core.serde.definitions import shipped_parts
from rayrdma.framework.core.serde.pickling import Reduced
from rayrdma.framework.core.serde.references import TASK_CHECKS, follows
from rayrdma.framework.earlier import rules
from rayrdma.framework.outside.context import outside_method
from rayrdma.framework.outside.error_secrets import declared_variables, private_values, secrets_in
from rayrdma.model.errors import EnvironmentProblem, UsageError


def _variables_in(options: Mapping[str, Any]) -> Mapping[str, str]:
    return (options.get("runtime_env") or {}).get("env_vars") or {}


def without_credentials(options: dict[str, Any]) -> dict[str, Any]:
    """Return a task's options for pickling; the same object if they have none of this process's secret variables.

    Any other value comes from the actor's code, its state or a call's arguments, which are stored anyway.
    """
    if not (variables := _variables_in(options)):
        return options
    # What the user's code has read does not count here, because that differs between the replicas.
    names = declared_variables() if follows(rules.HIDDEN_DECLARED_VARIABLES) else ()
    secrets = outside_method(lambda: _secret_variables(private_values(names).items()))
    hidden = {name: _hidden(value, secrets) for name, value in variables.items()}
    if hidden == variables:
        return options
    return options | {"runtime_env": {**options["runtime_env"], "env_vars": hidden}}


def task_without_credentials(task: Any) -> Any:
    """Return what to pickle in place of a function with ``@ray.remote``."""
    options = without_credentials(task._default_options)
    return task if options is task._default_options else Reduced(load_task, task._function, options)


def _secret_variables(declared: Collection[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the variables that have a credential, the longest first."""
    found = [each for each in os.environ.items() if secrets_in(*each) or each in declared]
    return sorted(found, key=lambda each: -len(each[1]))


def _hidden(value: Any, secrets: list[tuple[str, str]]) -> Any:
    for name, secret in secrets:
        if isinstance(value, str) and secret in value:
            return Reduced(join_with_variable, name, [_hidden(each, secrets) for each in value.split(secret)])
    return value


def join_with_variable(name: str, parts: list[str]) -> str:
    """Return the parts with this process's value of a variable between them. Stored pickles name this function."""
    if (value := os.environ.get(name)) is None:
        raise EnvironmentProblem(f"a task needs the variable {name}, which this node lacks; set it in the job")
    return value.join(parts)


def load_task(function: Any, options: dict[str, Any]) -> Any:
    """Return a function with ``@ray.remote``. Stored pickles name this function."""
    return ray.remote(**options)(function)


@lru_cache(maxsize=256)
def check_no_task_credentials(cls: type) -> None:
    """Raise UsageError if storing a class would store a credential from the ``env_vars`` of a task or a plain actor."""
    for part in shipped_parts(cls):
        if issubclass(type(part), RemoteFunction | ActorClass):
            for name, value in _variables_in(part._default_options).items():
                if secrets_in(name, value):
                    raise UsageError(
                        f"{cls.__name__} uses a @ray.remote whose env_vars have {name}, which would be stored with its "
                        f"value; move it to the runtime_env of {cls.__name__} or of the job, which tasks inherit"
                    )


def _check_for(kind: type) -> Callable[[Any], str] | None:
    is_from_options = kind.__name__ in ("FuncWrapper", "ActorOptionWrapper") and kind.__module__.startswith("ray.")
    return _problem_in_state if is_from_options or issubclass(kind, RemoteFunction | ActorClass) else None


def _problem_in_state(task: Any) -> str:
    """Return why a state must not hold a task, a plain actor's class, or the result of their ``options()``."""
    if issubclass(type(task), RemoteFunction | ActorClass):
        options = task._default_options
    else:
        options = inspect.getclosurevars(type(task).remote).nonlocals.get("updated_options", {})
    for name, value in _variables_in(options).items():
        if secrets_in(name, value):
            remedy = "move it to the runtime_env of the actor or of the job, which tasks inherit"
            return f"its env_vars have {name}, which would be logged with its value; {remedy}"
    return ""


TASK_CHECKS.append(_check_for)
