"""Digests the code that a protocol can reach, so that a sweep notices an edit.

A digest of the file would not do. It would miss an edited helper module, and it would change with a comment, or with
the number of seeds in a script that defines both the protocol and the sweep. A class in a notebook has no file
at all. `used_files` adds what a protocol loads only when it runs.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any

from rayrdma.framework.core.carry_over.class_version import meaning
from rayrdma.framework.core.carry_over.used_names import Start, uses_after
from rayrdma.framework.core.coroutines.frames.definitions import is_library
from rayrdma.framework.core.serde.definitions import decompose_definition, defined_attributes
from rayrdma.framework.core.serde.digest import digest
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol

_SOURCES: dict[str, bytes] = {}
"""The content of each file of a protocol, as a sweep in this process first saw it."""


def digest_protocol(protocol: type[Protocol] | type[Behaviour], checks_files: bool = False) -> int:
    """Return a hash of a protocol or a behaviour, and of the code and the values that it uses, except libraries.

    Raises:
        UsageError: ``checks_files`` is set, and one of their files has changed since an earlier such call. Python
            still runs the old code.
    """
    modules = set()

    def is_opened(part: type | FunctionType | ModuleType) -> bool:
        name = part.__name__ if isinstance(part, ModuleType) else str(part.__module__)
        if is_own := _is_protocol_code(protocol, name, isinstance(part, ModuleType)):
            modules.add(name)
        return is_own

    result = digest(protocol, partial(_decompose, is_opened))
    for name in sorted(modules - {"__main__"}) if checks_files else ():
        if (file := Path(getattr(sys.modules.get(name), "__file__", None) or "")).is_file():
            content = file.read_bytes()
            if _SOURCES.setdefault(str(file), content) != content:
                raise UsageError(f"{file} has changed since this process loaded it; restart Python to run the new code")
    return result


def _decompose(is_opened: Callable[[Any], bool], part: Any) -> tuple[str, Any]:
    if isinstance(part, CodeType):
        return "code", [meaning(part)]
    if isinstance(part, type) and is_opened(part):
        # msgspec adds a cache to a class when it first decodes one of its instances.
        attributes = {name: value for name, value in defined_attributes(part).items() if name != "__msgspec_cache__"}
        defaults = [getattr(each, "factory", each) for each in getattr(part, "__struct_defaults__", ())]
        return "class", [part.__qualname__, part.__bases__, attributes, defaults]
    if isinstance(part, FunctionType) and is_opened(part):
        label, content = decompose_definition(part, is_opened)
        return label, [*content, *_imported_modules(part)]
    is_library_object = not isinstance(part, type | FunctionType) and not is_opened(type(part))
    if is_library_object and callable(part) and "__wrapped__" in getattr(part, "__dict__", ()):
        return "wrapper", [part.__wrapped__]  # such as a cached function, which is otherwise only a name
    try:
        return decompose_definition(part, is_opened)
    except TypeError:  # it cannot be pickled, such as the encoder that a built-in protocol uses
        return "opaque", [type(part)]


def _imported_modules(function: FunctionType) -> Iterator[ModuleType]:
    """Yield the modules that a function imports when it runs, which are not among its globals."""
    for use in uses_after(function.__code__):
        if use.start is Start.MODULE:
            # In ``from a import b``, b may be a module too. If an import fails, the run reports that.
            with suppress(Exception):
                package = function.__globals__.get("__package__")
                yield import_module(use.name, package)
                yield import_module(".".join([use.name.rstrip("."), *use.attributes]), package)


def _is_protocol_code(protocol: type, name: str, is_whole_module: bool) -> bool:
    package = name.partition(".")[0]
    if package == "rayrdma":
        return name.startswith("rayrdma.protocols.") and not is_whole_module
    if package in sys.stdlib_module_names:
        return False
    return name not in sys.modules or not is_library(vars(sys.modules[name]), protocol)
