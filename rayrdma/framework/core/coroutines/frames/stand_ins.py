"""Loads a pickle of frames with stand-ins for the code that cannot run here, so that its coroutines can be dropped.

A stand-in waits where its original did. If a replayed command wakes it, then the original has run, and what that
changed is unknown. `StandIns.woken` records this.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from types import BuiltinFunctionType, CoroutineType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from cloudpickle.cloudpickle import subimport

from rayrdma.framework.core.coroutines.event_loop.tasks import close_coroutine
from rayrdma.framework.core.coroutines.frames import code_index, layout, loading
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.pickles import Unpickler

LOCK_TYPES = asyncio.Lock, asyncio.Condition, asyncio.Semaphore


class _LostDefinition(NamedTuple):
    """Stands for a `Definition`. ``module`` is None if that is not installed."""

    module: ModuleType | None


class StandIn:
    """Stands for a frame, a closure, or anything that a missing class or function would have created.

    Attributes:
        name: the qualified name of the original.
        module: the module that defines the original, if it is known.
        slots: the variables and the value stack of a frame.
    """

    stand_ins: StandIns
    name = "a function"
    module: ModuleType | None = None
    slots: list[Any]

    def __init__(self, *_: Any, **__: Any) -> None:
        if self.stand_ins.is_loaded:  # the class stands for a missing function, which has been called
            self()

    def __call__(self, *_: Any, **__: Any) -> None:
        self.stand_ins.woken = self.stand_ins.woken or self.name

    def __setstate__(self, state: Any) -> None:
        """Ignore the state of an instance of a missing class."""

    def __reduce__(self) -> Any:
        raise UsageError(f"it needs {self.name}, whose code cannot run here")

    def close(self) -> None:
        """End the frames that this one holds, as the end of the original would."""
        self()
        for part in reversed(vars(self).pop("slots", [])):
            if isinstance(part, StandIn) or asyncio.iscoroutine(part):
                close_coroutine(part)

    def send(self, *_: Any) -> Any:
        """Record that the original would have continued, and end as a cancelled coroutine does."""
        self.close()
        raise asyncio.CancelledError

    throw = asend = athrow = aclose = __next__ = __anext__ = send

    def __await__(self) -> Any:
        return self

    __iter__ = __aiter__ = __await__


class StandIns:
    """The stand-ins in one loaded state.

    Args:
        replaces_all: whether to replace even the code that could run, and the classes and functions that are missing.
    Attributes:
        frames: the stand-ins for unfinished frames.
        primitives: the loaded locks, conditions, semaphores, queues and barriers.
        held: the locks, conditions and semaphores, once for each ``async with`` that one of ``frames`` is in.
        woken: the name of the first stand-in whose original would have run; empty if there is none.
    """

    def __init__(self, replaces_all: bool) -> None:
        self.replaces_all = replaces_all
        self.frames: list[StandIn] = []
        self.primitives: list[Any] = []
        self.held: list[Any] = []
        self.woken = ""
        self.is_loaded = False

    def load(self, data: bytes) -> tuple[Any, list[Any]]:
        """Return the instance in a pickle of frames, and all the objects that were loaded."""
        unpickler = _Unpickler(data, self)
        value = unpickler.load()
        self.is_loaded = True
        parts = [*unpickler.memo.copy().values()]
        self.primitives = [
            each for each in parts if issubclass(type(each), (*LOCK_TYPES, asyncio.Queue, asyncio.Barrier))
        ]
        self.held = [lock for frame in self.frames for lock in _entered_locks(frame.slots)]
        return value, parts

    def new_class(self, **attributes: Any) -> type[StandIn]:
        """Return a class of stand-ins that report to this object."""
        return type("StandIn", (StandIn,), {"stand_ins": self, **attributes})


def _entered_locks(slots: list[Any]) -> Iterator[Any]:
    """Yield the locks whose ``__aexit__`` is on a value stack, or in an exit stack that is."""
    for index, slot in enumerate(slots):
        if type(slot) not in (MethodType, FunctionType) or slot.__name__ != "__aexit__":
            continue
        above = slots[index + 1 :]
        # From Python 3.14, the instance has a slot of its own.
        manager = slot.__self__ if type(slot) is MethodType else above.pop(0)
        if above and _is_entering(above[0]):  # the frame still waits for the lock
            continue
        if isinstance(manager, LOCK_TYPES):
            yield manager
        elif isinstance(manager, AsyncExitStack):
            callbacks = [callback for _, callback in vars(manager)["_exit_callbacks"]]
            yield from _entered_locks([each for each in callbacks if type(each) is MethodType])


def _is_entering(awaited: Any) -> bool:
    if isinstance(awaited, StandIn):
        return awaited.name.endswith(".__aenter__")
    return type(awaited) is CoroutineType and awaited.__name__ == "__aenter__"


class _Unpickler(Unpickler):
    """Wraps the functions with which a pickle creates code, frames and closures."""

    def __init__(self, data: bytes, stand_ins: StandIns) -> None:
        super().__init__(data)
        self._stand_ins = stand_ins

    def find_class(self, module: str, name: str) -> Any:
        try:
            found = super().find_class(module, name)
        except (ImportError, AttributeError):
            if not self._stand_ins.replaces_all:
                raise
            return self._stand_ins.new_class(name=f"{module}.{name}", __module__=module)
        wrapper = _WRAPPERS.get(found) if type(found) in (FunctionType, BuiltinFunctionType) else None
        return found if wrapper is None else partial(wrapper, self._stand_ins, found)


def _definition(stand_ins: StandIns, load: Callable[..., Any], home: Any, *args: Any) -> Any:
    module = home if isinstance(home, ModuleType) else sys.modules.get(home.__module__)
    try:
        return _LostDefinition(module) if stand_ins.replaces_all else load(home, *args)
    except UsageError:
        return _LostDefinition(module)


def _new_part(stand_ins: StandIns, create: Callable[..., Any], definition: Any, *args: Any) -> Any:
    if type(definition) is not _LostDefinition:
        return create(definition, *args)
    return stand_ins.new_class(module=definition.module)()


def _fill_frame(stand_ins: StandIns, fill: Callable[..., None], owner: Any, state: tuple[Any, ...]) -> None:
    if not isinstance(owner, StandIn):
        return fill(owner, state)
    _, owner.name, *fields = state
    owner.slots = layout.Frame(*fields).slots
    return stand_ins.frames.append(owner)


def _set_attributes(stand_ins: StandIns, fill: Callable[..., None], part: Any, attributes: dict[str, Any]) -> None:
    if isinstance(part, StandIn):  # asyncio's callbacks are recognized by their module
        attributes = {"name": attributes.get("__qualname__", part.name), "__module__": attributes.get("__module__")}
    fill(part, attributes)


def _generator_step(stand_ins: StandIns, resume: Callable[..., Any], generator: Any, *args: Any) -> Any:
    return generator if isinstance(generator, StandIn) else resume(generator, *args)


def _fill_context(stand_ins: StandIns, fill: Callable[..., None], context: Any, variables: list[Any]) -> None:
    fill(context, [(variable, value) for variable, value in variables if not isinstance(variable, StandIn)])


def _new_token(stand_ins: StandIns, create: Callable[..., Any], context: Any, variable: Any, *args: Any) -> Any:
    return variable if isinstance(variable, StandIn) else create(context, variable, *args)


def _look_up(stand_ins: StandIns, look_up: Callable[..., Any], *args: Any) -> Any:
    """Import a module, or get an attribute such as a bound method."""
    try:
        return look_up(*args)
    except (ImportError, AttributeError):
        if not stand_ins.replaces_all:
            raise
        return stand_ins.new_class(name=str(args[-1]))()


_WRAPPERS: dict[Any, Callable[..., Any]] = {
    code_index.find_definition: _definition,
    code_index.load_definition: _definition,
    loading.new_frame: _new_part,
    loading.new_function: _new_part,
    loading.fill_frame: _fill_frame,
    loading.set_attributes: _set_attributes,
    loading.resume_generator_step: _generator_step,
    loading.fill_context: _fill_context,
    loading.new_token: _new_token,
    getattr: _look_up,
    subimport: _look_up,
}
