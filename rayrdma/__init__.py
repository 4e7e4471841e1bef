"""Replicated Ray actors whose state survives failures, and a laboratory for consensus protocols over RDMA.

Importing this package is cheap and does not import Ray: each public name is imported from its module on first use.
``__init__.pyi`` lists them.
"""

import sys
from importlib import import_module
from typing import Any

import lazy_loader

from rayrdma.framework.earlier.names import LegacyFinder, accepts_old_names

sys.meta_path.insert(0, LegacyFinder())

# `__getattr__` provides ``__all__``, because the result of ``import *`` depends on the importer.
_import_public_name, _, _PUBLIC_NAMES = lazy_loader.attach_stub(__name__, __file__)


def __getattr__(name: str) -> Any:
    if name in _PUBLIC_NAMES:
        return _import_public_name(name)
    if name == "__all__":
        if accepts_old_names():
            return [*_PUBLIC_NAMES, "together"]
        # ``import *`` must not replace the standard module of that name, if the importer has it already.
        has_module = isinstance(sys._getframe(1).f_globals.get("random"), type(sys))
        return [each for each in _PUBLIC_NAMES if not (has_module and each == "random")]
    if name == "together" and accepts_old_names():
        return __getattr__("transaction")
    try:
        if not name.startswith("_"):
            module = import_module(f"{__name__}.{name}")
            if accepts_old_names():  # stored code may reach a module as rayrdma.faults.plan, without importing it
                import_module(f"{__name__}.laboratory.experiment")
            return module
    except ModuleNotFoundError as error:
        if error.name != f"{__name__}.{name}":
            raise
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *_PUBLIC_NAMES})
