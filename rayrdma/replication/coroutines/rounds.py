"""Finds out whether a task's loop is between two rounds, where a restart drops no job that the loop has taken.

Anything that is not clearly such a place counts as the middle of a round.
"""

from __future__ import annotations

import dis
import gc
from asyncio import TaskGroup
from collections import deque
from collections.abc import Collection
from itertools import pairwise
from types import CellType, CodeType, CoroutineType
from typing import Any

from rayrdma.replication.coroutines.frames.control_flow import reachable, successors_of
from rayrdma.replication.coroutines.frames.pickler import live_frame
from rayrdma.replication.coroutines.frames.set_order import variable_names

PAUSES = "sleep", "Event.wait", "Condition.wait"
_MAY_TAKE_A_JOB = "SEND", "FOR_ITER", "STORE_FAST", "STORE_DEREF"
_ADDING_METHODS = "append", "appendleft", "extend", "insert", "add", "update", "setdefault"


def is_between_rounds(coroutine: Any, kept: Collection[int]) -> bool:
    """Return whether a coroutine's outermost loop begins by waiting for a job, or begins or ends with this pause.

    Args:
        kept: the ids of the task's own arguments and of the actor's attributes, which a restart keeps.
    """
    while type(coroutine) is CoroutineType and coroutine.cr_suspended:
        if any(type(each) is TaskGroup and vars(each)["_tasks"] for each in gc.get_referents(coroutine)):
            return False  # a cancellation would reach those tasks
        if _may_hold_a_batch(coroutine, kept):
            return False
        steps = [*dis.get_instructions(coroutine.cr_code)]
        sends = [index for index, step in enumerate(steps) if step.opname == "SEND"]
        offset = coroutine.cr_frame.f_lasti  # type: ignore[union-attr]
        send = max(index for index in sends if steps[index].offset <= offset)
        # An await jumps back to its own SEND, so only the instruction before that shows whether it starts again.
        later = reachable(successors_of(coroutine.cr_code, steps), send - 1)
        if send - 1 in later:
            awaited = _asyncio_function(coroutine.cr_await)
            if not any(index < send and steps[index].opname.startswith(_MAY_TAKE_A_JOB) for index in later):
                return awaited in (*PAUSES, "Queue.get")
            return awaited in PAUSES and _leads_straight_to(steps[min(later)].offset, steps[send:])
        coroutine = coroutine.cr_await
    return False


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
