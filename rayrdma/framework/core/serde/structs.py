"""Recreates a ``msgspec.Struct`` without calling its ``__post_init__``, as pickle does for any other instance.

msgspec's own pickle calls the constructor. A ``__post_init__`` that converts a field would convert it in every copy.
"""

from __future__ import annotations

import ctypes
from typing import Any

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields, force_setattr

from rayrdma.framework.core.serde.declared import construction_code
from rayrdma.framework.core.serde.script_classes import Misfit

# A Struct has no __new__, and refuses that of `object`.
_allocate = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object, ctypes.c_ssize_t)(
    ("PyType_GenericAlloc", ctypes.pythonapi)
)


def has_post_init(cls: type) -> bool:
    """Return whether a class is a ``Struct`` whose constructor runs the user's code."""
    return issubclass(cls, Struct) and hasattr(cls, "__post_init__")


def new_struct(cls: type[Struct], values: dict[str, Any]) -> Struct:
    """Create a ``Struct`` that has exactly these values, and the defaults of the fields that its class has gained."""
    part: Struct = _allocate(cls, 0)
    for name in cls.__struct_fields__:
        force_setattr(part, name, values[name] if name in values else _default_of(cls, name))
    return part


def _default_of(cls: type[Struct], name: str) -> Any:
    lacks = f"a {cls.__name__} of another release lacks {name}"
    if any(name in (*each.__code__.co_names, *each.__code__.co_consts) for each in construction_code(cls)):
        raise Misfit(f"{lacks}, which __post_init__ uses; give it a default that __post_init__ leaves alone")
    field = next(each for each in fields(cls) if each.name == name)
    if field.required:
        raise Misfit(f"{lacks}; give it a default")
    return field.default if field.default_factory is NODEFAULT else field.default_factory()
