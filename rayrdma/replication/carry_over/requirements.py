"""Checks that a new version has the names that carried code uses, and accepts its calls (rule D5)."""

from __future__ import annotations

import gc
import inspect
from collections.abc import Collection, Iterator, Sequence
from functools import cached_property, partial
from importlib.util import resolve_name
from inspect import Parameter, Signature, getattr_static
from types import CellType, FunctionType, ModuleType
from typing import Any, NamedTuple

from rayrdma.replication.carry_over.class_version import ClassVersion, find_module
from rayrdma.replication.carry_over.frozen_actor import FrozenActor, Thawed
from rayrdma.replication.carry_over.successors import CarriedCode
from rayrdma.replication.carry_over.used_names import Arguments, Start, Use, uses_after
from rayrdma.replication.frames import layout
from rayrdma.replication.frames.set_order import variable_names
from rayrdma.replication.serde.paths import attributes_of

_MISSING = object()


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
        by_class = {type(part): part for part in frozen.parts}
        self._samples = [part for kind, part in by_class.items() if frozen.old.is_own_class(kind)]
        self._requirements: list[_Requirement] = []
        seen = set()
        for owner, carried in frozen.frames.items():
            frame = layout.read_frame(owner)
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
            is_older = carried.is_older_than(new)
            # The receiver is only a guess, and code that the new version has too was written to fit that version.
            if use.start is Start.EXPRESSION and not is_older:
                continue
            first = _first_value(use, carried.definition_in(new)[1]) if instance is None else copy.parts[instance]
            after = _follow(first, use.attributes)
            names = use.name if instance is None else type(first).__name__, *use.attributes
            user = f"the waiting code of {carried.code.co_qualname}"
            if len(after) < len(before) and not (after and _is_computed(after[-1])):
                is_script = not after and carried.function.__globals__.get("__name__") == "__main__"
                remedy = "keep it, and refer to it in a method," if is_script else "keep it, if only as an alias,"
                name = ".".join(names[: len(after) + 1])
                return f"the new version lacks {name}, which {user} uses; {remedy} until that code has finished"
            is_comparable = len(before) == len(after) == len(names) and (use.arguments or is_older)
            if is_comparable and (reason := _broken_call(before[-1], after[-1], use.arguments)):
                return _changed_signature(".".join(names), reason, user)
        for carried in self._frozen.functions:
            if reason := _broken_call(carried.function, carried.function_in(new), None):
                return _changed_signature(carried.code.co_qualname, reason, "waiting code")
        return ""

    def _add(self, carried: CarriedCode, uses: Iterator[Use], variables: dict[str, Any]) -> None:
        for use in dict.fromkeys(uses):
            if use.start in (Start.GLOBAL, Start.MODULE):
                values = _follow(_first_value(use, carried.function.__globals__), use.attributes)
                self._requirements.append(_Requirement(carried, use, None, values))
                continue
            value = variables.get(use.name) if use.start is Start.VARIABLE else None
            value = next(iter(gc.get_referents(value)), None) if type(value) is CellType else value
            if type(value) is ModuleType:
                self._add(carried, iter([use._replace(start=Start.MODULE, name=value.__name__)]), {})
            elif id(value) in self._indexes:
                self._add_attributes(carried, use, value)
            elif value is None or type(value) is layout.Bits:  # it may become an instance of any of the user's classes
                for sample in self._samples:
                    self._add_attributes(carried, use._replace(start=Start.EXPRESSION), sample)

    def _add_attributes(self, carried: CarriedCode, use: Use, instance: Any) -> None:
        values = _follow(instance, use.attributes)
        if len(values) > 1:
            self._requirements.append(_Requirement(carried, use, self._indexes[id(instance)], values))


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
    return isinstance(value, property | cached_property) or (type(value) is ModuleType and "__getattr__" in vars(value))


def _broken_call(old: Any, new: Any, arguments: Arguments | None) -> str:
    """Return why a call that fits one callable does not fit its successor, or an empty string.

    Args:
        arguments: None tries the fewest and the most arguments that the old one takes.
    """
    if old is new or not callable(old):
        return ""
    if not callable(new):
        return "it cannot be called"
    if _is_async(old) != _is_async(new):
        return "it has become async" if _is_async(new) else "it is no longer async"
    try:
        before = inspect.signature(old)
        after = inspect.signature(new)
    except (TypeError, ValueError):  # a compiled function may have no signature
        return ""
    calls = _extreme_calls(before) if arguments is None else [arguments]
    return next(filter(None, map(partial(_broken_binding, before, after), calls)), "")


def _is_async(function: Any) -> bool:
    return inspect.iscoroutinefunction(inspect.unwrap(function, stop=inspect.iscoroutinefunction))


def _extreme_calls(signature: Signature) -> Iterator[Arguments]:
    parameters = [*signature.parameters.values()]
    for passed in [each for each in parameters if each.default is Parameter.empty], parameters:
        positional = sum(each.kind <= Parameter.POSITIONAL_OR_KEYWORD for each in passed)
        # Ray adds a parameter of its own to a task's function when it first runs.
        keywords = (each.name for each in passed if each.kind is Parameter.KEYWORD_ONLY)
        yield Arguments(positional, tuple(name for name in keywords if not name.startswith("_ray")))


def _broken_binding(before: Signature, after: Signature, arguments: Arguments) -> str:
    args = range(arguments.positional)
    kwargs = {name: name for name in arguments.keywords}
    try:
        old = before.bind(*args, **kwargs).arguments
    except TypeError:  # a decorator may supply arguments, which its signature does not show
        return ""
    try:
        new = after.bind(*args, **kwargs).arguments
    except TypeError as error:
        return str(error)
    moved = (name for name, value in old.items() if type(value) is int and new.get(name) != value)
    return next((f"the parameter {name} has moved" for name in moved if name in after.parameters), "")
