"""Digests the code that a protocol can reach, so that a sweep notices an edit.

A digest of the file would not do. It would miss an edited helper module, and it would change with a comment, or with
the number of seeds in a script that defines both the protocol and the sweep.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from types import CodeType, FunctionType, ModuleType
from typing import Any

from rayrdma.model.protocol import Protocol
from rayrdma.replication.carry_over.class_version import meaning
from rayrdma.replication.coroutines.frames.definitions import is_library
from rayrdma.replication.serde.definitions import decompose_definition, defined_attributes
from rayrdma.replication.serde.digest import digest


def digest_protocol(protocol: type[Protocol]) -> int:
    """Return a hash of a protocol's class, and of the classes, functions and values that it uses, except libraries."""
    return digest(protocol, partial(_decompose, partial(_is_protocol_code, protocol)))


def _decompose(is_opened: Callable[[Any], bool], part: Any) -> tuple[str, Any]:
    if isinstance(part, CodeType):
        return "code", [meaning(part)]
    if isinstance(part, type) and is_opened(part):
        # msgspec adds a cache to a class when it first decodes one of its instances.
        attributes = {name: value for name, value in defined_attributes(part).items() if name != "__msgspec_cache__"}
        defaults = [getattr(each, "factory", each) for each in getattr(part, "__struct_defaults__", ())]
        return "class", [part.__qualname__, part.__bases__, attributes, defaults]
    if callable(part) and not isinstance(part, type | FunctionType) and "__wrapped__" in getattr(part, "__dict__", ()):
        return "wrapper", [part.__wrapped__]  # such as a cached function, which is otherwise only a name
    try:
        return decompose_definition(part, is_opened)
    except TypeError:  # it cannot be pickled, such as the encoder that a built-in protocol uses
        return "opaque", [type(part)]


def _is_protocol_code(protocol: type[Protocol], part: type | FunctionType | ModuleType) -> bool:
    name = part.__name__ if isinstance(part, ModuleType) else str(part.__module__)
    package = name.partition(".")[0]
    if package == "rayrdma":
        return name.startswith("rayrdma.protocols.") and not isinstance(part, ModuleType)
    if package in sys.stdlib_module_names:
        return False
    return name not in sys.modules or not is_library(vars(sys.modules[name]), protocol)
