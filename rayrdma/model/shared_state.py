"""Refuses a protocol whose processes share a Python variable, such as a dict in the class body, or a file.

The processes of one interpreter would communicate through it, and those on different nodes would not. The guard
records every variable that the protocol's own code can name, and all objects in them, and compares them at the end.

A process may undo its change, so a `ChangeAlarm` also looks after every event. It covers only what can change there:
mutable objects, and the variables that some code assigns. Most protocols have neither, and pay nothing.
"""

from __future__ import annotations

import builtins
import dis
import random
import sys
from array import array
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import is_dataclass
from enum import Enum
from functools import cached_property, lru_cache, partial
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from itertools import chain
from types import (
    BuiltinFunctionType,
    FunctionType,
    MethodDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
    WrapperDescriptorType,
)
from typing import Any, NamedTuple

import msgspec

from .assignments import Assignments, code_in
from .change_alarm import ChangeAlarm
from .containers import Containers, holds_same, items_of
from .errors import ProtocolError
from .memos import Memos, cached_calls, slots_of
from .native_state import NativeState, has_native_state, is_stateless
from .shared_files import FileUse, record_uses, shared_file
from .source_location import is_library_file
from .write_traps import PLAIN_CONTAINERS, WRITING_METHODS, WriteTraps

MAX_COPIED_ITEMS = 32
"""A variable with more items gets write traps, because comparing it after every event would be slower."""
_MISSING = object()
_IS_HEAP_TYPE = 1 << 9
_OF_PYTHON = frozenset(("modules", "path", "meta_path", "path_importer_cache", "stdout", "stderr"))
"""The attributes of `sys` that an import or a ``print`` changes."""
_FILE_REMEDY = 'give each process its own file, fill a cache before the run, or open a log with mode "a", without "+"'
_GLOBAL_GENERATOR = random.choice.__self__  # type: ignore[attr-defined]
_ATOMS = frozenset((type(None), bool, int, float, str, bytes))


class SharesState(ProtocolError):
    """A protocol has changed a variable that its processes share, so no run of it shows anything."""

    @classmethod
    def of(cls, protocol: type, name: str) -> SharesState:
        """Return the error for the variable or file that ``name`` describes."""
        remedy = _FILE_REMEDY if name.startswith("the file ") else "keep state on self, or record it with process.note"
        return cls(f"{getattr(protocol, 'name', '')} changes {name}, which its processes would share; {remedy}")


class _Watched(NamedTuple):
    """Something that can change.

    Attributes:
        undo: restores it and returns its name, or None if the change is Python's own.
        arm: makes an alarm cover it, if that is needed.
    """

    is_unchanged: Callable[[], bool]
    undo: Callable[[], str | None]
    arm: Callable[[ChangeAlarm], None]


