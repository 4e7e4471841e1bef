"""Pickles an actor with its frames under one version of its class, and loads it under another (rule D4).

The pickle never leaves its process. Wherever it holds something of the user's code, it has the index of a *resolver*,
which finds the counterpart in the version that loads it.
"""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from inspect import unwrap
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, TypeAlias

from rayrdma.framework.core.carry_over.class_version import ClassVersion, module_name
from rayrdma.framework.core.carry_over.successors import CarriedCode, base_named, definition_named, module_named
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.frames import layout
from rayrdma.framework.core.coroutines.frames.capture import WithLoop
from rayrdma.framework.core.coroutines.frames.definitions import Definitions
from rayrdma.framework.core.coroutines.frames.pickler import FramePickler
from rayrdma.framework.core.serde.awaitables import AWAITABLE_TYPES, WithTasks, loading_into
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.serde.conversion import MethodWriter, load_with_classes
from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.framework.core.serde.finalizers import create_disarmed
from rayrdma.framework.core.serde.pickling import Reduced
from rayrdma.framework.core.serde.state import state_pieces

Resolver: TypeAlias = Callable[[ClassVersion], Any]
_MUTABLE_TYPES = dict, list, set, deque, bytearray, *AWAITABLE_TYPES


class Thawed(NamedTuple):
    """A copy of an actor, whose frames are not linked yet.

    Attributes:
        value: the instance. It has no attributes if ``withheld`` is not empty.
        withheld: the instance's old state as one item, if that is left to ``migrate``.
        parts: the user's instances and the mutable containers, in the same order in each copy.
    """

    value: Any
    withheld: list[Any]
    parts: list[Any]


class FrozenActor:
    """An instance and its event loop, pickled while the modules of its version ``old`` are loaded.

    Args:
        label: the name of that version, with which replaced code is marked.
        withholds_state: whether a copy's instance is left empty, for ``migrate``.
        by_name: whether the members of all Enums are matched by name.
    Attributes:
        frames: the live coroutines and generators that run the user's code, each with that code.
        closures, functions: the user's nested and named functions that the state or a frame holds.
        parts: the originals of `Thawed.parts`.
        classes: the classes that no module exports, as `load_with_classes` takes them.
    """

    def __init__(
        self, value: Any, loop: ReplicatedLoop, old: ClassVersion, label: str, withholds_state: bool, by_name: bool
    ) -> None:
        self.by_name = by_name
        self.old = old
        self.frames: dict[Any, CarriedCode] = {}
        self.closures: dict[CarriedCode, None] = {}
        self.functions: dict[CarriedCode, None] = {}
        self.parts: list[Any] = []
        self.withheld = value if withholds_state else _NOTHING
        self.classes = [type(value)]
        self._label = label
        self._carried: dict[tuple[CodeType, str], CarriedCode | None] = {}
        self._resolvers: list[Resolver] = []
        self._pickle = b"".join(state_pieces(_WithParts(value, loop), partial(_Writer, self, loop)))

    def thaw(self, version: ClassVersion, loop: ReplicatedLoop) -> Thawed:
        """Return a copy with the classes and globals of the loaded version, whose tasks belong to ``loop``.

        Raises:
            Removed: the version lacks something that the state or a frame holds.
        """
        for carried in self.functions:  # pickle would only raise an AttributeError for a missing method
            carried.function_in(version)
        context = _Loading(version, self._resolvers, [])
        token = _LOADING.set(context)
        try:
            with loading_into(loop):
                load = partial(load_with_classes, self._pickle, version.cls, self.classes[1:])
                value, parts = without_collections(load)
        finally:
            _LOADING.reset(token)
        return Thawed(value, context.withheld, parts)

    def carried(self, function: FunctionType) -> CarriedCode | None:
        """Return a function's code if it is part of the actor's, and not for example an argument from a script."""
        key = function.__code__, module_name(function)
        if key not in self._carried:
            self._carried[key] = CarriedCode.of(function, self.old, self._label)
        return self._carried[key]

    def resolved(self, resolver: Resolver) -> tuple[Any, ...]:
        """Return a result of ``__reduce__`` that loads as what a resolver finds."""
        self._resolvers.append(resolver)
        return _resolve, (len(self._resolvers) - 1,)


