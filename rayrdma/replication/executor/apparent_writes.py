"""Guesses whether a read-only method may change the state, at a cost that does not depend on the state's size.

The guess only decides whether a caller waits for a dry run (see `read_checks`). It never refuses a call.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Iterator
from functools import cached_property, lru_cache
from itertools import islice, pairwise
from types import CodeType, FunctionType
from typing import Any

from rayrdma.replication.serde.paths import attributes_of
from rayrdma.replication.serde.plain_data import is_of_library

CHANGING_NAMES = frozenset(
    {"add", "append", "appendleft", "clear", "discard", "extend", "extendleft", "insert", "move_to_end", "pop"}
    | {"popitem", "popleft", "remove", "reverse", "rotate", "setdefault", "sort", "subtract", "update"}
    | {"get_nowait", "put_nowait", "heappop", "heappush", "heapreplace", "insort", "shuffle"}
    | {"delattr", "setattr", "__next__", "__setattr__", "__setitem__"}
)
"""The methods and functions of the standard library that change an object in place."""
_STORES = "STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "DELETE_ATTR", "DELETE_SUBSCR"
_NEW_CONTAINERS = "BUILD_LIST", "BUILD_MAP", "BUILD_SET", "BUILD_CONST_KEY_MAP"
MAX_SEARCHED_PARTS, MAX_PARTS_PER_CONTAINER = 500, 8
"""The bounds of the search for a ``defaultdict``. The first few items of a container stand for the others."""


def seems_to_write(instance: Any, method: str) -> bool:
    """Return whether a method, or the user's code that it names, has a statement that may change the instance."""
    cls: type = type(instance)
    stores, names = _inspect(cls, method)
    return stores or _has_growing_mapping([part for name, part in attributes_of(instance).items() if name in names])


@lru_cache(maxsize=1024)
def _inspect(cls: type, method: str) -> tuple[bool, frozenset[str]]:
    """Return whether the code that a method may reach stores anything, and the names that it uses."""
    functions = [*_methods_named(cls, method)]
    names: set[str] = set()
    for function in functions:  # the loop appends to the list
        # A name may be that of any method of the classes that the module knows, such as a record's.
        owners = [cls, *(each for each in [*function.__globals__.values()] if issubclass(type(each), type))]
        for code in _with_nested(function.__code__):
            if _stores(code):
                return True, frozenset()
            names.update(code.co_names)
            for name in code.co_names:
                called = [each for owner in owners for each in _methods_named(owner, name)]
                helper = function.__globals__.get(name)
                if type(helper) is FunctionType and "-packages/" not in helper.__code__.co_filename:
                    called.append(helper)
                functions += [each for each in dict.fromkeys(called) if each not in functions]
    return False, frozenset(names)


def _methods_named(owner: type, name: str) -> Iterator[FunctionType]:
    for base in owner.__mro__:
        member = vars(base).get(name)
        if member is None or isinstance(member, cached_property) or (base is not owner and is_of_library(base)):
            continue
        member = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
        if type(member) is FunctionType and type(function := inspect.unwrap(member)) is FunctionType:
            yield function


def _with_nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _with_nested(constant)


def _stores(code: CodeType) -> bool:
    """Return whether code changes an object in place, other than a container that it has just created."""
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    assigned = [(step.argval, source.opname) for source, step in pairwise(steps) if step.opname == "STORE_FAST"]
    shared = {name for name, source in assigned if source not in _NEW_CONTAINERS}
    fresh = {name for name, _ in assigned} - shared - {*code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]}
    for index, step in enumerate(steps):
        is_call = step.opname.startswith("LOAD_") and step.opcode in dis.hasname and step.argval in CHANGING_NAMES
        if is_call or step.opname in _STORES:
            # In ``result[key] = value``, a simple key lies between the container and the store.
            target = steps[index - (2 if step.opname == "STORE_SUBSCR" else 1)]
            if not (target.opname.startswith("LOAD_FAST") and target.argval in fresh):
                return True
    return False


def _has_growing_mapping(parts: list[Any]) -> bool:
    """Return whether these values hold a mapping, such as a ``defaultdict``, to which a lookup may add a key."""
    for part in islice(parts, MAX_SEARCHED_PARTS):  # breadth-first: the loop appends to the list
        if isinstance(part, dict):
            if getattr(part, "default_factory", None) is not None:
                return True
            parts += islice(dict.values(part), MAX_PARTS_PER_CONTAINER)
        elif isinstance(part, list | tuple):
            parts += islice(part, MAX_PARTS_PER_CONTAINER)
        elif not is_of_library(type(part)):  # type: ignore[arg-type]
            parts += attributes_of(part).values()
    return False
