"""Each simulated process's own view of the user's code.

A replica imports the modules that are bundled with its actor, under their usual names, and cloudpickle keeps a registry
of the classes that it has loaded by value. Both are global to the interpreter, so they are swapped whenever another
process runs. Processes that run no replica, such as the test itself, keep the user's own modules and classes.
"""

from __future__ import annotations

import ast
import linecache
import pickletools
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import lru_cache, wraps
from types import CodeType, ModuleType
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary

import cloudpickle
import ray.cloudpickle

from rayrdma.framework.code import bundle
from rayrdma.framework.code.bundle import ClassCode, ModuleSource
from rayrdma.framework.code.importer import BundleImporter
from rayrdma.framework.code.packages import is_installed
from rayrdma.framework.code.shipped_modules import SourceLoader
from rayrdma.framework.core.serde.calls import may_import
from rayrdma.framework.core.serde.records import is_primitive
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.testing.world.kernel import Kernel, Process
from rayrdma.testing.world.linker import Linker
from rayrdma.transports.blobs.pickles import without_buffers

_STARTED_AT = bundle._process_start_time()
"""When the real process started. It is compared with the times of real files, so it must not come from virtual time."""
_find_imports, _read_from_loader = bundle._imports, bundle._read_source
_PICKLERS = vars(cloudpickle.cloudpickle), vars(ray.cloudpickle.cloudpickle)
_REGISTRIES = {
    "_PICKLE_BY_VALUE_MODULES": set,
    "_DYNAMIC_CLASS_TRACKER_BY_CLASS": WeakKeyDictionary,
    "_DYNAMIC_CLASS_TRACKER_BY_ID": WeakValueDictionary,
}


class _View:
    """The modules, import hooks and class registries of one process.

    While the view is in effect, it holds the user's modules instead of its own, so `swap` both applies and undoes it.

    Attributes:
        registries: the values of the `_REGISTRIES` in each of the `_PICKLERS`.
    """

    def __init__(self) -> None:
        self._modules: dict[str, ModuleType | None] = {}
        self.registries = [{name: create() for name, create in _REGISTRIES.items()} for _ in _PICKLERS]
        self._finders: list[BundleImporter] = []
        self._bundles: set[bytes] = set()

    def has(self, importer: BundleImporter) -> bool:
        return importer in self._finders

    def add(self, importer: BundleImporter, code: ClassCode) -> None:
        """Hide the user's modules that a bundle replaces, and add its importer. The view must be in effect."""
        if importer not in self._finders:
            self._finders.insert(0, importer)
            sys.meta_path.insert(0, importer)
        if code.packed not in self._bundles:
            self._bundles.add(code.packed)
            for name in code.modules.keys() - self._modules.keys():
                self._modules[name] = sys.modules.pop(name, None)

    def keep(self, name: str) -> None:
        """Keep a user's module as it is now, as a process that has imported it does. The view must be in effect."""
        module = sys.modules.get(name)
        if name in self._modules or name == "__main__" or name.startswith("rayrdma") or type(module) is not ModuleType:
            return
        if name.partition(".")[0] not in sys.stdlib_module_names and not is_installed(name):
            self._modules[name], sys.modules[name] = module, ModuleType(name)
            vars(sys.modules[name]).update(vars(module))

    def swap(self, entering: bool) -> None:
        for name, module in self._modules.items():
            self._modules[name] = sys.modules.pop(name, None)
            if module is not None:
                sys.modules[name] = module
        if entering:
            sys.meta_path[:0] = self._finders
        else:
            for finder in self._finders:
                sys.meta_path.remove(finder)


@contextmanager
def forked_child(process: Process) -> Iterator[None]:
    """Run the code of a forked child in its parent. What a new importer loads meanwhile does not reach the parent."""
    with ExitStack() as undo:
        process.state[forked_child] = undo
        undo.callback(process.state.pop, forked_child, None)
        yield


