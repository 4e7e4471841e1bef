"""What `import` gives in a process that only holds an object: the user's modules as the object has them.

They have their usual names there, so whatever is pickled finds them, and its answers find the caller's own ones.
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

from rayrdma.actors.objects.code.bundle import ClassCode, ModuleSource, expect_same, read_code
from rayrdma.replication.pools.members import Load
from rayrdma.replication.serde.conversion import set_migrates

CLASSES = 1_024
"""So many classes of a pool stay loaded."""


class SourceLoader(SourceFileLoader):
    """Runs a module as its source was given, whatever its file says now."""

    def __init__(self, name: str, source: ModuleSource) -> None:
        super().__init__(name, source.file)
        self._text = source.text

    def get_source(self, fullname: str) -> str:
        return self._text

    def get_code(self, fullname: str) -> CodeType:
        return compile(self._text, self.path, "exec", dont_inherit=True)


class ModuleSet:
    """The modules that travel with one class.

    Attributes:
        left: those that were imported, while another set has their names.
    """

    def __init__(self, sources: Mapping[str, ModuleSource]) -> None:
        self.sources = sources
        self.left: dict[str, ModuleType] = {}


class ObjectModules(MetaPathFinder):
    """Those of one object or of the members of one pool, for a process that does nothing else."""

    def __init__(self) -> None:
        self._sets: dict[bytes, ModuleSet] = {}
        self._owners: dict[str, ModuleSet] = {}  # of each name
        self._last: ModuleSet | None = None

    def use(self, code: ClassCode, alone: bool = True) -> None:
        """Have these modules from now on, as they were when they were last used.

        Args:
            alone: whether to have no others. Else those of other classes stay, unless they have the same names.
        """
        used = self._sets.get(code.packed) or self._sets.setdefault(code.packed, ModuleSet(code.modules))
        if used is self._last and not alone:
            return
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)
        for name in {*used.sources, *(self._owners if alone else ())}:
            if (
                (owner := self._owners.pop(name, None)) is not used
                and (module := sys.modules.pop(name, None))
                and owner
            ):
                owner.left[name] = module
            if name in used.sources:
                self._owners[name] = used
        sys.modules.update(used.left)
        used.left, self._last = {}, used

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


class UsersModules:
    """Those of a process that runs a program of the user's: they stay as they are."""

    def use(self, code: ClassCode) -> None:
        """See that they are the same.

        Raises:
            OtherCode: they are not.
        """
        expect_same(code)


USERS = UsersModules()
Modules = ObjectModules | UsersModules


def loading(modules: Modules, first: ClassCode) -> Callable[[bytes], type]:
    """What `ObjectMachine` loads the versions of its class by.

    Args:
        first: the version that the object was made with.
    """

    def load(version: bytes) -> type:
        code = read_code(version) if version else first
        modules.use(code)
        kind: type = cloudpickle.loads(code.kind)
        set_migrates(kind, code.migrates)
        return kind

    return load


def pool_loading(modules: ObjectModules) -> Load:
    """What a `Pool` loads the classes of its members by."""
    code_of = lru_cache(maxsize=CLASSES)(read_code)
    kind_of = lru_cache(maxsize=CLASSES)(lambda code: cloudpickle.loads(code_of(code).kind))

    def load(code: bytes, alone: bool) -> type:
        modules.use(code_of(code), alone)
        kind: type = kind_of(code)
        if alone:  # as during an upgrade
            set_migrates(kind, code_of(code).migrates)
        return kind

    return load
