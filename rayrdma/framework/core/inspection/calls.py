"""The read `SHOW_CALLS`. Its first argument names one of the queries in `_QUERIES`.

A listing takes many small reads, one for the ids and one for each page of them, so that other calls run in between.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from itertools import islice
from types import FrameType, FunctionType
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.carry_over.older_code import older_version
from rayrdma.framework.core.coroutines.by_id import task_with_id
from rayrdma.framework.core.coroutines.call_table import CallOrigin, FailedCall
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.frames.liveness import is_read_later
from rayrdma.framework.core.coroutines.named_calls import STEP_ID_PREFIX, NamedCall
from rayrdma.framework.core.coroutines.protocol import CallCancelled
from rayrdma.framework.core.coroutines.scheduler import Scheduler, given_name
from rayrdma.framework.core.coroutines.waiting import (
    awaited_future,
    awaited_reference,
    awaited_tasks,
    stack_of,
    variables_of,
)
from rayrdma.framework.core.inspection.records import (
    CANCELLED,
    CANCELLING,
    FAILED,
    FINISHED,
    WAITING,
    CallFrame,
    CallInfo,
)
from rayrdma.framework.core.inspection.state import MAX_ENTRIES, MAX_ENTRY_CHARS, MAX_VALUE_CHARS, respond
from rayrdma.framework.core.inspection.steps import describe_steps, unawaited_steps
from rayrdma.framework.core.inspection.values import describe
from rayrdma.framework.core.serde.calls import error_in, raised_in, traceback_in, with_names
from rayrdma.framework.core.serde.tracebacks import module_of, shortened, source_line
from rayrdma.framework.core.serde.values import load_own

MAX_SHOWN_RESULT_BYTES = 1 << 18
MAX_SHOWN_WAITS = 3
BLOCKS_THE_ACTOR = "nothing: it is running, and blocks the actor"


def read_calls(scheduler: Scheduler | None, arguments: bytes) -> bytes:
    """Execute `SHOW_CALLS`. The result is None for an actor without an event loop."""
    return respond(lambda query, *args: None if scheduler is None else _QUERIES[query](scheduler, *args), arguments)


def list_while_blocked(scheduler: Scheduler, running: Task, frame: FrameType, retained: int) -> list[CallInfo]:
    """Return a whole listing on another thread, while a task runs in ``frame`` and keeps all reads waiting.

    That task may continue at any time, so this does not look into the other tasks' frames.
    """
    families = scheduler.roots().values()
    parts = {task for _, *descendants in families for task in descendants if not given_name(task)}
    # Cancelling the root ends the work that a part belongs to.
    culprit = next((family[0] for family in families if running in family and running in parts), running)
    calls = []
    for call_id in dict.fromkeys(_ids(scheduler, retained)):
        task = task_with_id(scheduler, call_id)
        if task is culprit:
            calls.append(replace(_entry(scheduler, task), awaits=BLOCKS_THE_ACTOR, location=_location(frame)))
        elif task is not None and task not in parts:
            calls.append(replace(_entry(scheduler, task), awaits=f"the actor, which {scheduler.id_of(culprit)} blocks"))
        elif task is None and (call := _without_task(scheduler, call_id)) is not None:
            calls.append(_brief(call))
    return calls


def _entry(scheduler: Scheduler, task: Task) -> CallInfo:
    """Return what is known of an unfinished task without its frames."""
    state = CANCELLING if task.number in scheduler.table.aborted else WAITING
    started = None if task.began is None else task.began.time_ns / 1e9
    return CallInfo(scheduler.id_of(task), state, task.label, given_name(task), started)


def _brief(call: CallInfo) -> CallInfo:
    return replace(call, error=shortened(call.error, MAX_ENTRY_CHARS), traceback="")


def _ids(scheduler: Scheduler, retained: int) -> list[str]:
    """Return the ids of all that waits, of the recent failures, and of the ``retained`` newest results."""
    table = scheduler.table
    deferred = (table.named.id_of(ticket) for ticket, (result, _) in table.deferred.items() if result)
    results = (call_id for call_id, call in reversed(table.named.calls.items()) if call.result)
    failed = (each.id for each in table.failed_calls)
    tasks = map(scheduler.id_of, scheduler.loop.tasks.values())
    return [*tasks, *deferred, *unawaited_steps(scheduler), *failed, *islice(results, retained)]


def _page(scheduler: Scheduler, *ids: str) -> tuple[list[CallInfo], list[str]]:
    """Return the calls with some ids, and the ids of the tasks that are only parts of those, as in a ``gather``."""
    calls = describe_steps(ids)
    parts: set[str] = set()
    for call_id in ids:
        if call_id in parts:
            continue
        if (task := task_with_id(scheduler, call_id)) is not None:
            wait = _Wait(scheduler, task)
            calls.append(wait.summary())
            parts.update(map(scheduler.id_of, wait.parts))
        elif (call := _without_task(scheduler, call_id)) is not None:
            calls.append(_brief(call))
    return calls, sorted(parts)


def _details(scheduler: Scheduler, call_id: str, has_variables: bool) -> CallInfo | None:
    """Return all that is known of one call."""
    if call_id.startswith(STEP_ID_PREFIX):
        return next(iter(describe_steps([call_id])), None)
    if (task := task_with_id(scheduler, call_id)) is not None:
        wait = _Wait(scheduler, task)
        return replace(wait.summary(), stack=[_frame(each, has_variables) for each in wait.stack[-MAX_ENTRIES:]])
    call = _without_task(scheduler, call_id)
    if call is not None and call.state == FINISHED:
        return replace(call, result=_describe_result(scheduler.table.named.calls[call_id].result))
    return call


def _ids_with_name(scheduler: Scheduler, name: str) -> list[str]:
    """Return the ids of the waiting tasks with a name, or else that of the latest failed one."""
    waiting = [scheduler.id_of(task) for task in scheduler.loop.tasks.values() if task.get_name() == name]
    return waiting or [each.id for each in scheduler.table.failed_calls if each.name == name][-1:]


def _result(scheduler: Scheduler, call_id: str) -> tuple[int, bytes] | None:
    """Return the ticket and the packed result of a call with a chosen id."""
    call = scheduler.table.named.calls.get(call_id)
    return None if call is None else (call.ticket, bytes(with_names(call.result)))


_QUERIES: dict[str, Callable[..., Any]] = {
    "ids": _ids,
    "page": _page,
    "details": _details,
    "named": _ids_with_name,
    "result": _result,
}


class _Wait:
    """What a task waits for.

    Attributes:
        parts: the tasks without a name that it has created only to await them, with their own parts.
        stack: the frames of the user's code, continued through the first part.
    """

    def __init__(self, scheduler: Scheduler, task: Task) -> None:
        self._scheduler = scheduler
        self._task = task
        self._awaits: list[str] = []
        self.parts: list[Task] = []
        self.stack: list[FrameType] = []
        pending = [task]
        while pending:
            pending += reversed(self._visit(pending.pop()))

    def _visit(self, task: Task) -> list[Task]:
        stack = stack_of(task)
        if not self._awaits:  # the search has not left the first branch yet
            self.stack += (frame for frame in stack if not module_of(frame).startswith(("asyncio.", "rayrdma.")))
        awaited = awaited_tasks(task, stack)
        if not awaited:
            self._awaits.append(_describe_wait(task, stack))
            return []
        children = {*task.children}
        parts = []
        for other in awaited:
            if other.number in children and not given_name(other):
                parts.append(other)
            else:
                self._awaits.append(self._scheduler.id_of(other))
        self.parts += parts
        return parts

    def summary(self) -> CallInfo:
        """Return the task's entry in a listing. Its version is empty if it is the actor's present one."""
        return replace(
            _entry(self._scheduler, self._task),
            version=next(filter(None, (older_version(frame.f_code) for frame in self.stack)), ""),
            awaits=self._awaits[0] if len(self._awaits) == 1 else _counted(self._awaits),
            location=_location(self.stack[-1]) if self.stack else "",
        )


def _location(frame: FrameType) -> str:
    """Return a frame's line, and its file from the top package on. Ray keeps a job's files below a very long path."""
    path = frame.f_code.co_filename
    depth = 1 + module_of(frame).count(".") + path.endswith("/__init__.py")
    return f"{'/'.join(path.split('/')[-depth:])}:{frame.f_lineno}"


def _counted(waits: list[str]) -> str:
    counts = Counter(waits)
    shown = [wait if count == 1 else f"{wait} ({count:,})" for wait, count in counts.most_common(MAX_SHOWN_WAITS)]
    return ", ".join(shown) + ", ..." * (len(counts) > len(shown))


def _describe_wait(task: Task, stack: list[FrameType]) -> str:
    if (reference := awaited_reference(task)) is not None:
        return str(reference.target)
    if isinstance(task.origin, CallOrigin) and task.origin.is_queued:
        return "max_concurrency"
    if not stack:
        return "its start"
    if module_of(stack[-1]).startswith("asyncio."):
        return stack[-1].f_code.co_qualname
    callbacks = getattr(awaited_future(task), "_callbacks", None) or ()
    is_shield = any(type(each) is FunctionType and each.__qualname__.startswith("shield.") for each, _ in callbacks)
    return "a shielded task" if is_shield else "a future"


def _frame(frame: FrameType, has_variables: bool) -> CallFrame:
    variables = islice(variables_of(frame).items(), MAX_ENTRIES) if has_variables else ()
    known = ((name, value) for name, value in variables if not _may_be_dropped(frame, name, value))
    texts = {name: describe(value, MAX_ENTRY_CHARS) for name, value in known}
    code = frame.f_code
    return CallFrame(code.co_filename, frame.f_lineno, code.co_qualname, source_line(frame, frame.f_lineno), texts)


def _may_be_dropped(frame: FrameType, name: str, value: Any) -> bool:
    """Return whether a variable may have had another value. A copy of a frame has None for each that it never reads."""
    code = frame.f_code
    is_plain = name in code.co_varnames and name not in code.co_cellvars
    return value is None and is_plain and not is_read_later(code, frame.f_lasti, name)


def _without_task(scheduler: Scheduler, call_id: str) -> CallInfo | None:
    """Return a call or task whose coroutine has ended, if it is still known."""
    table = scheduler.table
    named = table.named.calls.get(call_id)
    if table.named.ticket_of(call_id) in table.deferred:
        return CallInfo(call_id, WAITING, named.method if named else "", awaits="the ObjectRefs in its result")
    if named is not None:
        return _retained(call_id, named)
    return next((_failed(each) for each in reversed(table.failed_calls) if each.id == call_id), None)


def _retained(call_id: str, call: NamedCall) -> CallInfo:
    error = shortened(error_in(call.result))
    return CallInfo(
        call_id,
        FINISHED if not error else CANCELLED if raised_in(call.result, CallCancelled) else FAILED,
        call.method,
        started=call.began_ns / 1e9,
        ended=call.ended_ns / 1e9,
        expires=(call.ended_ns + call.keep_ns) / 1e9,
        error=error,
        traceback=traceback_in(call.result),
    )


def _failed(call: FailedCall) -> CallInfo:
    times = call.began_ns / 1e9 or None, call.ended_ns / 1e9
    return CallInfo(call.id, FAILED, call.function, call.name, *times, error=call.error, traceback=call.traceback)


def _describe_result(result: bytes) -> str:
    try:
        if len(result) <= MAX_SHOWN_RESULT_BYTES:
            return describe(load_own(result), MAX_VALUE_CHARS)
    except (Exception, SystemExit):  # an upgrade may have removed its class
        pass
    return f"<{len(result):,} bytes; fetch them with rayrdma.call_result>"
