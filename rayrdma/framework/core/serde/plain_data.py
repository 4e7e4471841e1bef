"""Tells plain data from values that are tied to their process, for an instance with a ``__reduce__`` of its own."""

from __future__ import annotations

import dis
import pickle
import sys
from collections.abc import Iterator
from enum import Enum
from functools import cache
from itertools import pairwise
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, SimpleNamespace
from typing import Any

from rayrdma.framework.core.serde.definitions import is_importable, names_used_by
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES
from rayrdma.framework.core.serde.script_classes import SCRIPT_MODULES
from rayrdma.framework.core.serde.state_parts import LOCK_TYPES
from rayrdma.framework.core.serde.views import VIEW_TYPES, reduce_view

DATA_PACKAGES = frozenset(
    {"array", "collections", "datetime", "decimal", "fractions", "logging", "numpy", "pathlib", "random", "re"}
    | {"operator", "types", "uuid", "zoneinfo"}
)
"""The libraries whose instances mean the same in every process."""
_PROCESS_BUILTINS = frozenset({"hash", "id", "getpid"})
_PROCESS_FUNCTIONS = frozenset({"open", "fileno", "mkstemp", "pipe", "dup", "getpid", "get_ident"})
"""With `_PROCESS_BUILTINS`, the functions that return a number that means nothing in another process."""


@cache
def is_of_library(kind: type) -> bool:
    """Return whether a class belongs to an installed package or to the standard library."""
    if kind.__module__ in SCRIPT_MODULES:  # in a worker, that module is an installed program of Ray's
        return False
    file = getattr(sys.modules.get(kind.__module__), "__file__", None) or ""
    return "-packages/" in file or kind.__module__.partition(".")[0] in sys.stdlib_module_names


def holds_plain_data(owner: Any, attributes: dict[str, Any]) -> bool:
    """Return whether copies of some attributes of an instance are as good as the originals, in any process."""
    kind: type = type(owner)
    if _may_hold_handle(kind):
        return False
    try:
        _PlainPickler(owner).dump(attributes)
    except Exception:
        return False
    return True


class _PlainPickler(pickle.Pickler):
    """Writes nothing, and raises at the first part that is not plain data. It is not asked about built-in data."""

    def __init__(self, owner: Any) -> None:
        super().__init__(SimpleNamespace(write=id), pickle.HIGHEST_PROTOCOL)
        self._owner = owner

    def reducer_override(self, part: Any) -> Any:
        kind: Any = type(part)
        if kind in (BuiltinFunctionType, MethodType, complex, range) or part is object:
            return NotImplemented
        is_plain_function = kind is FunctionType and (
            is_importable(part) or not (part.__closure__ or part.__defaults__)
        )
        if part is self._owner or is_plain_function or isinstance(part, type | Enum) or kind in LOCK_TYPES:
            return object, ()
        if kind in VIEW_TYPES:
            return reduce_view(part)
        is_data = kind.__module__.partition(".")[0] in DATA_PACKAGES and kind.__name__ != "memmap"
        if not is_data and (is_of_library(kind) or _may_hold_handle(kind) or _is_built_from_objects(part)):
            raise TypeError
        return NotImplemented


def _is_built_from_objects(part: Any) -> bool:
    """Return whether a link to a part may lead into a cycle of constructors, which pickle cannot load."""
    reduced = part.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    if isinstance(reduced, str) or isinstance(part, set | frozenset):
        return False
    return not all(type(each) in MARSHAL_TYPES or isinstance(each, type) for each in reduced[1])


@cache
def assigned_to_others(kind: type) -> frozenset[str]:
    """Return the attributes that a class's constructor assigns to other objects than its own."""
    called = names_used_by(kind, "__init__")
    names = set()
    for code in (each for each in _code_of(kind) if each.co_name in called):
        for load, store in pairwise(dis.get_instructions(code)):
            target = load.argval[-1:] if type(load.argval) is tuple else (load.argval,)  # Python 3.13 merges two loads
            if store.opname == "STORE_ATTR" and target != code.co_varnames[:1]:
                names.add(store.argval)
    return frozenset(names)


@cache
def _may_hold_handle(kind: type) -> bool:
    """Return whether a number in an instance may be a file descriptor, an address or a hash."""
    if hasattr(kind, "close") or hasattr(kind, "__del__"):
        return True
    for code in _code_of(kind):
        steps = [*dis.get_instructions(code)]
        used_globals = {step.argval for step in steps if step.opname == "LOAD_GLOBAL"}
        gets_number = used_globals & _PROCESS_BUILTINS or ({*code.co_names} - used_globals) & _PROCESS_FUNCTIONS
        # A method such as __hash__ may only return the number.
        only_returns = code.co_name in ("__hash__", "__repr__") and all(step.opname != "STORE_ATTR" for step in steps)
        if gets_number and not only_returns:
            return True
    return False


def _code_of(kind: type) -> Iterator[CodeType]:
    for base in kind.__mro__:
        for member in vars(base).values():
            function = member.fget if isinstance(member, property) else member
            if isinstance(function, FunctionType):
                yield function.__code__
