"""Digests and pickles the classes that cloudpickle ships by value, such as those of a script or a notebook.

Such a pickle holds the code of the class's functions and the values that they capture. Its bytes differ between
processes, so only a digest of its content can show whether two deployments are equal.
"""

from __future__ import annotations

import sys
from functools import update_wrapper
from hashlib import blake2b
from types import FunctionType
from typing import Any

import cloudpickle

from rayrdma.framework.core.serde import pickling
from rayrdma.framework.core.serde.definitions import decompose_definition, is_by_value, used_globals
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.state import dump_with_code


def captured_digest(cls: type, pickled: bytes, current: bool) -> str:
    """Return a digest of the code and values that are pickled with a class; empty if the class is pickled by name.

    Args:
        pickled: the pickle of the class, which is hashed instead if the class cannot be traversed.
        current: whether that pickle was made by `dumps_current`, with the present values of the script's globals.
    """
    if not is_by_value(cls):
        return ""

    def decompose(part: Any) -> tuple[str, Any]:
        return decompose_definition(_with_current_globals(part) if current else part)

    try:
        return f"{digest(cls, decompose):016x}"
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
    bound.__annotations__ = part.__annotations__  # since Python 3.14, update_wrapper copies only lazy ones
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