class SharedState:
    """A record of the variables that the processes of a protocol could share.

    Attributes:
        is_sampling: whether the engine must call `sample` between the steps of any two processes.
        file_uses: the files that processes have opened in the latest run.
    """

    def __init__(self, protocol: type) -> None:
        self._protocol = protocol
        self._packages = {base.__module__.partition(".")[0] for base in protocol.__mro__}
        self._packages -= {"rayrdma", *sys.stdlib_module_names} - {"__main__"}
        self._watched: list[_Watched] = []
        self._sizes: Counter[str] = Counter()  # the number of items in each variable
        self._memos = Memos(self._is_own)
        self._assignments = Assignments()
        self._pending: deque[tuple[str, Any]] = deque((base.__name__, base) for base in protocol.__mro__)
        self._names: dict[int, tuple[dict[str, Any], set[str]]] = {}  # the globals that code names, by module
        self._containers: list[tuple[str, Any]] = []
        self._seen: dict[int, Any] = {}
        self._imports: list[tuple[str, Callable[[], None]]] = []  # the modules that a run may import
        self._module_count = 0
        self._alarm = ChangeAlarm(WriteTraps())
        self._has_new_code = self._has_grown = False
        self.is_guarding = self.is_sampling = False
        self.file_uses: set[FileUse] = set()
        self._record_pending()

    def _record_pending(self) -> None:
        while self._pending:
            name, value = self._pending.popleft()
            if id(value) not in self._seen:
                self._seen[id(value)] = value  # keeps it alive, so that its id is not reused
                self._visit(name, value)
        for namespace, names in self._names.values():
            self._watch_namespace("the global {}", namespace, namespace.__setitem__, namespace.__delitem__, [*names])
        if named := self._containers:
            containers = Containers([name for name, _ in named], [container for _, container in named])
            self._watched.append(
                _Watched(containers.is_unchanged, containers.undo, partial(self._arm_containers, named))
            )
        self._names, self._containers = {}, []

    @property
    def is_current(self) -> bool:
        """Whether all variables are as they were recorded, and no run has added what a cache may have dropped since."""
        return not self._has_grown and all(each.is_unchanged() for each in self._watched)

    def watch_files(self) -> None:
        """Record the files that processes open until the guard ends. Most protocols cannot, and need no audit hook."""
        record_uses(self.file_uses if self._assignments.may_open_files else None)

    @contextmanager
    def guard(self) -> Iterator[None]:
        """Raise SharesState if the block changes a variable. That replaces its own error, which may be a result.

        A guard within another does nothing, so a search pays once for a batch of runs.
        """
        if self.is_guarding or not self._watched:
            yield
            return
        self.is_guarding = True
        try:
            try:
                self._check()  # the protocol's constructors may have run
                self._arm()
                yield
            except ProtocolError as error:
                if name := self._alarm.traps.written_array(error):
                    raise SharesState.of(self._protocol, name) from error
                raise
            finally:
                self.is_guarding = self.is_sampling = False
                self._alarm.traps.remove()
                record_uses(None)
        except Exception:
            self._check()
            raise
        self._check()

    def sample(self) -> None:
        """Raise SharesState if a variable has changed."""
        if self._alarm.is_raised() or self._pending or self._names:
            self._examine()

    def _examine(self) -> None:
        """Compare everything after an alarm, and watch what the event has added: a cached result, or a module."""
        known, seen, self._has_new_code = len(self._watched), len(self._seen), False
        if is_raised := self._alarm.is_raised():
            self._check()
        self._record_pending()
        self._has_grown |= len(self._seen) > seen
        if is_raised or self._has_new_code:
            self._arm()
        else:
            for each in self._watched[known:]:
                each.arm(self._alarm)

    def _arm(self) -> None:
        self.watch_files()
        self._alarm = ChangeAlarm(self._alarm.traps)
        for each in self._watched:
            each.arm(self._alarm)
        if self._imports:
            self._alarm.tests.append(self._add_new_modules)
        self.is_sampling = self._alarm.is_needed

    def _is_large(self, name: str) -> bool:
        return self._sizes[name] > MAX_COPIED_ITEMS

    def _arm_containers(self, named: list[tuple[str, Any]], alarm: ChangeAlarm) -> None:
        others: list[tuple[str, Any]] = []
        for name, container in named:
            if container.__class__ in PLAIN_CONTAINERS and type(container).__name__ in self._assignments.bypassed:
                alarm.add_copy(container)  # of any size, because `==` is fast enough even for a large one
            elif not (self._is_large(name) and alarm.traps.add_container(container)):
                others.append((name, container))
        if others:  # like a trap, this notices an equal item and another order
            alarm.tests.append(Containers([name for name, _ in others], [each for _, each in others]).is_unchanged)

    def _check(self) -> None:
        # Undo the changes. Otherwise the next run could write the same values again, and seem to change nothing.
        names = [name for each in self._watched if not each.is_unchanged() and (name := each.undo())]
        if name := names[0] if names else shared_file(self.file_uses):
            raise SharesState.of(self._protocol, name)

    def _is_own(self, module: str) -> bool:
        if module.partition(".")[0] in self._packages:
            return True
        file = getattr(sys.modules.get(module), "__file__", None)
        # An actor has no module for code that was sent to it by value.
        return not is_library_file(file) if file else module not in sys.modules and not module.startswith("rayrdma.")

    def _add_library(self, module: str) -> None:
        if module in sys.modules and not self._is_own(module):
            self._assignments.add_library(module)

    def _visit(self, name: str, value: Any) -> None:
        if isinstance(value, FunctionType | BuiltinFunctionType | type):
            self._add_library(str(value.__module__))
        if isinstance(value, FunctionType):
            self._visit_function(value)
        elif isinstance(value, classmethod | staticmethod | MethodType | BuiltinFunctionType):
            self._visit_method(name, value)
        elif isinstance(value, MethodDescriptorType | WrapperDescriptorType):  # such as ``append = list.append``
            self._assignments.bypassed.add(value.__objclass__.__name__)
        elif isinstance(value, property | cached_property | partial):
            self._add(name, *(getattr(value, part, None) for part in ("fget", "fset", "func", "args", "keywords")))
        elif isinstance(value, type):
            if value in PLAIN_CONTAINERS:  # as in ``HANDLERS[type(table)]``
                self._assignments.bypassed.add(value.__name__)
            elif self._is_own(value.__module__) and issubclass(value, Enum):
                self._add(name, *value.__members__.values())
            elif self._is_own(value.__module__):
                self._add(name, *(base for base in value.__bases__ if base not in PLAIN_CONTAINERS))
                self._visit_attributes(value, f"the class attribute {value.__name__}.{{}}")
            elif value.__flags__ & _IS_HEAP_TYPE:  # any other class is immutable
                self._visit_library(value, f"the class attribute {value.__name__}.{{}}")
                self._add_planted(value, vars(value) if value in self._protocol.__mro__ else ())
        elif isinstance(value, ModuleType):
            if not self._is_own(value.__name__):  # `_visit_function` knows which of its variables are used
                self._assignments.add_library(value.__name__)
                self._visit_library(value, f"the attribute {value.__name__}.{{}}")
        elif hasattr(type(value), "cache_info"):
            self._visit_cache(value)
        elif isinstance(value, dict | list | set | deque):
            self._visit_container(name, value)
        elif isinstance(value, tuple | frozenset):
            self._add(name, *value)
        elif isinstance(value, msgspec.Struct):
            self._add(name, *msgspec.structs.astuple(value))
        elif isinstance(value, bytearray | array) or hasattr(type(value), "__array_interface__"):
            self._visit_array(name, value)
        elif not type(value).__module__.startswith("rayrdma."):
            self._visit_instance(name, value)

    def _visit_library(self, owner: Any, label: str) -> None:
        """Watch the attributes that the protocol's code may set on a library's module or class."""
        code, namespace = self._assignments, vars(owner)

        def is_librarys_change(name: str, earlier: Any) -> bool:
            is_new = earlier is _MISSING and not name.startswith("_") and "__getattr__" not in namespace
            return not (name in code.attributes or (code.is_unbounded and is_new))

        def may_change(names: Iterable[str]) -> bool:
            return code.is_unbounded or not code.attributes.isdisjoint(names)

        assign, delete = partial(setattr, owner), partial(delattr, owner)
        self._watch_namespace(label, namespace, assign, delete, None, is_librarys_change, may_change)

    def _add_planted(self, owner: Any, names: Iterable[str]) -> None:
        """Add a library's mutable classes, and the containers and own objects that the user may have put there."""
        for name in sorted(vars(owner).keys() & names):
            value = vars(owner)[name]
            may_be_planted = type(value) in (*PLAIN_CONTAINERS, SimpleNamespace) or self._is_own(type(value).__module__)
            is_mutable_class = isinstance(value, type) and value.__flags__ & _IS_HEAP_TYPE
            is_public = not name.startswith("_") and not (owner is sys and name in _OF_PYTHON)
            if is_public and (may_be_planted or is_mutable_class):
                self._add(f"the attribute {owner.__name__}.{name}", value)

    def _visit_method(self, name: str, method: Any) -> None:
        owner = getattr(method, "__self__", None)
        if isinstance(method, BuiltinFunctionType) and method.__name__ in WRITING_METHODS:
            self._assignments.bypassed.add(type(owner).__name__)  # it was bound before any trap was set
        # ``from random import choice`` is the same as ``random.choice``, which the test of determinism covers.
        self._add(name, getattr(method, "__func__", None), None if owner is _GLOBAL_GENERATOR else owner)

    def _visit_container(self, name: str, container: Any) -> None:
        hint = " (a defaultdict also grows when it is read)" if isinstance(container, defaultdict) else ""
        self._containers.append((name + hint, container))
        self._sizes[name + hint] += 1 + len(container)
        self._add(name, *items_of(container))

    def _visit_array(self, name: str, value: Any) -> None:
        def is_unchanged() -> bool:
            return memoryview(value).tobytes() == before

        def arm(alarm: ChangeAlarm) -> None:
            may_trap = self._is_large(name) and "ndarray" not in self._assignments.bypassed
            if not (may_trap and alarm.traps.add_array(name, value)):
                alarm.tests.append(is_unchanged)

        with suppress(ValueError, TypeError):  # not every array offers a view
            before = memoryview(value).tobytes()
            if not isinstance(value, Hashable):  # unlike one of NumPy's numbers
                self._sizes[name] += 1 + len(before) // 512  # bytes are compared much faster than objects
                self._watched.append(_Watched(is_unchanged, lambda: name, arm))

    def _visit_instance(self, name: str, instance: Any) -> None:
        kind = type(instance)
        is_own = self._is_own(kind.__module__) or is_dataclass(instance) or isinstance(instance, SimpleNamespace)
        self._add_library(kind.__module__)
        if not is_own and is_stateless(instance):
            return
        self._add(name, kind)
        if has_native_state(instance):
            self._visit_native_state(name, instance)
        if is_own:
            self._visit_own_instance(name, instance)
        else:
            self._visit_library_instance(name, instance)

    def _visit_native_state(self, name: str, instance: Any) -> None:
        state = NativeState(instance)

        def undo() -> str:
            state.restore()
            return name

        self._watched.append(_Watched(state.is_unchanged, undo, lambda alarm: alarm.tests.append(state.is_unchanged)))
        self._add(name, *state.parts)

    def _visit_own_instance(self, name: str, instance: Any) -> None:
        kind: type = type(instance)
        # The assignments are known only for the protocol's own code.
        has_library_methods = not (self._is_own(kind.__module__) or kind is SimpleNamespace)

        def may_assign(attributes: Iterable[str]) -> bool:
            return has_library_methods or self._assignments.may_assign(attributes, kind)

        for slot in slots_of(kind):
            read = partial(getattr, instance, slot.__name__, _MISSING)
            self._visit_place(name, read, partial(slot.__set__, instance), partial(may_assign, [slot.__name__]))
        if (namespace := getattr(instance, "__dict__", None)) is None:
            return
        label = _attribute_label(name)

        def is_memo(attribute: str, earlier: Any) -> bool:
            if isinstance(instance, Enum) and attribute == "_inverted_":  # a flag remembers the result of ``~``
                return True
            memo = getattr(kind, attribute, None)
            if not isinstance(memo, cached_property) or earlier is not _MISSING:
                return False
            if self.is_guarding:
                self._add(label.format(attribute), namespace[attribute])
                return True
            return not self._memos.is_changed(namespace[attribute], partial(memo.func, instance))

        def may_change(attributes: Iterable[str]) -> bool:
            return may_assign(attributes) or _has_memos(kind)

        self._watch_namespace(label, namespace, namespace.__setitem__, namespace.__delitem__, None, is_memo, may_change)
        self._add(name, *(namespace[each] for each in namespace if not _is_special(each)))

    def _visit_library_instance(self, name: str, instance: Any) -> None:
        kind = type(instance)

        def is_memo(attribute: str, earlier: Any) -> bool:
            """Return whether the library may fill an attribute when the object is only read."""
            is_lazy = attribute.startswith("_") or isinstance(getattr(kind, attribute, None), cached_property)
            return "cache" in attribute or (is_lazy and (earlier is None or earlier is _MISSING))

        for slot in slots_of(kind) if hasattr(kind, "__slots__") else ():
            read = partial(getattr, instance, slot.__name__, _MISSING)
            if not is_memo(slot.__name__, read()):
                self._visit_place(name, read, partial(slot.__set__, instance), lambda: True)
        if isinstance(namespace := getattr(instance, "__dict__", None), dict):
            assign, delete = namespace.__setitem__, namespace.__delitem__
            self._watch_namespace(_attribute_label(name), namespace, assign, delete, None, is_memo, lambda names: True)
            self._add(name, *(value for each, value in namespace.items() if not is_memo(each, value)))

    def _is_private(self, value: Any) -> bool:
        kind = type(value)
        return id(value) not in self._seen and self._is_own(kind.__module__) and hash(value) == object.__hash__(value)

    def _visit_cache(self, function: Any) -> None:
        self._add(function.__name__, function.__wrapped__)
        if not self._is_own(function.__module__):
            return
        uses = [function.cache_info()]
        misses = uses[0].misses
        name = f"the cached result of {function.__qualname__}"

        def add_results(newest: int | None) -> None:
            for arguments, named in cached_calls(function, newest):
                if not any(map(self._is_private, arguments)):
                    self._add(name, function(*arguments, **named))

        def add_new_results() -> bool:
            nonlocal misses
            if (now := function.cache_info().misses) != misses:
                add_results(now - misses if now > misses else None)
                misses = now
            return True

        def undo() -> str | None:
            for arguments, named in cached_calls(function):
                compute = partial(function.__wrapped__, *arguments, **named)
                # The run has created such an argument, for example a process's helper on which a method is cached.
                is_of_one_process = any(map(self._is_private, arguments))
                if not is_of_one_process and self._memos.is_changed(function(*arguments, **named), compute):
                    function.cache_clear()
                    return name
            uses[0] = function.cache_info()
            return None

        # Computing the results again may be slow, so that is left to the end.
        def is_unchanged() -> bool:
            return self.is_guarding or function.cache_info() == uses[0]

        add_results(None)
        uses[0] = function.cache_info()
        self._watched.append(_Watched(is_unchanged, undo, lambda alarm: alarm.tests.append(add_new_results)))

    def _add(self, name: str, *values: Any) -> None:
        self._pending.extend((name, value) for value in values if type(value) not in _ATOMS)

    def _visit_function(self, function: FunctionType) -> None:
        code = function.__code__
        self._add(function.__name__, getattr(function, "__wrapped__", None))
        if not self._is_own(function.__globals__.get("__name__", "")):
            return
        self._assignments.add(code)
        self._has_new_code = True
        defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
        self._add(f"a default argument of {function.__qualname__}", *defaults)
        for variable, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            if variable == "__classdict__":  # Python 3.14 evaluates annotations in the class's namespace
                continue
            with suppress(ValueError):  # the variable has no value
                read, assign = partial(getattr, cell, "cell_contents"), partial(setattr, cell, "cell_contents")
                self._visit_place(
                    f"the variable {variable}", read, assign, partial(self._assignments.may_assign, [variable])
                )
        label, attributes = f"an attribute of the function {function.__qualname__}", vars(function)
        self._watch_namespace(_escape(label), attributes, attributes.__setitem__, attributes.__delitem__, None)
        self._add(label, *attributes.values())
        names = {name for each in code_in(code) for name in each.co_names}
        modules = [each for each in map(function.__globals__.get, names) if isinstance(each, ModuleType)]
        for imported in dict.fromkeys(_imported_names(function)):
            if imported not in sys.modules and _sets_attributes(function):
                _import_if_library(imported)  # a library cannot be loaded twice to find out what it held at first
            if isinstance(module := sys.modules.get(imported), ModuleType):
                modules.append(module)
            else:
                self._watch_import(imported, names)
        for module in modules:  # this grows by the submodules that the code names, such as ``os.path``
            self._add(module.__name__, module)
            named = map(vars(module).get, sorted(names))
            modules += [each for each in named if isinstance(each, ModuleType) and each not in modules]
        if "environ" in names:  # the one variable of a library's module that programs commonly write
            self._add("os.environ", *(vars(each.environ)["_data"] for each in modules if each.__name__ == "os"))
        self._visit_globals(function.__globals__, names)
        for module in builtins, *modules:
            if self._is_own(module.__name__):
                self._visit_globals(vars(module), names)
            else:
                self._add_planted(module, names)

    def _visit_globals(self, namespace: dict[str, Any], names: set[str]) -> None:
        self._names.setdefault(id(namespace), (namespace, set()))[1].update(names)
        for name in sorted(names & namespace.keys()):
            self._add(f"the global {name}", namespace[name])

    def _watch_import(self, imported: str, names: set[str]) -> None:
        """Watch a module that a run may import. Its variables can then be compared only with those of a fresh copy."""

        def undo() -> str | None:
            module = sys.modules[imported]
            for name in sorted(names & vars(module).keys()) if self._is_own(imported) else ():
                if self._memos.is_changed(vars(module)[name], partial(_load_again, module, name)):
                    setattr(module, name, _load_again(module, name))
                    return f"the global {name}"
            return None

        def add_module() -> None:
            if self._is_own(imported):
                self._visit_globals(vars(sys.modules[imported]), names)
            else:
                self._add(imported, sys.modules[imported])

        def is_unchanged() -> bool:
            return self.is_guarding or imported not in sys.modules

        self._assignments.add_library(imported)  # it is unknown yet whose it is
        self._imports.append((imported, add_module))
        self._watched.append(_Watched(is_unchanged, undo, lambda alarm: None))

    def _add_new_modules(self) -> bool:
        if len(sys.modules) != self._module_count:
            self._module_count = len(sys.modules)
            imports, self._imports = self._imports, []
            for imported, add in imports:
                add() if imported in sys.modules else self._imports.append((imported, add))
        return True

    def _visit_place(
        self, name: str, read: Callable[[], Any], assign: Callable[[Any], None], may_change: Callable[[], bool]
    ) -> None:
        before = read()

        def undo() -> str:
            assign(before)
            return name

        def is_unchanged() -> bool:
            return read() is before

        def arm(alarm: ChangeAlarm) -> None:
            if may_change():
                alarm.tests.append(is_unchanged)

        self._watched.append(_Watched(is_unchanged, undo, arm))
        self._add(name, before)

    def _visit_attributes(self, owner: Any, label: str) -> None:
        self._watch_namespace(label, vars(owner), partial(setattr, owner), partial(delattr, owner), None)
        for name, value in vars(owner).items():
            # Checks run after the processes. Python keeps its own records under the other names.
            if name not in ("checks", "problem") and (not _is_special(name) or isinstance(value, FunctionType)):
                self._add(label.format(name), value)

    def _watch_namespace(
        self,
        label: str,
        namespace: Mapping[str, Any],
        assign: Callable[[str, Any], None],
        delete: Callable[[str], None],
        names: list[str] | None,
        is_memo: Callable[[str, Any], bool] = lambda name, earlier: False,
        may_change: Callable[[Iterable[str]], bool] | None = None,
    ) -> None:
        """Watch which objects the given names, or else all names, are bound to.

        Args:
            is_memo: takes a name and its earlier value, and returns whether its change does not count.
            may_change: returns whether a run may assign one of these names. By default, the code shows that.
        """
        before = dict(namespace)

        def values() -> list[Any]:
            return [*namespace.values()] if names is None else [*map(namespace.get, names)]

        def undo() -> str | None:
            watched = sorted(name for name in names or {*before, *namespace} if not _is_special(name))
            changed = [name for name in watched if namespace.get(name, _MISSING) is not before.get(name, _MISSING)]
            # An import binds a submodule in its package.
            memos = {name for name in changed if name not in before and isinstance(namespace[name], ModuleType)}
            memos |= {name for name in changed if is_memo(name, before.get(name, _MISSING))}
            changed = [name for name in changed if name not in memos]
            for name in changed:
                assign(name, before[name]) if name in before else delete(name)
            return label.format(changed[0]) if changed else None

        def arm(alarm: ChangeAlarm) -> None:
            # A new name stays until the end, unless the code deletes names, in which case it may assign any.
            if (may_change or self._assignments.may_assign)(before if names is None else before.keys() & names):
                alarm.add_copy(namespace)

        self._watched.append(_Watched(partial(holds_same, values, values()), undo, arm))


