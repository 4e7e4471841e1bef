"""Finds the outside values that an actor may hold in another object, as after ``self.cart = Cart(PRICES)`` (rule E8).

Whatever a statement passes on may end up anywhere inside what it stores. That errs on the side of a needless
comparison, and never refuses a call by itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum
from inspect import getattr_static, unwrap
from types import BuiltinFunctionType, CodeType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple

from rayrdma.framework.watch.known import Known, Origin
from rayrdma.framework.watch.outside_state import ATOMS, CACHED, MISSING, Place, is_cache, is_plain_value
from rayrdma.framework.watch.uses import ITEM, KEY, NEW, RESULT, RETURNED, Path, Statement, Uses, uses_of, with_self
from rayrdma.model.containers import items_of

_SHALLOW_COPIERS = frozenset({"dict", "list", "set", "tuple", "sorted", "copy", "min", "max", "choice", "sample"})
_DEEP_COPIERS = frozenset({"deepcopy", "dumps", "str", "repr", "int", "float", "bool", "sum", "any", "all"})
_CONTAINERS = dict, list, tuple
_NEW_CONTAINERS = {NEW, *((name + RESULT,) for name in ("dict", "list", "set", "sorted"))}
_ANY = "*"
"""In a place, stands for any attribute or item."""


class Held(NamedTuple):
    """A part of a variable, which is reached after some lookups. The variable is a key of `Holders.places`."""

    variable: tuple[int, str]
    lookups: int


Holdings = dict[Path, set[Held | str]]
"""What each place may hold. A place begins with a parameter or is `RETURNED`, and a string stands for a parameter."""


class Holders:
    """The analysis of one class of actors, and of the user's functions that its methods call.

    Attributes:
        places: the globals, class attributes and defaults, by the id of their owner and their name.
    """

    def __init__(self, cls: type) -> None:
        self._cls, self._known = cls, Known(cls)
        self.places: dict[tuple[int, str], Place] = {}
        self._by_class: dict[type, set[Held]] = {}
        self._by_code: dict[CodeType, Holdings] = {}
        # An actor starts from a copy of what its constructor keeps.
        members = (each for base in cls.__mro__ for name, each in vars(base).items() if name != "__init__")
        methods = [*self._users_functions(map(_with_self, members))]
        self._in_actor = {each for method in methods for each in _in_self(self._holdings(method))}
        # What one method has stored, another may move, as in ``self.orders[key] = self.cart``.
        self._moved: set[tuple[Path, Held]] = set()
        for method in methods if self._in_actor else ():
            found = {**self._holdings(method)}
            for place, held in self._in_actor:
                found[place] = found.get(place, set()) | {held}
            self._add_function(method, found)
            self._moved |= _in_self(found) - self._in_actor

    def used_by(self, uses: Uses) -> Iterator[tuple[Held, bool]]:
        """Yield what a method may reach through ``self``, and whether it changes that or only passes it on."""
        for place, held in self._in_actor:
            if changed := _changes_at(place, uses):
                yield held, not changed <= uses.counters
            elif any(_overlap(path, place) for path in uses.passed_on) or _holder_of(place) in uses.targets:
                yield held, False
        # Most such values are only a record's numbers, which do not justify comparing a large table.
        yield from ((held, False) for place, held in self._moved if _changes_at(place, uses) - uses.counters)

    def _holdings(self, function: FunctionType) -> Holdings:
        code = function.__code__
        if code in self._by_code:
            return self._by_code[code]
        found: Holdings = {}
        self._by_code[code] = found  # a recursive call gets what has been found so far
        defaults = zip(
            reversed(code.co_varnames[: code.co_argcount]), reversed(function.__defaults__ or ()), strict=False
        )
        for name, value in (dict(defaults) | (function.__kwdefaults__ or {})).items():
            place = Place({name: value}, name, f"the default of {name} in {code.co_qualname}", Origin.USER)
            if value is not None and (held := self._held(place, [])) is not None:
                found[name,] = {held}
        self._add_function(function, found)
        return found

    def _add_function(self, function: FunctionType, found: Holdings) -> None:
        uses = uses_of(function.__code__)
        for _ in range(2):  # in a loop, a value may be assigned to a local variable after its use
            for statement in uses.statements:
                self._add_statement(statement, uses, function.__globals__, found)

    def _add_statement(self, statement: Statement, uses: Uses, namespace: dict[str, Any], found: Holdings) -> None:
        def add(places: Iterable[Path], sources: set[Held | str]) -> None:
            for place in places:
                found[place] = found.get(place, set()) | sources

        sources: set[Held | str] = set()
        for value in _values_of(statement, namespace):
            sources |= self._sources_of(value, uses, namespace, found)
        for code in statement.inner_code:  # a comprehension, which does not return its items, but passes them on
            inner = uses_of(code)
            for value in (value for each in inner.statements for value in _values_of(each, namespace)):
                sources |= {each for each in self._sources_of(value, inner, namespace, {}) if isinstance(each, Held)}
        for function, arguments in statement.calls:
            if _is(cls := _named(function, namespace), type):
                if cls not in self._by_class:  # otherwise each statement would get a `Place` of its own for a default
                    self._by_class[cls] = {*self._held_by_defaults(cls)}
                sources |= self._by_class[cls]
            for callee in self._callees(function, namespace):
                names = callee.__code__.co_varnames
                is_new = callee.__name__ == "__init__" and function[-1] != "__init__"
                receiver = [RETURNED if is_new else function[:-1]] * (names[:1] in (("self",), ("cls",)))
                given = dict(zip(names[: callee.__code__.co_argcount], receiver + arguments, strict=False))
                for place, held in [*self._holdings(callee).items()]:
                    own: set[Held | str] = {each for each in held if isinstance(each, Held)}
                    if RETURNED in (place, given.get(place[0])):
                        sources |= own
                    elif place[0] in given:
                        add(uses.origins(given[place[0]] + place[1:]), own | sources if own != held else own)
        for place in statement.places:
            inside = self._inside(statement.stored.get(place, set()), uses, namespace)
            add([place] if len(place) == 1 else {each + inside for each in (place, *uses.origins(place))}, sources)

    def _held_by_defaults(self, cls: Any) -> Iterator[Held]:
        """Yield what the default factories of a dataclass or a pydantic model may put in a new instance."""
        for attribute in ("__dataclass_fields__", "__pydantic_fields__") if _is(cls, type) else ():
            for name, field in getattr_static(cls, attribute, {}).items():
                factory = field.default_factory
                yield from self._held_by_defaults(factory)
                if type(factory) is BuiltinFunctionType and _is(factory.__self__, _CONTAINERS):  # as ``DEFAULTS.copy``
                    place = Place({name: factory.__self__}, name, f"the default of {cls.__name__}.{name}", Origin.USER)
                    yield from filter(None, [self._held(place, [ITEM])])
                is_class = _is(factory, type)
                for function in self._users_functions([getattr_static(factory, "__init__") if is_class else factory]):
                    for path, sources in [*self._holdings(function).items()]:
                        if path == RETURNED or (is_class and path[0] == "self"):
                            yield from (each for each in sources if isinstance(each, Held))

    def _inside(self, values: set[Path], uses: Uses, namespace: dict[str, Any]) -> Path:
        """Return the step from a stored value to what it holds, if that value is new. Changing it changes no global."""
        origins = {origin for value in values for origin in uses.origins(value)}
        if origins and origins <= _NEW_CONTAINERS:
            return (ITEM,)
        return (_ANY,) if origins and all(self._is_new_object(each, namespace) for each in origins) else ()

    def _is_new_object(self, value: Path, namespace: dict[str, Any]) -> bool:
        # A library's object may be a view, like a ChainMap, whose change is one of what it holds.
        cls = namespace.get(value[-1].removesuffix(RESULT)) if value[-1].endswith(RESULT) else None
        is_users = _is(cls, type) and self._known.origin(cls.__module__) is Origin.USER
        return is_users or value == ("copy" + RESULT,)

    def _sources_of(self, value: Path, uses: Uses, namespace: dict[str, Any], found: Holdings) -> set[Held | str]:
        sources: set[Held | str] = set()
        for path in {value, *uses.origins(value)}:
            if uses.is_outside(path):
                held = self._global_on(path, namespace)
            else:
                sources.add(path[0])
                held = self._class_attribute_on(path[1:], self._cls) if path[0] == "self" else None
            sources.update([held] if held else ())
            plain = tuple(ITEM if each.startswith(KEY) else each for each in uses.receiver_of(path))
            sources.update(*(each for place, each in found.items() if _overlap(plain, place)))
        return sources

    def _global_on(self, path: Path, namespace: dict[str, Any]) -> Held | None:
        """Return the user's global with which a path begins, unless that path only leads to immutable values."""
        name, *rest = path
        value = namespace.get(name := name.removesuffix(RESULT), MISSING)
        if _is(value, ModuleType) and rest:
            return self._global_on((*rest,), vars(value))
        if _is(value, type):
            return self._class_attribute_on((*rest,), value)
        if value is MISSING or self._known.origin(namespace.get("__name__")) is not Origin.USER:
            return None
        return self._held(Place(namespace, name, f"the global {name}", Origin.USER), rest)

    def _class_attribute_on(self, path: Path, cls: type) -> Held | None:
        owner = next((base for base in cls.__mro__ if path and path[0] in vars(base)), None)
        if owner is None or self._known.origin(owner.__module__) is not Origin.USER:
            return None
        place = Place(owner, path[0], f"{owner.__name__}.{path[0]}", Origin.USER)
        is_data = place.read() is not None and not hasattr(type(place.read()), "__get__")
        return self._held(place, [*path[1:]]) if is_data else None

    def _held(self, place: Place, path: list[str]) -> Held | None:
        if is_cache(place.name) or not (type(place.read()) is CACHED or self._may_be_mutable(place.read(), path)):
            return None
        self.places[variable := (id(place.owner), place.name)] = place
        return Held(variable, sum(each.startswith(KEY) for each in path))

    def _may_be_mutable(self, value: Any, path: list[str]) -> bool:
        if value is None:  # it may be set up later
            return True
        if type(value) in ATOMS or _is(value, type | ModuleType | FunctionType | BuiltinFunctionType | Enum):
            return False
        if not path:
            return _is(value, (*_CONTAINERS, set)) or not is_plain_value(value)
        step, *rest = path
        if step.startswith(KEY):
            if not _is(value, _CONTAINERS):
                return True
            is_keyed = step != ITEM and _is(value, dict)
            items = [dict.get(value, step.removeprefix(KEY))] if is_keyed else items_of(value)
            return not items or any(each is not None and self._may_be_mutable(each, rest) for each in items)
        member = getattr_static(value, step, None)
        if callable(member) or _is(member, property):  # a library's method returns a new value
            return _is(value, _CONTAINERS) or self._known.origin(type(value).__module__) is Origin.USER
        if _is(member, MemberDescriptorType):
            member = getattr(value, step, None)
        return self._may_be_mutable(member, rest)

    def _callees(self, function: Path, namespace: dict[str, Any]) -> Iterator[FunctionType]:
        """Yield the user's functions that a call may run. A method is looked up by name, in all classes in sight."""
        if (value := _named(function, namespace)) is not None or not function[1:]:
            members = [getattr_static(value, "__init__") if _is(value, type) else value]
        else:
            classes = self._cls, *(each for each in [*namespace.values()] if _is(each, type))
            members = [getattr_static(each, function[-1], None) for each in classes]
        return self._users_functions(members)

    def _users_functions(self, members: Iterable[Any]) -> Iterator[FunctionType]:
        for member in members:
            function = unwrap(member) if type(member) in (FunctionType, classmethod, staticmethod) else None
            if type(function) is FunctionType and self._known.origin(function.__module__) is Origin.USER:
                yield function


