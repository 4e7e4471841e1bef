"""Sends a thread's calls to a hook. It sees what a profile function sees, but is cheap to switch on and off.

From Python 3.12 on, setting or removing a profile function rewrites the bytecode of every running function in every
thread, which takes longer than a whole replicated call. So the events come from ``sys.monitoring`` there, and stay on
between calls. That costs a leader next to nothing, because rayrdma's own functions send none unless the hook needs
them. If other code runs for long without a hook, the events are switched off.
"""

from __future__ import annotations

import os
import sys
from _thread import RLock, _local  # real ones even in a simulation, because the callbacks belong to the interpreter
from collections.abc import Callable
from functools import cache, partial
from inspect import getfile
from pathlib import Path
from sys import _getframe
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, MethodDescriptorType, MethodType
from typing import Any, Protocol

from rayrdma.actors.replicated.watch.known import OWN_WATCHED_FUNCTIONS
from rayrdma.interrupts import InterruptSafe
from rayrdma.model.errors import UsageError

event_frame: Callable[[], FrameType] = partial(_getframe, 2)
"""Returns the frame in which an event happens, to a method of `Hook`. It runs the audit hook, so call it sparingly."""


class Hook(Protocol):
    """What receives the events. A hook that raises is removed."""

    def on_start(self, code: CodeType) -> None:
        """Handle the start of a Python function, or its resumption. rayrdma's own functions may be left out."""

    def on_return(self, result: Any) -> None:
        """Handle the end of a Python function, or its suspension. This is certain only after `report_returns`."""

    def on_builtin(self, function: Any) -> None:
        """Handle the call of a compiled function or method."""


class _Thread(_local):
    def __init__(self) -> None:
        self.hook: Hook | None = None
        self.profiler: Any = None  # what the hook has displaced, on Python 3.11
        self.token = object()


_thread = _Thread()

if sys.version_info < (3, 12):
    from sys import getprofile, setprofile

    HOOK_REPLACERS = frozenset({"sys.setprofile", "_lsprof.Profiler.enable"})

    def get_hook() -> Hook | None:
        """Return this thread's hook."""
        return _thread.hook if getprofile() is _on_event else None

    def set_hook(hook: Hook | None) -> None:
        """Set or remove this thread's hook."""
        if _thread.hook is None:
            _thread.profiler = getprofile()
        setprofile(None)
        _thread.hook, profiler = hook, _thread.profiler if hook is None else _on_event
        profiler.enable() if hasattr(profiler, "enable") else setprofile(profiler)  # cProfile's cannot be called

    def report_returns(code: CodeType) -> None:
        """Do nothing, because a profile function gets all returns."""

    def _on_event(frame: FrameType, event: str, argument: Any) -> None:
        if (hook := _thread.hook) is None:  # a method has kept this function, and has set it again
            return
        if event == "call":
            hook.on_start(frame.f_code)
        elif event == "return":
            hook.on_return(argument)
        elif event == "c_call":
            hook.on_builtin(argument)

