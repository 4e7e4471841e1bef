"""What a blocking step's own calls need to know of the actor that waits for it.

The step runs in the leader's process, which Ray knows only as a part of the job. Its tasks and lookups must still get
the actor's code and namespace (rule D2).
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from rayrdma.framework.core.state_machine.execution import CallContext
from rayrdma.framework.outside.context import outside_method
from rayrdma.framework.outside.options import changed_options, environment_option, with_typed_environment
from rayrdma.model.errors import UsageError


class BlockedActor(NamedTuple):
    """An actor that waits for a blocking step."""

    actor_id: str
    code: CallContext


BLOCKED_ACTOR: ContextVar[BlockedActor] = ContextVar("the actor that waits for this thread's step")
blocked_actor = BLOCKED_ACTOR.get


def forbid_own_actor(actor_id: str) -> None:
    """Raise UsageError if the actor with this id waits for this thread, and so could never respond."""
    blocked = blocked_actor(None)
    if blocked is not None and blocked.actor_id == actor_id:
        raise UsageError(
            "a blocking step cannot call its own actor, which is waiting for it; return the value to the method, or "
            "await step.remote(...) there"
        )


def namespace_of_step() -> str | None:
    """Return the namespace of the actor that waits for this thread. None stands for that of the job."""
    blocked = blocked_actor(None)
    return None if blocked is None else blocked.code.namespace("")


def _submit_task(real: Any, function: Any, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
    changed = changed_options(function, options) | environment_option(options, blocked_actor().code.variables(""))
    return outside_method(function.options(**changed).remote, *args or (), **kwargs or {})


def _create_actor(real: Any, cls: Any, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
    options |= environment_option(options, blocked_actor().code.variables(""))
    options["namespace"] = options.get("namespace") or namespace_of_step()
    return real(cls, args, kwargs, **with_typed_environment(options))


def _get_actor(real: Any, name: str, namespace: str | None = None) -> Any:
    return real(name, namespace_of_step() if namespace is None else namespace)


IN_STEPS: dict[str, Callable[..., Any]] = {
    "ray.remote_function.RemoteFunction._remote": _submit_task,
    "ray.actor.ActorClass._remote": _create_actor,
    "ray.get_actor": _get_actor,
}
"""What takes the place of some of Ray's functions in a blocking step. Each gets the real function first."""
