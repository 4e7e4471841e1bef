"""Sends a thread's calls and lines to a hook. It sees what a profiler and a tracer see, but is cheap to set and remove.

From Python 3.12 on, each ``sys.setprofile`` and ``sys.settrace`` rewrites the bytecode of all running functions, which
takes longer than a whole replicated call. A process can also do that only 16 million times. So the events come from
``sys.monitoring`` there, and stay on between calls. That costs a replica next to nothing, because rayrdma's own
functions send none. If other code runs for long without a hook, the events are switched off.
"""

from __future__ import annotations

import atexit
import os
import sys
from _thread import RLock, _local  # real ones even in a simulation, because the callbacks belong to the interpreter
from collections.abc import Callable
from functools import cache, partial
from inspect import getfile
from operator import attrgetter
from sys import _getframe, call_tracing
from types import BuiltinFunctionType, CodeType, FrameType, FunctionType, MethodDescriptorType, MethodType
from typing import Any
from weakref import WeakValueDictionary

from rayrdma.interrupts import InterruptSafe
from rayrdma.model.errors import UsageError

OWN_WATCHED_FUNCTIONS: set[str] = set()
"""The full names of those of rayrdma's functions whose start a hook needs. Add them before the first hook runs."""
event_frame: Callable[[], FrameType] = partial(_getframe, 2)
"""Returns the frame in which an event happens, to a method of `Hook`. It runs the audit hook, so call it sparingly."""


