"""Finds the globals and class attributes that a constructor changes only for its creator's process.

A class or function that is pickled by value takes its variables along, after the constructor has run. Any other is
imported again by each replica, so the methods would see the variable as the import leaves it.
"""

from __future__ import annotations

import dis
from collections import deque
from collections.abc import Iterator
from functools import lru_cache, partial
from inspect import getattr_static, unwrap
from itertools import chain, islice
from operator import is_not
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from rayrdma.actors.replicated.code.packages import is_installed, package_of
from rayrdma.replication.serde.definitions import global_names, is_by_value
from rayrdma.replication.serde.process_settings import Setting

MAX_WATCHED_PARTS = 1000
"""How many of the containers and objects in one variable are compared. It may be a large table."""
REMEDY = "keep that value in self, or put 'cache' in its name if the methods can do without it"
_CONSTRUCTORS = "__init__", "__post_init__", "__new__"
_UNSET = object()


class _Variable(NamedTuple):
    """A global or a class attribute. Its owner is a class, a module, or a function of that module."""

    owner: Any
    name: str

    @property
    def namespace(self) -> Any:
        return self.owner.__globals__ if isinstance(self.owner, FunctionType) else vars(self.owner)

    def read(self) -> Any:
        return self.namespace.get(self.name, _UNSET)

    def write(self, value: Any) -> None:
        if isinstance(self.owner, type):
            setattr(self.owner, self.name, value)
        elif value is _UNSET:
            self.namespace.pop(self.name, None)
        else:
            self.namespace[self.name] = value


class SharedVariables:
    """The present values of the variables that both a class's constructor and its methods use."""

    def __init__(self, cls: type) -> None:
        self._values = [(each, each.read(), is_lazy) for each, is_lazy in _shared_variables(cls)]
        self._contents = [[(part, _content(part)) for part in _parts(value, cls)] for _, value, _ in self._values]

    def changed(self) -> dict[str, Setting]:
        """Return the variables that have been assigned or changed in place since, by their names for a message."""
        found = {}
        for (variable, value, is_lazy), contents in zip(self._values, self._contents, strict=True):
            changed = [(part, old) for part, old in contents if _differs(part, old)]
            if changed or (variable.read() is not value and not is_lazy):
                owner, name = variable
                label = f"{owner.__name__}.{name}" if isinstance(owner, type) else f"the global {name}"
                found[label] = Setting(value, partial(_restore, variable, value, changed), REMEDY)
        return found


def _parts(value: Any, cls: type) -> list[Any]:
    """Return the containers in a value, including the attributes of the user's objects."""
    found, pending, seen = [], [value], set[int]()
    for part in islice(pending, MAX_WATCHED_PARTS):  # the loop appends to the list
        if id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, dict | list | set | deque):
            found.append(part)
        if isinstance(part, dict):
            pending += [item for key, item in [*islice(part.items(), MAX_WATCHED_PARTS)] if not _is_cache(key)]
        elif isinstance(part, list | tuple | deque):
            pending += [*islice(part, MAX_WATCHED_PARTS)]
        elif _is_users(type(part).__module__, cls) and not isinstance(part, type):
            pending.append(getattr(part, "__dict__", None))
    return found


def _content(part: Any) -> list[Any]:
    return [*chain.from_iterable(part.items())] if isinstance(part, dict) else [*part]


def _differs(part: Any, old: list[Any]) -> bool:
    now = _content(part)
    return len(now) != len(old) or any(map(is_not, now, old))


def _restore(variable: _Variable, value: Any, contents: list[tuple[Any, list[Any]]]) -> None:
    """Undo the changes. A second attempt would otherwise find nothing to change, and be accepted."""
    if variable.read() is not value:
        variable.write(value)
    for part, old in contents:
        part.clear()
        fill = part.extend if isinstance(part, list | deque) else part.update
        fill(dict(zip(old[::2], old[1::2], strict=True)) if isinstance(part, dict) else old)


@lru_cache(maxsize=256)
def _shared_variables(cls: type) -> list[tuple[_Variable, bool]]:
    """Return the variables to watch, each with whether the methods assign to it themselves when they need it."""
    members = [_Variable(base, name) for base in cls.__mro__ if _is_users(base.__module__, cls) for name in vars(base)]
    constructors = _Reach(cls, [each for each in members if each.name in _CONSTRUCTORS])
    # A private method counts only if another one names it, because it may be a part of the constructor.
    public = [each for each in members if not each.name.startswith("_") or each.name.endswith("__")]
    methods = _Reach(cls, [each for each in public if each.name not in _CONSTRUCTORS])
    found = []
    for key, variable in methods.variables.items():
        value, users = variable.read(), methods.users[key]
        is_definition = isinstance(value, type | FunctionType | ModuleType)
        is_named = key in constructors.variables or id(value) in constructors.containers
        # A table that only one function uses, and fills, is that function's own cache.
        is_memo = len(users) == 1 and constructors.users.get(key) == users and all(map(_fills_table, users))
        if is_named and not (is_definition or is_memo or _is_cache(variable.name)):
            found.append((variable, any(_assigns(each, variable.name) for each in users)))
    return found


