"""Checks that a new version has the names that carried code uses, and accepts its calls (rule D5)."""

from __future__ import annotations

import dis
import gc
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from importlib.util import resolve_name
from inspect import getattr_static
from itertools import pairwise
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from rayrdma.framework.core.carry_over.class_version import ClassVersion, find_module
from rayrdma.framework.core.carry_over.frozen_actor import FrozenActor, Thawed
from rayrdma.framework.core.carry_over.signatures import broken_call
from rayrdma.framework.core.carry_over.successors import CarriedCode, Removed, base_named, definition_named
from rayrdma.framework.core.carry_over.used_names import Arguments, Start, Use, uses_after, variables_in
from rayrdma.framework.core.coroutines.frames import layout
from rayrdma.framework.core.coroutines.frames.set_order import variable_names
from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.framework.core.serde.paths import attributes_of

_MISSING = object()
_BUILT_IN_NAMES = {name for kind in (dict, list, set, str) for name in dir(kind)}
"""An unknown value with such an attribute is unlikely to be the actor."""


class _Requirement(NamedTuple):
    """A dotted name that some code uses, and what each of its prefixes is in the running version.

    Attributes:
        instance: the index in `Thawed.parts` of the value at which the name starts; None for a global or a module.
    """

    carried: CarriedCode
    use: Use
    instance: int | None
    values: list[Any]


class Requirements:
    """What the carried code needs. Create this while the old version is loaded.

    Args:
        cancelled: the frames that will run only their cleanup.
    """

    def __init__(self, frozen: FrozenActor, cancelled: Collection[Any]) -> None:
        self._frozen = frozen
        self._indexes = {id(part): index for index, part in enumerate(frozen.parts)}
        self._classes = {cls: is_importable(cls) for cls in _user_classes(frozen)}
        self._guesses: dict[tuple[CarriedCode, str, Arguments | None], None] = {}  # the attributes of unknown values
        self._requirements: list[_Requirement] = []
        self._held_classes: dict[type, None] = {}  # as in Order(await price())
        seen = set()
        for owner, carried in frozen.frames.items():
            frame = layout.read_frame(owner)
            self._held_classes |= {each: None for each in frame.slots if issubclass(type(each), type)}
            key = carried, frame.instruction, owner in cancelled, *map(type, frame.slots)
            if key not in seen:  # a thousand workflows wait at only a few places
                seen.add(key)
                variables = dict(zip(variable_names(carried.code), frame.slots, strict=False))
                self._add(carried, uses_after(carried.code, frame.instruction, owner in cancelled), variables)
        for carried in frozen.closures:
            cells = dict(zip(carried.code.co_freevars, carried.function.__closure__ or (), strict=True))
            self._add(carried, uses_after(carried.code), cells)

    def find_problem(self, new: ClassVersion, copy: Thawed) -> str:
        """Return what the loaded version breaks, with the remedy, or an empty string."""
        for carried, use, instance, before in self._requirements:
            first = _first_value(use, carried.definition_in(new)[1]) if instance is None else copy.parts[instance]
            after = _follow(first, use.attributes)
            names = use.name if instance is None else type(first).__name__, *use.attributes
            user = f"the waiting code of {carried.code.co_qualname}"
            if len(after) < len(before) and not (after and _is_computed(after[-1])):
                is_script = not after and carried.function.__globals__.get("__name__") == "__main__"
                remedy = "keep it, and refer to it in a method," if is_script else "keep it, if only as an alias,"
                name = ".".join(names[: len(after) + 1])
                return f"the new version lacks {name}, which {user} uses; {remedy} until that code has finished"
            is_comparable = len(before) == len(after) == len(names) and (use.arguments or carried.is_older_than(new))
            if is_comparable and (reason := broken_call(before[-1], after[-1], use.arguments)):
                return _changed_signature(".".join(names), reason, user)
        for carried in self._frozen.functions:
            if reason := broken_call(carried.function, carried.function_in(new), None):
                return _changed_signature(carried.code.co_qualname, reason, "waiting code")
        for cls in filter(self._classes.__contains__, self._held_classes):
            if reason := broken_call(cls, self._successor(cls, new), None):
                return _changed_signature(cls.__name__, reason, "waiting code")
        return self._find_problem_with_guesses(new)

    def _find_problem_with_guesses(self, new: ClassVersion) -> str:
        """Check the attributes of unknown values against each of the user's classes."""
        # Code that the new version has too was written to fit that version.
        guesses = [guess for guess in self._guesses if guess[0].is_older_than(new)]
        for cls in self._classes if guesses else ():
            successor = self._successor(cls, new)
            is_actor = cls in self._frozen.old.cls.__mro__
            # The actor's own instance keeps its attributes, whatever the new methods assign.
            old_fields = set() if is_actor else _fields(cls)
            new_fields = _fields(successor)
            for carried, name, arguments in guesses:
                if (is_actor and name in _BUILT_IN_NAMES) or (before := _member(cls, name, old_fields)) is _MISSING:
                    continue
                user = f"the waiting code of {carried.code.co_qualname}"
                if (after := _member(successor, name, new_fields)) is _MISSING:
                    return (
                        f"the new version lacks {cls.__name__}.{name}, which {user} may use; keep it, if only as an "
                        "alias, until that code has finished"
                    )
                if reason := broken_call(before, after, arguments):
                    return _changed_signature(f"{cls.__name__}.{name}", reason, user)
        return ""

    def _successor(self, cls: type, new: ClassVersion) -> Any:
        """Return a class's successor, or the class itself if it has none, and so will have no instances."""
        if cls in self._frozen.old.cls.__mro__:
            return base_named(cls.__name__, new)
        if self._classes[cls]:
            with suppress(Removed):
                return definition_named(cls.__module__, cls.__qualname__, new)
        return next((each for each in new.classes if each.__name__ == cls.__name__), cls)

    def _add(self, carried: CarriedCode, uses: Iterator[Use], variables: dict[str, Any]) -> None:
        for use in dict.fromkeys(uses):
            if use.attributes[-1:] == ("options",):  # the call of a Ray task follows
                self._add_use(carried, Use(use.start, use.name, (*use.attributes[:-1], "remote")), variables)
            self._add_use(carried, use, variables)

    def _add_use(self, carried: CarriedCode, use: Use, variables: dict[str, Any]) -> None:
        value = variables.get(use.name) if use.start is Start.VARIABLE else None
        if type(value) is CellType:
            value = next(iter(gc.get_referents(value)), None)
        if type(value) is ModuleType:
            use = use._replace(start=Start.MODULE, name=value.__name__)
        values = []
        if use.start in (Start.GLOBAL, Start.MODULE):
            values = _follow(_first_value(use, carried.function.__globals__), use.attributes)
            self._requirements.append(_Requirement(carried, use, None, values))
        elif id(value) in self._indexes:
            values = _follow(value, use.attributes)
            self._requirements.append(_Requirement(carried, use, self._indexes[id(value)], values))
        for name in use.attributes[max(0, len(values) - 1) :]:
            self._guesses[carried, name, use.arguments if name == use.attributes[-1] else None] = None


