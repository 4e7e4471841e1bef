"""Makes ``import`` return the modules that are bundled with an actor, in a process that only runs replicas.

The bundled modules keep their usual names. Pickled values therefore find them in the replica, and results that are sent
back find the caller's own modules. The replicas of a *pool* host many actors, possibly of different classes, so they
switch between several bundles.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from types import CodeType, ModuleType

import cloudpickle

from rayrdma.actors.replicated.code.bundle import ClassCode, ModuleSource, check_same_modules, read_code
from rayrdma.actors.replicated.code.ray_guard import install_ray_guard
from rayrdma.actors.replicated.determinism.install import install
from rayrdma.actors.replicated.determinism.torch_generator import dedicate_process
from rayrdma.replication.pools.members import ClassLoader
from rayrdma.replication.serde.conversion import set_migrates

MAX_CACHED_CLASSES = 1_024
"""The number of a pool's classes that are cached after being loaded."""


class SourceLoader(SourceFileLoader):
    """A loader that executes a module's bundled source text, regardless of what its file contains now."""

    def __init__(self, name: str, source: ModuleSource) -> None:
        super().__init__(name, source.file)
        self._text = source.text

    def get_source(self, fullname: str) -> str:
        return self._text

    def get_code(self, fullname: str) -> CodeType:
        return compile(self._text, self.path, "exec", dont_inherit=True)


class ModuleSet:
    """The modules that are bundled with one version of a class.

    Attributes:
        sources: the source of each module, by name.
        set_aside: the modules that were imported from these sources, but are kept out of `sys.modules` while another
            class's modules are in use.
    """

    def __init__(self, sources: Mapping[str, ModuleSource]) -> None:
        self.sources = sources
        self.set_aside: dict[str, ModuleType] = {}


class BundleImporter(MetaPathFinder):
    """An import hook that serves the bundled modules of one actor or one pool, in a process that runs nothing else."""

    def __init__(self) -> None:
        self._sets: dict[bytes, ModuleSet] = {}
        self._owners: dict[str, ModuleSet] = {}  # the `ModuleSet` that currently provides each module name
        self._last: ModuleSet | None = None

    def use(self, code: ClassCode, alone: bool = True) -> None:
        """Make imports resolve to a class's bundled modules. Modules that were imported earlier keep their state.

        Args:
            alone: whether to unload the modules of all other classes. Otherwise they stay unless their names clash.
        """
        used = self._sets.get(code.packed) or self._sets.setdefault(code.packed, ModuleSet(code.modules))
        if used is self._last and not alone:
            return
        dedicate_process()
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)
        for name in {*used.sources, *(self._owners if alone else ())}:
            if (
                (owner := self._owners.pop(name, None)) is not used
                and (module := sys.modules.pop(name, None))
                and owner
            ):
                owner.set_aside[name] = module
            if name in used.sources:
                self._owners[name] = used
        sys.modules.update(used.set_aside)
        used.set_aside, self._last = {}, used

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if (owner := self._owners.get(name)) is None:
            return None
        source = owner.sources[name]
        if not source.file:
            spec = ModuleSpec(name, None, is_package=True)
            spec.submodule_search_locations = list(source.folders or ())
            return spec
        folders = None if source.folders is None else list(source.folders)
        loader = SourceLoader(name, source)
        return spec_from_file_location(name, source.file, loader=loader, submodule_search_locations=folders)


class UserProcessModules:
    """The modules of a process that runs a user's program. They are only compared with a bundle, never replaced."""

    def use(self, code: ClassCode) -> None:
        """Check that this process's modules match the bundled ones.

        Raises:
            CodeUnavailable: a module is missing or differs.
        """
        check_same_modules(code)


USER_PROCESS_MODULES = UserProcessModules()
Modules = BundleImporter | UserProcessModules


def make_class_loader(modules: Modules, first: ClassCode) -> Callable[[bytes], type]:
    """Return the function with which `ActorMachine` loads a version of its class from an encoded `ClassCode`.

    Args:
        first: the version that the actor was created with. The function loads it if it is passed empty bytes.
    """
    install()  # every process that runs methods creates a class loader first
    install_ray_guard()

    def load(version: bytes) -> type:
        code = read_code(version) if version else first
        modules.use(code)
        cls: type = cloudpickle.loads(code.kind)
        set_migrates(cls, code.migrates)
        return cls

    return load


def make_pool_class_loader(modules: BundleImporter) -> ClassLoader:
    """Return the function with which a `Pool` loads the classes of its actors."""
    install()
    install_ray_guard()
    code_of = lru_cache(maxsize=MAX_CACHED_CLASSES)(read_code)
    class_of = lru_cache(maxsize=MAX_CACHED_CLASSES)(lambda code: cloudpickle.loads(code_of(code).kind))

    def load(code: bytes, alone: bool) -> type:
        modules.use(code_of(code), alone)
        cls: type = class_of(code)
        if alone:  # only an upgrade passes alone=True, and it must know whether to call migrate
            set_migrates(cls, code_of(code).migrates)
        return cls

    return load
