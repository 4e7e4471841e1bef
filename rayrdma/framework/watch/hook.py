"""The profile hook under which a leader runs each write (rules E7 and E8 in `executor`).

The hook sees every call of a Python function, and of a compiled function or method. If one is not in `known`, it sets
`Execution.effect`. It gets no event for Cython functions, ctypes, compiled classes and operators, so it also looks at
the variables that each function of the user names. Those variables are compared again when the call ends.
"""

from __future__ import annotations

import gc
import re
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext
from dis import opmap
from functools import cached_property, partial
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from io import IOBase
from math import inf
from sys import _getframe, modules
from types import CodeType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any, TypeVar
from weakref import WeakSet, finalize, ref

from rayrdma.framework.code.library_options import OPTION_SETTERS
from rayrdma.framework.code.packages import package_of
from rayrdma.framework.core.serde.collector import pause_collections, resume_collections
from rayrdma.framework.core.serde.state import has_own_finalizer
from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.core.state_machine.events import (
    HOOK_REPLACERS,
    OWN_WATCHED_FUNCTIONS,
    Hook,
    event_frame,
    report_returns,
    run_with_hook,
)
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.headroom import with_headroom
from rayrdma.framework.core.state_machine.interruption import find_interruption
from rayrdma.framework.determinism.callers import PER_PROCESS_WORK, CallerRule
from rayrdma.framework.watch.changes import Changes
from rayrdma.framework.watch.closed import ClosedCallTests
from rayrdma.framework.watch.frames import FrameWatch
from rayrdma.framework.watch.garbage import LEAVES_FINALIZER, Garbage
from rayrdma.framework.watch.known import (
    INPUTS,
    OUTPUT_PACKAGES,
    STAND_INS,
    Known,
    Origin,
    builtin_name,
    is_outside_file,
)
from rayrdma.framework.watch.leftovers import CREATE_TASK_DEFINITIONS, Leftovers
from rayrdma.framework.watch.named_values import Names, Variable
from rayrdma.framework.watch.outside_state import (
    ATOMS,
    CACHED,
    MISSING,
    THREAD_LOCALS,
    Contents,
    Place,
    is_cache,
    is_plain_value,
    record_cache,
)
from rayrdma.framework.watch.threads import ThreadWatch
from rayrdma.framework.watch.uses import changed_parameters

T = TypeVar("T")
MAX_CLASSES, MAX_FUNCTIONS = 256, 20_000
"""The limits of the caches. A class that is pickled by value gets new functions whenever it is loaded."""
OWN_WATCHED_FUNCTIONS.update(STAND_INS, INPUTS)
_CALLERS = CallerRule(PER_PROCESS_WORK)
_QUIET_TYPES = frozenset({str, bytes, list, dict, tuple, int, float, frozenset})
"""All methods of these are known."""
_SETTERS = frozenset(
    {"posix.putenv", "posix.unsetenv", "_locale.setlocale", "torch.set_default_dtype"}
    | {f"numpy.{core}._ufunc_config.seterr" for core in ("core", "_core")}
)
"""The functions that may change a setting of the process."""
_WITH_INPUTS: WeakSet[Any] = WeakSet()
"""The cached functions that hold one of the `INPUTS`. A replica that calls one for the first time gets another."""
_REPLACED = "the profile hook, which finds changes outside self; use a sampling profiler, such as py-spy"
_UNWATCHED = (
    "what rayrdma can watch, by catching an interrupt or by a RecursionError on Python 3.11, so any later change "
    "outside self remains on the leader; let interrupts pass, and recurse less or use a newer Python"
)
_TOO_DEEP = "or may change a value outside self whose inspection raises RecursionError; keep the value in self"
_CHANGING_METHOD = re.compile(
    r"(add|append|clear|delete|extend|feed|fit|insert|partial_fit|pop|push|put|remove|reset|set|step|update)([A-Z_].*)?"
)
"""If the user's code calls such a method of a library's object, a change of that object is no cache."""
_BUILDER_PACKAGES = ("sqlalchemy",)
"""Their methods with such names return a new object, and fill the caches of the old one."""
_THREAD_STARTERS = (
    "rayrdma.framework.code.stray_threads",
    "rayrdma.testing.user_locks",
    "concurrent.futures.thread",
)
"""The modules that lie between a method and `ProfileHook.for_thread`."""
_SUSPENDS = CO_GENERATOR | CO_COROUTINE | CO_ASYNC_GENERATOR
_LOOP_JUMPS = frozenset(code for name, code in opmap.items() if "BACKWARD" in name and "NO_INTERRUPT" not in name)


