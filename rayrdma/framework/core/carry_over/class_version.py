"""Finds the functions and globals of one version of an actor's class by their names."""

from __future__ import annotations

import builtins
import dis
import gc
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cached_property, lru_cache, partial, partialmethod, singledispatchmethod
from importlib import import_module
from inspect import getattr_static
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, TypeAlias

from rayrdma.framework.core.coroutines.frames.code_index import with_nested
from rayrdma.framework.core.coroutines.frames.definitions import is_library, module_of
from rayrdma.framework.core.serde.definitions import decompose_definition, is_by_value, used_globals
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES, digest
from rayrdma.framework.core.serde.paths import attributes_of

_HOLDERS = property, staticmethod, classmethod, partial, MethodType, dict, list, tuple
_DESCRIPTORS = cached_property, partialmethod, singledispatchmethod


class Place(NamedTuple):
    """Identifies a function across versions. A method of the actor has no module or class, which may be renamed."""

    module: str
    name: str

    @property
    def is_nested(self) -> bool:
        """Whether the function is anonymous, or each call of another one creates it."""
        return "<" in self.name


class Entry(NamedTuple):
    """The code at a place, and the function that has it or encloses it."""

    code: CodeType
    function: Any


_Table: TypeAlias = dict[Place, list[Entry]]


class ClassVersion:
    """One version of an actor's class. Create and use it only while its modules are loaded.

    Attributes:
        classes: the user's classes that are shipped with the class, or whose functions were looked up.
    """

    def __init__(self, cls: type) -> None:
        self.cls = cls
        self.classes: dict[type, None] = dict.fromkeys(filter(self.is_own_class, cls.__mro__))
        self._class_names = {base.__name__ for base in cls.__mro__}
        functions = [each for base in cls.__mro__ for each in self._functions_in(vars(base).values(), is_by_value)]
        self._in_class = self._table(functions)
        self._in_modules: dict[str, _Table] = {}
        # A function that is pickled by value has a copy of the globals that it uses, instead of those of its module.
        self._copied_globals: dict[str, dict[str, Any]] = {}
        for function in reversed(functions):
            if module_of(function.__globals__) is None:
                self._copied_globals.setdefault(module_name(function), {}).update(function.__globals__)

    def is_own(self, namespace: dict[str, Any]) -> bool:
        """Return whether some globals are the user's, and not those of Python, rayrdma or a library."""
        package = str(namespace.get("__name__", "builtins")).partition(".")[0]
        return package != "rayrdma" and package not in sys.stdlib_module_names and not is_library(namespace, self.cls)

    def is_own_class(self, cls: type) -> bool:
        """Return whether a class is the user's."""
        module = None if cls.__module__ == "__main__" else sys.modules.get(cls.__module__)
        return self.is_own({"__name__": cls.__module__} if module is None else vars(module))

    def place_of(self, code: CodeType, module: str) -> Place:
        """Return the place of some code of this version or an earlier one."""
        names = code.co_qualname.split(".")
        for index, name in enumerate(names[:-1]):
            if name in self._class_names:
                return Place("", ".".join(names[index + 1 :]))
        return Place(module, code.co_qualname)

    def entries(self, place: Place) -> list[Entry]:
        """Return all code at a place. A method comes before those that it overrides."""
        if place in self._in_class or not place.module:
            return self._in_class.get(place, [])
        if place.module not in self._in_modules:
            members = getattr(find_module(place.module), "__dict__", {}).values()
            functions = self._functions_in(members, lambda cls: cls.__module__ == place.module)
            self._in_modules[place.module] = self._table(functions)
        return self._in_modules[place.module].get(place, [])

    def value_at(self, place: Place, owner: type | None = None) -> Any:
        """Return what a place's name leads to, or None. A method is looked up on ``owner``, by default on the class."""
        names = place.name.split(".")
        value: Any = owner or self.cls
        if place.module:
            first = names.pop(0)
            value = (self.globals_for(place.module, [first]) or {}).get(first)
        for name in names:
            value = getattr_static(value, name, None)
        return value.__func__ if type(value) in (classmethod, staticmethod) else value

    def globals_for(self, module: str, names: Collection[str]) -> dict[str, Any] | None:
        """Return the globals for code of a module that uses these names, or None if this version lacks the module."""
        copied = self._copied_globals.get(module)
        if copied is None:
            return getattr(find_module(module), "__dict__", None)
        # Older code may use globals that no method of this version does. A decorated class's module still has them.
        for name in names:
            if name not in copied and (module in sys.modules or not hasattr(builtins, name)):
                in_module = getattr(find_module(module), "__dict__", {})
                copied |= {name: in_module[name]} if name in in_module else {}
        return copied

    def _table(self, functions: Iterable[FunctionType]) -> _Table:
        table: _Table = {}
        for function in functions:
            for code in with_nested(function.__code__):
                entries = table.setdefault(self.place_of(code, module_name(function)), [])
                if all(code != entry.code for entry in entries):  # a decorator's wrapper occurs once for each use
                    entries.append(Entry(code, function))
        return table

    def _functions_in(self, members: Iterable[Any], enters_class: Callable[[type], bool]) -> Iterator[FunctionType]:
        """Yield the user's functions among some values, also those inside decorators, tables and classes."""
        found = [*members]
        seen = {*map(id, self.cls.__mro__)}
        for part in found:  # the loop appends to the list
            if type(part) in MARSHAL_TYPES or id(part) in seen:
                continue
            seen.add(id(part))
            kind = type(part)
            if kind is FunctionType:
                found += gc.get_referents(*part.__closure__ or (), part.__defaults__, part.__kwdefaults__)
                if self.is_own(part.__globals__):
                    found += () if module_of(part.__globals__) else used_globals(part).values()
                    yield part
            elif issubclass(kind, type):
                if self.is_own_class(part) and enters_class(part):
                    self.classes[part] = None
                    found += [*vars(part).values(), *part.__bases__]
            elif kind in _HOLDERS:
                found += gc.get_referents(part)
            elif self.is_own_class(kind):
                found += [kind, *attributes_of(part).values()]
            elif callable(part) or kind in _DESCRIPTORS:  # such as a Ray task, or a cached function
                found += filter(callable, attributes_of(part).values())


def module_name(function: FunctionType) -> str:
    """Return the name of the module in which a function's code was written."""
    return str(function.__globals__.get("__name__"))


def find_module(name: str) -> ModuleType | None:
    """Import a module of the loaded version. Return None if there is none, or if it is a script."""
    try:
        return None if name in ("__main__", "__mp_main__") else import_module(name)
    except ModuleNotFoundError:
        return None


@lru_cache(maxsize=4096)
def meaning(code: CodeType) -> int:
    """Return a hash of what some code does. Its lines, its docstring and the mark of older code do not count."""
    parts: list[Any] = [code]
    for each in with_nested(code):
        parts.append(each.co_exceptiontable)
        # On Python 3.11, `dis` does not resolve a call's keywords, so the digest of the code lacks them.
        parts += (each.co_consts[step.arg or 0] for step in dis.get_instructions(each) if step.opname == "KW_NAMES")
    return digest(parts, decompose_definition)
