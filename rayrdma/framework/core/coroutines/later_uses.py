"""Inspects the code of suspended tasks, following names to the actor's methods and the module's functions."""

from __future__ import annotations

import asyncio
import dis
import gc
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from inspect import unwrap
from itertools import pairwise
from types import CodeType, CoroutineType, FrameType, FunctionType, MethodType
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.frames.liveness import FRAME_ATTRIBUTES
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES

ASSIGNMENTS = ("STORE_ATTR",)
USES = ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR", "DELETE_ATTR", *ASSIGNMENTS)


def attributes_used_after_waits(actor: Any, loop: ReplicatedLoop) -> set[str]:
    """Return the names of the attributes that the tasks' code reads or assigns below its current waits.

    That includes the actor's methods and the module's functions that this code names, and the exits of open ``with``
    blocks. The next round of a loop makes its own changes before it waits, so it counts only for what is prepared
    above the loop.
    """
    return _attributes_used(actor, loop, _steps_after_wait)


def assignments_around_waits(actor: Any, loop: ReplicatedLoop) -> tuple[set[str], set[str]]:
    """Return the attributes that the tasks' code assigns only above its current waits, and only below them."""
    above = _attributes_used(actor, loop, _steps_before_wait, ASSIGNMENTS)
    below = _attributes_used(actor, loop, _steps_after_wait, ASSIGNMENTS)
    return above - below, below - above


def attributes_of_periodic_loops(actor: Any, loop: ReplicatedLoop) -> set[str]:
    """Return the names of the attributes that the tasks' code uses in a `_periodic_loop`, and nowhere else."""
    coroutines: list[Any] = [task.coroutine for task in loop.tasks.values()]
    bodies = {each.cr_frame: body for each in coroutines if (body := _periodic_loop(each))}

    def inside(frame: FrameType) -> Iterable[dis.Instruction]:
        return bodies.get(frame, {}).values()

    def outside(frame: FrameType) -> Iterable[dis.Instruction]:
        return [step for step in dis.get_instructions(frame.f_code) if step.offset not in bodies.get(frame, {})]

    return _attributes_used(actor, loop, inside) - _attributes_used(actor, loop, outside)


def _attributes_used(
    actor: Any,
    loop: ReplicatedLoop,
    select_steps: Callable[[FrameType], Iterable[dis.Instruction]],
    opnames: tuple[str, ...] = USES,
) -> set[str]:
    """Return the attributes used by the selected instructions of each suspended frame, and by what they may call."""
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
                found += _scan_steps(select_steps(frame), frame.f_globals, type(actor), names, opnames)
                names |= _prepared_for_loop(frame.f_code, frame.f_lasti)
                # The frame also refers to its own function, of which only the selected part counts.
                found += [each for each in gc.get_referents(part) if not _has_code(each, frame.f_code)]
        elif type(part) is FunctionType:
            found += _scan(part.__code__, part.__globals__, type(actor), names, opnames)
            found.append(unwrap(part))
        elif isinstance(part, MethodType | property | staticmethod | classmethod):
            found += gc.get_referents(part)
        elif isinstance(part, ExitStack | AsyncExitStack):
            found += [callback for _, callback in vars(part).get("_exit_callbacks", ())]
        elif isinstance(part, AbstractContextManager | AbstractAsyncContextManager):
            found += getattr(part, "__dict__", {}).values()  # such as the generator of a @contextmanager
    return names


def code_of_tasks(actor: Any, loop: ReplicatedLoop) -> list[Any]:
    """Return a value that is equal for two versions if their tasks have the same code and constants."""
    found: list[Any] = [task.coroutine for _, task in sorted(loop.tasks.items())]
    content: list[Any] = []
    seen: set[CodeType] = set()
    for part in found:  # the loop appends to the list
        if type(part) in MARSHAL_TYPES:
            content.append(part)
        elif isinstance(part, property | staticmethod | classmethod):
            found += gc.get_referents(part)
        elif type(part) is CoroutineType and part.cr_frame is not None:
            found.append(part.cr_await)
            if part.cr_code not in seen:
                seen.add(part.cr_code)
                found += [part.cr_code, *_scan(part.cr_code, part.cr_frame.f_globals, type(actor), set())]
        elif type(part) is FunctionType:
            function = unwrap(part)
            if type(function) is FunctionType and function.__code__ not in seen:
                seen.add(function.__code__)
                found += [function.__code__, *_scan(function.__code__, function.__globals__, type(actor), set())]
        elif type(part) is CodeType:
            content += [part.co_code, part.co_names, *(each for each in part.co_consts if type(each) is not CodeType)]
            found += [each for each in part.co_consts if type(each) is CodeType]
    return content


