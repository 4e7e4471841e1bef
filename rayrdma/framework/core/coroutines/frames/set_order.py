"""Finds a waiting frame that is going to pair the members of a set by position. A copy of a set has another order."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from functools import lru_cache
from inspect import getattr_static
from itertools import takewhile
from types import CellType, CodeType
from typing import Any

from rayrdma.framework.core.coroutines.frames.layout import Frame
from rayrdma.framework.core.serde.refusals import CannotKeep

PAIRING_FUNCTIONS = "zip", "enumerate"
UNORDERED_FUNCTIONS = "sorted", "len", "min", "max", "sum"
"""The functions whose results do not depend on the order of their arguments."""


def variable_names(code: CodeType) -> list[str]:
    """Return the names of a frame's first slots. The others hold its stack."""
    return [*dict.fromkeys(code.co_varnames + code.co_cellvars), *code.co_freevars]


def refuse_paired_sets(code: CodeType, frame: Frame) -> None:
    """Raise `CannotKeep` for code such as ``zip(self.names, await gather(*map(call, self.names)))``."""
    for variable, *attributes in _paired_names(code, frame.instruction):
        value: Any = frame.slots[variable_names(code).index(variable)]
        if type(value) is CellType and value != CellType():
            value = value.cell_contents
        for attribute in attributes:
            value = getattr_static(value, attribute, None)
        if type(value) in (set, frozenset) and len(value) > 1:
            name = ".".join([variable, *attributes])
            raise CannotKeep(f"it relies on the order of the set {name}", "turn that into a list before the await")


@lru_cache(maxsize=4096)
def _paired_names(code: CodeType, offset: int) -> list[list[str]]:
    """Return the dotted names in the arguments of the calls of `PAIRING_FUNCTIONS` that end after ``offset``."""
    steps = [*dis.get_instructions(code)]
    unordered = [*_calls(steps, UNORDERED_FUNCTIONS)]
    paired: set[int] = set()
    for call in _calls(steps, PAIRING_FUNCTIONS):
        if steps[call.stop].offset > offset:
            paired |= set(call).difference(*(inner for inner in unordered if inner.start in call))
    found = []
    for index in sorted(paired):
        step = steps[index]
        if step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            *others, last = step.argval if isinstance(step.argval, tuple) else [step.argval]
            attributes = takewhile(lambda each: each.opname == "LOAD_ATTR", steps[index + 1 :])
            found += [[name] for name in others]
            found.append([last, *(each.argval for each in attributes)])
    return found


def _calls(steps: list[dis.Instruction], functions: tuple[str, ...]) -> Iterator[range]:
    """Yield the indexes from each load of these functions up to its call. Both begin at one position in the source."""
    starts = [step.positions and (step.positions.lineno, step.positions.col_offset) for step in steps]
    calls = [index for index, step in enumerate(steps) if step.opname.startswith("CALL")]
    for load, step in enumerate(steps):
        if step.opname == "LOAD_GLOBAL" and step.argval in functions:
            yield range(load, next((call for call in calls if call > load and starts[call] == starts[load]), load))
