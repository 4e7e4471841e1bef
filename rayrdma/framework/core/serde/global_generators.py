"""Pickles the functions of `random` and ``numpy.random`` by name.

They are methods of a hidden generator. Pickle would copy that generator, so a script's class that has used
``from random import choice`` would draw from a private copy that is neither replicated nor seeded from the log.
"""

from __future__ import annotations

import sys
from pkgutil import resolve_name
from types import BuiltinMethodType, MethodType
from typing import Any

METHOD_TYPES = frozenset({MethodType, BuiltinMethodType})
_MODULES = "random", "numpy.random"


def reduce_generator_function(method: Any) -> Any:
    """Reduce a function of a global generator to its name. Return NotImplemented for any other method."""
    name = getattr(method, "__name__", "")
    for module in _MODULES:
        if getattr(sys.modules.get(module), name, None) is method:
            return resolve_name, (f"{module}:{name}",)
    return NotImplemented
