"""Checks that an upgrade's new code waits as the old code does, when it runs a task again from its first line.

A snapshot can compare such a task with the live one. An upgrade cannot, because the code differs, so it looks for the
three ways in which the task could continue wrongly: with a deadline that belongs to another wait, with variables that
depend on changes to the state, which the upgrade undoes, or by reading an attribute that lacks the new code's changes.
"""

from __future__ import annotations

import dis
import gc
import math
from collections import defaultdict
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from inspect import unwrap
from types import CodeType, FunctionType, MethodType
from typing import Any

from rayrdma.model.errors import UsageError
from rayrdma.replication.coroutines.frames import FRAME_ATTRIBUTES
from rayrdma.replication.coroutines.image import attribute_digests
from rayrdma.replication.event_loop.loop import ReplicatedLoop, Timer

DELAY_TOLERANCE_S = 0.001
"""Delays are differences between readings of the clock, so equal ones may differ slightly."""


def tasks_with_other_timers(old: ReplicatedLoop, new: ReplicatedLoop) -> set[int]:
    """Return the numbers of the tasks in which a timer of the new code has got the deadline of another wait.

    A different delay alone is no such case, unless the code has also gained or lost an ``await``. The running wait then
    keeps its deadline, and the new delay applies from the next one.
    """
    old_timers, numbers = _timers_by_task(old), set()
    for number, timers in _timers_by_task(new).items():
        if number not in old.tasks or number not in new.tasks:
            continue
        has_same_waits = _await_counts(old.tasks[number].coroutine) == _await_counts(new.tasks[number].coroutine)
        for timer in timers.values():
            if (earlier := old_timers[number].get(timer.number)) is None:
                continue
            has_same_delay = math.isclose(earlier.delay, timer.delay, abs_tol=DELAY_TOLERANCE_S)
            if _purpose(earlier) != _purpose(timer) or not (has_same_delay or has_same_waits):
                numbers.add(number)
    return numbers


def _timers_by_task(loop: ReplicatedLoop) -> dict[int, dict[int, Timer]]:
    timers: dict[int, dict[int, Timer]] = defaultdict(dict)
    for number, timer in loop.timers.items():
        timers[timer.owner][number] = timer
    return timers


def _purpose(timer: Any) -> str:
    """Return the name of a timer's callback, which distinguishes a sleep from a timeout."""
    return str(getattr(timer._callback, "__qualname__", ""))


def _await_counts(coroutine: Any) -> list[int]:
    """Return how many places can wait in a suspended coroutine's function, and in each function that it awaits."""
    counts = []
    while (code := getattr(coroutine, "cr_code", None)) is not None:
        counts.append(sum(step.opname == "SEND" for step in dis.get_instructions(code)))
        coroutine = coroutine.cr_await
    return counts


def check_same_changes(
    actor: Any,
    loop: ReplicatedLoop,
    after_new_code: dict[str, int | None],
    after_old_code: Callable[[], dict[str, int | None]],
) -> None:
    """Raise UsageError if a task would read an attribute that only the new code changes in this way before its wait.

    Args:
        actor: the upgraded instance, with the new code's changes undone.
        after_new_code: its `attribute_digests` before those were undone.
        after_old_code: returns the same for the old code. That copies the state, so it is called only if necessary.
    """
    changed = {name for name, _ in after_new_code.items() ^ attribute_digests(actor).items()}
    needed = changed & _attributes_read_after_waits(actor, loop)
    expected = after_old_code() if needed else {}
    for name in sorted(needed):
        if after_new_code.get(name) != expected.get(name):
            raise UsageError(
                f"nothing was upgraded, because the new version makes another change to the attribute {name} before a "
                "wait that has already begun, and reads it afterwards; keep the code up to that wait as it is, or let "
                "the waiting calls and tasks finish"
            )


def _attributes_read_after_waits(actor: Any, loop: ReplicatedLoop) -> set[str]:
    """Return the names of the attributes that the tasks' code reads below its current waits.

    That includes the actor's methods and the module's functions that this code names, and the exits of open ``with``
    blocks. It excludes the next round of a loop, which makes its own changes before it waits.
    """
    names: set[str] = set()
    found: list[Any] = [task.coroutine for task in loop.tasks.values()]
    seen = {id(actor)}
    for part in found:  # the loop appends to the list
        if id(part) in seen:
            continue
        seen.add(id(part))
        if type(part) in FRAME_ATTRIBUTES:
            frame = getattr(part, FRAME_ATTRIBUTES[type(part)])
            if frame is not None:
                found += _scan(frame.f_code, frame.f_lasti, frame.f_globals, type(actor), names)
                # The frame also refers to its own function, whose code above the wait does not count.
                found += [each for each in gc.get_referents(part) if not _has_code(each, frame.f_code)]
        elif type(part) is FunctionType:
            found += _scan(part.__code__, -1, part.__globals__, type(actor), names)
            found.append(unwrap(part))
        elif isinstance(part, MethodType | property | staticmethod | classmethod):
            found += gc.get_referents(part)
        elif isinstance(part, AbstractContextManager | AbstractAsyncContextManager):
            found += getattr(part, "__dict__", {}).values()  # such as the generator of a @contextmanager
    return names


def _has_code(part: Any, code: CodeType) -> bool:
    return type(part) is FunctionType and part.__code__ is code


def _scan(code: CodeType, offset: int, module: dict[str, Any], cls: type, names: set[str]) -> list[Any]:
    """Add the attributes that code reads after an offset to ``names``. Return the members and globals that it names."""
    named: list[Any] = []
    # Their code reads attributes of its own objects, whose names an actor may use too.
    if str(module.get("__name__")).partition(".")[0] in ("asyncio", "contextlib", "rayrdma"):
        return named
    for step in dis.get_instructions(code):
        if step.offset <= offset:
            continue
        if step.opname in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR", "DELETE_ATTR"):
            names.add(step.argval)
            named += [vars(base).get(step.argval) for base in cls.__mro__]
        elif step.opname == "LOAD_GLOBAL":
            named.append(module.get(step.argval))
        elif type(step.argval) is CodeType:
            named += _scan(step.argval, -1, module, cls, names)
    return named
