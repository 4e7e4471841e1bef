"""Finds the variables outside the instance that a function names: globals, class attributes, defaults and closures."""

from __future__ import annotations

import dis
import math
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from functools import lru_cache, partial
from importlib.util import resolve_name
from inspect import getattr_static, unwrap
from types import BuiltinFunctionType, CellType, CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple, cast

from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.framework.watch.holdings import Holders
from rayrdma.framework.watch.known import Known, Origin
from rayrdma.framework.watch.outside_state import (
    ATOMS,
    CACHED,
    MISSING,
    Members,
    Place,
    is_cache,
    is_plain_value,
    is_unknown_builtin,
)
from rayrdma.framework.watch.process_values import is_set_per_process, numpy_clock_lines, output_lines
from rayrdma.framework.watch.uses import CHANGING_FUNCTIONS, ITEM, RESULT, Path, Uses, names_in, uses_of, with_self

_ATTRIBUTE_STORES = "STORE_ATTR", "DELETE_ATTR"
_COMPUTING_NAMES = frozenset({"getattr", "setattr", "delattr", "vars", "__dict__", "attrgetter", "methodcaller"})
_CLASS_NAMES = "type", "__class__"
_COMPILED_CALLERS = frozenset({"partial", "map", "starmap", "filter", "run", "methodcaller"})
_GENERATED_NAME = re.compile(r"__|@py")  # Python's own, and those in the assertions that pytest has rewritten


class Variable(NamedTuple):
    """A variable that a function names.

    Attributes:
        is_compared: whether a change of it matters. Otherwise only what it leads to does.
        to_store, to_release: after how many lookups the function changes a part of its value, or passes one on.
        lines: those that name it; empty if the function may reach it on any line.
        is_certain: False if the function's store may well be into something else.
        is_named_by_user: whether the function is the user's, and not a library's.
    """

    place: Place
    is_compared: bool
    to_store: float = math.inf
    to_release: float = 0
    lines: frozenset[int] = frozenset()
    is_certain: bool = True
    is_named_by_user: bool = True


