"""Guesses whether a read-only method may change the state, at a cost that does not depend on the state's size.

The guess only decides whether a caller waits for a dry run (see `read_checks`). It never refuses a call. A change that
it misses is acknowledged, so only code that is known to look things up passes.
"""

from __future__ import annotations

import dis
import inspect
from collections import Counter, OrderedDict, deque
from collections.abc import Iterator
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from itertools import islice, pairwise
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple, cast

from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.framework.core.serde.plain_data import is_of_library
from rayrdma.model.source_location import is_library_file

CHANGING_NAMES = frozenset(
    {"add", "append", "appendleft", "clear", "discard", "extend", "extendleft", "insert", "move_to_end", "pop"}
    | {"popitem", "popleft", "remove", "reverse", "rotate", "setdefault", "sort", "subtract", "update"}
    | {"get_nowait", "put_nowait", "heappop", "heappush", "heapreplace", "insort", "shuffle"}
    | {"delattr", "setattr", "__next__", "__setattr__", "__setitem__"}
)
"""The methods and functions of the standard library that change an object in place."""
_STORES = "STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE", "DELETE_ATTR", "DELETE_SUBSCR"
_NAME_LOADS = "LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR", "LOAD_GLOBAL", "LOAD_NAME"
_PLAIN_TYPES = dict, list, set, tuple, str, bytes, int, float, deque, Counter, OrderedDict, datetime, timedelta, Decimal
LOOKUP_NAMES = frozenset(
    {name for kind in _PLAIN_TYPES for name in dir(kind) if not (name.startswith("_") or name.endswith("_update"))}
    | {"tolist", "item", "tobytes", "_asdict", "_replace"}
)
"""The methods that change nothing, except for those that `CHANGING_NAMES` has too."""
_UNSAFE_BUILTINS = frozenset({"eval", "exec", "getattr", "next"})
_HARMLESS_MODULES = frozenset({"math", "time", "datetime", "decimal", "json", "re", "collections", "copy", "rayrdma"})
_OPERATORS = "__getitem__", "__missing__", "__getattr__", "__iter__", "__contains__", "__len__", "__call__"
_NEW_CONTAINERS = "BUILD_LIST", "BUILD_MAP", "BUILD_SET", "BUILD_CONST_KEY_MAP"
MAX_SEARCHED_PARTS, MAX_PARTS_PER_CONTAINER = 500, 8
"""The bounds of the search for a part that a lookup changes. A container's first items stand for the others."""


class Step(NamedTuple):
    """An instruction, as Python 3.11 would name it.

    Attributes:
        is_join: whether a jump leads to it, so that its operand need not come from the instruction before it.
        effect: by how much it changes the depth of the stack.
    """

    opname: str
    argval: Any
    argrepr: str
    is_join: bool
    effect: int
    line: int | None


def seems_to_write(instance: Any, method: str) -> bool:
    """Return whether a method, or the code that it may reach, does more than look things up in the instance."""
    cls: type = type(instance)
    stores, names = _inspect(cls, method)
    parts = [part for name, part in attributes_of(instance).items() if name in names]
    return stores or _has_active_part(parts, names)


@lru_cache(maxsize=1024)
def _inspect(cls: type, method: str) -> tuple[bool, frozenset[str]]:
    """Return whether the code that a method may reach may change anything, and the names that it uses."""
    names: set[str] = set()
    for code, namespace, owners in reachable_code(cls, method):
        if _stores(code) or any(unknown_calls(code, namespace, owners)):
            return True, frozenset()
        names.update(code.co_names)
    return False, frozenset(names)


