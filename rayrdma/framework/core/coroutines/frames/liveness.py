"""Finds the local variables that a suspended coroutine or generator still needs."""

from __future__ import annotations

import dis
from bisect import bisect_right
from functools import lru_cache
from types import AsyncGeneratorType, CodeType, CoroutineType, GeneratorType
from typing import Any

FRAME_ATTRIBUTES: dict[type, str] = {
    CoroutineType: "cr_frame",
    GeneratorType: "gi_frame",
    AsyncGeneratorType: "ag_frame",
}
"""The types that own a frame, each with the attribute that holds it."""
_INTROSPECTION = frozenset({"locals", "vars", "eval", "exec", "dir", "_getframe", "currentframe"})
_NO_SUCCESSOR = "RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD"


def is_live(code: CodeType, offset: int, name: str, value: Any) -> bool:
    """Return whether a frame that waits at ``offset`` needs a variable that is not a cell."""
    return _is_open_generator(value) or is_read_later(code, offset, name)


def _is_open_generator(value: Any) -> bool:
    """Return whether a value is a generator that may still run a ``finally`` block, even if nothing reads it."""
    return type(value) in (GeneratorType, AsyncGeneratorType) and bool(getattr(value, FRAME_ATTRIBUTES[type(value)]))


@lru_cache(maxsize=4096)
def is_read_later(code: CodeType, offset: int, name: str) -> bool:
    """Return whether any path from the instruction at ``offset`` uses a local variable before it assigns to it."""
    if not _INTROSPECTION.isdisjoint(code.co_names):
        return True
    if "super" in code.co_names and name == code.co_varnames[0]:  # super() reads it without an instruction
        return True
    bytecode = dis.Bytecode(code)
    instructions = [*bytecode]
    offsets = [each.offset for each in instructions]
    pending, seen = [max(0, bisect_right(offsets, offset) - 1)], set()
    while pending:
        if (index := pending.pop()) in seen or index >= len(instructions):
            continue
        seen.add(index)
        step = instructions[index]
        handlers = bytecode.exception_entries  # type: ignore[attr-defined]
        pending += [offsets.index(each.target) for each in handlers if each.start <= step.offset < each.end]
        if "FAST" in step.opname and name in (step.argval if isinstance(step.argval, tuple) else (step.argval,)):
            if step.opname != "STORE_FAST":
                return True
            continue
        if step.opcode in dis.hasjrel or step.opcode in dis.hasjabs:
            pending.append(offsets.index(step.argval))
        if not step.opname.startswith(_NO_SUCCESSOR):
            pending.append(index + 1)
    return False
