"""Finds out whether a task's loop is between two rounds, where a restart drops no job that the loop has taken.

Anything that is not clearly such a place counts as the middle of a round.
"""

from __future__ import annotations

import dis
import gc
from asyncio import Lock, Semaphore, TaskGroup
from collections import deque
from collections.abc import Collection
from itertools import dropwhile, pairwise, takewhile
from types import CellType, CodeType, CoroutineType
from typing import Any, NamedTuple

from rayrdma.framework.core.coroutines.frames.control_flow import reachable, successors_of
from rayrdma.framework.core.coroutines.frames.pickler import live_frame
from rayrdma.framework.core.coroutines.frames.set_order import variable_names
from rayrdma.framework.core.serde.paths import attributes_of

PAUSES = "sleep", "Event.wait", "Condition.wait"
_IDLE_WAITS = *PAUSES, "Queue.get", "Semaphore.acquire", "Lock.acquire"
_CALL_STEPS = "PRECALL", "CALL", "GET_AWAITABLE", "LOAD_CONST"
_MAY_TAKE_A_JOB = "SEND", "FOR_ITER", "STORE_FAST", "STORE_DEREF"
_ADDING_METHODS = "append", "appendleft", "extend", "insert", "add", "update", "setdefault"


def is_between_rounds(coroutine: Any, kept: Collection[int]) -> bool:
    """Return whether a coroutine's outermost loop begins by waiting for a job, or begins or ends with this pause.

    The loop may take a permit first, which the restart returns (see `permit_of_round`).

    Args:
        kept: the ids of the task's own arguments and of the actor's attributes, which a restart keeps.
    """
    while type(coroutine) is CoroutineType and coroutine.cr_suspended:
        if any(type(each) is TaskGroup and vars(each)["_tasks"] for each in gc.get_referents(coroutine)):
            return False  # a cancellation would reach those tasks
        if _may_hold_a_batch(coroutine, kept):
            return False
        if (wait := _wait_in_loop(coroutine)) is not None:
            awaited = _asyncio_function(coroutine.cr_await)
            if not wait.earlier or _permit_before(coroutine, wait) is not None:
                return awaited in _IDLE_WAITS
            return awaited in PAUSES and _leads_straight_to(wait.steps[wait.first].offset, wait.steps[wait.send :])
        coroutine = coroutine.cr_await
    return False


def permit_of_round(coroutine: Any) -> Semaphore | Lock | None:
    """Return what a coroutine's outermost loop has acquired by hand just before it waits for a job, if anything."""
    while type(coroutine) is CoroutineType and coroutine.cr_suspended:
        if (wait := _wait_in_loop(coroutine)) is not None:
            return _permit_before(coroutine, wait)
        coroutine = coroutine.cr_await
    return None


class _Wait(NamedTuple):
    """Where a coroutine waits in a loop, as indexes into its ``steps``.

    Attributes:
        send, first: the wait, and the loop's first instruction.
        earlier: the instructions between those two that may have taken a job.
    """

    steps: list[dis.Instruction]
    send: int
    first: int
    earlier: list[int]


def _wait_in_loop(coroutine: Any) -> _Wait | None:
    steps = [*dis.get_instructions(coroutine.cr_code)]
    sends = [index for index, step in enumerate(steps) if step.opname == "SEND"]
    send = max(index for index in sends if steps[index].offset <= coroutine.cr_frame.f_lasti)
    # An await jumps back to its own SEND, so only the instruction before that shows whether it starts again.
    later = reachable(successors_of(coroutine.cr_code, steps), send - 1)
    if send - 1 not in later:
        return None
    earlier = [index for index in later if index < send and steps[index].opname.startswith(_MAY_TAKE_A_JOB)]
    return _Wait(steps, send, min(later), earlier)