class _Reach:
    """The user's functions that some members of a class may call, and the variables that those name.

    Attributes:
        variables: those that each replica imports again, by their namespace's id and their name.
        users: the functions that name each of them.
        containers: the ids of all variables' values, because ``from module import name`` gives one a second name.
    """

    def __init__(self, cls: type, members: list[_Variable]) -> None:
        self.variables: dict[tuple[int, str], _Variable] = {}
        self.users: dict[tuple[int, str], set[FunctionType]] = {}
        self.containers: set[int] = set()
        self._cls = cls
        self._functions: list[tuple[FunctionType, bool]] = []
        for member in members:
            self._add_function(member.read(), is_by_value(member.owner))
        for function, is_shipped in self._functions:  # the loop appends to the list
            self._visit(function, is_shipped)

    def _add_function(self, value: Any, is_in_pickle: bool) -> None:
        """Add the function behind a variable's value, if any, given whether that variable is pickled."""
        inner = value.fget if isinstance(value, property) else value
        inner = inner.__func__ if isinstance(inner, classmethod | staticmethod) else inner
        is_shipped = is_in_pickle and (not isinstance(inner, FunctionType) or is_by_value(inner))
        for function in inner, getattr_static(inner, "__wrapped__", None):
            if isinstance(function, FunctionType) and _is_users(function.__module__, self._cls):
                entry = unwrap(function), is_shipped
                self._functions += [entry] * (isinstance(entry[0], FunctionType) and entry not in self._functions)

    def _visit(self, function: FunctionType, has_shipped_globals: bool) -> None:
        pending = [(_Variable(function, name), has_shipped_globals) for name in sorted(global_names(function.__code__))]
        names = sorted({name for code in _codes(function.__code__) for name in code.co_names})
        owners: list[Any] = [*self._cls.__mro__]
        pending += self._attributes(owners, names)
        for variable, is_shipped in pending:  # the loop appends to the list
            value = variable.read()
            self._add_function(value, is_shipped)
            if not is_shipped:
                key = id(variable.owner if isinstance(variable.owner, type) else variable.namespace), variable.name
                self.variables.setdefault(key, variable)
                self.users.setdefault(key, set()).add(function)
            if isinstance(value, dict | list | set | deque) or _is_users(type(value).__module__, self._cls):
                self.containers.add(id(value))
            # Follow ``module.name``, ``Class.name``, and the methods of a global object.
            kind = value if issubclass(type(value), type) else type(value)
            new = [owner for owner in ([value] if kind is ModuleType else kind.__mro__) if owner not in owners]
            owners += new
            pending += self._attributes(new, names)

    def _attributes(self, owners: list[Any], names: list[str]) -> list[tuple[_Variable, bool]]:
        return [
            (_Variable(owner, name), is_by_value(owner))
            for owner in owners
            if _is_users(owner.__module__ if isinstance(owner, type) else owner.__name__, self._cls)
            for name in names
            if name in vars(owner) and not name.startswith("__")
        ]


def _is_users(module: object, cls: type) -> bool:
    package = package_of(str(module))
    is_own = package in ("__main__", package_of(cls.__module__))
    return package not in ("builtins", "rayrdma") and (is_own or _is_uninstalled(str(module)))


@lru_cache(maxsize=1024)
def _is_uninstalled(module: str) -> bool:
    return not is_installed(module)


def _codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _codes(inner)


def _steps(function: FunctionType) -> Iterator[dis.Instruction]:
    return (step for code in _codes(function.__code__) for step in dis.get_instructions(code))


def _assigns(function: FunctionType, name: str) -> bool:
    return any(step.opname in ("STORE_GLOBAL", "STORE_ATTR") and step.argval == name for step in _steps(function))


def _fills_table(function: FunctionType) -> bool:
    return any(step.opname == "STORE_SUBSCR" or step.argval == "setdefault" for step in _steps(function))


def _is_cache(name: object) -> bool:
    return isinstance(name, str) and "cache" in name.lower()
