"""Finds out from its bytecode whether a coroutine waits in an endless loop, as that of a periodic task does."""

from __future__ import annotations

import dis
from functools import lru_cache
from types import CodeType, CoroutineType

from rayrdma.framework.core.coroutines.frames.control_flow import reachable, successors_of


def is_endless(coroutine: object) -> bool:
    """Return whether a coroutine's own function `waits_in_endless_loop`. The functions that it awaits do not count."""
    if type(coroutine) is not CoroutineType or coroutine.cr_frame is None:
        return False
    return waits_in_endless_loop(coroutine.cr_code, coroutine.cr_frame.f_lasti)


@lru_cache(maxsize=1024)
def never_returns(code: CodeType, offset: int) -> bool:
    """Return whether a coroutine at an offset `waits_in_endless_loop`, or is bound to get there."""
    steps = [*dis.get_instructions(code)]
    start = sum(step.offset <= offset for step in steps) - 1
    later = [steps[index] for index in reachable(_successors(code, steps), start)]
    if any(step.opname.startswith("RETURN") for step in later):
        return False
    return any(step.opname == "SEND" and waits_in_endless_loop(code, step.offset) for step in later)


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
    reached = reachable(successors, start)

    def is_exit(index: int) -> bool:
        step = steps[index]
        if step.opname == "RAISE_VARARGS" and step.arg:
            return start not in reachable(successors, index)
        return step.opname.startswith("RETURN")

    return start in reached and not any(map(is_exit, reached))


def _successors(code: CodeType, steps: list[dis.Instruction]) -> list[list[int]]:
    """Return the indexes of the instructions that may follow each one, without the irregular exits."""
    successors = successors_of(code, steps)
    for index, following in enumerate(successors):
        if _starts_irregular_exit(steps, index):
            following.remove(index + 1)
    return successors


def _starts_irregular_exit(steps: list[dis.Instruction], index: int) -> bool:
    """Return whether what follows is a failed assertion, the error exit of a ``with``, or ``except CancelledError``."""
    step = steps[index]
    if step.opname in ("WITH_EXCEPT_START", "LOAD_ASSERTION_ERROR") or step.argrepr == "AssertionError":
        return True
    return steps[index - 1].opname == "CHECK_EXC_MATCH" and steps[index - 2].argval == "CancelledError"
