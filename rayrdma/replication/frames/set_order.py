"""Finds a waiting frame that is going to pair the members of a set by position. A copy of a set has another order."""

from __future__ import annotations

import dis
from functools import lru_cache
from inspect import getattr_static
from types import CellType, CodeType
from typing import Any

from rayrdma.replication.frames.layout import Frame
from rayrdma.replication.serde.refusals import CannotKeep

PAIRING_FUNCTIONS = "zip", "enumerate"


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
    """Return the leading arguments, as dotted names, of the calls of `PAIRING_FUNCTIONS` that end after ``offset``."""
    steps = [*dis.get_instructions(code)]
    found: list[list[str]] = []
    for index, step in enumerate(steps):
        if step.opname == "LOAD_GLOBAL" and step.argval in PAIRING_FUNCTIONS and _call_offset(steps, index) > offset:
            found += _leading_names(steps[index + 1 :])
    return found


def _call_offset(steps: list[dis.Instruction], index: int) -> int:
    """Return where the function that an instruction loads is called. Both begin at one position in the source."""

    def start(step: dis.Instruction) -> object:
        return step.positions and (step.positions.lineno, step.positions.col_offset)

    calls = (step for step in steps[index:] if step.opname.startswith("CALL") and start(step) == start(steps[index]))
    return next(calls, steps[index]).offset


def _leading_names(steps: list[dis.Instruction]) -> list[list[str]]:
    names: list[list[str]] = []
    for step in steps:
        if step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            names += [[name] for name in (step.argval if isinstance(step.argval, tuple) else [step.argval])]
        elif step.opname == "LOAD_ATTR" and names:
            names[-1].append(step.argval)
        else:
            break
    return names
