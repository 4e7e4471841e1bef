"""Lists the steps that would otherwise be invisible: those that no coroutine awaits, and cancelled ones that run on.

The state machine is that of the running read. Outside a read, there are no steps to list.
"""

from __future__ import annotations

from collections.abc import Iterable

from rayrdma.framework.core.coroutines.named_calls import STEP_ID_PREFIX
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.coroutines.waiting import awaited_reference
from rayrdma.framework.core.inspection.records import CANCELLING, WAITING, CallInfo
from rayrdma.framework.core.state_machine.context import MethodContext, current_context, time_of_message_ns

AWAITS_ITS_RESULT = "its own end; no coroutine awaits it"
AWAITS_ITS_THREAD = "its thread, which nothing can interrupt"


def unawaited_steps(scheduler: Scheduler) -> list[str]:
    """Return the ids of those steps."""
    machine = current_context(None)
    if machine is None:
        return []
    references = filter(None, map(awaited_reference, scheduler.loop.tasks.values()))
    awaited = {reference.name for reference in references}
    pending = (name for name, call in machine.outbox.calls.pending.items() if call.is_step and name not in awaited)
    return [STEP_ID_PREFIX + name for name in (*pending, *_cancelled_steps(machine))]


def describe_steps(ids: Iterable[str]) -> list[CallInfo]:
    """Return an entry for each of these ids that belongs to an unfinished step."""
    names = [each.removeprefix(STEP_ID_PREFIX) for each in ids if each.startswith(STEP_ID_PREFIX)]
    machine = current_context()
    cancelled = _cancelled_steps(machine) if names else {}
    entries = []
    for name in names:
        call = machine.outbox.calls.pending.get(name)
        if name in cancelled:
            entries.append(_entry(name, cancelled[name], CANCELLING, AWAITS_ITS_THREAD))
        elif call is not None and call.is_step:
            state = CANCELLING if call.is_cancelled else WAITING
            entries.append(_entry(name, call.receiver.name, state, AWAITS_ITS_RESULT))
    return entries


def _entry(name: str, target: str, state: str, awaits: str) -> CallInfo:
    return CallInfo(STEP_ID_PREFIX + name, state, target, started=time_of_message_ns(name) / 1e9, awaits=awaits)


def _cancelled_steps(machine: MethodContext) -> dict[str, str]:
    launcher = machine.execution.launcher
    return {} if launcher is None else launcher.cancelled_steps()