def _user_classes(frozen: FrozenActor) -> list[type]:
    """Return the classes that are shipped with the actor, that it has instances of, or that its package defines."""
    package = frozen.old.cls.__module__.rpartition(".")[0] or frozen.old.cls.__module__
    modules = [module for name, module in [*sys.modules.items()] if f"{name}.".startswith(f"{package}.")]
    members = (each for module in modules for each in [*getattr(module, "__dict__", {}).values()])
    classes = *frozen.old.classes, *map(type, frozen.parts), *(each for each in members if issubclass(type(each), type))
    return [*filter(frozen.old.is_own_class, dict.fromkeys(classes))]


def _fields(cls: type) -> set[str]:
    """Return the names of a class's declared fields, and of the attributes that its methods assign."""
    methods = (each for base in getattr(cls, "__mro__", ())[:-1] for each in vars(base).values())
    assigned = (name for each in methods if type(each) is FunctionType for name in _own_attributes(each.__code__))
    return {*getattr(cls, "__dataclass_fields__", ()), *getattr(cls, "__pydantic_fields__", ()), *assigned}


@lru_cache(maxsize=4096)
def _own_attributes(code: CodeType) -> list[str]:
    """Return the attributes that a method assigns on its first parameter."""
    pairs = pairwise(dis.get_instructions(code))
    stores = ((owner, step) for owner, step in pairs if step.opname == "STORE_ATTR")
    return [step.argval for owner, step in stores if variables_in(owner)[-1:] == code.co_varnames[:1]]


def _member(cls: type, name: str, fields: Collection[str]) -> Any:
    """Return what a class's instances have under a name, as far as the class shows it. A field counts as None."""
    found = _attribute(cls, name)
    if found is _MISSING:
        return None if name in fields else _MISSING
    return MethodType(found, cls) if type(getattr_static(cls, name, None)) is FunctionType else found


def _changed_signature(name: str, reason: str, user: str) -> str:
    return (
        f"the new {name} does not fit its use in {user} ({reason}); keep its signature, and add only parameters with "
        "defaults at its end, until that code has finished"
    )


def _first_value(use: Use, namespace: dict[str, Any]) -> Any:
    """Return the global or the module at which a name starts, in the loaded version."""
    if use.start is Start.GLOBAL:
        return namespace.get(use.name, _MISSING)
    name = resolve_name(use.name, namespace.get("__package__"))
    module = find_module(name)
    if module is not None and use.attributes and use.attributes[0] not in vars(module):
        find_module(f"{name}.{use.attributes[0]}")  # `from package import module`
    return _MISSING if module is None else module


def _follow(value: Any, attributes: Sequence[str]) -> list[Any]:
    """Return a value and the chain of its attributes, as far as they exist. This runs none of the user's code."""
    values = []
    for name in attributes:
        if value is _MISSING:
            break
        values.append(value)
        value = _attribute(value, name)
    return values if value is _MISSING else [*values, value]


def _attribute(owner: Any, name: str) -> Any:
    if issubclass(type(owner), type):
        found = vars(owner).get("_member_map_", {}).get(name, getattr_static(owner, name, _MISSING))
        return found.__get__(None, owner) if type(found) in (classmethod, staticmethod) else found
    if name in (own := attributes_of(owner)):
        return own[name]
    found = getattr_static(owner, name, _MISSING)
    if found is _MISSING and isinstance(own.get("_kind"), type):  # a decorated class
        return _attribute(own["_kind"], name)
    return found.__get__(owner, type(owner)) if type(found) in (FunctionType, classmethod, staticmethod) else found


def _is_computed(value: Any) -> bool:
    """Return whether only running code would show a value's attributes."""
    if type(value) is ModuleType:
        return "__getattr__" in vars(value)
    # An actor's handle caches the methods that were used, and its copy starts without them.
    is_handle = getattr_static(type(value), "_actor_id", None) is not None
    return is_handle or isinstance(value, property | cached_property)
