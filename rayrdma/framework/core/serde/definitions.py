"""Looks into the classes and functions that are pickled by value, such as those of a script or a notebook."""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, TypeVar

import cloudpickle

from rayrdma.framework.core.serde.digest import HEAP_TYPE_FLAG, decompose_part, digest
from rayrdma.framework.core.serde.global_generators import METHOD_TYPES, reduce_generator_function
from rayrdma.framework.earlier.names import name_in_digests
from rayrdma.lazy_annotations import REDUCERS

_IGNORED_ATTRIBUTES = frozenset({
    "__annotations_cache__", "__builtins__", "__cached__", "__dict__", "__doc__", "__file__", "__firstlineno__",
    "__loader__", "__module__", "__slotnames__", "__spec__", "__static_attributes__", "__weakref__", "_abc_impl",
})  # fmt: skip
"""The attributes that the digest ignores, because they may differ between equal classes, functions and modules."""


def is_importable(kind: type | FunctionType) -> bool:
    """Return whether a class or function can be imported by its name, so that it need not be pickled by value."""
    found: Any = sys.modules.get(kind.__module__) if kind.__module__ != "__main__" else None
    for name in kind.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is kind


def used_globals(function: FunctionType) -> dict[str, Any]:
    """Return the globals that a function refers to, sorted by name."""
    namespace = function.__globals__
    return {name: namespace[name] for name in sorted(global_names(function.__code__) & namespace.keys())}


def global_names(code: CodeType) -> set[str]:
    """Return the names of the globals that some code, including nested functions, reads or sets."""
    names = {step.argval for step in dis.get_instructions(code) if step.opname.endswith(("_GLOBAL", "LOAD_NAME"))}
    return names.union(*(global_names(inner) for inner in code.co_consts if isinstance(inner, CodeType)))


@lru_cache(maxsize=1024)
def names_used_by(kind: type, *methods: str) -> frozenset[str]:
    """Return the attributes and globals that some methods of a class name, including the methods that those call."""
    names = [*methods]
    for name in names:  # the loop appends to the list
        for member in (vars(base).get(name) for base in kind.__mro__):
            if isinstance(member, FunctionType):
                names += [each for each in member.__code__.co_names if each not in names]
    return frozenset(names)


def is_by_value(part: type | FunctionType | ModuleType) -> bool:
    """Return whether a pickle contains a class, a function or a module, and not only its name."""
    module = part.__name__ if isinstance(part, ModuleType) else str(part.__module__)
    registered = cloudpickle.list_registry_pickle_by_value()
    if any(module == name or module.startswith(f"{name}.") for name in registered):
        return True
    if isinstance(part, ModuleType):
        return module not in sys.modules
    return not is_importable(part) and (not isinstance(part, type) or bool(part.__flags__ & HEAP_TYPE_FLAG))


def decompose_definition(part: Any, is_opened: Callable[[Any], bool] = is_by_value) -> tuple[str, Any]:
    """Return a label and the components of a value, for `digest` to traverse.

    Unlike `decompose_part`, this also descends into the classes, functions and modules for which ``is_opened`` holds.
    """
    if isinstance(part, ModuleType):
        return "module", [name_in_digests(part.__name__), *([defined_attributes(part)] if is_opened(part) else [])]
    if isinstance(part, type | FunctionType) and not is_opened(part):
        return "name", [name_in_digests(part.__module__), part.__qualname__]
    if isinstance(part, type):
        return "class", [part.__qualname__, type(part), part.__bases__, defined_attributes(part)]
    if isinstance(part, FunctionType):
        used, parameters = used_globals(part), (part.__defaults__, part.__kwdefaults__)
        return "function", [
            part.__qualname__,
            part.__code__,
            parameters,
            _closure_of(part),
            used,
            defined_attributes(part),
        ]
    if isinstance(part, CodeType):  # file names, line numbers and docstrings are left out of the digest
        steps = [(step.opname, step.argval) for step in dis.get_instructions(part) if step.opname != "NOP"]
        counts = part.co_argcount, part.co_posonlyargcount, part.co_kwonlyargcount
        return "code", [*counts, part.co_varnames, *(each for step in steps for each in step)]
    # A Ray remote function has a random id, which must be left out of the digest.
    if isinstance(part, getattr(sys.modules.get("ray.remote_function"), "RemoteFunction", ())):
        return "task", [getattr(part, "_function", None), getattr(part, "_default_options", None)]
    if isinstance(part, TypeVar):  # a TypeVar's pickle has a random id too, so use only its name
        return "name", [part.__name__]
    if type(part) in METHOD_TYPES and reduce_generator_function(part) is not NotImplemented:
        return decompose_part(part)
    if (reducer := REDUCERS.get(type(part)) or cloudpickle.CloudPickler.dispatch_table.get(type(part))) is not None:
        reduced = reducer(part)
        return type(part).__name__, [reduced] if isinstance(reduced, str) else [*reduced[1:]]
    label, content = decompose_part(part)
    return label, [type(part), *content] if label == "object" else content


def _closure_of(function: FunctionType) -> tuple[CellType, ...] | None:
    """Return a function's cells, except the one in which a class's annotations keep its namespace, with its caches."""
    cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
    return tuple(cell for name, cell in cells if name != "__classdict__") or None


def shipped_parts(kind: type) -> list[Any]:
    """Return the classes, functions and other non-scalar values that are pickled with a class."""
    found: list[Any] = []

    def visit(part: Any) -> tuple[str, Any]:
        found.append(part)
        content: list[Any] = []
        with suppress(Exception):  # such a value refers to nothing that matters
            content += decompose_definition(part)[1]
            content += part.__annotations__.values() if type(part) is FunctionType and is_by_value(part) else ()
        return "", content

    digest(kind, visit)  # only for its traversal
    return found


def defined_attributes(part: Any) -> dict[str, Any]:
    """Return the attributes that define a class, a function or a module, sorted by name."""
    attributes = {name: value for name, value in sorted(vars(part).items()) if name not in _IGNORED_ATTRIBUTES}
    if attributes.get("__annotate_func__", True) is None:  # Python adds this when it first looks for annotations
        del attributes["__annotate_func__"]
    return attributes