class _Verdicts:
    """What the hook has learnt from the calls of one class of actors.

    Attributes:
        quiet_code: the ids of the functions that need no attention.
        handlers: by id, what to do when any other function starts.
        quiet_functions, quiet_methods: the compiled ones that are known. A method is a class and a name.
        names_in_threads: the variables of the user's functions that have run on other threads, by the code's id.
        contents: the latest record of each variable's value.
        caches: that of each cached function's results, by its code.
    """

    def __init__(self, cls: type) -> None:
        self.cls, self.known = cls, Known(cls)
        self.quiet_code: set[int] = set()
        self.handlers: dict[int, Callable[[FrameType], object]] = {}
        self.code: list[CodeType] = []  # keeps the ids from being reused
        self.names_in_threads: dict[int, Names] = {}
        self.quiet_methods: set[tuple[type, str]] = set()
        self.quiet_functions: set[Any] = set()
        self.contents: dict[tuple[int, str], Contents] = {}
        self.caches: dict[CodeType, Contents] = {}
        self.closed_call_tests = ClosedCallTests(cls)
        self.leftovers = Leftovers(cls)


class ProfileHook(Hook):
    """The hook of one leader. It runs on the thread that executes commands."""

    _verdicts: _Verdicts
    _counts_finalizers = True

    def __init__(self, execution: Execution) -> None:
        self._execution = execution
        self._by_class: dict[type, _Verdicts] = {}
        self._skipped: FrameType | None = None  # the hook ignores all events until this frame returns
        self._importing: list[tuple[Names, FrameType]] = []  # the functions of the command that may load a module
        self._entered: dict[Names, dict[str, frozenset[int]]] = {}  # with the results of `_add_variables`
        self._finished: set[int] = set()  # the ids of the functions that need no more attention in this call
        # Those and the quiet ones, by a key that is quicker than ``id``, which calls the audit hook. It is not unique.
        self._passed: dict[bytes, CodeType] = {}
        self._changes: Changes | None = None
        self._may_store = False  # whether a function that may store has started before that record
        self._frames = FrameWatch()
        self._leftovers: dict[Leftovers, None] = {}  # those of the classes whose code the command has run
        self._threads: ThreadWatch | None = None  # if the command has handed work to any
        self._inputs: Counter[str] = Counter()
        self._change = ""  # one that was found before the command's end
        self._verdicts = _Verdicts(object)  # outside all functions
        self._has_paused_collections = False

    def run(self, cls: type, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Call a function of an actor under the hook. In a pool, it may call another actor."""
        verdicts = self._by_class.get(cls) or self._add_class(cls)
        if type(function) is MethodType and not kwargs:
            is_closed = verdicts.closed_call_tests[function.__func__]
            if is_closed is not None and is_closed(function.__self__, args):
                return function(*args)
        outer = self._verdicts, self._skipped, self._finished, self._passed
        self._verdicts, self._skipped, self._finished, self._passed = verdicts, None, set(), {}
        try:
            self._leftovers[verdicts.leftovers] = None
            verdicts.leftovers.begin()
            if self._has_paused_collections:
                self._resume_collections()
            return run_with_hook(self, function, args, kwargs)
        finally:
            self._verdicts, self._skipped, self._finished, self._passed = outer
            if verdicts.leftovers.garbage.kinds and self._verdicts.cls is object:
                self._check_garbage(verdicts.leftovers.garbage)

    def _check_garbage(self, garbage: Garbage) -> None:
        """Check what a function has left that has just returned. `undo_changes` finds the reference cycles."""
        self._pause_collections()
        if garbage.has_outlived_call():
            self._flag(LEAVES_FINALIZER)

    def _pause_collections(self) -> None:
        """Keep a collection before `undo_changes` from running the function's finalizers on this replica, unnoticed."""
        if gc.isenabled():
            self._has_paused_collections = True
            pause_collections()

    def _resume_collections(self) -> None:
        self._has_paused_collections = False
        resume_collections()

    def on_lost(self) -> None:
        self._flag("loses the profile hook, so that nothing shows what else it does")
        self._change = self._change or _UNWATCHED

    def for_thread(self, function: Callable[..., Any]) -> Callable[..., Any]:
        frame = _getframe(1)
        while frame.f_back and frame.f_globals.get("__name__") in _THREAD_STARTERS:
            frame = frame.f_back
        if not self._is_for_method(frame):  # a logger's threads, for example, may change any variable
            return function
        if self._threads is None:
            self._threads = ThreadWatch(partial(self._enter_in_thread, self._verdicts), self.on_lost)
            # From now on the threads share the record. Other commands do not pay for a lock.
            vars(self)["_inspect"] = partial(_call_with_lock, self._threads.lock, self._inspect)
        return self._threads.for_thread(function)

    def _enter_in_thread(self, verdicts: _Verdicts, frame: FrameType) -> bool:
        """Record the variables of a function that starts on another thread. Return False if a later start may count."""
        if verdicts.known.origin(frame.f_globals.get("__name__")) is not Origin.USER:
            return True
        if not _CALLERS.is_method_calling(frame):  # an import or a logger has called it
            return False
        with_headroom(self._inspect_again, self._add_variables_in_thread, (verdicts, frame))
        return True

    def _add_variables_in_thread(self, verdicts: _Verdicts, frame: FrameType) -> None:
        code = frame.f_code
        if (names := verdicts.names_in_threads.get(id(code))) is None or names.missing_modules:
            names = verdicts.names_in_threads[id(code)] = Names(code, frame.f_globals, verdicts.cls, verdicts.known)
            # The record of a ``threading.local`` must be that of the command's own thread.
            for key, variable in [*names.variables.items()]:
                if issubclass(type(variable.place.read()), THREAD_LOCALS):
                    del names.variables[key]
        # Only the frames of the command's own thread can be followed, so this passes none of the function.
        self._entered[names] = self._add_variables(names, _getframe())

    def _end_threads(self, threads: ThreadWatch) -> None:
        threads.end()
        self._threads = None
        del vars(self)["_inspect"]

    def _add_class(self, cls: type) -> _Verdicts:
        if len(self._by_class) >= MAX_CLASSES:
            self._by_class.clear()
        return self._by_class.setdefault(cls, _Verdicts(cls))

    def on_start(self, code: CodeType) -> None:
        if self._skipped is not None:
            return
        if self._frames.on_call:
            for handler in self._frames.on_call:
                self._inspect(handler, event_frame())
        if self._passed.get(code.co_linetable) is not code:
            verdicts = self._verdicts
            if (key := id(code)) in verdicts.quiet_code or key in self._finished:
                self._passed[code.co_linetable] = code
            else:
                self._inspect(verdicts.handlers.get(key) or self._learn_function, event_frame())

    def on_line(self) -> None:
        self._frames.reach_line(event_frame())

    def _skips_caller(self, frame: FrameType) -> bool:
        """Skip the function of rayrdma for which a frame works, if any. There may have been no event for its start."""
        caller = frame.f_back
        while caller is not None:
            module = caller.f_globals.get("__name__", "")
            if module == run_with_hook.__module__:
                break
            if _CALLERS.excludes(module):
                self._skip(caller)
                return True
            caller = caller.f_back
        return False

    def on_return(self, result: Any) -> None:
        if self._skipped is None and not self._frames.on_return:
            return
        if (frame := event_frame()) is self._skipped:
            self._skipped = None
            if self._importing:
                self._inspect(self._after_import)
        if frame in self._frames.on_return:
            self._inspect(self._frames.leave, frame, result)

    def on_builtin(self, function: Any) -> None:
        if self._skipped is None and (kind := type(function.__self__)) not in _QUIET_TYPES:
            verdicts = self._verdicts
            if function not in verdicts.quiet_functions and (kind, function.__name__) not in verdicts.quiet_methods:
                self._inspect(self._judge_builtin, event_frame(), function)

    def _inspect(self, handler: Callable[..., object], *args: Any) -> None:
        """Call a handler. One that overflows the stack is called again, so it must mark its work as done last."""
        try:
            handler(*args)
        except RecursionError:
            with_headroom(self._inspect_again, handler, args)
        except Exception as error:  # as from a lazy proxy in a global; the method must not get this error
            self._on_uninspectable(error)

    def _inspect_again(self, handler: Callable[..., object], args: tuple[Any, ...]) -> None:
        try:
            handler(*args)
        except RecursionError:  # the variables of the function that starts may be unrecorded
            self._change = self._change or _TOO_DEEP
        except Exception as error:
            self._on_uninspectable(error)

    def _on_uninspectable(self, error: Exception) -> None:
        if find_interruption(error):  # a signal handler has run inside the hook
            raise error
        self._flag(f"uses a value that cannot be inspected ({type(error).__name__})")

    def _learn_function(self, frame: FrameType) -> None:
        # The analysis is cached, and parts of it ignore errors, so an overflow would leave a wrong verdict.
        if (handler := with_headroom(self._analyze_function, frame)) is not None:
            handler(frame)

    def _analyze_function(self, frame: FrameType) -> Callable[[FrameType], object] | None:
        verdicts, code = self._verdicts, frame.f_code
        if len(verdicts.code) >= MAX_FUNCTIONS:
            self._by_class.pop(verdicts.cls, None)
        verdicts.code.append(code)
        handler = self._handler_for(code, frame.f_globals)
        if self._counts_finalizers and self._is_users(frame):
            verdicts.leftovers.add_classes(frame)
            verdicts.leftovers.garbage.add_generator(frame)
            if code.co_name == "__init__" and has_own_finalizer(type(frame.f_locals.get("self"))):
                handler = partial(self._on_finalizable, handler)
        if code in verdicts.caches:
            handler = partial(self._on_cache_miss, handler)
        if handler is None:
            verdicts.quiet_code.add(id(code))
        else:
            verdicts.handlers[id(code)] = handler
        return handler

    def _handler_for(self, code: CodeType, namespace: dict[str, Any]) -> Callable[[FrameType], object] | None:
        module, known = namespace.get("__name__", ""), self._verdicts.known
        if (replaced := STAND_INS.get(f"{module}.{code.co_qualname}")) is not None:
            return lambda frame: self._on_unknown(f"calls {replaced}", frame.f_back or frame)
        if code.co_name in CREATE_TASK_DEFINITIONS and package_of(str(module)) == "ray":
            return self._on_task_definition
        if _CALLERS.excludes(module):
            return self._skip
        if f"{module}.{code.co_qualname}" in _SETTERS:
            return lambda _: self._record().add_settings()
        if (kind := INPUTS.get(f"{module}.{code.co_qualname}")) is not None:
            return lambda _: self._count_input(kind)
        if package := _options_set_by(f"{module}.{code.co_qualname}"):
            return lambda _: self._record().add_options(package)
        if code is cached_property.__get__.__code__:
            return lambda frame: self._await_attributes(frame.f_locals["self"].attrname, 0, frame)
        if code is finalize.__init__.__code__:
            return self._on_finalize
        if module == "queue":
            return self._on_queue
        if not known.has_function(module, code.co_qualname):
            return partial(self._on_unknown, f"calls {module}.{code.co_qualname}")
        if known.origin(module) is Origin.KNOWN:
            is_changing = code.co_varnames[:1] == ("self",) and _CHANGING_METHOD.fullmatch(code.co_name)
            is_exempt = package_of(str(module)) in ("rayrdma", *_BUILDER_PACKAGES)
            return self._on_changing_method if is_changing and not is_exempt else None
        names = Names(code, namespace, self._verdicts.cls, known)
        if any((names.variables, names.kept, names.unseen, names.missing_modules, names.may_view_tensor)):
            return partial(self._enter, names)
        return (
            partial(self._enter if names.attribute_setups else self._enter_storing, names) if names.may_store else None
        )

    def _on_changing_method(self, frame: FrameType) -> None:
        if self._changes is None or (caller := frame.f_back) is None:
            return
        while caller.f_back and caller.f_code.co_name in ("wrapper", "wrapped") and not self._is_users(caller):
            caller = caller.f_back  # a library's decorator, as on the methods of scikit-learn
        if self._is_users(caller):
            self._changes.expect_change_of(frame.f_locals.get("self"))

    def _on_finalizable(self, handler: Callable[[FrameType], object] | None, frame: FrameType) -> None:
        self._verdicts.leftovers.add_instance(frame.f_locals.get("self"))
        if handler is not None:
            handler(frame)

    def _on_finalize(self, frame: FrameType) -> None:
        if self._counts_finalizers and self._is_users(frame.f_back or frame):
            self._verdicts.leftovers.garbage.add([finalize], frame)

    def _is_users(self, frame: FrameType) -> bool:
        return self._verdicts.known.origin(frame.f_globals.get("__name__")) is Origin.USER

    def _skip(self, frame: FrameType) -> None:
        report_returns(frame.f_code)
        self._skipped = frame

    def _on_task_definition(self, frame: FrameType) -> None:
        self._skip(frame)
        self._frames.add_return_handler(frame, self._verdicts.leftovers.add_task_definition)

    def _judge_builtin(self, frame: FrameType, function: Any) -> None:
        verdicts, owner = self._verdicts, function.__self__
        caller = frame.f_globals.get("__name__", "")
        if str(caller).startswith("rayrdma."):
            return
        name = builtin_name(function)
        if name in HOOK_REPLACERS and self._is_for_method(frame):
            self._change = self._change or _REPLACED
        if name in _SETTERS:
            self._record().add_settings()
        elif package := _options_set_by(name):
            self._record().add_options(package)
        elif name in ("_contextvars.ContextVar.set", "_contextvars.ContextVar.reset"):
            if verdicts.known.origin(caller) is Origin.USER and not is_cache(owner.name):
                self._record().add_context_variable(owner, is_reset=name.endswith("reset"))
        elif issubclass(type(owner), IOBase) and name.startswith("_io."):
            if is_outside_file(owner):
                self._on_unknown(f"calls {function.__name__} on an open file", frame)
        elif not verdicts.known.has_compiled(name):
            if not verdicts.known.allows(name, caller):
                self._on_unknown(f"calls {name.lstrip('_').removeprefix('builtins.')}", frame)
        elif function.__module__ or owner is None or issubclass(type(owner), type | ModuleType):
            verdicts.quiet_functions.add(function)
        else:
            verdicts.quiet_methods.add((type(owner), function.__name__))

    def _on_queue(self, frame: FrameType) -> None:
        """Flag the use of a queue, unless the command has created it, as for a search."""
        queue, own = frame.f_locals.get("self"), self._record().own_queues
        if frame.f_code.co_name == "__init__" and self._is_for_method(frame):
            own.append(ref(queue))
        elif not any(each() is queue for each in reversed(own)):
            self._on_unknown(f"calls queue.{frame.f_code.co_qualname}", frame)

    def _is_for_method(self, frame: FrameType) -> bool:
        """Return whether a frame works for the method, and not for a metric or a progress bar that wraps it."""
        for each in _CALLERS.method_frames(frame):
            if package_of(module := str(each.f_globals.get("__name__"))) in OUTPUT_PACKAGES:
                return False
            if self._verdicts.known.origin(module) is Origin.USER:
                break
        return _CALLERS.is_method_calling(frame)

    def _on_unknown(self, what: str, frame: FrameType) -> None:
        if self._execution.effect or not self._is_for_method(frame):
            return
        # The outermost library is the one that the user has called, and would have to move or vouch for.
        callers = [str(each.f_globals.get("__name__")) for each in _CALLERS.method_frames(frame)]
        libraries = [package_of(each) for each in callers if self._verdicts.known.origin(each) is not Origin.USER]
        self._flag(f"{what} through {libraries[-1]}" if libraries and libraries[-1] not in what else what)

    def _flag(self, what: str) -> None:
        if not (self._execution.effect or self._execution.is_replay):
            self._execution.effect = what

    def _record(self) -> Changes:
        self._changes = self._changes or Changes(self._flag, self._may_store)
        return self._changes

    def _enter_storing(self, names: Names, frame: FrameType) -> None:
        """Like `_enter`, for a function that names no variable. Most commands then need no record at all."""
        if self._changes is None and names.code not in self._verdicts.caches:
            self._may_store = True
            self._finished.add(id(names.code))
        else:
            self._enter(names, frame)

    def _enter(self, names: Names, frame: FrameType) -> None:
        """Record the variables of a function that starts, unless it has already run in this command."""
        if self._skips_caller(frame):
            return
        if (unseen := self._entered.get(names)) is None:
            unseen = self._entered[names] = self._add_variables(names, frame)
        if names.may_change_kept:  # in a transaction, the function may have run for another member before
            self._log_own_copy()
        for name, lines in unseen.items():
            self._on_unseen(f"uses {name}", lines, frame)
        if not unseen and names.code not in self._verdicts.caches:
            self._finished.add(id(names.code))

    def _add_variables(self, names: Names, frame: FrameType) -> dict[str, frozenset[int]]:
        """Record a function's variables. Return `Names.unseen`, with what is unknown in their values."""
        changes, unseen, is_running = self._record(), names.unseen, frame.f_code is names.code
        if names.may_store:
            changes.expect_store()
        for key, variable in names.variables.items():
            value = variable.place.read()
            if variable.place.origin is Origin.USER and not variable.is_compared:
                self._on_cache(key, variable.place, frame)
            if variable.is_compared:
                changes.add_variable(key, variable.place, value)
            if value is None or value is MISSING:
                if is_running and variable.is_compared and variable.place.name in names.setups:
                    self._await_setup([variable.place], names.setups[variable.place.name], frame)
            elif type(value) not in ATOMS:
                contents = self._add_contents(key, variable, value)
                if contents.has_cache and variable.place.origin is Origin.USER:
                    self._on_cache(key, variable.place, frame)
                if name := contents.unseen:
                    lines = unseen.get(name, variable.lines)
                    unseen = unseen | {name: lines and variable.lines and lines | variable.lines}  # empty means all
        for variable in names.kept:
            kept = self._add_contents((id(variable.place.owner), variable.place.name), variable, variable.place.read())
            is_reached = min(variable.to_store, variable.to_release) < kept.depth
            names.may_change_kept |= is_reached and not kept.users.is_empty
        changes.may_view_tensor |= names.may_view_tensor
        if changes.may_view_tensor:
            changes.add_viewed_tensors()
        for name in names.attribute_setups if is_running else ():
            self._await_attributes(name, names.setups[name], frame)
        if changes.released and self._on_argument not in self._frames.on_call:
            self._frames.on_call.append(self._on_argument)
        if names.missing_modules and is_running:
            self._importing.append((names, frame))
            self._after_import()
        return unseen

    def _on_cache(self, key: tuple[int, str], place: Place, frame: FrameType) -> None:
        """Handle a variable of the user that is a cache or holds one, before a function can change it."""
        name = frame.f_globals.get("__name__"), place.label  # unlike the key, this stays the same in an upgrade
        self._execution.caches[name] = partial(record_cache, place, self._verdicts.known)

    def _log_own_copy(self) -> None:
        """Give all replicas this instance. If only theirs shared a part with a global, a replay would change that."""
        if (context := current_context(None)) is not None and context.is_own_copy and not self._execution.is_replay:
            context.is_own_copy, self._execution.needs_state = False, True

    def _add_contents(self, key: tuple[int, str], variable: Variable, value: Any) -> Contents:
        verdicts = self._verdicts
        contents = verdicts.contents.get(key)
        is_new = contents is None or not contents.is_for(value)
        if contents is None or is_new:
            contents = Contents(value, variable.place.origin, verdicts.known, variable.is_compared)
            verdicts.contents[key] = contents
        if contents.has_iterator and not variable.is_certain:
            return contents  # each call that names it is refused, so none can have left it in the instance
        if type(value) is CACHED and (variable.is_compared or variable.place.origin is Origin.USER):
            self._follow_cache(contents)
        if variable.is_compared:
            self._record().add_contents(contents, variable, is_new)
        elif not (is_new or contents.has_same_items()):
            contents.record()
        if variable.to_store < inf and variable.is_certain and not is_cache(variable.place.name):
            self._record().add_stored_objects(contents, variable)
        if type(value) is CACHED and value in _WITH_INPUTS:
            self._count_input("entropy")  # another cached function may keep the result
            contents.unseen = f"{variable.place.name}(), which has cached a random value or the time"
        return contents

    def _count_input(self, kind: str) -> None:
        self._inputs[kind] += 1

    def _on_argument(self, frame: FrameType) -> None:
        """Compare a large value once a function is about to change a part of it, even that of a known library."""
        for name in changed_parameters(frame.f_code):
            self._record().expect_store_into(frame.f_locals.get(name))

    def _await_attributes(self, name: str, end: int, frame: FrameType) -> None:
        if self._changes and (places := self._changes.unset_attributes(name)):
            self._await_setup(places, end, frame)

    def _await_setup(self, places: list[Place], end: int, frame: FrameType) -> None:
        """Watch the objects that a function may put in variables, from the end of the branch that sets them up."""
        waiting, at_return = dict(enumerate(places)), self._frames.add_return_handler

        def add(*_: Any) -> None:
            for index, place in [*waiting.items()]:
                if type(value := place.read()) not in ATOMS and value is not MISSING:
                    contents = Contents(value, place.origin, self._verdicts.known)
                    self._record().add_contents(contents, Variable(place, True, to_store=0), is_new=True)
                    del waiting[index]

        def on_line(frame: FrameType) -> bool:
            if is_past := frame.f_lasti >= end:
                self._inspect(add)
            return is_past

        def after_init(instance: Any) -> None:
            if type(init := type(instance).__init__) is FunctionType:
                self._frames.on_call.append(lambda each: each.f_code is init.__code__ and at_return(each, add))
            else:
                add()

        # ``__init__`` follows ``__new__``, and belongs to the setup of a singleton.
        is_new = frame.f_code.co_name == "__new__"
        at_return(frame, after_init if is_new else add)
        if end and not is_new:
            self._frames.add_line_handler(frame, on_line)

    def _follow_cache(self, contents: Contents) -> None:
        """Record the results that a cached function has, and see to those that it will return."""
        verdicts, code = self._verdicts, contents.value.__wrapped__.__code__
        contents.add_results()
        if verdicts.caches.get(code) is not contents:
            verdicts.caches[code] = contents
            verdicts.quiet_code.discard(id(code))
            verdicts.handlers.pop(id(code), None)
            self._finished.discard(id(code))
            self._passed.clear()

    def _on_cache_miss(self, handler: Callable[[FrameType], object] | None, frame: FrameType) -> None:
        contents, inputs = self._verdicts.caches[frame.f_code], self._inputs
        draws, readings = inputs["entropy"], inputs["clock"]

        def on_return(result: Any) -> None:
            contents.add_results([result])
            # A function that loads a model may read the clock only to log how long that takes.
            if inputs["entropy"] != draws or (
                inputs["clock"] != readings and result is not None and is_plain_value(result)
            ):
                _WITH_INPUTS.add(contents.value)
                self._flag(f"caches a random value or the time in {frame.f_code.co_qualname}")

        self._frames.add_return_handler(frame, on_return)
        if handler is not None:
            handler(frame)

    def _on_unseen(self, what: str, lines: frozenset[int], frame: FrameType) -> None:
        """Flag the command when a function reaches a line that names something unknown."""

        def on_line(frame: FrameType) -> bool:
            if is_reached := frame.f_lineno in lines:
                self._inspect(self._on_unknown, what, frame)
            return is_reached

        if self._execution.effect:
            return
        # A function that continues may still hold the value from an earlier line.
        may_hold = not lines or (frame.f_lineno > frame.f_code.co_firstlineno and _may_have_run(lines, frame))
        if may_hold or not self._frames.add_line_handler(frame, on_line):
            self._on_unknown(what, frame)

    def _after_import(self) -> None:
        """Look at a function again if a module that it imports has been loaded, whose variables it may name."""
        for entry in [*self._importing]:
            if entry in self._importing and any(map(modules.__contains__, entry[0].missing_modules)):
                with_headroom(self._learn_again, entry)

    def _learn_again(self, entry: tuple[Names, FrameType]) -> None:
        self._importing.remove(entry)
        self._learn_function(entry[1])

    def excuse(self, function: Callable[[], T]) -> T:
        """Call a blocking step, which may change the variables that the method names."""
        entered, skipped, frame = self._entered, self._skipped, _getframe()
        with nullcontext() if self._threads is None else self._threads.lock:
            self._change = self._undo()
        try:
            self._skipped = frame
            return self._verdicts.leftovers.garbage.excuse(function)
        finally:
            self._skipped = skipped
            for names in [*entered]:
                self._inspect(self._add_variables, names, frame)
            self._entered = entered

    def has_changed(self) -> bool:
        """Undo the command's changes so far, and return whether `undo_changes` will report one."""
        self._change = self.undo_changes()
        return bool(self._change)

    def is_known(self, module: str) -> bool:
        """Return whether a module belongs to a library that is known to repeat, for the running actor."""
        return self._verdicts.known.origin(module) is Origin.KNOWN

    def undo_changes(self) -> str:
        """End a command. Undo what it has changed outside the instance, and return the first change with its remedy."""
        if self._threads is not None:
            self._end_threads(self._threads)
        if self.has_overflowed:
            self.has_overflowed = False
            if not (change := self.undo_changes()):  # the refusal of a flagged call would warn of its I/O
                self._flag("reaches the recursion limit, which a replay would reach at another depth")
            return change
        while self._leftovers:
            leftovers = self._leftovers.popitem()[0]
            suspects = leftovers.garbage.kinds and leftovers.garbage.end()
            # Even a pure finalizer may change the state, and a replay would run it later.
            if suspects and not self._execution.is_replay and leftovers.garbage.collect(suspects):
                self._flag(LEAVES_FINALIZER)
            change = leftovers.end()
            self._change = self._change or change
        if self._has_paused_collections:
            self._resume_collections()
        self._may_store = False
        if self._changes is None and not self._change:
            return ""
        self._frames.clear()
        return self._undo()

    def _undo(self) -> str:
        changes, earlier = self._changes, self._change
        self._changes, self._entered, self._importing, self._change = None, {}, [], ""
        change = changes.undo() if changes else ""
        return earlier or change


def _call_with_lock(lock: Any, function: Callable[..., object], *args: Any) -> None:
    with lock:
        function(*args)


def _options_set_by(function: str) -> str:
    """Return the package whose options a function sets, given its full name; empty if it sets none."""
    package = package_of(function).lstrip("_")
    return package if (package, function.rpartition(".")[2].lstrip("_")) in OPTION_SETTERS else ""


def _may_have_run(lines: frozenset[int], frame: FrameType) -> bool:
    """Return whether a function may already have run one of some lines."""
    code = frame.f_code
    has_loop = bool(code.co_flags & _SUSPENDS) and not _LOOP_JUMPS.isdisjoint(code.co_code[::2])
    return has_loop or min(lines) <= frame.f_lineno