def _with_self(member: Any) -> Any:
    """Return a member of a class, or for a method that calls its instance otherwise, a copy that calls it ``self``."""
    if type(member) is not FunctionType or (code := with_self(member.__code__)) is member.__code__:
        return member
    copy = FunctionType(code, member.__globals__, None, member.__defaults__, member.__closure__)
    copy.__kwdefaults__ = member.__kwdefaults__
    vars(copy).update(vars(member))  # a decorator's wrapper leads to the method
    return copy


def _holder_of(place: Path) -> Path | None:
    """Return the new object that has a place, if there is one. A store into it may run its ``__setitem__``."""
    return place[: place.index(_ANY)] if _ANY in place else None


def _is(value: Any, kind: Any) -> bool:
    """Like ``isinstance``, which would make a lazy proxy load its object."""
    return issubclass(type(value), kind)


def _in_self(found: Holdings) -> set[tuple[Path, Held]]:
    return {(place, each) for place in found if place[0] == "self" for each in found[place] if isinstance(each, Held)}


def _changes_at(place: Path, uses: Uses) -> set[Path]:
    """Return the paths through which a function changes the value in a place, or a part of it."""
    return {path for path in uses.targets if len(path) >= len(place) and _overlap(path, place)}


def _overlap(path: Path, place: Path) -> bool:
    """Return whether a path leads to a place, into it, or to something that holds it."""
    return all(expected in (step, _ANY) for step, expected in zip(path, place, strict=False))