class Hook:
    """What receives the events. A hook that raises is removed, unless it sets `has_overflowed`.

    Attributes:
        has_overflowed: is set if the stack had no room for the hook, from Python 3.12 on. The code then gets the
            RecursionError instead of the start, line or call that the event announces, so the hook misses nothing.
    """

    has_overflowed = False

    def on_start(self, code: CodeType) -> None:
        """Handle the start of a Python function, or its resumption. rayrdma's own functions may be left out."""

    def on_line(self) -> None:
        """Handle the start of a line, in a frame that was given to `report_lines` or another of its function."""

    def on_return(self, result: Any) -> None:
        """Handle the end of a Python function, or its suspension. This is certain only after `report_returns`."""

    def on_builtin(self, function: Any) -> None:
        """Handle the call of a compiled function or method."""

    def on_file_write(self, frame: FrameType) -> None:
        """Handle the opening of a file for writing, which only an audit event tells from a read."""

    def on_lost(self) -> None:
        """Handle the end of a run during which this hook was removed or replaced."""

    def for_thread(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return what another thread is to call in the place of a function that this thread hands to it."""
        return function


class _Thread(_local):
    """A thread's hook, and on Python 3.11 the profile function that it has displaced."""

    hook: Hook | None = None
    profiler: Any = None


_thread = _Thread()
_runs: dict[object, Hook] = {}
"""The hook of each `run_with_hook` that has not ended, in any thread, by a token."""


def run_with_hook(hook: Hook, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    """Call a function under a hook, which takes the place of this thread's hook meanwhile."""
    # Python sends no events inside a hook or a tracer, from which a finalizer or a debugger's prompt may call.
    return call_tracing(_run, (hook, function, args, kwargs))


def _run(hook: Hook, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    outer, token = get_hook(), object()
    try:
        _runs[token] = hook
        set_hook(hook)
        return function(*args, **kwargs)
    finally:
        is_lost = get_hook() is not hook
        set_hook(None)
        _runs.pop(token, None)
        if is_lost:
            hook.on_lost()
        if outer is not None:
            set_hook(outer)


def give_up_runs(hook: Hook) -> None:
    """Let the events be switched off although a hook's runs continue, as those of a daemon thread do for ever."""
    for token, each in _runs.copy().items():
        if each is hook:
            _runs.pop(token, None)


HOOKED_CALLER = _run.__code__
"""The code of the frame that lies directly below a function that runs under a hook."""
IS_LOST_IN_OVERFLOW = sys.version_info < (3, 12)
"""Whether Python removes a hook for which the stack has no room."""

if sys.version_info < (3, 12):
    from sys import getprofile, gettrace, setprofile, settrace

    HOOK_REPLACERS = frozenset({"sys.setprofile", "_lsprof.Profiler.enable"})

    def get_hook() -> Hook | None:
        """Return this thread's hook."""
        return _thread.hook if getprofile() is _on_event else None

    def set_hook(hook: Hook | None) -> None:
        """Suspend or resume this thread's hook, during `run_with_hook`."""
        if _thread.hook is None:
            _thread.profiler = getprofile()
        setprofile(None)
        _thread.hook, profiler = hook, _thread.profiler if hook is None else _on_event
        profiler.enable() if hasattr(profiler, "enable") else setprofile(profiler)  # cProfile's cannot be called

    def report_returns(code: CodeType) -> None:
        """Do nothing, because a profile function gets all returns."""

    def report_lines(frame: FrameType) -> bool:
        """Report the lines of a frame. Return False if that is impossible, because a debugger or coverage traces."""
        if gettrace() not in (None, _trace_nothing):
            return False
        settrace(_trace_nothing)
        frame.f_trace = _on_line
        return True

    def end_lines() -> None:
        """Stop slowing this thread down, once no frame's lines are needed."""
        if gettrace() is _trace_nothing:
            settrace(None)

    def _trace_nothing(*_: Any) -> None:
        """The thread's tracer, without which Python calls that of no frame."""

    def _on_line(frame: FrameType, event: str, _: Any) -> None:
        if event == "line" and (hook := get_hook()) is not None:
            try:
                hook.on_line()
            except BaseException:
                setprofile(None)
                raise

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
    IDLE_EVENTS, IDLE_EVENTS_PER_SWITCH = 10_000, 100
    """After how many events without a hook they are switched off. That number grows, so switches never run out."""
    _EVENTS = monitoring.events
    _GLOBAL_EVENTS = _EVENTS.PY_START | _EVENTS.PY_RESUME | _EVENTS.PY_THROW | _EVENTS.PY_UNWIND
    """The others are costlier, so only the functions that start under a hook get them."""
    _TOOL_IDS = 4, 3, 5, 2, 1, 0
    """Python reserves all but the first two for optimizers, profilers, coverage and debuggers."""
    _PACKAGE = f"{os.path.dirname(getfile(InterruptSafe))}/"
    """The directory of rayrdma's own code."""

    class _Tool:
        """This process's use of ``sys.monitoring``.

        Attributes:
            id: the tool id, or -1 before the first hook.
            is_on: whether a hook can count on the events without taking the lock.
            idle_events: how many events no hook has received since one was last set.
        """

        def __init__(self) -> None:
            self.id, self.is_on, self.idle_events = -1, False, 0
            self._max_idle_events, self._is_switching_off = IDLE_EVENTS, False
            self._instrumented: WeakValueDictionary[int, CodeType] = WeakValueDictionary()
            self.renew_lock()

        def renew_lock(self) -> None:
            self._lock = InterruptSafe(RLock())

        def switch_on(self) -> None:
            with self._lock:
                if self.id < 0:
                    self._claim_id()
                monitoring.set_events(self.id, _GLOBAL_EVENTS)
                self.is_on = not self._is_switching_off  # a finalizer can run a hook in the middle of that

        def _claim_id(self) -> None:
            free = [each for each in _TOOL_IDS if monitoring.get_tool(each) is None]
            if not free:
                raise UsageError("a replica needs one of the six tool ids of sys.monitoring; stop a tool that has one")
            monitoring.use_tool_id(free[0], "rayrdma")
            for event, callback in _CALLBACKS:
                monitoring.register_callback(free[0], event, callback)
            self.id = free[0]

        def add_events(self, code: CodeType, events: int) -> None:
            self._instrumented[id(code)] = code
            monitoring.set_local_events(self.id, code, monitoring.get_local_events(self.id, code) | events)

        def count_idle_event(self) -> None:
            self.idle_events += 1
            if self.idle_events >= self._max_idle_events:
                self.switch_off()

        def switch_off(self) -> None:
            with self._lock:
                # A run takes no lock. It adds its token and then reads `is_on`, so one side always sees the other.
                self.is_on, self.idle_events = False, 0
                if _runs or self.id < 0 or self._is_switching_off:
                    return
                try:
                    self._is_switching_off = True
                    self._max_idle_events += IDLE_EVENTS_PER_SWITCH
                    monitoring.set_events(self.id, _EVENTS.NO_EVENTS)
                    for code in [*self._instrumented.values()]:
                        monitoring.set_local_events(self.id, code, _EVENTS.NO_EVENTS)
                        self._instrumented.pop(id(code), None)
                finally:
                    self._is_switching_off = False

    class _OnlyUnderHook(_local):
        """A callback that runs no Python code in a thread without a hook.

        Otherwise a signal handler could raise while an abandoned generator is closed, and Python would ignore that.
        """

        callback: Callable[..., object] = "".format  # a built-in that accepts any arguments
        __call__ = property(attrgetter("callback"))

    _tool, _on_throw, _on_unwind = _Tool(), _OnlyUnderHook(), _OnlyUnderHook()
    os.register_at_fork(after_in_child=_tool.renew_lock)
    atexit.register(_tool.switch_off)  # the callbacks fail once this module's variables have been cleared
    get_hook: Callable[[], Hook | None] = partial(getattr, _thread, "hook")
    """Returns this thread's hook."""

    def set_hook(hook: Hook | None) -> None:
        """Suspend or resume this thread's hook, during `run_with_hook`."""
        if hook is None:
            _thread.hook = None
            _on_throw.callback = _on_unwind.callback = _OnlyUnderHook.callback
        else:
            _tool.idle_events = 0
            if not _tool.is_on:
                _tool.switch_on()
            _on_throw.callback, _on_unwind.callback = _on_start, _on_failure
            _thread.hook = hook

    def report_returns(code: CodeType) -> None:
        """Report whenever a function returns or is suspended, also if it has already started."""
        _tool.add_events(code, _EVENTS.CALL | _EVENTS.PY_RETURN | _EVENTS.PY_YIELD)

    def report_lines(frame: FrameType) -> bool:
        """Report the lines of a frame. Return whether that is possible, which it always is here."""
        _tool.add_events(frame.f_code, _EVENTS.CALL | _EVENTS.LINE | _EVENTS.JUMP)
        return True

    def end_lines() -> None:
        """Do nothing, because lines slow down only their own function."""

    @cache
    def _is_watched(file: str, function: str) -> bool:
        name = f".{os.path.basename(file).removesuffix('.py')}.{function}"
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
                _tool.add_events(code, _EVENTS.CALL)
            hook.on_start(code)
        except RecursionError:
            if hook is not None:
                hook.has_overflowed = True
            raise
        except BaseException:
            _thread.hook = None
            _frame = _getframe(1)
            raise
        return None

    def _on_line(code: CodeType, position: int, destination: int = -1) -> None:
        if (hook := _thread.hook) is None:
            _tool.count_idle_event()
        elif destination < position:  # a loop within one line has only its jumps, which count as lines if they go back
            try:
                hook.on_line()
            except RecursionError:
                hook.has_overflowed = True
                raise
            except BaseException:
                _thread.hook = None
                _frame = _getframe(1)
                raise

    def _on_return(code: CodeType, offset: int, result: object, has_result: bool = True) -> None:
        if (hook := _thread.hook) is None:
            _tool.count_idle_event()
            return
        try:
            hook.on_return(result if has_result else None)
        except RecursionError:
            hook.has_overflowed = True
            raise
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
        except RecursionError:
            hook.has_overflowed = True
            raise
        except BaseException:
            _thread.hook = None
            _frame = _getframe(1)
            raise

    _on_failure = partial(_on_return, has_result=False)
    _CALLBACKS: tuple[tuple[int, Any], ...] = (
        (_EVENTS.PY_START, _on_start),
        (_EVENTS.PY_RESUME, _on_start),
        (_EVENTS.PY_THROW, _on_throw),
        (_EVENTS.LINE, _on_line),
        (_EVENTS.JUMP, _on_line),
        (_EVENTS.PY_RETURN, _on_return),
        (_EVENTS.PY_YIELD, _on_return),
        (_EVENTS.PY_UNWIND, _on_unwind),
        (_EVENTS.CALL, _on_call),
    )
