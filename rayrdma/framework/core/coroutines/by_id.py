"""The commands that take an id: they start a call, cancel it or forget it (rules N1 to N3 in `named_calls`)."""

from __future__ import annotations

from typing import Any

from rayrdma.framework.core.consensus.interface import CALL_ID, KEEP_SECONDS
from rayrdma.framework.core.coroutines.call_table import NOBODY, CallRecord
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.named_calls import (
    STEP_ID_PREFIX,
    TASK_PREFIX,
    NamedCall,
    fingerprints,
    number_in,
)
from rayrdma.framework.core.coroutines.protocol import (
    ON_REQUEST,
    THROUGH_RAY,
    CallCancelled,
    CallSuspended,
    ForgetCalls,
)
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.serde.calls import pack_exception, with_names
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.methods import async_method
from rayrdma.framework.core.state_machine.outbox_records import Withdrawal
from rayrdma.lazy_annotations import signature_of
from rayrdma.model.errors import UsageError


def call_with_id(
    machine: ActorMachine, scheduler: Scheduler, method: str, arguments: bytes, loaded: Any, has_caller: bool
) -> bytes:
    """Start a call unless its id is known. Return its result, or `CallSuspended` with a ticket for this caller."""
    args, kwargs = loaded
    call_id = kwargs.pop(CALL_ID)
    keep_ns = int(kwargs.pop(KEEP_SECONDS) * 1e9)
    kwargs.pop(THROUGH_RAY, None)
    table = scheduler.table
    is_new = not table.named.is_repeat(call_id, method, fingerprints(args, kwargs))
    if is_new:
        hashed = next(fingerprints(args, kwargs))
        _check_startable(machine.value, scheduler, method, args, kwargs)
        table.named.begin(call_id, NamedCall(table.take_ticket(), method, hashed, machine.moment.time_ns, keep_ns))
    call = table.named.calls[call_id]
    # The caller waits before the call starts, so that an immediate failure counts as collected.
    ticket = scheduler.follow(call.ticket) if has_caller and not call.result else 0
    if is_new:
        scheduler.start_call(CallRecord(call.ticket, method, arguments, NOBODY), loaded)
    if not has_caller:
        return dump(None, "the result")
    return with_names(call.result) or scheduler.take_immediate_result(ticket) or pack_exception(CallSuspended(ticket))


def _check_startable(value: Any, scheduler: Scheduler, method: str, args: Any, kwargs: Any) -> None:
    """Raise the error of a call that would not run, before it has used its id up (N2)."""
    cls: type = type(value)
    function = async_method(cls, method)
    if function is None:
        raise UsageError(f"call_id needs an async method; make {cls.__name__}.{method} async def")
    group = scheduler.group_of(method)
    is_queued = group is not None and scheduler.loop.semaphores[group].locked()
    if reason := scheduler.exceeded_limit(method, is_queued, 1):
        raise CallCancelled(f"a call of {method} was not executed, because {reason}")
    try:
        signature_of(function.__get__(value, cls), follow_wrapped=False).bind(*args, **kwargs)
    except TypeError as error:
        raise TypeError(f"{cls.__name__}.{method}(): {error}") from None


def task_with_id(scheduler: Scheduler, call_id: str) -> Task | None:
    """Return the unfinished task that has an id, or that runs the call with it."""
    task = scheduler.calls.get(scheduler.table.named.ticket_of(call_id))
    return task or scheduler.loop.tasks.get(number_in(call_id, TASK_PREFIX))


def cancel_by_id(machine: ActorMachine, scheduler: Scheduler, call_id: str) -> str:
    """Cancel a call or task with all that it awaits. Return its new state, or an empty string if it had ended."""
    if call_id.startswith(STEP_ID_PREFIX):
        return _cancel_step(machine, call_id.removeprefix(STEP_ID_PREFIX))
    ticket = scheduler.table.named.ticket_of(call_id)
    if ticket in scheduler.table.deferred:
        scheduler.drop_deferred([ticket], ON_REQUEST)
        return "cancelled"
    task = task_with_id(scheduler, call_id)
    if task is None:
        return ""
    scheduler.cancel_tree(task)
    return "cancelled" if task.cancelled() else "finished" if task.done() else "cancelling"


def forget_by_id(machine: ActorMachine, scheduler: Scheduler, request: ForgetCalls) -> int:
    """Drop some finished calls with chosen ids, and return their number."""
    named = scheduler.table.named
    if request.min_age_ns is None:
        return named.forget(request.ids)
    return named.forget(named.ended_by(machine.moment.time_ns - request.min_age_ns))


def _cancel_step(machine: ActorMachine, name: str) -> str:
    if name not in machine.outbox.calls.pending:
        return ""
    machine.outgoing.append(Withdrawal(name, False))
    return "cancelled"