class _Loading(NamedTuple):
    version: ClassVersion
    resolvers: list[Resolver]
    withheld: list[Any]


_LOADING: ContextVar[_Loading] = ContextVar("the version into which frames are carried over")
_NOTHING = object()


def _resolve(index: int) -> Any:
    context = _LOADING.get()
    return context.resolvers[index](context.version)


def _withhold(_: Any, state: Any) -> None:
    _LOADING.get().withheld.append(state)


class _EarlierParts:
    """Stands for `Thawed.parts`, which are known only at the end of a pickle."""


class _WithParts(WithTasks):
    def __init__(self, value: Any, loop: ReplicatedLoop) -> None:
        super().__init__(value, [])
        self._content = [WithLoop(value, loop), _EarlierParts()]

    def __reduce__(self) -> tuple[Any, ...]:
        return tuple, (self._content,)


class _CarriedDefinitions(Definitions):
    def __init__(self, frozen: FrozenActor) -> None:
        super().__init__(frozen.old.cls)
        self._frozen = frozen
        self._own: dict[CarriedCode, Reduced] = {}

    def is_needed_for(self, function: FunctionType) -> bool:
        return self._frozen.carried(function) is not None or super().is_needed_for(function)

    def of(self, function: FunctionType) -> Reduced:
        if (carried := self._frozen.carried(function)) is None:
            return super().of(function)
        if carried not in self._own:
            resolve, arguments = self._frozen.resolved(carried.definition_in)
            self._own[carried] = Reduced(resolve, *arguments)
        return self._own[carried]


class _Writer(FramePickler, MethodWriter):
    def __init__(self, frozen: FrozenActor, loop: ReplicatedLoop, file: Any, protocol: int) -> None:
        super().__init__(frozen.old.cls, loop, file, protocol)
        self.classes = frozen.classes
        self.by_name = frozen.by_name
        self._frozen = frozen
        self._definitions = _CarriedDefinitions(frozen)
        self._bases = {id(base): base.__name__ for base in frozen.old.cls.__mro__ if frozen.old.is_own_class(base)}

    def reducer_override(self, part: Any) -> Any:
        frozen = self._frozen
        kind = type(part)
        if kind in layout.PREFIXES:
            if not layout.is_finished(part) and (carried := frozen.carried(layout.function_of(part))):
                frozen.frames[part] = carried
        elif kind is FunctionType and (carried := frozen.carried(part)):
            if carried.is_named:
                frozen.functions[carried] = None
                return frozen.resolved(carried.function_in)
            if is_importable(part):  # a decorator's wrapper, under the name of what it wraps
                return frozen.resolved(partial(definition_named, part.__module__, part.__qualname__))
            frozen.closures[carried] = None
        elif kind is MethodType and type(function := unwrap(part.__func__)) is FunctionType:
            if (carried := frozen.carried(function)) and carried.is_named:  # the pickle has only the method's name
                frozen.functions[carried] = None
        elif kind is CellType and (name := self._bases.get(id(next(iter(gc.get_referents(part)), None)))):
            # super() needs the class that defines the method, even if the new version is a subclass of it.
            return frozen.resolved(lambda version: CellType(base_named(name, version)))
        elif kind is ModuleType and frozen.old.is_own(vars(part)):
            return frozen.resolved(partial(module_named, part.__name__))
        elif issubclass(kind, type) and self._is_named_class(part):
            return frozen.resolved(partial(definition_named, part.__module__, part.__qualname__))
        elif part is frozen.withheld:
            return create_disarmed, (object.__new__, (kind,)), part.__getstate__() or {}, None, None, _withhold
        elif kind is _EarlierParts:
            frozen.parts = self._earlier_parts()
            return list, (frozen.parts,)
        return super().reducer_override(part)

    def _is_named_class(self, cls: type) -> bool:
        return cls is not self._frozen.old.cls and is_importable(cls) and self._frozen.old.is_own_class(cls)

    def _earlier_parts(self) -> list[Any]:
        parts = [part for _, part in self.memo.copy().values()]
        kinds = {kind for kind in {*map(type, parts)} if not issubclass(kind, type)}
        listed = {kind for kind in kinds if issubclass(kind, _MUTABLE_TYPES) or self._frozen.old.is_own_class(kind)}
        return [part for part in parts if type(part) in listed]