else:
    from sys import monitoring

    HOOK_REPLACERS: frozenset[str] = frozenset()
    """The full names of the functions that replace the hook. Here, profilers work beside it."""
    MAX_IDLE_EVENTS = 1_000
    """After this many events without a hook, they are switched off. They have then cost about as much as that does."""
    _EVENTS = monitoring.events
    _GLOBAL_EVENTS = _EVENTS.PY_START | _EVENTS.PY_RESUME | _EVENTS.PY_THROW | _EVENTS.PY_UNWIND
    """The others slow code down even while they are off, so only the functions that start under a hook get them."""
    _TOOL_IDS = 4, 3, 5, 2, 1, 0
    """Python reserves all but the first two for optimizers, profilers, coverage and debuggers."""
    _PACKAGE = f"{Path(getfile(InterruptSafe)).parent}/"
    """The directory of rayrdma's own code."""

    class _Tool:
        """This process's use of ``sys.monitoring``.

        Attributes:
            id: the tool id, or -1 before the first hook.
            users: the tokens of the threads that have a hook.
            idle_events: how many events no hook has received since one was last set.
        """

        def __init__(self) -> None:
            self.id, self.is_on, self.idle_events = -1, False, 0
            self.users: set[object] = set()
            self._lock = InterruptSafe(RLock())

        def switch_on(self) -> None:
            with self._lock:
                if self.id < 0:
                    self._claim_id()
                for event, callback in _CALLBACKS:
                    monitoring.register_callback(self.id, event, callback)
                monitoring.set_events(self.id, _GLOBAL_EVENTS)
                self.is_on = True

        def _claim_id(self) -> None:
            free = [each for each in _TOOL_IDS if monitoring.get_tool(each) is None]
            if not free:
                raise UsageError("a replica needs one of the six tool ids of sys.monitoring; stop a tool that has one")
            monitoring.use_tool_id(free[0], "rayrdma")
            self.id = free[0]

        def count_idle_event(self) -> None:
            self.idle_events += 1
            if self.idle_events < MAX_IDLE_EVENTS:
                return
            with self._lock:
                # `set_hook` takes no lock. It adds a user and then reads `is_on`, so one side always sees the other.
                self.is_on, self.idle_events = False, 0
                if not self.users:
                    monitoring.set_events(self.id, _EVENTS.NO_EVENTS)
                    for event, _ in _CALLBACKS:
                        monitoring.register_callback(self.id, event, None)

        def forget_other_threads(self) -> None:
            self._lock = InterruptSafe(RLock())
            self.users &= {_thread.token}

    _tool = _Tool()
    os.register_at_fork(after_in_child=_tool.forget_other_threads)
    get_hook: Callable[[], Hook | None] = partial(getattr, _thread, "hook")
    """Returns this thread's hook."""

    def set_hook(hook: Hook | None) -> None:
        """Set or remove this thread's hook."""
        if hook is None:
            _thread.hook = None
            _tool.users.discard(_thread.token)
        else:
            _tool.users.add(_thread.token)
            _tool.idle_events = 0
            if not _tool.is_on:
                _tool.switch_on()
            _thread.hook = hook

    def report_returns(code: CodeType) -> None:
        """Report whenever a function returns or is suspended, also if it has already started."""
        monitoring.set_local_events(_tool.id, code, _EVENTS.CALL | _EVENTS.PY_RETURN | _EVENTS.PY_YIELD)

    @cache
    def _is_watched(file: str, function: str) -> bool:
        name = f".{Path(file).stem}.{function}"
        return any(each.endswith(name) for each in OWN_WATCHED_FUNCTIONS)

    # The callbacks repeat a few lines, because a shared helper would add a call to every event. If the hook raises,
    # they keep the event's frame in a variable, by which `find_interruption` tells that error from the method's own.

    def _on_start(code: CodeType, offset: int, thrown: object = None) -> object:
        hook = _thread.hook
        try:
            if hook is None or not monitoring.get_local_events(_tool.id, code):
                if code.co_filename.startswith(_PACKAGE) and not _is_watched(code.co_filename, code.co_qualname):
                    return monitoring.DISABLE if thrown is None else None  # that of a throw cannot be disabled
                if hook is None:
                    _tool.count_idle_event()
                    return None
                monitoring.set_local_events(_tool.id, code, _EVENTS.CALL)
            hook.on_start(code)
        except BaseException:
            _thread.hook = None
            _frame = _getframe(1)
            raise
        return None

    def _on_return(code: CodeType, offset: int, result: object, has_result: bool = True) -> None:
        if (hook := _thread.hook) is None:
            _tool.count_idle_event()
            return
        try:
            hook.on_return(result if has_result else None)
        except BaseException:
            _thread.hook = None
            _frame = _getframe(1)
            raise

    def _on_call(code: CodeType, offset: int, called: Any, first_argument: object) -> None:
        if (hook := _thread.hook) is None:
            _tool.count_idle_event()
            return
        if (kind := type(called)) is FunctionType or kind is type:
            return
        if kind is MethodType:
            called, first_argument = called.__func__, called.__self__
            kind = type(called)
        if kind is MethodDescriptorType and first_argument is not None:  # nothing can be bound to None
            try:
                called = called.__get__(first_argument, type(first_argument))  # some Pythons crash without the class
            except TypeError:  # the call itself is about to raise this
                return
        elif kind is not BuiltinFunctionType and not issubclass(kind, BuiltinFunctionType):
            return
        try:
            hook.on_builtin(called)
        except BaseException:
            _thread.hook = None
            _frame = _getframe(1)
            raise

    _CALLBACKS: tuple[tuple[int, Callable[..., object]], ...] = (
        (_EVENTS.PY_START, _on_start),
        (_EVENTS.PY_RESUME, _on_start),
        (_EVENTS.PY_THROW, _on_start),
        (_EVENTS.PY_RETURN, _on_return),
        (_EVENTS.PY_YIELD, _on_return),
        (_EVENTS.PY_UNWIND, partial(_on_return, has_result=False)),
        (_EVENTS.CALL, _on_call),
    )