def reachable_code(cls: type, method: str) -> Iterator[tuple[CodeType, dict[str, Any], list[type]]]:
    """Yield the user's code that a method names, also indirectly, each with its globals and the classes it knows."""
    functions = [*_methods_named(cls, method)]
    for function in functions:  # the loop appends to the list
        # A name may be that of any method of the classes that the module knows, such as a record's.
        # Those of rayrdma are left out, because the code that executes the read would count as a part of it.
        classes = [each for each in [*function.__globals__.values()] if issubclass(type(each), type)]
        owners = [cls, *(each for each in classes if not str(each.__module__).startswith("rayrdma."))]
        for code in _with_nested(function.__code__):
            yield code, function.__globals__, owners
            for name in _foreign_names(code):
                called = [each for owner in owners for each in _methods_named(owner, name)]
                helper = function.__globals__.get(name)
                if type(helper) is FunctionType and not _is_librarys(helper):
                    called.append(helper)
                functions += [each for each in dict.fromkeys(called) if each not in functions]


def _is_librarys(function: FunctionType) -> bool:
    return is_library_file(function.__code__.co_filename)


def unknown_calls(code: CodeType, namespace: dict[str, Any], owners: list[type]) -> Iterator[Step]:
    """Yield each use of a function or a method that is neither the user's nor known to change nothing."""
    for before, step in pairwise(steps_in(code)):
        name = step.argval
        is_of_module = before.opname == "LOAD_GLOBAL" and isinstance(namespace.get(before.argval), ModuleType)
        is_unlisted = step.opname == "LOAD_METHOD" and not is_of_module and name not in LOOKUP_NAMES
        if (
            step.opname == "CALL_FUNCTION_EX"  # with ``*args``, a method is loaded like any attribute
            or (step.opname == "IMPORT_NAME" and name not in _HARMLESS_MODULES)
            or (step.opname == "LOAD_GLOBAL" and not _is_harmless_global(name, namespace))
            or (is_unlisted and all(_is_librarys(each) for owner in owners for each in _methods_named(owner, name)))
        ):
            yield step


def _is_harmless_global(name: str, namespace: dict[str, Any]) -> bool:
    if name not in namespace:
        return name not in _UNSAFE_BUILTINS
    value = namespace[name]
    if isinstance(value, ModuleType):
        return value.__name__ in _HARMLESS_MODULES
    if not callable(value) or (type(value) is FunctionType and not _is_librarys(value)):
        return True
    if isinstance(value, type) and (issubclass(value, BaseException | Enum) or not is_of_library(cast(type, value))):
        return True
    return str(getattr(value, "__module__", "")).partition(".")[0] in _HARMLESS_MODULES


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


def steps_in(code: CodeType) -> Iterator[Step]:
    """Yield the instructions of code. Later Pythons have renamed some of them, and joined others in pairs."""
    is_join = False
    for each in dis.get_instructions(code):
        is_join |= each.is_jump_target
        opname = each.opname.replace("_BORROW", "").replace("_FAST_CHECK", "_FAST").replace("SMALL_INT", "CONST")
        if opname == "EXTENDED_ARG":
            continue
        if "NULL|self" in each.argrepr and opname in ("LOAD_ATTR", "LOAD_SUPER_ATTR"):
            opname = "LOAD_METHOD"
        elif (opname, each.argrepr) == ("BINARY_OP", "[]"):
            opname = "BINARY_SUBSCR"
        line = each.positions.lineno if each.positions else None
        if opname.count("_FAST") == 2:
            first, _, second = opname.partition("_FAST_")
            yield Step(f"{first}_FAST", each.argval[0], "", is_join, 1 if first == "LOAD" else -1, line)
            yield Step(second, each.argval[1], "", False, 1 if second == "LOAD_FAST" else -1, line)
        else:
            yield Step(opname, each.argval, each.argrepr, is_join, dis.stack_effect(each.opcode, each.arg), line)
        is_join = False


