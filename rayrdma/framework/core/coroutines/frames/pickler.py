"""A pickler for frames, and for asyncio's objects together with the coroutines that wait for them."""

from __future__ import annotations

import asyncio
import gc
import pickle
from collections import deque
from contextlib import suppress
from contextvars import Context, ContextVar, Token
from operator import methodcaller
from types import (
    BuiltinMethodType,
    CellType,
    CodeType,
    FunctionType,
    MethodType,
    NoneType,
    SimpleNamespace,
    TracebackType,
)
from typing import Any
from weakref import getweakrefcount

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.frames import layout, loading
from rayrdma.framework.core.coroutines.frames.definitions import Definitions, is_library, module_of
from rayrdma.framework.core.coroutines.frames.iterators import ITERATOR_REDUCERS
from rayrdma.framework.core.coroutines.frames.libraries import library_reducer
from rayrdma.framework.core.coroutines.frames.liveness import is_live
from rayrdma.framework.core.coroutines.frames.set_order import refuse_paired_sets
from rayrdma.framework.core.serde.awaitables import PRIMITIVE_TYPES, attributes_of, user_variables
from rayrdma.framework.core.serde.context_variables import reduce_held_variable
from rayrdma.framework.core.serde.definitions import is_importable
from rayrdma.framework.core.serde.finalizers import DISARMED_CLASSES, has_users_finalizer
from rayrdma.framework.core.serde.local_values import is_local_value
from rayrdma.framework.core.serde.pickling import CloudPickler, Reduced
from rayrdma.framework.core.serde.plain_data import is_of_library
from rayrdma.framework.core.serde.references import Reference
from rayrdma.framework.core.serde.refusals import CannotKeep, is_tolerated
from rayrdma.framework.core.serde.script_classes import was_pickled
from rayrdma.framework.core.serde.state import has_own_finalizer
from rayrdma.framework.core.serde.values import dump_state

_FUNCTION_ATTRIBUTES = "__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__"
_CONTAINERS = list, tuple, set, frozenset, dict, deque, SimpleNamespace
_MUTABLE_BUILTINS = dict, list, set, bytearray
_ONLY_IN_FRAMES = frozenset({*layout.PREFIXES, Token, TracebackType})
_EXCEPTION_LINKS = "__cause__", "__context__", "__suppress_context__"


class EndOfState:
    """Marks where the instance ends in a pickle. What follows belongs only to coroutines, and is subject to rule F3."""


class DeferredVariables:
    """Stands for the variables in the contexts of the instance's tasks and futures, which follow `EndOfState`."""


