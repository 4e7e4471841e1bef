"""Refuses a protocol whose processes share a Python variable, such as a dict in the class body.

The processes of one interpreter would communicate through it, and those on different nodes would not. The guard
records every variable that the protocol's own code can name, and all containers in them. It compares them after each of
the first events, because a process may undo its change later, and again at the end.
"""

from __future__ import annotations

import dis
import sys
from array import array
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import is_dataclass
from enum import Enum
from functools import cached_property, lru_cache, partial
from importlib.util import module_from_spec
from itertools import chain, count
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

import msgspec

from .containers import Containers, holds_same, items_of
from .errors import ProtocolError
from .memos import Memos, cached_calls, slots_of
from .source_location import is_library_file

MAX_SAMPLES, MAX_SAMPLED_ITEMS = 400, 200_000
"""The limits on the comparisons between events, and on the items in all of them."""
_MISSING = object()
_ATOMS = frozenset((type(None), bool, int, float, str, bytes))


class SharesState(ProtocolError):
    """A protocol has changed a variable that its processes share, so no run of it shows anything."""


class _Watched(NamedTuple):
    """Something that can change. ``undo`` restores it and returns its name, or None if the change is Python's own."""

    is_unchanged: Callable[[], bool]
    undo: Callable[[], str | None]


class SharedState:
    """A record of the variables that the processes of a protocol could share.

    Attributes:
        samples_left: how often the engine should still call `sample`.
    """

    def __init__(self, protocol: type) -> None:
        self._protocol = protocol
        self._packages = {base.__module__.partition(".")[0] for base in protocol.__mro__}
        self._packages -= {"rayrdma", *sys.stdlib_module_names} - {"__main__"}
        self._watched: list[_Watched] = []
        self._size = 0
        self._memos = Memos(self._is_own)
        self._pending: deque[tuple[str, Any]] = deque((base.__name__, base) for base in protocol.__mro__)
        self._names: dict[int, tuple[str, dict[str, Any], set[str]]] = {}  # the globals that code names, by module
        self._container_names: list[str] = []
        self._containers: list[Any] = []
        self.is_guarding = False
        self.samples_left = 0
        self._seen: dict[int, Any] = {}
        while self._pending:
            name, value = self._pending.popleft()
            if id(value) not in self._seen:
                self._seen[id(value)] = value  # keeps it alive, so that its id is not reused
                self._visit(name, value)
        for label, namespace, names in self._names.values():
            self._watch_namespace(label, namespace, namespace.__setitem__, namespace.__delitem__, [*names])
        containers = Containers(self._container_names, self._containers)
        if self._containers:
            self._watched.append(_Watched(containers.is_unchanged, containers.undo))
        self._size += len(containers.items)

    @property
    def is_unchanged(self) -> bool:
        """Whether all variables are as they were recorded."""
        return all(each.is_unchanged() for each in self._watched)

    @contextmanager
    def guard(self) -> Iterator[None]:
        """Raise SharesState if the block changes a variable. That replaces its own error, which may be a result.

        A guard within another does nothing, so a search pays once for a batch of runs.
        """
        if self.is_guarding or not self._watched:
            yield
            return
        self.is_guarding = True
        self.samples_left = min(MAX_SAMPLES, MAX_SAMPLED_ITEMS // max(1, self._size))
        try:
            try:
                yield
            finally:
                self.is_guarding, self.samples_left = False, 0
        except Exception:
            self._check()
            raise
        self._check()

    def sample(self) -> None:
        """Raise SharesState if a variable has changed. Call this between two events, while `samples_left` lasts."""
        self.samples_left -= 1
        self._check()

    def _check(self) -> None:
        # Undo the changes. Otherwise the next run could write the same values again, and seem to change nothing.
        if names := [name for each in self._watched if not each.is_unchanged() and (name := each.undo())]:
            raise SharesState(
                f"{getattr(self._protocol, 'name', '')} changes {names[0]}, which its processes would share; "
                "keep state on self, or record it with process.note"
            )

    def _is_own(self, module: str) -> bool:
        if module.partition(".")[0] in self._packages:
            return True
        file = getattr(sys.modules.get(module), "__file__", None)
        # An actor has no module for code that was sent to it by value.
        return not is_library_file(file) if file else module not in sys.modules and not module.startswith("rayrdma.")

    def _visit(self, name: str, value: Any) -> None:
        if isinstance(value, FunctionType):
            self._visit_function(value)
        elif isinstance(value, classmethod | staticmethod | MethodType):
            self._add(name, value.__func__, getattr(value, "__self__", None))
        elif isinstance(value, property | cached_property | partial):
            self._add(name, *(getattr(value, part, None) for part in ("fget", "fset", "func", "args")))
        elif isinstance(value, type):
            if self._is_own(value.__module__) and not issubclass(value, Enum):
                self._add(name, *value.__bases__)
                self._visit_attributes(value, f"the class attribute {value.__name__}.{{}}")
        elif isinstance(value, ModuleType):
            return  # `_visit_function` knows which of its variables are used
        elif hasattr(type(value), "cache_info"):
            self._visit_cache(value)
        elif isinstance(value, dict | list | set | deque):
            self._visit_container(name, value)
        elif isinstance(value, tuple | frozenset):
            self._add(name, *value)
        elif isinstance(value, msgspec.Struct):
            self._add(name, *msgspec.structs.astuple(value))
        elif isinstance(value, bytearray | array | count) or hasattr(type(value), "__array_interface__"):
            read = partial(repr, value) if isinstance(value, count) else lambda: memoryview(value).tobytes()
            with suppress(ValueError, TypeError):  # not every array offers a view
                before = read()
                self._size += len(before) // 256  # bytes are compared much faster than objects
                self._watched.append(_Watched(lambda: read() == before, lambda: name))
        elif type(value).__module__.startswith("rayrdma."):
            return
        elif self._is_own(type(value).__module__) or is_dataclass(value) or isinstance(value, SimpleNamespace):
            self._visit_instance(name, value)
        elif isinstance(value, Collection):
            # A library's object may also fill its caches when it is read, so watch only what it holds now.
            attributes = getattr(value, "__dict__", {})
            self._add(name, *(attributes[each] for each in attributes if "cache" not in each))

    def _visit_container(self, name: str, container: Any) -> None:
        hint = " (a defaultdict also grows when it is read)" if isinstance(container, defaultdict) else ""
        self._container_names.append(name + hint)
        self._containers.append(container)
        self._add(name, *items_of(container))

    def _visit_instance(self, name: str, instance: Any) -> None:
        self._add(name, kind := type(instance))
        for slot in slots_of(kind):
            read = partial(getattr, instance, slot.__name__, _MISSING)
            self._visit_place(name, read, partial(slot.__set__, instance))
        if (namespace := getattr(instance, "__dict__", None)) is None:
            return

        def is_memo(attribute: str) -> bool:
            memo = getattr(kind, attribute, None)
            if not isinstance(memo, cached_property) or attribute not in namespace:
                return False
            return self.is_guarding or not self._memos.is_changed(namespace[attribute], partial(memo.func, instance))

        label = name.replace("{", "{{").replace("}", "}}") + " (its attribute {})"
        self._watch_namespace(label, namespace, namespace.__setitem__, namespace.__delitem__, None, is_memo)
        self._add(name, *(namespace[each] for each in namespace if not _is_special(each)))

    def _is_private(self, value: Any) -> bool:
        kind = type(value)
        return id(value) not in self._seen and self._is_own(kind.__module__) and hash(value) == object.__hash__(value)

    def _visit_cache(self, function: Any) -> None:
        self._add(function.__name__, function.__wrapped__)
        if not self._is_own(function.__module__):
            return
        uses = [function.cache_info()]

        def undo() -> str | None:
            for arguments, named in cached_calls(function):
                compute = partial(function.__wrapped__, *arguments, **named)
                # The run has created such an argument, for example a process's helper on which a method is cached.
                is_of_one_process = any(map(self._is_private, arguments))
                if not is_of_one_process and self._memos.is_changed(function(*arguments, **named), compute):
                    function.cache_clear()
                    return f"the cached result of {function.__qualname__}"
            uses[0] = function.cache_info()
            return None

        # Computing the results again may be slow, so that is left to the end.
        self._watched.append(_Watched(lambda: self.is_guarding or function.cache_info() == uses[0], undo))

    def _add(self, name: str, *values: Any) -> None:
        self._pending.extend((name, value) for value in values if type(value) not in _ATOMS)

    def _visit_function(self, function: FunctionType) -> None:
        code = function.__code__
        self._add(function.__name__, getattr(function, "__wrapped__", None))
        if not self._is_own(function.__globals__.get("__name__", "")):
            return
        defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
        self._add(f"a default argument of {function.__qualname__}", *defaults)
        for variable, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # the variable has no value
                read, assign = partial(getattr, cell, "cell_contents"), partial(setattr, cell, "cell_contents")
                self._visit_place(f"the variable {variable}", read, assign)
        self._visit_container(f"an attribute of the function {function.__qualname__}", vars(function))
        names = {name for each in _code_in(code) for name in each.co_names}
        modules = [each for each in map(function.__globals__.get, names) if isinstance(each, ModuleType)]
        for imported in dict.fromkeys(_imported_names(function)):
            if isinstance(module := sys.modules.get(imported), ModuleType):
                modules.append(module)
            else:
                self._watch_import(imported, names)
        for namespace in function.__globals__, *(vars(each) for each in modules if self._is_own(each.__name__)):
            self._names.setdefault(id(namespace), ("the global {}", namespace, set()))[2].update(names)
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

        self._watched.append(_Watched(lambda: self.is_guarding or imported not in sys.modules, undo))

    def _visit_place(self, name: str, read: Callable[[], Any], assign: Callable[[Any], None]) -> None:
        before = read()

        def undo() -> str:
            assign(before)
            return name

        self._watched.append(_Watched(lambda: read() is before, undo))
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
        is_memo: Callable[[str], bool] = lambda name: False,
    ) -> None:
        """Watch which objects the given names, or else all names, are bound to. A new memo is no change."""
        before = dict(namespace)

        def values() -> list[Any]:
            return [*namespace.values()] if names is None else [*map(namespace.get, names)]

        def undo() -> str | None:
            watched = sorted(name for name in names or {*before, *namespace} if not _is_special(name))
            changed = [name for name in watched if namespace.get(name, _MISSING) is not before.get(name, _MISSING)]
            # An import binds a submodule in its package.
            added = [name for name in changed if name not in before]
            memos = {name for name in added if isinstance(namespace[name], ModuleType) or is_memo(name)}
            changed = [name for name in changed if name not in memos]
            for name in changed:
                assign(name, before[name]) if name in before else delete(name)
            return label.format(changed[0]) if changed else None

        self._watched.append(_Watched(partial(holds_same, values, values()), undo))


def _is_special(name: str) -> bool:
    return name.startswith("__") and name.endswith("__")


def _code_in(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _code_in(constant)


def _imported_names(function: FunctionType) -> Iterator[str]:
    """Yield the names of the modules that a function may import when it runs, and some that name no module."""
    package, bases = function.__globals__.get("__package__") or "", [""]
    for instruction in chain.from_iterable(map(dis.get_instructions, _code_in(function.__code__))):
        if instruction.opname == "IMPORT_NAME":
            bases = [instruction.argval, f"{package}.{instruction.argval}".strip(".")]
            yield from bases
        elif instruction.opname == "IMPORT_FROM":
            yield from (f"{base}.{instruction.argval}" for base in bases)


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
    if not (latest[0].is_guarding or latest[0].is_unchanged):
        latest[0] = SharedState(protocol)
    return latest[0]
