"""Tells plain data from values that are tied to their process, for an instance with a ``__reduce__`` of its own."""

from __future__ import annotations

import dis
import pickle
import sys
from collections.abc import Iterator
from enum import Enum
from functools import cache
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, SimpleNamespace
from typing import Any

from rayrdma.replication.serde.definitions import is_importable
from rayrdma.replication.serde.script_classes import SCRIPT_MODULES
from rayrdma.replication.serde.state_parts import LOCK_TYPES
from rayrdma.replication.serde.views import VIEW_TYPES, reduce_view

_DATA_PACKAGES = frozenset(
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
        is_data = kind.__module__.partition(".")[0] in _DATA_PACKAGES and kind.__name__ != "memmap"
        # A link to another such instance may lead into a cycle of constructors, which pickle cannot load.
        has_own_reduce = kind.__reduce__ is not object.__reduce__ or kind.__reduce_ex__ is not object.__reduce_ex__
        if not is_data and (has_own_reduce or is_of_library(kind) or _may_hold_handle(kind)):
            raise TypeError
        return NotImplemented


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
