"""Recognizes the calls that need no hook, because they only compute with numbers and strings (rule E7).

Installing the hook costs more than such a call, and the interpreter runs a loop at half speed under any hook.
"""

from __future__ import annotations

import builtins
import dis
import re
from collections.abc import Callable
from types import FunctionType
from typing import Any

from rayrdma.framework.watch.outside_state import ATOMS
from rayrdma.framework.watch.process_values import is_set_per_process
from rayrdma.framework.watch.uses import names_in

_INSTRUCTIONS = (
    *("BINARY_", "BUILD_", "CALL", "COMPARE_OP", "CONTAINS_OP", "CONVERT_VALUE", "COPY", "END_FOR", "EXTENDED_ARG"),
    *("FOR_ITER", "FORMAT_", "GET_ITER", "IS_OP", "JUMP_", "KW_NAMES", "LOAD_CONST", "LOAD_FAST", "LOAD_SMALL_INT"),
    *("NOP", "NOT_TAKEN", "POP_ITER", "POP_JUMP", "POP_TOP", "PRECALL", "RAISE_VARARGS", "RESUME", "RETURN_CONST"),
    *("RETURN_VALUE", "STORE_FAST", "SWAP", "TO_BOOL", "UNARY_", "UNPACK_SEQUENCE"),
    *("LOAD_ATTR", "STORE_ATTR", "LOAD_GLOBAL"),
)
"""The beginnings of the names of the instructions that run no other code, given built-in values."""
_BUILTINS = frozenset(
    {"abs", "bool", "divmod", "float", "int", "len", "max", "min", "pow", "range", "round", "str", "sum"}
    | {"KeyError", "RuntimeError", "TypeError", "ValueError"}
)
_INTERCEPTORS = "__getattribute__", "__setattr__"
ClosedCallTest = Callable[[Any, Any], bool]
"""Takes the instance and the positional arguments."""


class ClosedCallTests(dict[Any, ClosedCallTest | None]):
    """For each method of a class, what tells whether a call needs no hook; None if every call does."""

    def __init__(self, cls: type) -> None:
        self._cls = cls

    def __missing__(self, function: Any) -> ClosedCallTest | None:
        return self.setdefault(function, _find_test(self._cls, function))


def _find_test(cls: type, function: Any) -> ClosedCallTest | None:
    if type(function) is not FunctionType or not cls.__dictoffset__:
        return None
    code, steps = function.__code__, [*dis.get_instructions(function)]
    if not code.co_argcount or code.co_freevars or not all(step.opname.startswith(_INSTRUCTIONS) for step in steps):
        return None
    if not _uses_only_attributes(steps, code.co_varnames[0]):
        return None
    attributes = {step.argval for step in steps if step.opname.endswith("_ATTR")}
    members = {name for base in cls.__mro__[:-1] for name, value in vars(base).items() if type(value) not in ATOMS}
    defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
    if not members.isdisjoint({*attributes, *_INTERCEPTORS}) or not ATOMS.issuperset(map(type, defaults)):
        return None
    namespace = function.__globals__
    named = {step.argval for step in steps if step.opname == "LOAD_GLOBAL"}
    constants = {name for name in named if name in namespace or name not in _BUILTINS}
    if any(type(getattr(builtins, name)) is FunctionType for name in named - constants):  # somebody has patched it
        return None
    if any(is_set_per_process(namespace, name) for name in constants):
        return None

    def is_closed(instance: Any, args: Any) -> bool:
        if type(instance) is not cls:
            return False
        state = instance.__dict__
        for name in attributes:
            if type(state.get(name, state)) not in ATOMS:
                return False
        for value in args:
            if type(value) not in ATOMS:
                return False
        return not constants or all(type(namespace.get(name, namespace)) in ATOMS for name in constants)

    return is_closed


def _uses_only_attributes(steps: list[dis.Instruction], instance: str) -> bool:
    """Return whether a method uses its instance only for attributes, and uses the attributes of nothing else."""
    # Without jumps between them, these are ``self.n`` and ``self.n = ...``, and ``self.n += ...`` up to its store.
    text = " ".join(_symbol(step, instance) for step in steps)
    rest = re.sub(r"self (?:LOAD_ATTR|STORE_ATTR|COPY1 LOAD_ATTR (?:self LOAD_ATTR |x )*SWAP2 STORE_ATTR)", "", text)
    return "self" not in rest and "_ATTR" not in rest


def _symbol(step: dis.Instruction, instance: str) -> str:
    names = names_in(step) if "_FAST" in step.opname else ()
    if instance in names:
        symbol = "x self" if names.index(instance) else "self" if "LOAD" in step.opname and not names[1:] else "self!"
    elif step.opname in ("COPY", "SWAP"):
        symbol = f"{step.opname}{step.arg}"
    else:
        symbol = step.opname if step.opname.endswith("_ATTR") else "x"
    return f"target {symbol}" if step.is_jump_target else symbol
