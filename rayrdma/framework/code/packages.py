"""Distinguishes the user's modules, which are bundled with an actor, from installed packages, which are not."""

from __future__ import annotations

import os
import sys
from collections.abc import Collection, Iterable
from functools import lru_cache
from glob import escape, iglob
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder
from pkgutil import get_importer
from types import FunctionType, ModuleType

from rayrdma.framework.code.shipped_modules import finder_of

INSTALL_DIRECTORIES = "site-packages", "dist-packages"


def package_of(module: str) -> str:
    """Return the name of a module's top-level package."""
    return module.partition(".")[0]


def bundled_package(cls: type, bundled: Collection[str] = ()) -> str:
    """Return the package of an actor's class, which is bundled even if it is installed; empty for a *library*.

    A library is an installed package that has compiled code and does not use rayrdma, such as Ray or PyTorch. A process
    cannot import it twice, and its source would not match another version of the compiled code.

    Args:
        bundled: the modules that the actor has already. Release b1d32aa9 has bundled libraries too.
    """
    package = package_of(cls.__module__)
    return "" if cls.__module__ not in bundled and _is_library(package) else package


@lru_cache(maxsize=256)
def _is_library(package: str) -> bool:
    if not _is_third_party(package) or not is_installed(package):
        return False
    modules = [module for name, module in [*sys.modules.items()] if package_of(name) == package and module]
    namespaces = [object.__getattribute__(each, "__dict__") for each in modules if issubclass(type(each), ModuleType)]
    has_compiled_code = any(str(each.get("__file__")).endswith((*EXTENSION_SUFFIXES,)) for each in namespaces)
    # rayrdma's own hooks in Ray do not make Ray an application.
    uses_rayrdma = package != "ray" and any(
        _is_from_rayrdma(value) for each in namespaces for value in [*each.values()]
    )
    return has_compiled_code and not uses_rayrdma


def _is_from_rayrdma(value: object) -> bool:
    if type(value) is ModuleType:
        return package_of(value.__name__) == "rayrdma"
    definition = value if type(value) in (type, FunctionType) else type(value)
    return package_of(str(definition.__module__)) == "rayrdma"


def _is_third_party(package: str) -> bool:
    return package not in ("", "__main__", "__mp_main__", "rayrdma") and package not in sys.stdlib_module_names


def is_user_module(name: str, own: str) -> bool:
    """Return whether a module is the user's, and so is bundled: not part of Python, rayrdma or an installed package.

    Args:
        own: the result of `bundled_package` for the actor's class.
    """
    package = package_of(name)
    return _is_third_party(package) and find_spec(name) is not None and (package == own or not is_installed(name))


def is_installed(name: str) -> bool:
    """Return whether a module is part of Python or rayrdma, or an installer has put it where it is."""
    if not _is_third_party(package_of(name)):
        return True
    spec = find_spec(name)
    paths = [spec.origin or "", *(spec.submodule_search_locations or ())] if spec else []
    if any(folder in path for folder in INSTALL_DIRECTORIES for path in paths):
        return True
    # `pip install --target` uses any directory, and lists its files there.
    if spec is None or not spec.has_location:
        return False
    depth = name.count(".") + (spec.submodule_search_locations is not None)
    directory = str(spec.origin).rsplit(os.sep, depth + 1)[0]
    return package_of(name) in _recorded_packages(directory)


@lru_cache(maxsize=256)
def _recorded_packages(directory: str) -> set[str]:
    """Return the top-level modules and packages that an installer has recorded in a directory."""
    packages: set[str] = set()
    for record in iglob(os.path.join(escape(directory), "*.dist-info", "RECORD")):
        with open(record, encoding="utf-8", errors="replace") as lines:
            packages |= {line.partition("/")[0].partition(".")[0] for line in lines}
    return packages


def find_spec(name: str) -> ModuleSpec | None:
    """Return a module's import spec without importing anything, or None if the module cannot be found."""
    if (module := sys.modules.get(name)) is not None:
        return getattr(module, "__spec__", None)
    if (finder := finder_of(name)) is not None:  # an actor's task passes its own version on, and not the job's
        shipped: ModuleSpec = finder.find_spec(name, None)
        return shipped
    parent = name.rpartition(".")[0]
    if not parent:
        return PathFinder.find_spec(name)
    parent_spec = find_spec(parent)
    folders = parent_spec.submodule_search_locations if parent_spec else None
    return None if folders is None else _find_in_folders(name, folders)


def _find_in_folders(name: str, folders: Iterable[str]) -> ModuleSpec | None:
    """Return a submodule's spec. `PathFinder` fails for a namespace package whose parent has not been imported."""
    portions: list[str] = []
    for finder in filter(None, map(get_importer, folders)):
        if (spec := finder.find_spec(name)) is not None:
            if spec.loader is not None:
                return spec
            portions += spec.submodule_search_locations or ()
    namespace = ModuleSpec(name, None)
    namespace.submodule_search_locations = portions
    return namespace if portions else None
