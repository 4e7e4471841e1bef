"""Changes to the interpreter that can be switched on and off, also for modules that are imported later."""

from __future__ import annotations

import logging
import sys
from _thread import RLock
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, NamedTuple

logger = logging.getLogger(__name__)
_unpatched: set[str] = set()
"""The modules for which a builder has failed."""


def is_unpatched(name: str) -> bool:
    """Return whether a full name belongs to a module that lacks its patches, and so may not repeat in a replay."""
    return any(f"{name.lstrip('_')}.".startswith(f"{module.lstrip('_')}.") for module in _unpatched)


class Patch(NamedTuple):
    """One change, which has not been applied yet."""

    apply: Callable[[], object]
    undo: Callable[[], object]


def replace_attribute(owner: object, name: str, value: object) -> Patch:
    """Return a patch that replaces an attribute of a module or a class."""
    return Patch(partial(setattr, owner, name, value), partial(setattr, owner, name, vars(owner)[name]))


class PatchGroup:
    """Patches that stay applied while the group has a user. They belong to the interpreter, even in a simulation.

    Args:
        builders: for each module's name, a function that returns the patches for that module. It is called once, when
            the group is in use and the module has been imported.
    """

    def __init__(self, builders: dict[str, Callable[[Any], Iterable[Patch]]]) -> None:
        self._builders, self._users, self._lock = builders, 0, RLock()
        self._patches: list[Patch] = []
        self._watcher = ImportWatcher(builders, self._add)

    def acquire(self) -> None:
        """Add a user, and apply the patches if it is the first."""
        with self._lock:
            self._users += 1
            if self._users == 1:
                for patch in self._patches:
                    patch.apply()
                self._watcher.start()

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Use the group for the duration of the ``with`` block."""
        self.acquire()
        try:
            yield
        finally:
            with self._lock:
                self._users -= 1
                if not self._users:
                    self._watcher.stop()
                    for patch in reversed(self._patches):
                        patch.undo()

    def _add(self, module: ModuleType) -> None:
        with self._lock:
            if self._users and (build := self._builders.pop(module.__name__, None)):
                try:
                    patches = [*build(module)]
                except Exception as error:  # an unknown version of a library must still be importable
                    _unpatched.add(module.__name__)
                    logger.warning(
                        "%s cannot be made deterministic, so each call that uses it copies the state: %r; report this",
                        *(module.__name__, error),
                    )
                    return
                for patch in patches:
                    patch.apply()
                    self._patches.append(patch)


class ImportWatcher:
    """An import hook that passes each of the named modules to ``callback`` as soon as it is fully imported."""

    def __init__(self, names: Iterable[str], callback: Callable[[ModuleType], None]) -> None:
        self._names, self._callback = names, callback

    def start(self) -> None:
        """Report the modules that have been imported, and watch for the others."""
        for name in [*self._names]:
            if (module := sys.modules.get(name)) and not getattr(module.__spec__, "_initializing", False):
                self._callback(module)
        if self._names:
            sys.meta_path = [self, *sys.meta_path]  # a new list, because another thread may be iterating over the old

    def stop(self) -> None:
        """Stop watching."""
        if self in sys.meta_path:
            sys.meta_path = [finder for finder in sys.meta_path if finder is not self]

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Let the later finders find a watched module, and have its loader report it."""
        if name not in self._names or self not in (finders := sys.meta_path):
            return None
        specs = (finder.find_spec(name, path, target) for finder in finders[finders.index(self) + 1 :])
        if (spec := next(filter(None, specs), None)) is None or spec.loader is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_report(module: ModuleType) -> None:
            execute(module)
            if module.__name__ == name:  # a loader may serve several modules
                self._callback(module)

        spec.loader.exec_module = execute_and_report  # type: ignore[method-assign]
        return spec