def _steps_before_wait(frame: FrameType) -> list[dis.Instruction]:
    return [step for step in dis.get_instructions(frame.f_code) if step.offset < frame.f_lasti]


def _steps_after_wait(frame: FrameType) -> list[dis.Instruction]:
    return [step for step in dis.get_instructions(frame.f_code) if step.offset > frame.f_lasti]


def _periodic_loop(coroutine: Any) -> dict[int, dis.Instruction]:
    """Return the instructions of the loop in which a coroutine sleeps, by offset, if only an exception can end it."""
    if type(coroutine) is not CoroutineType or coroutine.cr_frame is None:
        return {}
    if getattr(coroutine.cr_await, "cr_code", None) is not asyncio.sleep.__code__:
        return {}
    steps = {step.offset: step for step in dis.get_instructions(coroutine.cr_code)}
    following = dict(pairwise(steps))
    wait = coroutine.cr_frame.f_lasti
    reached: dict[int, dis.Instruction] = {}
    offsets = [wait]
    for offset in offsets:  # the loop appends to the list
        if offset in reached:
            continue
        step = reached[offset] = steps[offset]
        if step.opname.startswith("RETURN"):
            return {}
        if step.opcode in dis.hasjrel:
            offsets.append(step.argval)
        if not step.opname.startswith(("JUMP_FORWARD", "JUMP_BACKWARD", "RAISE", "RERAISE")):
            offsets.append(following[offset])
    # The sleep is inside the loop, rather than above it, only if its await starts again.
    start = max(offset for offset, step in steps.items() if offset < wait and step.opname == "GET_AWAITABLE")
    return reached if start in reached else {}


def _prepared_for_loop(code: CodeType, offset: int) -> set[str]:
    """Return the attributes that code names both above the loop around an offset, and inside that loop."""
    steps = [*dis.get_instructions(code)]
    # An await jumps back too, but with an instruction of its own.
    jumps = [step for step in steps if "JUMP_BACKWARD" in step.opname and "NO_INTERRUPT" not in step.opname]
    start = min((step.argval for step in jumps if step.argval < offset < step.offset), default=0)
    uses = [step for step in steps if step.opname in ("LOAD_ATTR", "STORE_ATTR")]
    return {step.argval for step in uses if step.offset < start} & {
        step.argval for step in uses if step.offset >= start
    }


def _has_code(part: Any, code: CodeType) -> bool:
    return type(part) is FunctionType and part.__code__ is code


def _scan(
    code: CodeType, module: dict[str, Any], cls: type, names: set[str], opnames: tuple[str, ...] = USES
) -> list[Any]:
    return _scan_steps(dis.get_instructions(code), module, cls, names, opnames)


def _scan_steps(
    steps: Iterable[dis.Instruction],
    module: dict[str, Any],
    cls: type,
    names: set[str],
    opnames: tuple[str, ...] = USES,
) -> list[Any]:
    """Add the attributes that instructions use to ``names``. Return the members and globals that they name."""
    named: list[Any] = []
    # Their code reads attributes of its own objects, whose names an actor may use too.
    if str(module.get("__name__")).partition(".")[0] in ("asyncio", "contextlib", "rayrdma"):
        return named
    for step in steps:
        if step.opname in opnames:
            names.add(step.argval)
        if step.opname in USES:
            named += [vars(base)[step.argval] for base in cls.__mro__ if step.argval in vars(base)]
        elif step.opname == "LOAD_GLOBAL":
            named.append(module.get(step.argval))
        elif type(step.argval) is CodeType:
            named += _scan(step.argval, module, cls, names, opnames)
    return named