def _permit_before(coroutine: Any, wait: _Wait) -> Semaphore | Lock | None:
    """Return ``x`` if the round has only run ``await x.acquire()``, and a cancellation would not release it."""
    steps = wait.steps
    if len(wait.earlier) != 1 or _asyncio_function(coroutine.cr_await) not in _IDLE_WAITS:
        return None
    (acquired,) = wait.earlier
    path = [*dropwhile(lambda step: step.opname in _CALL_STEPS, reversed(steps[:acquired]))]
    names = [step.argval for step in takewhile(lambda step: step.opname in ("LOAD_ATTR", "LOAD_METHOD"), path)]
    if names[:1] != ["acquire"] or not path[len(names)].opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
        return None
    # A branch may have skipped the acquisition, and a handler may release the permit itself.
    branches = any("_IF_" in step.opname for step in steps[acquired : wait.send])
    start, end = path[len(names)].offset, steps[wait.send].offset
    skips = any("JUMP" in step.opname and start < step.argval <= end for step in path)
    releases = any(step.argval == "release" for step in steps[acquired : wait.send])
    if branches or skips or releases or _handler_at(coroutine, start) != _handler_at(coroutine, end):
        return None
    variables = dict(zip(variable_names(coroutine.cr_code), live_frame(coroutine).slots, strict=False))
    value = variables.get(path[len(names)].argval)
    value = next(iter(gc.get_referents(value)), None) if type(value) is CellType else value
    for name in reversed(names[1:]):
        value = attributes_of(value).get(name)
    return value if isinstance(value, Semaphore | Lock) else None


def _handler_at(coroutine: Any, offset: int) -> int | None:
    entries = dis.Bytecode(coroutine.cr_code).exception_entries  # type: ignore[attr-defined]
    return next((entry.target for entry in entries if entry.start <= offset < entry.end), None)


def _may_hold_a_batch(coroutine: Any, kept: Collection[int]) -> bool:
    """Return whether a coroutine will use a container of its own that is not empty."""
    code = coroutine.cr_code
    parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    names = variable_names(code)
    slots = live_frame(coroutine).slots
    for name, slot in zip(names, slots, strict=False):
        for value in filter(_has_items, gc.get_referents(slot) if type(slot) is CellType else [slot]):
            # A parameter that the function only reads has settings, which the restarted task passes again.
            if name not in parameters or (id(value) not in kept and _is_filled(code, name)):
                return True
    # In ``batch += [await ...]``, only the value stack still has the container.
    stacked = (value for value in slots[len(names) :] if id(value) not in kept)
    return any(map(_has_items, stacked)) and _awaits_in_addition(coroutine)


def _has_items(value: object) -> bool:
    return isinstance(value, list | dict | set | deque | bytearray) and bool(value)


def _awaits_in_addition(coroutine: Any) -> bool:
    """Return whether a coroutine waits in an augmented assignment to one of its variables."""
    later = (step for step in dis.get_instructions(coroutine.cr_code) if step.offset > coroutine.cr_frame.f_lasti)
    for before, step in pairwise(later):
        if step.opname.startswith(("STORE", "POP_TOP")):  # the end of the statement
            return step.opname.startswith(("STORE_FAST", "STORE_DEREF")) and before.argrepr in ("+=", "|=")
    return False


def _is_filled(code: CodeType, name: str) -> bool:
    """Return whether a function assigns to a variable, or adds to the container in it."""
    for step, after in pairwise(dis.get_instructions(code)):
        # From Python 3.13, one instruction may name two variables.
        names = step.argval if isinstance(step.argval, tuple) else (step.argval,)
        is_variable = ("FAST" in step.opname or "DEREF" in step.opname) and name in names
        if is_variable and (step.opname.startswith("STORE") or after.argval in _ADDING_METHODS):
            return True
    return False


def _asyncio_function(awaited: Any) -> str:
    """Return the name of a coroutine of asyncio, and an empty string for anything else."""
    frame = getattr(awaited, "cr_frame", None)
    is_asyncio = frame is not None and frame.f_globals.get("__package__") == "asyncio"
    return awaited.cr_code.co_qualname if is_asyncio else ""


def _leads_straight_to(offset: int, steps: list[dis.Instruction]) -> bool:
    """Return whether some instructions jump back to an offset before they call or assign anything."""
    next_offset = 0
    for step in steps:
        if step.offset < next_offset:
            continue
        if step.opname in ("SEND", "JUMP_FORWARD"):
            next_offset = step.argval
        elif "JUMP_BACKWARD" in step.opname:
            return bool(step.argval == offset)
        # Python repeats the condition of a ``while`` after its body, with the line number of the original.
        elif step.opname.startswith(("CALL", "STORE", "DELETE", "GET_AWAITABLE")) and _line(step) >= _line(steps[0]):
            break
    return False


def _line(step: dis.Instruction) -> int:
    return (step.positions.lineno or 0) if step.positions else 0
