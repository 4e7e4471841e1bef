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
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from rayrdma.framework.code.packages import is_installed, package_of
from rayrdma.framework.core.serde.definitions import global_names, is_by_value
from rayrdma.framework.core.serde.process_settings import Setting
from rayrdma.framework.watch.known import Known, Origin
from rayrdma.framework.watch.outside_state import MISSING, Contents, Place, is_cache

REMEDY = "keep that value in self, or put 'cache' in its name if the methods can do without it"
_CONSTRUCTORS = "__init__", "__post_init__", "__new__"


class _Variable(NamedTuple):
    """A global or a class attribute. Its owner is a class, a module, or a function of that module."""

    owner: Any
    name: str

    @property
    def namespace(self) -> Any:
        return self.owner.__globals__ if isinstance(self.owner, FunctionType) else vars(self.owner)

    def read(self) -> Any:
        return self.namespace.get(self.name, MISSING)

    def write(self, value: Any) -> None:
        Place(self.owner if isinstance(self.owner, type) else self.namespace, self.name, "", Origin.USER).write(value)


class SharedVariables:
    """The present values of the variables that both a class's constructor and its methods use."""

    def __init__(self, cls: type) -> None:
        self._values = [(each, _record(cls, each), is_lazy) for each, is_lazy in _shared_variables(cls)]

    def changed(self) -> dict[str, Setting]:
        """Return the variables that have been assigned or changed in place since, by their names for a message."""
        found = {}
        for variable, contents, is_lazy in self._values:
            is_assigned = variable.read() is not contents.value and not is_lazy
            # This ignores a generator that has only advanced, because a constructor may draw from the default one.
            is_touched = not contents.has_same_items()
            if is_assigned or (is_touched and contents.users.has_changed(undoes=False, is_strict=True)):
                owner, name = variable
                label = f"{owner.__name__}.{name}" if isinstance(owner, type) else f"the global {name}"
                found[label] = Setting(contents.value, partial(_restore, variable, contents), REMEDY)
        return found


@lru_cache(maxsize=256)
def _records_of(cls: type) -> dict[_Variable, Contents]:
    """Return the latest records for a class. Checking one takes much less time than creating it."""
    return {}


def _record(cls: type, variable: _Variable) -> Contents:
    records, value = _records_of(cls), variable.read()
    if (contents := records.get(variable)) is None or not (contents.value is value and contents.is_unchanged()):
        contents = records[variable] = Contents(value, Origin.USER, Known(cls))
    return contents


def _restore(variable: _Variable, contents: Contents) -> None:
    """Undo the changes. A second attempt would otherwise find nothing to change, and be accepted."""
    if variable.read() is not contents.value:
        variable.write(contents.value)
    contents.users.has_changed(undoes=True, is_strict=True)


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
        if is_named and not (is_definition or is_memo or is_cache(variable.name)):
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