class FramePickler(CloudPickler):
    """Pickles the content of one loop, whose actor has the class ``cls``. An unfinished task is only named."""

    def __init__(self, cls: type, loop: ReplicatedLoop, file: Any, protocol: int) -> None:
        super().__init__(file, protocol)
        self._actor_class = cls
        self._loop = loop
        self._definitions = Definitions(cls)
        self._is_strict = False
        self._is_instance_checked = False
        self._deferred_variables: list[Reduced] = []
        self._owners: dict[int, Any] = {}  # instances by the id of their __dict__; empty until a frame may hold one
        self._harmless: set[int] = set()  # ids of parts that a dead variable may hold

    def reducer_override(self, part: Any) -> Any:
        kind: type = type(part)
        if kind is EndOfState:
            self._is_strict = self.reducers.is_strict = True  # type: ignore[union-attr]
            return NoneType, ()
        if self._is_strict:
            _refuse_local_value(part)
            if fault := _finalizer_fault(part):
                raise CannotKeep(fault, "clean up in a finally block")
            if reduce := ITERATOR_REDUCERS.get(kind):
                return reduce(part)
            if kind is type and _is_closure_class(part):
                members = {name: each for name, each in vars(part).items() if name not in ("__dict__", "__weakref__")}
                return _filled(type, (part.__name__, part.__bases__, {"__qualname__": part.__qualname__}), members)
            if kind is ContextVar:
                return reduce_held_variable(part, self._actor_class)
        elif kind in _ONLY_IN_FRAMES and not self._is_instance_checked:
            # Only a waiter's callback may lead here. The instance itself must remain fit for an ordinary pickle.
            self._is_instance_checked = True
            dump_state(self.reducers.instance)  # type: ignore[union-attr]
        if reduce := library_reducer(kind, self._is_strict):
            return reduce(part)
        if issubclass(kind, Reference) and part.waiters:
            function, arguments = super().reducer_override(part)
            return _filled(function, arguments, {"waiters": part.waiters})
        if kind in layout.PREFIXES:
            return self._reduce_frame(part)
        if kind is FunctionType and (self._definitions.is_needed_for(part) or self._is_hidden_in_module(part)):
            attributes = {name: getattr(part, name) for name in _FUNCTION_ATTRIBUTES}
            return _filled(loading.new_function, (self._definitions.of(part), part.__closure__), attributes)
        if kind is CellType:
            contents = [("cell_contents", self._attached(each)) for each in gc.get_referents(part)]
            return _filled(loading.new_cell, (), dict(contents))
        if kind is MethodType and type(part.__func__) is FunctionType and _is_overridden(part):
            return loading.new_method, (part.__func__, part.__self__)
        if kind is Context:
            return self._reduce_context(part)
        if kind is DeferredVariables:
            return tuple, (self._deferred_variables,)
        if kind is Token:
            return _reduce_token(part)
        if issubclass(kind, BaseException):
            return self._reduce_exception(part)
        reduced = _reduce_awaitable(part)
        return super().reducer_override(part) if reduced is NotImplemented else reduced

    def _is_hidden_in_module(self, function: FunctionType) -> bool:
        """Return whether a coroutine holds a module's function that no name leads to, such as a decorated method.

        cloudpickle would give such a function copies of its globals.
        """
        if not self._is_strict or is_importable(function):
            return False
        return module_of(function.__globals__) is not None and not is_library(function.__globals__, self._actor_class)

    def _reduce_frame(self, owner: Any) -> Any:
        if layout.is_finished(owner):
            return loading.new_frame, (self._definitions.of(FunctionType(_EMPTY_CODE[type(owner)], {})),)
        with_dead_variables = layout.read_frame(owner)
        frame = _without_dead_variables(with_dead_variables, layout.code_of(owner))
        for value in frame.slots:
            if type(value) in _MUTABLE_BUILTINS:  # pickle does not pass these to `reducer_override`
                _refuse_local_value(value)
        refuse_paired_sets(layout.code_of(owner), with_dead_variables)
        for index, name in enumerate(layout.code_of(owner).co_varnames):
            if frame.slots[index] is not with_dead_variables.slots[index]:
                self._refuse_finalizers(name, with_dead_variables.slots[index])
        if not {"__dict__", "vars"}.isdisjoint(layout.code_of(owner).co_names):
            self._note_owners(with_dead_variables.slots)
        if self._owners:
            frame.slots[:] = map(self._attached, frame.slots)
        state = owner.__name__, owner.__qualname__, *frame
        return _filled(loading.new_frame, (self._definitions.of(layout.function_of(owner)),), state, loading.fill_frame)

    def _refuse_finalizers(self, name: str, dead: Any) -> None:
        """Refuse to omit a variable that is never read again, but keeps a finalizer from running until it ends."""
        level = {id(dead): dead} if _is_users_holder(dead) or getweakrefcount(dead) else {}
        if level and not self._harmless:
            self._harmless.update(self.memo.copy())  # the state keeps these parts alive in any case
        seen: set[int] = set()
        while level := {key: part for key, part in level.items() if key not in seen and key not in self._harmless}:
            seen.update(level)
            if fault := next(filter(None, map(_finalizer_fault, level.values())), ""):
                raise CannotKeep(f"in the variable {name}, {fault}", "clean up in a finally block")
            level = {id(part): part for part in gc.get_referents(*filter(_is_users_holder, level.values()))}
        self._harmless |= seen

    def _note_owners(self, variables: list[Any]) -> None:
        """Record the instances among a frame's variables, and the first time also those in the state."""
        in_state = [] if self._owners else [part for _, part in self.memo.copy().values()]
        in_cells = gc.get_referents(*(each for each in variables if type(each) is CellType))
        for part in (*in_state, *variables, *in_cells):
            if type(part).__dictoffset__ and not issubclass(type(part), type):
                with suppress(TypeError):  # a compiled type may hide its dict
                    self._owners[id(vars(part))] = part

    def _attached(self, value: Any) -> Any:
        """Return what loads as a value. If it is the ``__dict__`` of an instance, pickle would make it another dict."""
        if type(value) is BuiltinMethodType and id(value.__self__) in self._owners:
            return Reduced(getattr, self._attached(value.__self__), value.__name__)
        return Reduced(vars, self._owners[id(value)]) if id(value) in self._owners else value

    def _reduce_context(self, context: Context) -> Any:
        variables = self._variables(context)
        if self._is_strict:
            return _filled(loading.new_context, (), variables, loading.fill_context)
        # The instance holds a task or a future, but the values belong to coroutines.
        self._deferred_variables.append(Reduced(loading.fill_context, context, variables))
        return loading.new_context, ()

    def _variables(self, context: Context) -> list[tuple[Any, Any]]:
        names = user_variables(context, self._loop.context)
        own = [variable for variable in context if variable.name in names]
        return [(None if each.name == "decimal_context" else each, context[each]) for each in own]

    def _reduce_exception(self, error: BaseException) -> Any:
        reduced = super().reducer_override(error)
        if reduced is NotImplemented:
            reduce = self.dispatch_table.get(type(error), methodcaller("__reduce_ex__", pickle.HIGHEST_PROTOCOL))
            reduced = reduce(error)
        function, arguments, *rest = reduced
        state = rest[0] if rest else None
        links = {name: getattr(error, name) for name in _EXCEPTION_LINKS}
        return _filled(function, arguments, (state, links), loading.fill_exception)


