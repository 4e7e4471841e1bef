"""The profile hook under which a leader runs each write (rules E7 and E8 in `executor`).

The hook sees every call of a Python function, and of a compiled function or method. If one is not in `known`, it sets
`Execution.effect`. It gets no event for Cython functions, ctypes, compiled classes and operators, so it also looks at
the variables that each function of the user names. Those variables are compared again when the call ends.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from io import IOBase
from operator import call
from os import environ
from sys import _getframe, getprofile, modules, setprofile
from types import CodeType, FrameType, ModuleType
from typing import Any, TypeVar

from rayrdma.actors.replicated.code.packages import package_of
from rayrdma.actors.replicated.determinism.callers import PER_PROCESS_WORK, CallerRule
from rayrdma.actors.replicated.watch.known import OUTPUT_PACKAGES, Known, Origin, builtin_name, is_outside_file
from rayrdma.actors.replicated.watch.named_values import CachedResult, Names, Variable
from rayrdma.actors.replicated.watch.outside_state import ATOMS, MAX_COMPARED_ITEMS, Contents, Place
from rayrdma.replication.serde.process_settings import Setting, changed_settings, read_settings
from rayrdma.replication.state_machine.execution import Execution
from rayrdma.replication.state_machine.interruption import find_interruption

T = TypeVar("T")
MAX_CLASSES, MAX_FUNCTIONS = 256, 20_000
"""The limits of the caches. A class that is pickled by value gets new functions whenever it is loaded."""
_CALLERS = CallerRule(PER_PROCESS_WORK)
_QUIET_TYPES = frozenset({str, bytes, list, dict, tuple, int, float, frozenset})
"""All methods of these are known."""
_CALL: Callable[[Any], object] = call
_GET_AND_REMOVE = getprofile, partial(setprofile, None)
"""These are called through ``map``, because the hook gets no events for that."""
_SETTERS = frozenset(
    {"posix.putenv", "posix.unsetenv", "_locale.setlocale", "torch.set_default_dtype"}
    | {f"numpy.{core}._ufunc_config.seterr" for core in ("core", "_core")}
)
"""The functions that may change a setting of the process."""
_VARIABLE_REMEDY = "keep the value in self, load it with functools.cache, or put 'cache' in the name of a cache"


class _Verdicts:
    """What the hook has learnt from the calls of one class of actors.

    Attributes:
        quiet_code: the ids of the functions that need no attention.
        handlers: by id, what to do when any other function starts.
        quiet_functions, quiet_methods: the compiled ones that are known. A method is a class and a name.
        contents: the latest record of each variable's value.
    """

    def __init__(self, cls: type) -> None:
        self.cls, self.known = cls, Known(cls)
        self.quiet_code: set[int] = set()
        self.handlers: dict[int, Callable[[FrameType], object]] = {}
        self.code: list[CodeType] = []  # keeps the ids from being reused
        self.quiet_methods: set[tuple[type, str]] = set()
        self.quiet_functions: set[Any] = set()
        self.contents: dict[tuple[int, str, bool], Contents] = {}


class ProfileHook:
    """The hook of one leader. It runs on the thread that executes commands."""

    _verdicts: _Verdicts

    def __init__(self, execution: Execution) -> None:
        self._execution = execution
        self._by_class: dict[type, _Verdicts] = {}
        self._hook = self._on_event
        self._skipped: FrameType | None = None  # the hook ignores all events until this frame returns
        self._importing: list[tuple[Names, FrameType]] = []  # the functions of the command that may load a module
        self._entered: set[Names] = set()  # those whose variables the command has recorded
        self._variables: dict[tuple[int, str], tuple[Place, Any]] = {}  # with their values before the command
        self._contents: dict[Contents, str] = {}  # with their variables' labels
        self._settings: tuple[dict[str, Setting], dict[str, str]] | None = None
        self._change = ""  # one that was found before a step
        self._verdicts = _Verdicts(object)

    def run(self, cls: type, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Call a function of an actor under the hook. In a pool, it may call another actor."""
        outer, outer_hook = (self._verdicts, self._skipped), getprofile()
        self._verdicts, self._skipped = self._by_class.get(cls) or self._add_class(cls), None
        setprofile(self._hook)
        try:
            return function(*args, **kwargs)
        finally:
            own_hook, _ = map(_CALL, _GET_AND_REMOVE)
            if own_hook is not self._hook:
                self._flag("replaces the profile hook, so that nothing shows what else it does")
            self._verdicts, self._skipped = outer
            if outer_hook is not None:  # cProfile's hook is an object that cannot be called
                setprofile(outer_hook) if callable(outer_hook) else outer_hook.enable()

    def _add_class(self, cls: type) -> _Verdicts:
        if len(self._by_class) >= MAX_CLASSES:
            self._by_class.clear()
        return self._by_class.setdefault(cls, _Verdicts(cls))

    def _on_event(self, frame: FrameType, event: str, called: Any) -> None:
        if event == "return":
            if frame is self._skipped:
                self._skipped = None
                if self._importing:
                    self._inspect(self._after_import)
        elif self._skipped is not None:
            return
        elif event == "call":
            if (key := id(frame.f_code)) not in self._verdicts.quiet_code:
                self._inspect(self._verdicts.handlers.get(key) or self._learn_function, frame)
        elif event == "c_call" and type(called.__self__) not in _QUIET_TYPES:  # noqa: SIM102
            if called not in self._verdicts.quiet_functions:
                self._inspect(self._on_builtin, frame, called)

    def _inspect(self, handler: Callable[..., object], *args: Any) -> None:
        try:
            handler(*args)
        except Exception as error:  # as from a lazy proxy in a global; the method must not get this error
            if find_interruption(error):  # a signal handler has run inside the hook
                raise
            self._flag(f"uses a value that cannot be inspected ({type(error).__name__})")

    def _learn_function(self, frame: FrameType) -> None:
        verdicts, code = self._verdicts, frame.f_code
        if len(verdicts.code) >= MAX_FUNCTIONS:
            self._by_class.pop(verdicts.cls, None)
        verdicts.code.append(code)
        if (handler := self._handler_for(code, frame.f_globals)) is None:
            verdicts.quiet_code.add(id(code))
        else:
            verdicts.handlers[id(code)] = handler
            handler(frame)

    def _handler_for(self, code: CodeType, namespace: dict[str, Any]) -> Callable[[FrameType], object] | None:
        module, known = namespace.get("__name__", ""), self._verdicts.known
        if _CALLERS.excludes(module):
            return partial(setattr, self, "_skipped")
        if f"{module}.{code.co_qualname}" in _SETTERS:
            return self._record_settings
        if not known.has_function(module, code.co_qualname):
            return partial(self._on_unknown, f"calls {module}.{code.co_qualname}")
        if known.origin(module) is Origin.KNOWN:
            return None
        names = Names(code, namespace, self._verdicts.cls, known)
        return partial(self._enter, names) if names.variables or names.missing_modules else None

    def _on_builtin(self, frame: FrameType, function: Any) -> None:
        verdicts, owner = self._verdicts, function.__self__
        caller = frame.f_globals.get("__name__", "")
        if (type(owner), function.__name__) in verdicts.quiet_methods or str(caller).startswith("rayrdma."):
            return
        name = builtin_name(function)
        if name in _SETTERS:
            self._record_settings(frame)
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

    def _enter(self, names: Names, frame: FrameType) -> None:
        """Record the variables of a function that starts, unless it has already run in this command."""
        if names in self._entered:
            return
        self._entered.add(names)
        if names.missing_modules and frame.f_code is names.code:
            self._importing.append((names, frame))
        for key, variable in names.variables.items():
            place, value = variable.place, variable.place.read()
            if variable.is_compared and type(place.owner) is not CachedResult:
                self._variables.setdefault(key, (place, value))
            if type(value) not in ATOMS:
                contents = self._contents_of(variable, value)
                if variable.is_compared:
                    self._contents[contents] = place.label
                if contents.unseen:
                    self._on_unknown(f"uses {contents.unseen}", frame)
        if names.missing_modules:
            self._after_import()

    def _after_import(self) -> None:
        """Look at a function again if a module that it imports has been loaded, whose variables it may name."""
        for entry in [*self._importing]:
            if entry in self._importing and any(map(modules.__contains__, entry[0].missing_modules)):
                self._importing.remove(entry)
                self._learn_function(entry[1])

    def _contents_of(self, variable: Variable, value: Any) -> Contents:
        place, verdicts = variable.place, self._verdicts
        key = id(place.owner), place.name, variable.is_stored_into
        contents = verdicts.contents.get(key)
        # A read or another thread may have changed the value since the last command.
        is_current = contents is not None and contents.value is value
        if contents is None or not (is_current and (contents in self._contents or contents.is_unchanged())):
            max_items = math.inf if variable.is_stored_into else MAX_COMPARED_ITEMS
            contents = Contents(value, place.origin, max_items if variable.is_compared else 0, verdicts.known)
            verdicts.contents[key] = contents
        return contents

    def _record_settings(self, frame: FrameType) -> None:
        self._settings = self._settings or (read_settings(), dict(environ))

    def excuse(self, function: Callable[[], T]) -> T:
        """Call a blocking step, which may change the variables that the method names."""
        entered, frame = self._entered, _getframe()
        self._change = self.undo_changes()
        try:
            return function()
        finally:
            for names in entered:
                self._inspect(self._enter, names, frame)

    def undo_changes(self) -> str:
        """End a command. Undo what it has changed outside the instance, and return the first change with its remedy."""
        if not (self._entered or self._settings or self._change):
            return ""
        changes = [*filter(None, [self._change]), *self._undo_settings()]
        changes += (f"{label}, which is not replicated; {_VARIABLE_REMEDY}" for label in self._undo_variables())
        self._entered, self._variables, self._contents = set(), {}, {}
        self._importing, self._settings, self._change = [], None, ""
        return changes[0] if changes else ""

    def _undo_variables(self) -> list[str]:
        changed = []
        for place, before in self._variables.values():
            if place.has_changed(before):
                if place.origin is Origin.USER:
                    place.write(before)
                    changed.append(place.label)
                else:  # it may be a cache or a counter, so only the result of this call has to be kept
                    self._flag(f"changes {place.label}")
        for contents, label in self._contents.items():
            if not contents.is_unchanged():
                changed += [label] * contents.users.has_changed(undoes=True)
                if contents.libraries.has_changed(undoes=False):
                    self._flag(f"changes a library's object in {label}")
        return changed

    def _undo_settings(self) -> list[str]:
        if self._settings is None:
            return []
        settings, environment = self._settings
        changes = []
        for name, setting in changed_settings(settings).items():
            setting.restore()
            changes.append(f"{name}, which is not replicated; {setting.remedy}")
        for name in sorted({*environment, *environ}):
            if (before := environment.get(name)) != environ.get(name):
                environ.pop(name) if before is None else environ.update({name: before})
                changes.append("os.environ, which is not replicated; set the variable in the actor's runtime_env")
        return changes