class Modules:
    """Keeps the view of the running process in effect."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._view: _View | None = None
        self._user_registries = [{name: pickler[name] for name in _REGISTRIES} for pickler in _PICKLERS]

    def install(self, linker: Linker) -> None:
        """Give a process its own view from the moment at which it first loads a bundle."""
        use, load_arguments = BundleImporter.use, ActorMachine._load_arguments

        def use_in_view(importer: BundleImporter, code: ClassCode, alone: bool = True) -> None:
            state = self._kernel.process.state
            if forked_child in state and not self._own_view().has(importer):
                state[forked_child].callback(self._return_to, state.pop(_View))
            self._own_view().add(importer, code)
            use(importer, code, alone)

        def load_in_view(machine: ActorMachine, arguments: bytes, *args: Any) -> object:
            loaded = load_arguments(machine, arguments, *args)
            # A primitive has no bundle, so its replicas import the modules of its items from the user.
            if self._view is not None and is_primitive(type(machine.value)) and may_import(arguments):
                for _, text, _ in pickletools.genops(without_buffers(arguments)):
                    if type(text) is str:
                        self._view.keep(text)
            return loaded

        linker.patch(BundleImporter, "use", use_in_view)
        linker.patch(ActorMachine, "_load_arguments", load_in_view)
        linker.patch(
            SourceLoader, "get_code", lambda loader, name: _compile(loader.get_source(name), loader.shipped_path)
        )
        linker.substitute(bundle._process_start_time, lambda: _STARTED_AT)
        linker.substitute(bundle._read_source, _read_source)
        linker.substitute(bundle._imports, _imports)
        for pickler in cloudpickle.cloudpickle, ray.cloudpickle.cloudpickle:
            self._protect_classes(linker, pickler)
        self._kernel.on_switch.append(self._switch_to)
        linker.on_unlink(lambda: self._enter(None))

    def _protect_classes(self, linker: Linker, pickler: ModuleType) -> None:
        """Keep cloudpickle from overwriting the user's own classes, which outlive the simulation.

        Loading a class by value in the process that defined it replaces its methods by copies with frozen globals.
        """
        track, set_state, copies = pickler._lookup_class_or_track, pickler._class_setstate, WeakSet[type]()

        def track_copy(class_id: str, skeleton: type) -> object:
            copies.add(skeleton)
            return track(class_id, skeleton)

        @wraps(set_state)  # pickles refer to this function by name
        def set_state_of_copy(cls: type, state: object) -> object:
            return set_state(cls, state) if cls in copies else cls

        linker.patch(pickler, "_lookup_class_or_track", track_copy)
        linker.patch(pickler, "_class_setstate", set_state_of_copy)

    def _own_view(self) -> _View:
        state = self._kernel.process.state
        if _View not in state:
            state[_View] = _View()
            self._enter(state[_View])
        view: _View = state[_View]
        return view

    def _return_to(self, view: _View) -> None:
        self._kernel.process.state[_View] = view
        self._enter(view)

    def _switch_to(self, process: Process) -> None:
        self._enter(process.state.get(_View))

    def _enter(self, view: _View | None) -> None:
        if view is self._view:
            return
        if self._view is not None:
            self._view.swap(entering=False)
        self._view = view
        if view is not None:
            view.swap(entering=True)
        any(map(dict.update, _PICKLERS, self._user_registries if view is None else view.registries))


def _read_source(name: str) -> ModuleSource | None:
    """Read a module's source even if pytest has imported it, whose loader provides none.

    A test module is then bundled as any other. Pickled by value, each of its classes would exist twice in a replica.
    """
    if (source := _read_from_loader(name)) is not None:
        return source
    spec = getattr(sys.modules.get(name), "__spec__", None)
    if spec is None or not str(spec.origin).endswith(".py") or not (lines := linecache.getlines(spec.origin)):
        return None
    folders = spec.submodule_search_locations
    return ModuleSource("".join(lines), spec.origin, None if folders is None else tuple(folders))


@lru_cache(maxsize=1024)
def _imports(tree: ast.AST, module: str, is_package: bool) -> tuple[str, ...]:
    return tuple(_find_imports(tree, module, is_package))


@lru_cache(maxsize=256)
def _compile(text: str, path: str) -> CodeType:
    return compile(text, path, "exec", dont_inherit=True)
