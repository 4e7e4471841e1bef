"""Decides what the running method may do with Ray."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context, ContextVar
from typing import Any, TypeVar, cast

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.serde.references import RECEIVER, follows
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import (
    command_context,
    current_context,
    forbidden_call_error,
    in_replicated_method,
)
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError

T = TypeVar("T")
IN_METHODS_THREAD = ContextVar("the thread was started by a replicated method", default=False)


def running_machine(what: str = "Ray") -> ActorMachine:
    """Return the state machine of the method that calls ``what``."""
    machine = cast(ActorMachine, current_context())
    if not follows(rules.OUTSIDE_CALLS):
        raise forbidden_call_error(machine, what)
    if IN_METHODS_THREAD.get():
        raise UsageError(f"a thread that a replicated method has started cannot call {what}; call it in the method")
    return machine


def writing_machine(what: str = "Ray") -> ActorMachine:
    """Do what `running_machine` does, and raise UsageError if the method is read-only."""
    command_context(what)
    return running_machine(what)


def begin_effect(machine: ActorMachine, effect: str) -> None:
    """Record that the running method does what only the leader can, given as a verb phrase. A read needs no record.

    Raises:
        UsageError: this execution is not the one whose state will be logged.
    """
    execution = machine.execution
    if machine.moment is READ_MOMENT:
        return
    if execution.is_replay or not execution.is_first:
        raise UsageError(f"code that {effect} cannot run in an upgrade or a restore; move it to a method")
    execution.effect = execution.effect or effect


def outside_method(function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    """Call a function with the real Ray, clock and random numbers, even if a method is running."""
    return Context().run(function, *args, **kwargs)


def is_loading_for_ray() -> bool:
    """Return whether the value that is being loaded is for ordinary Ray code, which needs Ray's own objects."""
    return RECEIVER.get(object) is None and not in_replicated_method()