def _assignments(code: CodeType, steps: list[Step]) -> list[tuple[str, str]]:
    """Return each assigned variable with the instruction that has produced its value, or with "" if that is unknown."""
    assigned = [(name, "") for name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]]
    for index, step in enumerate(steps):
        if step.opname == "STORE_FAST":
            source = [each for each in steps[max(0, index - 3) : index] if each.opname != "PRECALL"][-2:]
            is_set = [(each.opname, each.argval) for each in source] == [("LOAD_GLOBAL", "set"), ("CALL", 0)]
            opname = "BUILD_SET" if is_set and not source[-1].is_join else source[-1].opname
            # After ``rows = self.rows or []``, the variable may hold either.
            assigned.append((step.argval, "" if step.is_join else opname))
    return assigned


def fresh_variables(code: CodeType, steps: list[Step]) -> set[str]:
    """Return the variables that only ever hold a container which their function has created."""
    assigned = _assignments(code, steps)
    return {name for name, _ in assigned} - {name for name, source in assigned if source not in _NEW_CONTAINERS}


def _foreign_names(code: CodeType) -> list[str]:
    """Return the names that code uses, except as methods of its own new containers. ``seen.add`` is not the user's."""
    steps = [*steps_in(code)]
    fresh = fresh_variables(code, steps)
    own = Counter(
        step.argval
        for before, step in pairwise(steps)
        if step.opname == "LOAD_METHOD" and not step.is_join and before.opname == "LOAD_FAST" and before.argval in fresh
    )
    uses = Counter(step.argval for step in steps if type(step.argval) is str)
    return [name for name in code.co_names if not 0 < own[name] == uses[name]]


def _stores(code: CodeType) -> bool:
    """Return whether code changes an object in place, other than a container that it has just created."""
    steps = [*steps_in(code)]
    assigned = _assignments(code, steps)
    fresh = fresh_variables(code, steps)
    # ``items += more`` changes a list of the state in place, unlike ``total += n`` after ``total = 0``.
    in_place = [target for step, target in pairwise(steps) if step.opname == "BINARY_OP" and "=" in step.argrepr]
    aliases = {name for name, source in assigned if source not in (*_NEW_CONTAINERS, "LOAD_CONST", "BINARY_OP")}
    if any(target.opname != "STORE_FAST" or target.argval in aliases for target in in_place):
        return True
    for index, step in enumerate(steps):
        is_call = step.opname in _NAME_LOADS and step.argval in CHANGING_NAMES
        if is_call or step.opname in _STORES:
            # In ``result[key] = value``, a simple key lies between the container and the store.
            target, *rest = steps[index - (2 if step.opname == "STORE_SUBSCR" else 1) : index + 1]
            is_simple = all(each.opname in ("LOAD_FAST", "LOAD_CONST") for each in rest[:-1])
            is_fresh = target.opname == "LOAD_FAST" and target.argval in fresh and step.opname != "STORE_SLICE"
            if not (is_fresh and is_simple) or any(each.is_join for each in rest):
                return True
    return False


def _has_active_part(parts: list[Any], names: frozenset[str]) -> bool:
    """Return whether these values hold one that a lookup may change, such as a ``defaultdict`` or an iterator."""
    inspected: set[type] = {*_PLAIN_TYPES}
    for part in islice(parts, MAX_SEARCHED_PARTS):  # breadth-first: the loop appends to the list
        kind: type = type(part)
        if isinstance(part, type):  # a class is not stored, but each Enum member refers to its own
            continue
        if kind not in inspected:
            inspected.add(kind)
            used = (name for name in (*_OPERATORS, *names) if any(_methods_named(kind, name)))
            if hasattr(kind, "__next__") or any(_inspect(kind, name)[0] for name in used):
                return True
        if isinstance(part, dict):
            if getattr(part, "default_factory", None) is not None:
                return True
            parts += islice(dict.values(part), MAX_PARTS_PER_CONTAINER)
        elif isinstance(part, list | tuple):
            parts += islice(part, MAX_PARTS_PER_CONTAINER)
        elif not is_of_library(type(part)):  # type: ignore[arg-type]
            parts += attributes_of(part).values()
    return False
