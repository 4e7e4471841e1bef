"""The control flow of bytecode. Instructions are identified by their indexes in ``dis.get_instructions``."""

from __future__ import annotations

import dis
from types import CodeType

_NO_NEXT_STEP = "RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD"


def successors_of(code: CodeType, steps: list[dis.Instruction]) -> list[list[int]]:
    """Return the instructions that may follow each one, including its exception handler."""
    indexes = {step.offset: index for index, step in enumerate(steps)}
    handlers = dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
    successors = []
    for index, step in enumerate(steps):
        following = [indexes[each.target] for each in handlers if each.start <= step.offset < each.end]
        if step.opcode in dis.hasjrel:
            following.append(indexes[step.argval])
        if not step.opname.startswith(_NO_NEXT_STEP):
            following.append(index + 1)
        successors.append(following)
    return successors


def reachable(successors: list[list[int]], start: int) -> set[int]:
    """Return the instructions that may run after ``start``."""
    reached: set[int] = set()
    pending = [*successors[start]]
    while pending:
        if (index := pending.pop()) not in reached:
            reached.add(index)
            pending += successors[index]
    return reached
