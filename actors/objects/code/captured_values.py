"""Digests and pickles the classes that cloudpickle ships by value, such as those of a script or a notebook.

Such a pickle holds the code of the class's functions and the values that they capture. Its bytes differ between
processes, so only a digest of its content can show whether two deployments are equal.
"""

from __future__ import annotations

import dis
import sys
from functools import update_wrapper
from hashlib import blake2b
from types import CodeType, FunctionType, ModuleType
from typing import Any, TypeVar

import cloudpickle

from rayrdma.replication.serde import pickling
from rayrdma.replication.serde.digest import decompose_part, digest
from rayrdma.replication.serde.global_generators import METHOD_TYPES, reduce_generator_function
from rayrdma.replication.serde.linked import HEAP_TYPE
from rayrdma.replication.serde.pickling import is_importable
from rayrdma.replication.serde.state import dump_with_code
from rayrdma.replication.serde.values import used_globals

_IGNORED_ATTRIBUTES = frozenset({
    "__builtins__", "__cached__", "__dict__", "__doc__", "__file__", "__firstlineno__", "__loader__", "__module__",
    "__slotnames__", "__spec__", "__static_attributes__", "__weakref__", "_abc_impl",
})  # fmt: skip
"""The attributes that the digest ignores, because they may differ between equal classes, functions and modules."""


def captured_digest(cls: type, pickled: bytes, current: bool) -> str:
    """Return a digest of the code and values that are pickled with a class; empty if the class is pickled by name.

    Args:
        pickled: the pickle of the class, which is hashed instead if the class cannot be traversed.
        current: whether that pickle was made by `dumps_current`, with the present values of the script's globals.
    """
    if not _is_by_value(cls):
        return ""
    try:
        return f"{digest(cls, (lambda part: _decompose(_with_current_globals(part))) if current else _decompose):016x}"
    # Some value can only be traversed by cloudpickle, so hash the pickle instead. Equal classes may then look
    # different, but a needless upgrade is better than a missed one.
    except Exception:
        return blake2b(pickled, digest_size=8).hexdigest()


def dumps_current(cls: type) -> bytes:
    """Pickle a class of a script or notebook with the values that its globals have now.

    Whenever this process unpickles an instance of such a class, cloudpickle replaces the class's methods with copies
    that have a frozen copy of the globals. A plain pickle would ship those outdated values.
    """
    return dump_with_code(cls, _CurrentPickler)


class _CurrentPickler(pickling.CloudPickler):
    def reducer_override(self, part: Any) -> Any:
        return super().reducer_override(_with_current_globals(part))


def _with_current_globals(part: Any) -> Any:
    """Rebind an unpickled copy of a function of this script to the script's live globals. Return other values as is."""
    script = vars(sys.modules["__main__"])
    if not isinstance(part, FunctionType) or (frozen := part.__globals__) is script:
        return part
    same_script = frozen.get("__name__") == "__main__" and frozen.get("__file__") == script.get("__file__")
    if not (same_script and used_globals(part).keys() <= script.keys()):
        return part
    bound = update_wrapper(FunctionType(part.__code__, script, None, part.__defaults__, part.__closure__), part)
    bound.__kwdefaults__, bound.__dict__ = part.__kwdefaults__, part.__dict__  # type: ignore[attr-defined]
    return bound


def with_content_class_id(cls: type, pickled: bytes, modules: bytes) -> bytes:
    """Return a class's pickle with cloudpickle's class id replaced by a hash of the pickle and of ``modules``.

    cloudpickle gives a class one id for the life of a process, and loading a pickle overwrites the class that has its
    id. Without a new id, two versions that differ only in the values or the modules that they use would become one
    class in a replica.

    Args:
        modules: the encoded sources of the modules that are bundled with the class.
    """
    tracked = getattr(cloudpickle.cloudpickle, "_DYNAMIC_CLASS_TRACKER_BY_CLASS", {}).get(cls)
    if tracked is None:
        return pickled
    own = blake2b(pickled + modules, digest_size=len(tracked) // 2).hexdigest()
    return pickled.replace(tracked.encode(), own.encode())


def _is_by_value(part: type | FunctionType | ModuleType) -> bool:
    module = part.__name__ if isinstance(part, ModuleType) else str(part.__module__)
    registered = cloudpickle.list_registry_pickle_by_value()
    if any(module == name or module.startswith(f"{name}.") for name in registered):
        return True
    if isinstance(part, ModuleType):
        return module not in sys.modules
    return not is_importable(part) and (not isinstance(part, type) or bool(part.__flags__ & HEAP_TYPE))


def _decompose(part: Any) -> tuple[str, Any]:
    """Return a label and the components of a value, for `digest` to traverse.

    Unlike `decompose_part`, this also descends into the classes, functions and modules that are pickled by value.
    """
    if isinstance(part, ModuleType):
        return "module", [part.__name__, *([_attributes(part)] if _is_by_value(part) else [])]
    if isinstance(part, type | FunctionType) and not _is_by_value(part):
        return "name", [part.__module__, part.__qualname__]
    if isinstance(part, type):
        return "class", [part.__qualname__, type(part), part.__bases__, _attributes(part)]
    if isinstance(part, FunctionType):
        used, parameters = used_globals(part), (part.__defaults__, part.__kwdefaults__)
        return "function", [part.__qualname__, part.__code__, parameters, part.__closure__, used, _attributes(part)]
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
    if (reducer := cloudpickle.CloudPickler.dispatch_table.get(type(part))) is not None:
        reduced = reducer(part)
        return type(part).__name__, [reduced] if isinstance(reduced, str) else [*reduced[1:]]
    label, content = decompose_part(part)
    return label, [type(part), *content] if label == "object" else content


def _attributes(part: Any) -> dict[str, Any]:
    return {name: value for name, value in sorted(vars(part).items()) if name not in _IGNORED_ATTRIBUTES}