def live_frame(owner: Any) -> layout.Frame:
    """Return the frame of an unfinished coroutine or generator, with None for each variable that it no longer needs."""
    return _without_dead_variables(layout.read_frame(owner), layout.code_of(owner))


def _without_dead_variables(frame: layout.Frame, code: CodeType) -> layout.Frame:
    frame = frame._replace(slots=frame.slots.copy())
    for index, name in enumerate(code.co_varnames):
        value = frame.slots[index]
        if not (type(value) in (CellType, layout.Bits) or is_live(code, frame.instruction, name, value)):
            frame.slots[index] = None
    return frame


def _is_closure_class(cls: type) -> bool:
    """Return whether a call in this process has defined a class that uses its variables, as Ray's ``options`` does.

    cloudpickle would load it as the same class, and so give the live one the variables of the copy.
    """
    if "<locals>" not in cls.__qualname__ or "__slots__" in vars(cls) or was_pickled(cls):
        return False
    methods = (each for each in vars(cls).values() if type(each) is FunctionType)
    written = (each.__code__ for each in methods if each.__code__.co_qualname.startswith(cls.__qualname__))
    return any({*code.co_freevars} - {"__class__"} for code in written)


def _refuse_local_value(part: Any) -> None:
    if is_local_value(part):
        raise CannotKeep("it comes from @rayrdma.local", "read that property again after each await, or use a step")


def _is_users_holder(part: Any) -> bool:
    """Return whether a part is a container or the user's object. A library's, such as a task, may lead anywhere."""
    kind: type = type(part)
    is_users = not is_of_library(kind) and not kind.__module__.startswith("rayrdma.") and not issubclass(kind, type)
    return is_users or issubclass(kind, _CONTAINERS)


