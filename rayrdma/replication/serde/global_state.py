"""Detects methods that keep state in global variables. Snapshots omit those, so a restarted replica would lose it."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from functools import lru_cache
from inspect import unwrap
from itertools import chain, count, islice
from operator import is_not
from os import environ
from random import Random
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from rayrdma.replication.serde.definitions import global_names
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.refusals import warn_safely
from rayrdma.replication.serde.values import MSGPACK_TYPES

MAX_COMPARED_ITEMS = 1000
"""How many items of a container are compared. A global may be a large table, and checks are frequent."""
_CONTAINERS = dict, list, set, deque


class GlobalValue(NamedTuple):
    """A global variable or a class attribute, and what identifies its value before a call.

    Attributes:
        label: what to call it in a warning.
        summary: a container's length, or the state of a counter or a random generator.
        parts: the value and its first items, which are compared by identity.
    """

    namespace: Mapping[str, Any]
    name: str
    label: str
    summary: object
    parts: list[Any]


@lru_cache(maxsize=4096)
def _names_in(code: CodeType) -> list[str]:
    return [name for name in sorted(global_names(code)) if _may_be_state(name)]


def _names_environ(code: CodeType) -> bool:
    nested = (each for each in code.co_consts if isinstance(each, CodeType))
    return "environ" in code.co_names or any(map(_names_environ, nested))


def _may_be_state(name: str) -> bool:
    return name[:2] != "__" and "cache" not in name.lower()


def _globals_of(kind: type) -> list[tuple[Mapping[str, Any], str, str]]:
    """Return the variables that a class's methods name, also through the functions and classes of their modules."""
    # Not cached, because cloudpickle gives the methods of a script's class new globals whenever it loads the class.
    members = (getattr(member, "__func__", member) for owner in kind.__mro__[:-1] for member in vars(owner).values())
    functions = [
        each for member in members if type(member) is FunctionType and type(each := unwrap(member)) is FunctionType
    ]
    found: dict[tuple[int, str], tuple[Mapping[str, Any], str, str]] = {}
    for owner in kind.__mro__[:-1]:  # `class_state` checks the other attributes of the actor's own class
        generators = (name for name, value in vars(owner).items() if _may_be_state(name) and _generator_state(value))
        found |= {(id(owner), name): (vars(owner), name, f"{owner.__name__}.{name}") for name in generators}
    for function in functions:  # the loop appends the functions that they call
        namespace = function.__globals__
        for name, default in _mutable_defaults(function).items():
            found[id(function), name] = {name: default}, name, f"the default of {name} in {function.__qualname__}"
        if _names_environ(function.__code__):
            found[id(environ), ""] = {"": environ}, "", "os.environ"
        for name in _names_in(function.__code__):
            value = namespace.get(name)
            found[id(namespace), name] = namespace, name, f"the global {name}"
            if not isinstance(value, FunctionType | type) or value.__module__ != function.__module__:
                continue
            if isinstance(value, FunctionType):
                functions += [value] * (value not in functions)
            elif value not in kind.__mro__:
                attributes = filter(_may_be_state, vars(value))
                found |= {
                    (id(value), each): (vars(value), each, f"{name}.{each}") for each in attributes if each[0] != "_"
                }
    return [*found.values()]


def _mutable_defaults(function: FunctionType) -> dict[str, Any]:
    code, values = function.__code__, function.__defaults__ or ()
    names = code.co_varnames[: code.co_argcount]
    defaults = dict(zip(reversed(names), reversed(values), strict=False)) | (function.__kwdefaults__ or {})
    return {name: value for name, value in defaults.items() if isinstance(value, _CONTAINERS) and _may_be_state(name)}


def _generator_state(value: Any) -> object:
    """Return the state of an `itertools.count` or a random generator, and None for any other value."""
    if type(value) is count:
        return repr(value)
    if type(value) is Random:
        return value.getstate()
    is_numpy_generator = str(type(value).__module__).startswith("numpy.random.")
    return digest(value) if is_numpy_generator else None


def _read(namespace: Mapping[str, Any], name: str, label: str) -> GlobalValue:
    if (value := namespace.get(name)) is environ and not name:
        return GlobalValue(namespace, name, label, dict(environ), [])
    if not isinstance(value, _CONTAINERS):
        parts = [value if type(value) in MSGPACK_TYPES else None]
        return GlobalValue(namespace, name, label, _generator_state(value), parts)
    items = chain.from_iterable(value.items()) if isinstance(value, dict) else value
    return GlobalValue(namespace, name, label, len(value), [value, *islice(items, MAX_COMPARED_ITEMS)])


def read_globals(kind: type) -> list[GlobalValue]:
    """Return the global scalars, containers and generators that a class uses, unless their names contain "cache"."""
    return [_read(*each) for each in _globals_of(kind)]


def warn_if_globals_changed(kind: type, before: list[GlobalValue]) -> bool:
    """Warn about each of these globals that has changed, and return whether any has.

    Released programs rely on them, so this is no error.
    """
    has_changed = False
    for namespace, name, label, summary, parts in before:
        now = _read(namespace, name, label)
        if now.summary != summary or any(map(is_not, now.parts, parts)):
            has_changed = True
            other = "put 'cache' in its name if it is a cache" if name else "set it in the actor's runtime_env"
            warn_safely(
                f"a method of {kind.__name__} changes {label}, which is not replicated; keep the value "
                f"in self, or {other}"
            )
    return has_changed
