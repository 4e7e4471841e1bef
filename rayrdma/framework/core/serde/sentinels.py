"""Keeps the identity of a sentinel, such as ``MISSING = object()``, in the copies of a state.

Pickle would create a new object, for which ``is MISSING`` is false. A pickle names the sentinel instead: as an
attribute of the actor's class, or as a global of its methods. A script's class is itself pickled, and may be loaded
many times, so each process keeps one object for each of a script's sentinels.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator, Mapping
from functools import lru_cache
from inspect import unwrap
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any, TypeAlias

import cloudpickle

from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.process_state import per_process

Name: TypeAlias = tuple[str, str]
"""The name of a module or a class, and of a variable in it."""

_INHERITED = "__new__", "__init__", "__eq__", "__getstate__", "__reduce__", "__reduce_ex__"
DISALLOW_INSTANTIATION = 1 << 7
"""The bit in ``type.__flags__`` that marks a built-in class whose instances Python code cannot create."""
_SCRIPT_SENTINELS: dict[Name, object] = per_process(dict)


def may_be_sentinel(kind: type) -> bool:
    """Return whether instances of a class start without a state, and are compared by identity."""
    is_plain = all(getattr(kind, name) is getattr(object, name) for name in _INHERITED)
    return is_plain and not kind.__flags__ & DISALLOW_INSTANTIATION


def _functions(cls: type) -> Iterator[FunctionType]:
    """Yield the functions behind a class's own methods and properties."""
    for member in vars(cls).values():
        wrapped = member.__func__ if type(member) in (classmethod, staticmethod) else member
        function = member.fget if type(member) is property else wrapped
        if type(function) is FunctionType and type(function := unwrap(function)) is FunctionType:
            yield function


def _namespaces(cls: type) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the attributes of a class and of its bases, and their methods' globals, each with its owner's name."""
    for owner in cls.__mro__[:-1]:
        yield owner.__name__, vars(owner)
        for namespace in {id(each.__globals__): each.__globals__ for each in _functions(owner)}.values():
            yield namespace.get("__name__", ""), namespace


@lru_cache(maxsize=4096)
def _compared_names(code: CodeType) -> set[str]:
    return {str(load.argval) for load, test in pairwise(dis.get_instructions(code)) if test.opname == "IS_OP"}


def is_compared_by_identity(cls: type, name: str) -> bool:
    """Return whether a method of a class contains ``is name`` or ``is not name``."""
    return any(name in _compared_names(each.__code__) for owner in cls.__mro__ for each in _functions(owner))


def names_by_id(cls: type) -> dict[int, Name]:
    """Return the name of each value that a class can refer to by name, by the value's id."""
    names = {id(value): (owner, name) for owner, space in _namespaces(cls) for name, value in [*space.items()]}
    return names | {id(value): name for name, value in [*_SCRIPT_SENTINELS.items()]}


def reduce_sentinel(sentinel: object, name: Name, cls: type) -> Any:
    """Reduce a plain ``object()`` that the actor's class ``cls`` knows under a name."""
    by_value = cloudpickle.list_registry_pickle_by_value()
    if is_importable(cls) and not any(f"{cls.__module__}.".startswith(f"{module}.") for module in by_value):
        return find_sentinel, (cls, *name)
    _SCRIPT_SENTINELS[name] = sentinel
    return script_sentinel, name


# Stored pickles refer to the next two functions by name.
def find_sentinel(cls: type, owner: str, name: str) -> object:
    """Return the sentinel of an importable class, or a new one if an upgrade has removed it."""
    namespaces = sorted(_namespaces(cls), key=lambda pair: pair[0] != owner)
    return next((space[name] for _, space in namespaces if type(space.get(name)) is object), object())


def script_sentinel(owner: str, name: str) -> object:
    """Return this process's object for the sentinel of a class that is pickled by value."""
    return _SCRIPT_SENTINELS.setdefault((owner, name), object())