def _finalizer_fault(part: Any) -> str:
    """Return how a copy would break the user's finalizer, if it would. A stored upgrade must replay all the same."""
    kind: type = type(part)
    is_users = hasattr(kind, "__del__") and has_own_finalizer(kind) and not kind.__module__.startswith("rayrdma.")
    if is_users and kind not in DISARMED_CLASSES and not is_tolerated():
        return f"{kind.__name__}.__del__ would run for each copy"
    if getweakrefcount(part) and has_users_finalizer(part) and not is_tolerated():
        return f"the weakref.finalize of a {kind.__name__} would never run for a copy"
    return ""


def callbacks_of(future: Any) -> list[Any]:
    """Return a pending future's callbacks in their stored form."""
    return [as_wakeup(callback) or (callback, context) for callback, context in future._callbacks or ()]


def as_wakeup(callback: Any) -> loading.Wakeup | None:
    """Return the stored form of a callback that resumes a task, and None for any other callback."""
    task: Any = getattr(callback, "__self__", None)
    if type(task) is not Task or getattr(callback, "__name__", "task_wakeup") != "task_wakeup":
        return None
    # A parked task has no coroutine that would find its gate cancelled.
    must_cancel = task._must_cancel or (task.gate is not None and task.gate.cancelled())  # type: ignore[attr-defined]
    return loading.Wakeup(task, task.cancelling(), [task._cancel_message] * must_cancel)  # type: ignore[attr-defined]


def _reduce_awaitable(part: Any) -> Any:
    kind = type(part)
    if issubclass(kind, (asyncio.Handle, *PRIMITIVE_TYPES)):  # a state's pickler would drop their waiters
        return part.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    if issubclass(kind, asyncio.Future) and not part.done() and isinstance(part.get_loop(), ReplicatedLoop):
        if kind is Task:
            return loading.new_task, (part.number, part.context)
        state = attributes_of(part), callbacks_of(part)
        return _filled(loading.new_pending_future, (kind,), state, loading.fill_pending_future)
    if kind is TracebackType:  # as in any pickled exception
        return NoneType, ()
    if kind.__name__ in ("FutureIter", "coroutine_wrapper"):
        return methodcaller("__await__"), tuple(each for each in gc.get_referents(part) if each is not kind)
    is_generator_step = kind.__name__ in ("async_generator_asend", "async_generator_athrow")
    if is_generator_step and layout.step_state(part).value == layout.ITERATING:
        generator, *arguments = gc.get_referents(part)
        return loading.resume_generator_step, (generator, kind.__name__.endswith("athrow") and not arguments)
    return NotImplemented


def _reduce_token(token: Token[Any]) -> Any:
    # A token shows its context only to the garbage collector, and whether it was used only in its repr.
    context, variable, *old_value = gc.get_referents(token)
    return loading.new_token, (context, variable, old_value, repr(token).startswith("<Token used"))


def _is_overridden(method: MethodType) -> bool:
    """Return whether a method's name leads to another one, as for a method from ``super()``."""
    found = getattr(type(method.__self__), method.__name__, None)
    return type(found) is FunctionType and found.__code__ != method.__func__.__code__


def _filled(create: Any, arguments: tuple[Any, ...], state: Any, fill: Any = loading.set_attributes) -> tuple[Any, ...]:
    """Return a result of ``__reduce__`` that sets the state after the object exists, so that cycles can be loaded."""
    return create, arguments, state, None, None, fill


async def _coroutine() -> None:
    pass


def _generator() -> Any:
    yield


async def _async_generator() -> Any:
    yield


_EMPTY_CODE = dict(
    zip(layout.PREFIXES, (_coroutine.__code__, _generator.__code__, _async_generator.__code__), strict=True)
)
"""For each type that owns a frame, code that can stand for that of a finished instance."""
