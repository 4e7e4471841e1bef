"""Imports modules from the source text that is shipped with an actor, and finds the files beside them.

Only the text is shipped. A module's directory is the one that it was shipped from, if this node has that. Otherwise it
is the same package in the process's Ray job.

This module imports only the standard library, and is pickled by value for workers, whose environment may lack rayrdma.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from functools import partial, wraps
from hashlib import file_digest
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from os.path import abspath, exists
from pathlib import PurePath
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, TypeAlias

Source: TypeAlias = tuple[str, str, Sequence[str] | None, bool, Sequence[str]]
"""The fields of a `ModuleSource`."""
Outdated: TypeAlias = tuple[str, str, int]
"""A module, the path of a data file that it names, and the checksum of a content that an upgrade has replaced."""
VIEW_PREFIX = "rayrdma-view-"
"""Names the directories of `masked_files`. A pickled task may have a path in one, but only its replica uses it."""
PICKLERS = "cloudpickle.cloudpickle", "ray.cloudpickle.cloudpickle"


def import_root(name: str, path: str) -> str:
    """Return the entry of `sys.path` below which a module has this file or folder."""
    return path.removesuffix("/__init__.py").rsplit("/", name.count(".") + 1)[0]


def local_root(name: str, path: str) -> str | None:
    """Return the directory that takes the place of `import_root` here, or None if this process lacks the package."""
    root = import_root(name, path)
    # A later version may have added the module, so its package is enough.
    signs = path.removeprefix(root), f"/{name.partition('.')[0]}/__init__.py"
    candidates = *[root] * (VIEW_PREFIX not in root), *map(abspath, sys.path)
    return next((each for each in candidates if any(exists(each + sign) for sign in signs)), None)


def file_checksum(path: PurePath) -> int | None:
    """Return a hash of a file's content, or None if it cannot be read."""
    with suppress(OSError), open(path, "rb") as file:
        return int.from_bytes(file_digest(file, "sha256").digest()[:4])
    return None


def _moved(value: Any, roots: Mapping[str, str]) -> Any:
    """Return a path below the new place of its root. Return any other value unchanged."""
    if type(value) is str or issubclass(type(value), PurePath):
        for old, new in roots.items():
            if f"{value}/".startswith(f"{old}/"):
                return type(value)(new + str(value).removeprefix(old))
    return value


class SourceLoader(SourceFileLoader):
    """A loader that executes a module's shipped text, regardless of what its file contains now.

    Attributes:
        shipped_path: the file name in the compiled code, which is thus equal on all nodes.
        defers_actors: as in `ModuleSource`.
    """

    def __init__(self, name: str, path: str, text: str, shipped_path: str, defers_actors: bool = False) -> None:
        super().__init__(name, path)
        self.defers_actors = defers_actors
        self.shipped_path = shipped_path
        self._text = text

    def get_source(self, fullname: str) -> str:
        return self._text

    def get_code(self, fullname: str) -> CodeType:
        return compile(self._text, self.shipped_path, "exec", dont_inherit=True)


