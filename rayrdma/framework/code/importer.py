"""Makes ``import`` return the modules that are bundled with an actor, in a process that only runs replicas.

The bundled modules keep their usual names. Pickled values therefore find them in the replica, and results that are sent
back find the caller's own modules. The replicas of a *pool* host many actors, possibly of different classes, so they
switch between several bundles.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from subprocess import SubprocessError
from types import ModuleType

import cloudpickle
import msgspec

from rayrdma.framework.code.bundle import NO_CODE, ClassCode, check_same_modules, read_code
from rayrdma.framework.code.data_files import DataFile, upgrade_problem
from rayrdma.framework.code.masked_files import MaskedFiles, mask_outdated
from rayrdma.framework.code.migrations import Superseded
from rayrdma.framework.code.ray_guard import install_ray_guard
from rayrdma.framework.code.relative_paths import stale_relative_path
from rayrdma.framework.code.result_check import check_results
from rayrdma.framework.code.shipped_modules import ShippedModules, Source
from rayrdma.framework.code.stray_threads import install_thread_guard
from rayrdma.framework.core.consensus.interface import CodeUnavailable
from rayrdma.framework.core.pools.members import ClassLoader
from rayrdma.framework.core.serde.conversion import set_migrates
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.earlier_code import ShippedVersions
from rayrdma.framework.determinism.install import install
from rayrdma.framework.determinism.outdated_files import OUTDATED_PATHS
from rayrdma.framework.determinism.torch_generator import dedicate_process
from rayrdma.framework.earlier.names import accept_old_names
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE

MAX_CACHED_CLASSES = 1_024
"""The number of a pool's classes that are cached after being loaded."""


class ModuleSet:
    """The modules that are bundled with one version of a class.

    Attributes:
        sources: the source of each module, by name.
        set_aside: the modules that were imported from these sources, but are kept out of `sys.modules` while another
            class's modules are in use.
    """

    def __init__(self, sources: Mapping[str, Source]) -> None:
        self.sources = sources
        self.set_aside: dict[str, ModuleType] = {}


class BundleImporter(ShippedModules):
    """An import hook that serves the bundled modules of one actor or one pool, in a process that runs nothing else.

    Args:
        is_replica: whether to refuse the opening of outdated data files. A restore checks its job's files only at the
            end, because its replay may pass through versions that were undone.
    Attributes:
        actor_name: the full name of the actor or the pool that waits for this process's imports. It is empty while
            a pool's stored log is replayed.
    """

    def __init__(self, actor_name: str = "", is_replica: bool = False) -> None:
        super().__init__({})
        self._is_replica = is_replica
        self._outdated: dict[tuple[DataFile, ...], MaskedFiles] = {}  # by version
        self._masked = MaskedFiles({}, [])  # those of the version that was used last
        self.actor_name = actor_name
        self.code = NO_CODE  # the bundle that was used last
        self._sets: dict[bytes, ModuleSet] = {}
        self._owners: dict[str, ModuleSet] = {}  # the `ModuleSet` that currently provides each module name
        self._last: ModuleSet | None = None

    def use(self, code: ClassCode, alone: bool = True) -> None:
        """Make imports resolve to a class's bundled modules. Modules that were imported earlier keep their state.

        Args:
            alone: whether to unload the modules of all other classes. Otherwise they stay unless their names clash.
        """
        if self._is_replica and (code.data_files or OUTDATED_PATHS):
            self._guard_outdated(code.data_files)
        used = self._sets.get(code.packed) or self._sets.setdefault(code.packed, ModuleSet(code.sources))
        if code.needs_old_names:
            accept_old_names(code.version)
        self.code = code
        self.removed = code.removed
        if used is self._last and not alone:
            return
        dedicate_process()
        self.install()
        for name in {*used.sources, *(self._owners if alone else ())}:
            if (
                (owner := self._owners.pop(name, None)) is not used
                and (module := sys.modules.pop(name, None))
                and owner
            ):
                owner.set_aside[name] = module
            if name in used.sources:
                self._owners[name] = used
        if alone:
            self.shipped_sources.clear()
        self.shipped_sources.update(used.sources)
        sys.modules.update(used.set_aside)
        used.set_aside, self._last = {}, used

    def _guard_outdated(self, files: tuple[DataFile, ...]) -> None:
        if files not in self._outdated:
            try:
                self._outdated[files] = mask_outdated(files)
            except (OSError, SubprocessError) as error:  # this must not count as the outcome of a replayed upgrade
                raise CodeUnavailable(f"cannot hide an outdated data file: {error}; check TMPDIR") from error
        OUTDATED_PATHS.clear()
        self._masked = self._outdated[files]
        OUTDATED_PATHS.update(self._masked.paths)

    def _find_move(self, name: str, path: str) -> dict[str, str]:
        return {old: self._masked.roots.get(new, new) for old, new in super()._find_move(name, path).items()}


