"""Inspects the code of suspended tasks, following names to the actor's methods and the module's functions."""

from __future__ import annotations

import dis
import gc
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from inspect import unwrap
from types import CodeType, CoroutineType, FunctionType, MethodType
from typing import Any

from rayrdma.replication.coroutines.frames import FRAME_ATTRIBUTES
from rayrdma.replication.event_loop.loop import ReplicatedLoop
from rayrdma.replication.serde.digest import MARSHAL_TYPES


def attributes_read_after_waits(actor: Any, loop: ReplicatedLoop) -> set[str]:
    """Return the names of the attributes that the tasks' code reads below its current waits.

    That includes the actor's methods and the module's functions that this code names, and the exits of open ``with``
    blocks. The next round of a loop makes its own changes before it waits, so it counts only for what is prepared
    above the loop.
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
                names |= _prepared_for_loop(frame.f_code, frame.f_lasti)
                # The frame also refers to its own function, whose code above the wait does not count.
                found += [each for each in gc.get_referents(part) if not _has_code(each, frame.f_code)]
        elif type(part) is FunctionType:
            found += _scan(part.__code__, -1, part.__globals__, type(actor), names)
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
                found += [part.cr_code, *_scan(part.cr_code, -1, part.cr_frame.f_globals, type(actor), set())]
        elif type(part) is FunctionType:
            function = unwrap(part)
            if type(function) is FunctionType and function.__code__ not in seen:
                seen.add(function.__code__)
                found += [function.__code__, *_scan(function.__code__, -1, function.__globals__, type(actor), set())]
        elif type(part) is CodeType:
            content += [part.co_code, part.co_names, *(each for each in part.co_consts if type(each) is not CodeType)]
            found += [each for each in part.co_consts if type(each) is CodeType]
    return content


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
            named += [vars(base)[step.argval] for base in cls.__mro__ if step.argval in vars(base)]
        elif step.opname == "LOAD_GLOBAL":
            named.append(module.get(step.argval))
        elif type(step.argval) is CodeType:
            named += _scan(step.argval, -1, module, cls, names)
    return named