class Names:
    """The variables of one function that may have to be watched. Most functions have none.

    Args:
        namespace: the function's globals.
        cls: the class of the actor that runs it.
    Attributes:
        variables: by the id of their owner, and their name.
        kept: the globals that it may change without naming them, because a method keeps parts of them in ``self``.
        may_change_kept: whether the hook has found that one of those has a mutable part where the function reaches.
        unseen: what else it uses that is unknown, and causes no event, each with the lines that name it.
        missing_modules: what the function imports when it runs, and may be a module that is not loaded yet.
        may_store: whether it may change anything but the actor and the objects that it creates.
        may_view_tensor: whether it may get hold of a tensor's memory, whose changes the tensor does not count.
        setups: for each variable that it tests, the offset at which the branch ends that sets it; 0 if there is none.
        attribute_setups: those among them that it may set in an object outside the actor.
    """

    def __init__(self, code: CodeType, namespace: dict[str, Any], cls: type, known: Known) -> None:
        self.code, self._namespace, self._known = code, namespace, known
        self._origin = known.origin(namespace.get("__name__"))
        steps = self._steps = [*dis.get_instructions(code)]
        members = (vars(base).get(code.co_name) for base in cls.__mro__)
        if any(type(each) is FunctionType and each.__code__ is code for each in members):
            code = with_self(code)
        self._uses = Uses(code, steps) if code is self.code else uses_of(code)
        class_name = code.co_qualname.rpartition(".")[0]
        is_method = code.co_varnames[:1] == ("self",) and any(base.__qualname__ == class_name for base in cls.__mro__)
        properties = {name for base in cls.__mro__ for name, each in vars(base).items() if type(each) is property}
        self.may_store = self._uses.may_store_outside(is_method, properties)
        self.may_view_tensor = self._uses.may_view_tensor
        self.unseen = {"NumPy's clock": lines} if (lines := numpy_clock_lines(steps)) else {}
        self.setups = _setups(steps)
        self._computes_names = not _COMPUTING_NAMES.isdisjoint(code.co_names)
        self._attributes = {each.argval for each in steps if each.opname.endswith(("_ATTR", "_METHOD"))}
        self._stored = {each.argval for each in steps if each.opname in (*_ATTRIBUTE_STORES, "STORE_GLOBAL")}
        self.attribute_setups = [*self.setups.keys() & self._stored & self._attributes] * self.may_store
        if self._computes_names:  # as in ``getattr(module, "name")``
            self._attributes |= {each for each in code.co_consts if type(each) is str}
        self._seen: set[tuple[int, bool]] = set()
        imports = [*_imported_modules(steps, namespace)]
        self.missing_modules = [*filter(_may_be_missing, imports)]
        self._attributes |= {each.argval for each in steps if each.opname == "IMPORT_FROM"}
        self.variables: dict[tuple[int, str], Variable] = {}
        for name in dict.fromkeys(each.argval for each in steps if each.opname.endswith("_GLOBAL")):
            if name in namespace or name in self._stored:
                self._add(Place(namespace, name, f"the global {name}", self._origin))
        self.kept = [*self._kept_variables(cls)] if is_method else []
        self.may_change_kept = False
        for module in filter(None, map(sys.modules.get, imports)):
            self._add_members(module)
            if self._computes_names:
                self._add_all_members(module)
        # ``sys.modules[__name__]`` is the function's own module.
        may_reach_globals = "__name__" in code.co_names and not {"modules", "import_module"}.isdisjoint(code.co_names)
        is_called = any(each.opname == "LOAD_GLOBAL" and each.argval in ("globals", "exec", "eval") for each in steps)
        if (may_reach_globals or is_called) and self._origin is Origin.USER:
            self._add_computed(namespace, "a global, by a computed name")
        owners = _classes_of(code, namespace, cls)
        # Without these, ``self.n = 1`` cannot reach the class.
        reaches_class = code.co_varnames[:1] == ("cls",) or not {*code.co_names}.isdisjoint(_CLASS_NAMES)
        for owner in owners:
            self._add_members(owner, may_store=reaches_class)
            if self._computes_names and reaches_class:
                self._add_all_members(owner)
        # Any value may be the actor, or an instance of another class with a container in its body.
        classes = cls, *(each for each in [*namespace.values()] if issubclass(type(each), type))
        for owner in classes:
            self._add_members(owner, may_store=False)
        for function in _functions_with(self.code, namespace, (*owners, *classes)):
            self._add_captured(function)

    def _kept_variables(self, cls: type) -> Iterator[Variable]:
        for namespace, keeper in _methods_of(cls):
            changed, released = (self._globals_on(each, namespace, cls, ()) for each in self._uses.uses_kept_by(keeper))
            yield from (Variable(place, True, lookups, math.inf) for place, lookups in changed)
            yield from (Variable(place, True, math.inf, lookups) for place, lookups in released)
        holders = _holders_of(cls)
        for held, is_changed in {*holders.used_by(self._uses)}:
            place = holders.places[held.variable]
            yield Variable(place, True, held.lookups if is_changed else math.inf, held.lookups, is_certain=False)

    def _globals_on(
        self, paths: set[Path], namespace: dict[str, Any], cls: type, callers: tuple[object, ...]
    ) -> Iterator[tuple[Place, int]]:
        """Yield the global with which each path begins, also through a function's result, and its number of lookups."""
        for first, *rest in paths:
            name = first.removesuffix(RESULT)
            value = namespace.get(name, getattr_static(cls, name, None) if name != first else None)
            if name != first and type(value) is FunctionType and value not in callers:
                returned = {(*each, *rest) for each in uses_of(value.__code__).returned}
                yield from self._globals_on(returned, value.__globals__, cls, (*callers, value))
            elif (name == first or type(value) is CACHED) and type(value) not in ATOMS and not is_cache(name):
                place = Place(namespace, name, f"the global {name}", self._known.origin(namespace.get("__name__")))
                if place.origin is Origin.USER:
                    yield place, rest.count(ITEM)

    def _add(self, place: Place, may_store: bool = True) -> None:
        # The closure of a dataclass's ``__init__`` has the user's default factories under generated names.
        if _GENERATED_NAME.match(place.name) and (type(place.owner) is not CellType or place.name == "__classdict__"):
            return
        value = place.read()
        is_users_value = place.origin is Origin.USER and type(place.owner) is dict and is_plain_value(value)
        if is_users_value and is_set_per_process(place.owner, place.name):  # noqa: SIM102
            if lines := self._lines_with(place.name) - output_lines(self._steps):
                self.unseen[f"{place.label}, which each process computes at import"] = lines
        # A decorator's stand-in for an actor's class, or a cache, leads to what it wraps.
        attributes = attributes_of(value) if callable(value) else {}
        wrapped = attributes.get("__wrapped__", attributes.get("_kind"))
        is_definition = isinstance(value, type | ModuleType | FunctionType)
        if is_definition or isinstance(wrapped, type):
            self._add_members(owner := value if is_definition else wrapped)
            # A class is often passed on, as to ``isinstance``, but a module only so that its variables can be used.
            if (self._computes_names or isinstance(owner, ModuleType)) and self._uses.releases(place.name):
                self._add_all_members(owner)
        elif type(value) is CACHED and isinstance(wrapped, FunctionType):
            self._add_cached(wrapped)
            place = place._replace(label=f"the result of {place.name}()")
        is_stored = may_store and place.name in self._stored
        is_constant = type(value) in ATOMS or isinstance(value, ModuleType | FunctionType | Enum)
        if isinstance(value, BuiltinFunctionType) and isinstance(value.__self__, ModuleType | type | None):
            self.may_store |= value.__name__ in CHANGING_FUNCTIONS  # it may have been imported under another name
            # The hook gets no event if other compiled code calls it.
            is_constant = _COMPILED_CALLERS.isdisjoint(self.code.co_names) or not is_unknown_builtin(value, self._known)
        is_constant |= isinstance(value, property | classmethod | staticmethod)
        is_constant |= isinstance(value, type) and not self._known.unseen_name(value)
        # Another function may set a variable that is None now.
        if is_stored or not (is_constant or value is MISSING) or (value is None and type(place.owner) is dict):
            is_compared = not is_cache(place.name) and place.origin is not Origin.KNOWN
            lookups = self._uses.lookups_before_store(place.name), self._uses.lookups_before_release(place.name)
            lines = self._lines_with(place.name)
            variable = Variable(place, is_compared, *lookups, lines) if lines else Variable(place, is_compared)
            self.variables[id(place.owner), place.name] = variable._replace(
                is_named_by_user=self._origin is Origin.USER
            )

    def _lines_with(self, name: str) -> frozenset[int]:
        lines = {step.positions and step.positions.lineno for step in self._steps if name in names_in(step)}
        return frozenset() if None in lines else frozenset(cast("set[int]", lines))

    def _add_all_members(self, owner: Any) -> None:
        """Add all variables of a user's module or class, because the function may compute the name of one."""
        is_module = isinstance(owner, ModuleType)
        if self._known.origin(owner.__name__ if is_module else owner.__module__) is Origin.USER:
            label = f"a variable of {owner.__name__}, by a computed name"
            self._add_computed(vars(owner) if is_module or isinstance(owner, FunctionType) else owner, label)

    def _add_computed(self, owner: Any, label: str) -> None:
        place = Place({"": Members(owner)}, "", label, Origin.USER)
        self.variables[id(owner), ""] = Variable(place, True)

    def _add_members(self, owner: Any, may_store: bool = True) -> None:
        """Add those attributes of a module, a class or a function whose names the code has."""
        if (id(owner), may_store) in self._seen or (isinstance(owner, type) and issubclass(owner, Enum)):
            return
        self._seen.add((id(owner), may_store))
        is_module = isinstance(owner, ModuleType)
        origin = self._known.origin(owner.__name__ if is_module else owner.__module__)
        if origin is Origin.KNOWN and not is_module:
            return
        is_any_named = "getattr" in self.code.co_names and not is_module and origin is Origin.USER
        for name in sorted({*self._attributes, *(vars(owner) if is_any_named else ())}):
            if name in vars(owner) or (may_store and name in self._stored and origin is Origin.USER):
                label = f"{owner.__name__}.{name}"
                self._add(Place(vars(owner) if is_module else owner, name, label, origin), may_store)
        for base in getattr(owner, "__bases__", ()):
            self._add_members(base, may_store=False)

    def _add_cached(self, function: FunctionType) -> None:
        """Add what a cached function names. It no longer runs, but may have returned a library that it has loaded."""
        if function.__code__ is not self.code and self._known.origin(function.__module__) is not Origin.KNOWN:
            for value in map(function.__globals__.get, function.__code__.co_names):
                members = vars(value) if isinstance(value, ModuleType) else {"": value}
                for name in ("", *function.__code__.co_names):
                    if isinstance(member := members.get(name), type) and self._known.unseen_name(member):
                        place = Place({name: member}, name, "", self._origin)
                        self.variables[id(place.owner), name] = Variable(place, False)

    def _add_captured(self, function: FunctionType) -> None:
        code, defaults = self.code, function.__defaults__ or ()
        named = dict(zip(reversed(code.co_varnames[: code.co_argcount]), reversed(defaults), strict=False))
        for name, value in (named | (function.__kwdefaults__ or {})).items():
            if type(value) not in ATOMS:
                self._add(Place({name: value}, name, f"the default of {name} in {code.co_qualname}", self._origin))
        rebound = {each.argval for each in dis.get_instructions(code) if each.opname == "STORE_DEREF"}
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            self._stored |= rebound & {name}
            self._add(Place(cell, name, f"the variable {name} of {code.co_qualname}", self._origin))


