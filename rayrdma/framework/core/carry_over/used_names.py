"""Reads from bytecode which dotted names a function may still use, and how it calls them."""

from __future__ import annotations

import dis
import sys
from bisect import bisect_right
from collections.abc import Iterator
from enum import Enum, auto
from types import CodeType
from typing import NamedTuple

from rayrdma.framework.core.coroutines.frames.control_flow import reachable, successors_of

_ATTRIBUTE_LOADS = "LOAD_ATTR", "LOAD_METHOD"


class Start(Enum):
    """What the first part of a dotted name is."""

    GLOBAL = auto()
    VARIABLE = auto()
    MODULE = auto()  # in an import statement, with the dots of a relative one
    EXPRESSION = auto()


class Arguments(NamedTuple):
    """The shape of a call."""

    positional: int
    keywords: tuple[str, ...]


class Use(NamedTuple):
    """A use of a dotted name, such as ``prices.total(amount)``.

    Attributes:
        arguments: None unless the value is called at once, without ``*`` or ``**``.
    """

    start: Start
    name: str
    attributes: tuple[str, ...]
    arguments: Arguments | None = None


def uses_after(code: CodeType, offset: int = 0, is_cancelled: bool = False) -> Iterator[Use]:
    """Yield the uses that may follow an instruction, including those in the functions that are defined there.

    Args:
        is_cancelled: whether that instruction raises, and only the cleanup follows.
    """
    steps = [*dis.get_instructions(code)]
    successors = successors_of(code, steps)
    start = max(0, bisect_right([step.offset for step in steps], offset) - 1)
    if is_cancelled:
        successors = [[each for each in following if each > index] for index, following in enumerate(successors)]
        successors[start] = [each for each in successors[start] if each != start + 1]
    # A jump may lead to such a prefix, so it can be left out only now.
    later = [steps[index] for index in sorted(reachable(successors, start)) if steps[index].opname != "EXTENDED_ARG"]
    assigned = {name for step in later if step.opname.startswith("STORE_") for name in variables_in(step)}
    for index, step in enumerate(later):
        if type(step.argval) is CodeType:
            shared = {*step.argval.co_freevars} - assigned
            for use in uses_after(step.argval):
                is_inner = use.start is Start.VARIABLE and use.name not in shared
                yield use._replace(start=Start.EXPRESSION) if is_inner else use
        elif step.opname == "STORE_ATTR":
            yield Use(Start.EXPRESSION, "", (step.argval,))
        elif step.opname == "IMPORT_NAME":
            module = "." * later[index - 2].argval + step.argval
            yield Use(Start.MODULE, module, ())
            yield from (Use(Start.MODULE, module, (name,)) for name in later[index - 1].argval or ())
        elif step.opname not in _ATTRIBUTE_LOADS and (found := _use_at(code, later, index, assigned)):
            yield found


def variables_in(step: dis.Instruction) -> tuple[str, ...]:
    """Return the variables that an instruction names. From Python 3.13, there may be two."""
    if "FAST" not in step.opname and "DEREF" not in step.opname:
        return ()
    names: tuple[str, ...] = step.argval if type(step.argval) is tuple else (step.argval,)
    return names


def _use_at(code: CodeType, steps: list[dis.Instruction], index: int, assigned: set[str]) -> Use | None:
    """Return the use of the value that an instruction pushes, if it names a global or an attribute."""
    step = steps[index]
    end = index + 1
    while end < len(steps) and steps[end].opname in _ATTRIBUTE_LOADS:
        end += 1
    attributes = tuple(each.argval for each in steps[index + 1 : end])
    if step.opname == "LOAD_SUPER_ATTR":
        attributes = step.argval, *attributes
    if step.opname == "LOAD_GLOBAL":
        return Use(Start.GLOBAL, step.argval, attributes, _arguments(code, steps[end:]))
    if not attributes:
        return None
    name = "".join(variables_in(step)[-1:])
    start = Start.VARIABLE if name and name not in assigned else Start.EXPRESSION
    return Use(start, name, attributes, _arguments(code, steps[end:]))


def _arguments(code: CodeType, steps: list[dis.Instruction]) -> Arguments | None:
    """Return the shape of the call that some instructions make to the value on top of the stack, if they make one."""
    if sys.version_info >= (3, 13) and steps and steps[0].opname == "PUSH_NULL":  # it belongs to the callee
        steps = steps[1:]
    depth = 0
    next_offset = 0
    for index, step in enumerate(steps):
        if step.offset < next_offset:
            continue
        previous = steps[index - 1]
        if step.opname == ("CALL" if sys.version_info >= (3, 12) else "PRECALL") and step.arg == depth:
            keywords = code.co_consts[previous.arg or 0] if previous.opname == "KW_NAMES" else ()
            return Arguments(depth - len(keywords), keywords)
        if step.opname == "CALL_KW" and step.arg == depth - 1:
            return Arguments(depth - 1 - len(previous.argval), previous.argval)
        # All paths through an argument leave one value, so taking each forward jump will do.
        jumps = step.opcode in dis.hasjrel and step.argval > step.offset
        next_offset = step.argval if jumps else 0
        depth += dis.stack_effect(step.opcode, step.arg, jump=jumps)
        if depth < 0:
            break
    return None
