"""Finds out from its bytecode whether a coroutine waits in an endless loop, as that of a periodic task does."""

from __future__ import annotations

import dis
from functools import lru_cache
from types import CodeType, CoroutineType

_NO_NEXT_STEP = "RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD"


def is_endless(coroutine: object) -> bool:
    """Return whether a coroutine's own function `waits_in_endless_loop`. The functions that it awaits do not count."""
    if type(coroutine) is not CoroutineType or coroutine.cr_frame is None:
        return False
    return waits_in_endless_loop(coroutine.cr_code, coroutine.cr_frame.f_lasti)


@lru_cache(maxsize=1024)
def waits_in_endless_loop(code: CodeType, offset: int) -> bool:
    """Return whether the ``await`` at an offset is in a loop that only a cancellation or an unhandled error ends."""
    steps = [*dis.get_instructions(code)]
    sends = [index for index, step in enumerate(steps) if step.opname == "SEND" and step.offset <= offset]
    if not sends:  # the coroutine has not started
        return False
    # An await jumps back to its own SEND, so only the instruction before that shows whether it starts again.
    start = sends[-1] - 1
    successors = _successors(code, steps)
    reached = _reachable(successors, start)

    def is_exit(index: int) -> bool:
        step = steps[index]
        if step.opname == "RAISE_VARARGS" and step.arg:
            return start not in _reachable(successors, index)
        return step.opname.startswith("RETURN")

    return start in reached and not any(map(is_exit, reached))


def _successors(code: CodeType, steps: list[dis.Instruction]) -> list[list[int]]:
    """Return the indexes of the instructions that may follow each one, including its exception handler."""
    indexes = {step.offset: index for index, step in enumerate(steps)}
    handlers = dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
    successors = []
    for index, step in enumerate(steps):
        following = [indexes[each.target] for each in handlers if each.start <= step.offset < each.end]
        if step.opcode in dis.hasjrel:
            following.append(indexes[step.argval])
        if not (step.opname.startswith(_NO_NEXT_STEP) or _starts_irregular_exit(steps, index)):
            following.append(index + 1)
        successors.append(following)
    return successors


def _starts_irregular_exit(steps: list[dis.Instruction], index: int) -> bool:
    """Return whether what follows is a failed assertion, the error exit of a ``with``, or ``except CancelledError``."""
    step = steps[index]
    if step.opname in ("WITH_EXCEPT_START", "LOAD_ASSERTION_ERROR") or step.argrepr == "AssertionError":
        return True
    return steps[index - 1].opname == "CHECK_EXC_MATCH" and steps[index - 2].argval == "CancelledError"


def _reachable(successors: list[list[int]], start: int) -> set[int]:
    """Return the instructions that may run after ``start``."""
    reached: set[int] = set()
    pending = [*successors[start]]
    while pending:
        if (index := pending.pop()) not in reached:
            reached.add(index)
            pending += successors[index]
    return reached