def hosted_actors() -> list[str]:
    """Return the `BundleImporter.actor_name` of this process. The list is empty in a task's or a step's worker."""
    return [finder.actor_name for finder in sys.meta_path if isinstance(finder, BundleImporter)]


class UserProcessModules:
    """The modules of a process that runs a user's program. They are only compared with a bundle, never replaced."""

    code = NO_CODE  # the bundle that was used last

    def use(self, code: ClassCode) -> None:
        """Check that this process's modules match the bundled ones.

        Raises:
            CodeUnavailable: a module is missing or differs.
        """
        check_same_modules(code)
        self.code = code
        if code.needs_old_names:  # otherwise this replica would fail where the others succeed
            accept_old_names(code.version)


USER_PROCESS_MODULES = UserProcessModules()
Modules = BundleImporter | UserProcessModules


def _check_versions(encoded_old: bytes, encoded_new: bytes) -> None:
    old, new = read_code(encoded_old), read_code(encoded_new)
    # The lock on an actor's upgrades is not enough, because the command of an interrupted job may arrive late.
    if new.replaces not in ("", old.version):
        raise Superseded("nothing was upgraded, because another upgrade was committed meanwhile; try again")
    if problem := upgrade_problem(old.data_files, new.data_files):
        raise UsageError(f"nothing was upgraded: {problem}")
    if path := stale_relative_path(new.sources):
        raise UsageError(
            f"nothing was upgraded, because the relative path {path!r} would still lead to the running job's older "
            "file; start from `Path(__file__).parent`, or first stop the actor and resume it from the new release"
        )


def _check_upgrade(
    modules: Modules, machine: ActorMachine, use_new: Callable[[], object], use_old: Callable[[], object]
) -> None:
    """Raise UsageError if the new version, which must be in use, is stale, or lacks a file or a result's class."""
    new = modules.code
    if not isinstance(modules, BundleImporter):  # a joined process has its own files
        new = msgspec.structs.replace(new, data_files=())
    _check_versions(machine.encoded_code(), ENCODE(new))
    check_results(machine, use_new, use_old)


def make_class_loader(modules: Modules, first: ClassCode) -> Callable[[bytes], type]:
    """Return the function with which `ActorMachine` loads a version of its class from an encoded `ClassCode`.

    Args:
        first: the version that the actor was created with. The function loads it if it is passed empty bytes.
    """
    install()  # every process that runs methods creates a class loader first
    install_ray_guard()
    install_thread_guard()

    def load(version: bytes) -> type:
        code = read_code(version) if version else first
        modules.use(code)
        cls: type = cloudpickle.loads(code.kind)
        set_migrates(cls, code.migrates)
        return cls

    return ShippedVersions(load, partial(_check_upgrade, modules), _check_versions, ENCODE(first))


def make_pool_class_loader(modules: BundleImporter) -> ClassLoader:
    """Return the function with which a `Pool` loads the classes of its actors."""
    install()
    install_ray_guard()
    install_thread_guard()
    code_of = lru_cache(maxsize=MAX_CACHED_CLASSES)(read_code)
    class_of = lru_cache(maxsize=MAX_CACHED_CLASSES)(lambda code: cloudpickle.loads(code_of(code).kind))

    def load(code: bytes, alone: bool) -> type:
        modules.use(code_of(code), alone)
        cls: type = class_of(code)
        if alone:  # only an upgrade passes alone=True, and it must know whether to call migrate
            set_migrates(cls, code_of(code).migrates)
        return cls

    return ShippedVersions(load, check_results, _check_versions)
