"""Chooses how a pickle holds the code and the globals of a frame or a closure (rule F2)."""

from __future__ import annotations

import marshal
import platform
import sys
from contextlib import suppress
from functools import cache
from importlib import metadata
from importlib.util import MAGIC_NUMBER
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any

from rayrdma.framework.core.coroutines.frames.code_index import (
    code_hash,
    code_in_module,
    definitions_in,
    find_definition,
    load_definition,
)
from rayrdma.framework.core.serde.definitions import is_by_value, is_importable
from rayrdma.framework.core.serde.pickling import Reduced


class Definitions:
    """The definitions in one pickle of an actor of the class ``cls``."""

    def __init__(self, cls: type) -> None:
        self._homes: set[FunctionType] = set()  # these only carry a definition, and are left to cloudpickle
        self._class = cls
        self._class_globals = definitions_in(cls)
        self._reduced: dict[tuple[CodeType, int], Reduced] = {}

    def is_needed_for(self, function: FunctionType) -> bool:
        """Return whether a function is to be pickled as its definition and its cells, which frames may share."""
        return bool(function.__closure__) and function not in self._homes and not is_importable(function)

    def of(self, function: FunctionType) -> Reduced:
        """Return what loads as a function's code and globals."""
        code = function.__code__
        # Each load of a script's class gives it new globals, so an old frame would store another copy of them.
        namespace = self._class_globals.get(code, function.__globals__)
        key = code, id(namespace)
        if key not in self._reduced:
            self._reduced[key] = self._reduce(code, namespace)
        return self._reduced[key]

    def _reduce(self, code: CodeType, namespace: dict[str, Any]) -> Reduced:
        module = module_of(namespace)
        if module is not None:
            if not is_library(namespace, self._class):
                # As bytes, so that a Python with other bytecode can refuse the code before it creates it.
                return Reduced(load_definition, module, marshal.dumps(code), MAGIC_NUMBER, platform.python_version())
            if code_in_module(module, code.co_qualname, code_hash(code)):
                return Reduced(find_definition, module, code.co_qualname, code_hash(code), _release_of(module))
        home = FunctionType(code, namespace, closure=tuple(CellType() for _ in code.co_freevars))
        self._homes.add(home)
        return Reduced(find_definition, home, code.co_qualname, code_hash(code), f"Python {platform.python_version()}")


@cache
def _release_of(module: ModuleType) -> str:
    """Return the name and version of the library that has a module, such as ``tenacity 9.1.2``; empty if unknown."""
    package = module.__name__.partition(".")[0]
    if isinstance(version := vars(sys.modules.get(package, module)).get("__version__"), str):
        return f"{package} {version}"
    with suppress(metadata.PackageNotFoundError):
        return f"{package} {metadata.version(package)}"
    # This reads the file lists of all installed packages, so it comes last.
    names = sorted(set(metadata.packages_distributions().get(package, ())))
    return ", ".join(f"{name} {metadata.version(name)}" for name in names)


def module_of(namespace: dict[str, Any]) -> ModuleType | None:
    """Return the module that has these globals, if a pickle may refer to it by name."""
    name = str(namespace.get("__name__"))
    # The few coroutines of rayrdma are stored with their globals, so that a later version is free to change them.
    module = None if name == "__main__" or name.startswith("rayrdma.") else sys.modules.get(name)
    return module if module is not None and vars(module) is namespace and not is_by_value(module) else None


def is_library(namespace: dict[str, Any], cls: type) -> bool:
    """Return whether some globals belong to an installed package, other than that of the actor's class."""
    package = str(namespace.get("__name__")).partition(".")[0]
    folders = str(namespace.get("__file__")).split("/")
    return package != cls.__module__.partition(".")[0] and ("site-packages" in folders or "dist-packages" in folders)
