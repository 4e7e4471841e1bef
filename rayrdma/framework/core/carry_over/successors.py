"""Finds what takes the place of a function, a class or a module in another version of an actor's class."""

from __future__ import annotations

from inspect import unwrap
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from rayrdma.framework.core.carry_over.class_version import ClassVersion, Entry, find_module, meaning, module_name
from rayrdma.framework.core.carry_over.older_code import marked, older_version, unmarked
from rayrdma.framework.core.coroutines.frames.code_index import Definition, code_hash
from rayrdma.framework.core.coroutines.frames.definitions import module_of
from rayrdma.framework.core.serde.definitions import global_names, is_importable, used_globals


class Removed(Exception):
    """The new version lacks something that is still in use. The message is its name."""


class CarriedCode:
    """Some of the user's code that a frame runs or a variable holds, with what the running version has in its place.

    Attributes:
        function: a function that has the code, with its present globals.
    """

    def __init__(self, function: FunctionType, old: ClassVersion, label: str) -> None:
        self.function = function
        self.code = function.__code__
        self._label = label
        self._place = old.place_of(self.code, module_name(function))
        self._present = _meanings(old.entries(self._place))
        # A script ships no import that its new class does not use, but old code needs nothing of the script for those.
        used = used_globals(function).items()
        self._imports = {name: each for name, each in used if _is_from_elsewhere(each, old)}
        at_name = None if self._place.is_nested else old.value_at(self._place)
        self._is_at_name = type(at_name) is FunctionType and at_name.__code__ == self.code

    @classmethod
    def of(cls, function: FunctionType, old: ClassVersion, label: str) -> CarriedCode | None:
        """Return a function's code, or None if it belongs to no version of the actor's class."""
        if not old.is_own(function.__globals__):
            return None
        carried = cls(function, old, label)
        return carried if carried._present or older_version(carried.code) or module_of(function.__globals__) else None

    @property
    def is_named(self) -> bool:
        """Whether the function has a name under which another version can replace it."""
        # A module may define several functions with one name, such as _, and keep them in a table.
        is_ambiguous = bool(self._place.module) and len(self._present) > 1
        return bool(self._present) and not (self._place.is_nested or is_ambiguous)

    def is_older_than(self, new: ClassVersion) -> bool:
        """Return whether a call of this function would run other code in a version."""
        successors = _meanings(new.entries(self._place))
        if successors[:1] == [meaning(self.code)]:
            return False
        return bool(older_version(self.code)) or not successors or successors != self._present

    def is_edited_by(self, new: ClassVersion) -> bool:
        """Return whether the upgrade to a version edits this function. An earlier upgrade's edit does not count."""
        is_as_before = older_version(self.code) and _meanings(new.entries(self._place)) == self._present
        return self.is_older_than(new) and not is_as_before

    def definition_in(self, new: ClassVersion) -> Definition:
        """Return the code with which a frame or a closure continues in a version, and its globals there."""
        entries = new.entries(self._place)
        if self.is_older_than(new):
            return marked(self.code, self._label), self._globals_in(new, entries)
        code = unmarked(self.code)
        for entry in entries:
            if code_hash(entry.code) == code_hash(code):  # the same instructions, with the new line numbers
                return entry.code, entry.function.__globals__
        return code, self._globals_in(new, entries)

    def function_in(self, new: ClassVersion) -> Any:
        """Return the function that replaces this one, which `is_named`."""
        if self._is_at_name:
            found = new.value_at(self._place) or next((each.function for each in new.entries(self._place)), None)
        else:  # a decorator, a table or super() has led to it, so the name may lead to something else
            *_, class_name, _ = ["", *self.code.co_qualname.split(".")]
            entries = new.entries(self._place)
            same = [each for each in entries if each.code.co_qualname == self.code.co_qualname]
            alias = new.value_at(self._place, base_named(class_name, new))
            found = same[0].function if same else unwrap(getattr(alias, "_function", alias))
        if not callable(found):
            raise Removed(self.code.co_qualname)
        return found

    def _globals_in(self, new: ClassVersion, entries: list[Entry]) -> dict[str, Any]:
        modules = [module_name(entry.function) for entry in entries]
        module = module_name(self.function)
        if modules and module not in modules:  # the actor's class has moved
            module = modules[0]
        if (namespace := new.globals_for(module, global_names(self.code))) is None:
            raise Removed(f"the module {module}")
        if module_of(namespace) is None:
            namespace |= self._imports | namespace
        return namespace


def module_named(name: str, _: ClassVersion) -> ModuleType:
    """Return a module of the loaded version."""
    if (module := find_module(name)) is None:
        raise Removed(f"the module {name}")
    return module


def definition_named(module: str, qualified_name: str, version: ClassVersion) -> Any:
    """Return a class or a function of the loaded version, as pickle would."""
    found = module_named(module, version)
    for name in qualified_name.split("."):
        if not hasattr(found, name):
            raise Removed(f"{module}.{qualified_name}")
        found = getattr(found, name)
    return found


def base_named(name: str, version: ClassVersion) -> type:
    """Return the base of this name of the actor's class, or else that class, which may have been renamed."""
    return next((base for base in version.cls.__mro__ if base.__name__ == name), version.cls)


def _is_from_elsewhere(value: Any, version: ClassVersion) -> bool:
    """Return whether a value is a module, a class or a function of Python or of a library."""
    if type(value) is ModuleType:
        return not version.is_own(vars(value))
    is_definition = issubclass(type(value), type | FunctionType | BuiltinFunctionType)
    return is_definition and is_importable(value) and not version.is_own_class(value)


def _meanings(entries: list[Entry]) -> list[int]:
    return [meaning(entry.code) for entry in entries]