_holders_of: Callable[[type], Holders] = lru_cache(maxsize=256)(Holders)


@lru_cache(maxsize=256)
def _methods_of(cls: type) -> list[tuple[dict[str, Any], Uses]]:
    """Return the globals and the uses of each method. An actor starts from a copy of what its constructor keeps."""
    members = (each for base in cls.__mro__ for name, each in vars(base).items() if name != "__init__")
    methods = [unwrap(each) for each in members if type(each) is FunctionType]
    return [(each.__globals__, uses_of(with_self(each.__code__))) for each in methods if type(each) is FunctionType]


def _setups(steps: list[dis.Instruction]) -> dict[str, int]:
    """Find the tests of variables, as in ``if model is None: model = load()``. See `Names.setups`."""
    found: dict[str, int] = {}
    for index, step in enumerate(steps):
        is_text = step.opname == "LOAD_CONST" and type(step.argval) is str  # as in ``hasattr(cls, "model")``
        jump = next((each for each in steps[index + 1 : index + 4 + is_text] if "_IF_" in each.opname), None)
        if jump is not None and (is_text or step.opname in ("LOAD_GLOBAL", "LOAD_ATTR", "LOAD_DEREF")):
            branch = [each for each in steps[index:] if jump.offset < each.offset < jump.argval]
            is_set = any(each.opname.startswith("STORE_") and each.argval == step.argval for each in branch)
            # As in ``if model is None: load()``.
            is_set |= jump.opname.endswith("_NOT_NONE") and any(each.opname == "CALL" for each in branch)
            found[step.argval] = found.get(step.argval) or jump.argval * is_set
    return found