def _is_special(name: str) -> bool:
    return name.startswith("__") and name.endswith("__")


def _escape(label: str) -> str:
    return label.replace("{", "{{").replace("}", "}}")


def _attribute_label(name: str) -> str:
    return _escape(name) + " (its attribute {})"


@lru_cache(maxsize=64)
def _has_memos(kind: type) -> bool:
    return any(isinstance(each, cached_property) for base in kind.__mro__ for each in vars(base).values())


def _imported_names(function: FunctionType) -> Iterator[str]:
    """Yield the names of the modules that a function may import when it runs, and some that name no module."""
    package, bases = function.__globals__.get("__package__") or "", [""]
    for instruction in chain.from_iterable(map(dis.get_instructions, code_in(function.__code__))):
        if instruction.opname == "IMPORT_NAME":
            bases = [instruction.argval, f"{package}.{instruction.argval}".strip(".")]
            yield from bases
        elif instruction.opname == "IMPORT_FROM":
            yield from (f"{base}.{instruction.argval}" for base in bases)


def _sets_attributes(function: FunctionType) -> bool:
    """Return whether a function may set an attribute of another object than ``self``."""
    assignments = Assignments()
    assignments.add(function.__code__)
    return assignments.is_unbounded or bool(assignments.attributes)


def _import_if_library(name: str) -> None:
    with suppress(Exception):  # the name may be no module's, and the run reports any other failure
        spec = find_spec(name.partition(".")[0])
        if spec and spec.origin and (not spec.has_location or is_library_file(spec.origin)):
            import_module(name)


def _load_again(module: ModuleType, name: str) -> Any:
    assert module.__spec__ is not None
    assert module.__spec__.loader is not None
    module.__spec__.loader.exec_module(fresh := module_from_spec(module.__spec__))
    return getattr(fresh, name)


@lru_cache(maxsize=16)
def _latest_record(protocol: type) -> list[SharedState]:
    return [SharedState(protocol)]


def shared_state_of(protocol: type) -> SharedState:
    """Return a current record. A search asks before every run, so the previous record is kept while it is true."""
    latest = _latest_record(protocol)
    if not latest[0].is_guarding:
        if not latest[0].is_current:
            latest[0] = SharedState(protocol)
        latest[0].file_uses = set()
        latest[0].watch_files()  # the protocol's constructors run before the guard
    return latest[0]
