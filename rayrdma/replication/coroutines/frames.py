"""Lists everything on which a suspended coroutine or generator depends: its position, variables and value stack."""

from __future__ import annotations

import dis
import gc
from bisect import bisect_right
from functools import lru_cache
from types import AsyncGeneratorType, CodeType, CoroutineType, FrameType, GeneratorType
from typing import Any

FRAME_ATTRIBUTES: dict[type, str] = {
    CoroutineType: "cr_frame",
    GeneratorType: "gi_frame",
    AsyncGeneratorType: "ag_frame",
}
"""The types that own a frame, each with the attribute that holds it."""
_INTROSPECTION = frozenset({"locals", "vars", "eval", "exec", "dir", "_getframe", "currentframe"})
_NO_SUCCESSOR = "RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD"


def frame_content(owner: Any) -> list[Any]:
    """Return what a coroutine or generator holds, without the local variables that it will never read again.

    Leaving those out lets a loop that has run many times equal one that has just started.
    """
    frame: FrameType | None = getattr(owner, FRAME_ATTRIBUTES[type(owner)])
    if frame is None:
        return []
    code, variables = frame.f_code, frame.f_locals
    plain = {name: variables[name] for name in code.co_varnames if name in variables and name not in code.co_cellvars}
    # Only the garbage collector's interface shows the value stack, which has the iterators of `for` loops.
    others = [each for each in gc.get_referents(owner) if each is not frame and each is not variables]
    for value in plain.values():
        del others[next(index for index, each in enumerate(others) if each is value)]
    if type(variables) is dict:  # up to Python 3.12 it is a copy, which would keep the values alive
        variables.clear()
    while others and others[-1] is None:  # the slot of the handled exception, which is empty until the first one
        others.pop()
    live = [name for name in plain if _is_open_generator(plain[name]) or is_read_later(code, frame.f_lasti, name)]
    return [frame.f_lasti, *live, *map(plain.__getitem__, live), *others]


def _is_open_generator(value: Any) -> bool:
    """Return whether a value is a generator that may still run a ``finally`` block, even if nothing reads it."""
    return type(value) in (GeneratorType, AsyncGeneratorType) and bool(getattr(value, FRAME_ATTRIBUTES[type(value)]))


@lru_cache(maxsize=4096)
def is_read_later(code: CodeType, offset: int, name: str) -> bool:
    """Return whether any path from the instruction at ``offset`` uses a local variable before it assigns to it."""
    if not _INTROSPECTION.isdisjoint(code.co_names):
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