def _imported_modules(steps: list[dis.Instruction], namespace: dict[str, Any]) -> Iterator[str]:
    module = ""
    for index, step in enumerate(steps):
        if step.opname == "IMPORT_NAME":
            level = next((each.argval for each in steps[index - 2 : index] if type(each.argval) is int), 0)
            with suppress(ImportError):  # the function fails there too
                yield (module := resolve_name("." * level + step.argval, namespace.get("__package__")))
        elif step.opname == "IMPORT_FROM":
            yield f"{module}.{step.argval}"


def _may_be_missing(name: str) -> bool:
    parent, _, member = name.rpartition(".")
    return name not in sys.modules and member not in getattr(sys.modules.get(parent), "__dict__", ())


def _classes_of(code: CodeType, namespace: dict[str, Any], cls: type) -> tuple[type, ...]:
    """Return the classes whose attributes a function may reach through its first parameter."""
    class_name = code.co_qualname.rpartition(".")[0]
    if any(base.__qualname__ == class_name for base in cls.__mro__) or "<locals>" in class_name:
        return cls.__mro__[:-1]
    first, *inner = class_name.split(".")
    found = namespace.get(first)
    for name in inner:
        found = getattr(found, name, None)
    return (*type.__subclasses__(found), *found.__mro__[:-1]) if isinstance(found, type) else ()


def _functions_with(code: CodeType, namespace: dict[str, Any], owners: tuple[type, ...]) -> Iterator[FunctionType]:
    """Yield the functions with some code that outlive a call. A function that the call itself creates is none."""
    members = [*namespace.values(), *(member for owner in owners for member in vars(owner).values())]
    seen = set()
    for member in members:  # the loop appends what decorators have wrapped
        if type(member) in (classmethod, staticmethod):
            members.append(member.__func__)
        elif type(member) is partial:
            members.append(member.func)
        elif type(member) is FunctionType and member not in seen:
            seen.add(member)
            members += (_content(cell) for cell in member.__closure__ or ())
            if member.__code__ is code:
                yield member


def _content(cell: CellType) -> Any:
    return Place(cell, "", "", Origin.USER).read()