class ShippedModules:
    """An import hook that serves the modules in ``shipped_sources``, and hides the ``removed`` ones.

    It refuses a module that would read an ``outdated`` file of the job, because this node lacks its release.
    """

    def __init__(
        self, sources: dict[str, Source], removed: Sequence[str] = (), outdated: Sequence[Outdated] = ()
    ) -> None:
        self.outdated = outdated
        self.removed = removed
        self.shipped_sources = sources
        self._moved_roots: dict[str, str] = {}

    def install(self) -> None:
        """Put this hook ahead of all others."""
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)
        for pickler in filter(None, map(sys.modules.get, PICKLERS)):
            _relocate_loaded_functions(pickler)

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name in self.removed:
            raise ModuleNotFoundError(f"an upgrade has removed the module {name!r}", name=name)
        if name not in self.shipped_sources:
            return None
        text, file, shipped_folders, defers_actors, absent = self.shipped_sources[name]
        roots: dict[str, str] = {}
        for each in [file] if file else shipped_folders or ():
            roots |= self._find_move(name, each)
        folders = None if shipped_folders is None else [_moved(each, roots) for each in shipped_folders]
        if not file:
            spec = ModuleSpec(name, None, is_package=True)
            spec.submodule_search_locations = folders or []
            return spec
        loader = SourceLoader(name, _moved(file, roots), text, file, defers_actors)
        found = spec_from_file_location(name, loader.path, loader=loader, submodule_search_locations=folders)
        absent_actors(found).update(absent)
        return found

    def _find_move(self, name: str, path: str) -> dict[str, str]:
        """Map the root of a module's path to its place in this process, if the two differ."""
        old = import_root(name, path)
        new = local_root(name, path)
        # Compare with the shipped path, because the sender of a function may already have moved ``path``.
        if new and new != import_root(name, self.shipped_sources[name][1]):
            self._check_data_files(name, new)
        return {old: new} if old and new and new != old else {}

    def _check_data_files(self, name: str, root: str) -> None:
        for module, file, checksum in self.outdated:
            if module == name and file_checksum(PurePath(root, file)) == checksum:
                raise ImportError(f"this node's {file!r} predates an upgrade; restart the actor from the new release")

    def relocate(self, function: FunctionType, captured: Sequence[str]) -> None:
        """Correct the paths among the defaults and the ``captured`` globals of a function that was loaded by value."""
        namespace = function.__globals__
        # The functions of one pickle share their globals, so only the first still sees the original file.
        move = self._find_move(namespace["__name__"], namespace["__file__"])
        self._moved_roots = self._moved_roots | move
        namespace["__file__"] = _moved(namespace["__file__"], move)
        for name in captured:
            namespace[name] = self._local_value(namespace[name])
        if function.__defaults__:
            function.__defaults__ = tuple(map(self._local_value, function.__defaults__))

    def _local_value(self, value: Any) -> Any:
        moved = _moved(value, self._moved_roots)
        # The old root may still exist without the package, and hold files that have nothing to do with the job.
        is_moved = moved is not value and exists(moved) and (not exists(value) or VIEW_PREFIX in str(value))
        return moved if is_moved else value


def finder_of(name: object) -> Any:
    """Return the `ShippedModules` that serves a module, or None. In a worker, its class is a copy."""
    finders: list[Any] = [each for each in sys.meta_path if name in getattr(each, "shipped_sources", ())]
    return next((each for each in finders if name not in each.removed), None)


def imports_for_actor() -> list[str]:
    """Return the shipped modules that this thread is in the middle of importing.

    Such an import only repeats that of the user's program, in order to get the module's definitions. What the module
    does to the cluster meanwhile is therefore deferred.
    """
    # Test an attribute instead of the loader's class, of which a worker has a copy.
    return [spec.name for spec in running_imports() if getattr(spec.loader, "defers_actors", False)]


def running_imports() -> Iterator[ModuleSpec]:
    """Yield the spec of each module that this thread is in the middle of importing, the innermost first."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_code.co_name == "<module>" and is_being_imported(frame.f_globals.get("__spec__")):
            yield frame.f_globals["__spec__"]
        frame = frame.f_back


def absent_actors(spec: ModuleSpec | None) -> set[str]:
    """Return the names of the actors that a module has looked up in vain when the user's program imported it.

    Its later imports look nothing up, but must take the same branches. The caller may add to the set.
    """
    return set() if spec is None else vars(spec).setdefault("rayrdma_absent_actors", set())


def is_being_imported(spec: ModuleSpec | None) -> bool:
    """Return whether the top-level code of a module is still running, given the module's spec."""
    return getattr(spec, "_initializing", False)


def deferred_at_import(real_init: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``ray.init``, so that a module that is imported for an actor connects only if it needs to.

    A worker is connected already. In a replay's subprocess, Ray calls ``ray.init`` itself on the first use.
    """
    connect = real_init

    @wraps(real_init)
    def init(*args: Any, **kwargs: Any) -> Any:
        nonlocal connect
        is_automatic = sys._getframe(1).f_globals.get("__name__", "").startswith("ray.") and not (args or kwargs)
        if is_automatic:
            return Context().run(connect)  # a replayed method may be the first use, and must not see the handshake
        if not imports_for_actor():
            return real_init(*args, **kwargs)
        connect = partial(real_init, *args, **kwargs)
        return None

    return init


def _relocate_loaded_functions(pickler: Any) -> None:
    """Patch cloudpickle once. Tasks and decorated classes are pickled with their globals, including ``__file__``."""
    set_state = pickler._function_setstate
    if hasattr(set_state, "relocates"):
        return

    @wraps(set_state)  # pickles refer to this function by name
    def set_state_and_relocate(function: FunctionType, state: Any) -> None:
        captured = [*state[1]["__globals__"]]
        set_state(function, state)
        finder = finder_of(function.__globals__.get("__name__"))
        if finder is not None and function.__globals__.get("__file__"):
            finder.relocate(function, captured)

    vars(set_state_and_relocate)["relocates"] = True
    pickler._function_setstate = set_state_and_relocate