def _named(function: Path, namespace: dict[str, Any]) -> Any:
    """Return the global or the module's member that a path names, or None."""
    *owner, name = function
    module = namespace.get(owner[0]) if len(owner) == 1 else None
    return vars(module).get(name) if _is(module, ModuleType) else None if owner else namespace.get(name)


def _values_of(statement: Statement, namespace: dict[str, Any]) -> set[Path]:
    """Return what a statement passes on. Of a value that it only copies or searches, that is at most the items."""
    values = [*statement.values]
    for function, arguments in statement.calls:
        callee, first = _named(function, namespace), arguments[0] if arguments else function
        if first not in values:
            continue
        if function[-1] in _DEEP_COPIERS:
            values.remove(first)
        elif function[-1] in _SHALLOW_COPIERS or (arguments and type(callee) is BuiltinFunctionType):
            values[values.index(first)] = (*(first if arguments else first[:-1]), ITEM)
        elif arguments and type(callee) is FunctionType and (lookups := _lookups_of(callee.__code__)) is not None:
            values.remove(first)
            values += [(*first, *lookups, *each[1:]) for each in values if each[0] == function[-1] + RESULT]
            values += [(*first, *lookups)] * bool(function[1:])  # the result of a module's function has no path
    return {*values}


def _lookups_of(code: CodeType) -> Path | None:
    """Return the path from a function's first parameter to its result, if all that it does is to look that up."""
    values = [value for statement in uses_of(code).statements for value in statement.values]
    return values[0][1:] if len(values) == 1 and values[0][:1] == code.co_varnames[:1] else None
