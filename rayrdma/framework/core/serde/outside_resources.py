"""Refuses the parts of a state that are tied to something outside the process.

A copy of a writable memory map is ordinary memory, so writes to it never arrive. An object that deletes a file when it
is collected would do so as soon as its first copy is discarded.
"""

from __future__ import annotations

import mmap
import weakref
from collections.abc import Set
from functools import cache
from types import FunctionType
from typing import Any

from rayrdma.framework.core.serde.definitions import names_used_by
from rayrdma.framework.core.serde.refusals import CannotKeep, LosesDetail, is_tolerated
from rayrdma.transports.blobs.blob import PrivateMapping

_DELETING_NAMES = {"rmtree"}, {"rmdir"}, {"unlink"}, {"os", "remove"}
"""A destructor that uses all the names of one of these sets deletes a file."""
_MAP_TYPES = (mmap.mmap,)  # a simulation substitutes the module's attribute, but not the items of a tuple
_OWNER_ADVICE = "store the path instead, as from tempfile.mkdtemp(), and delete it in a method"


def _refusal(cause: str, advice: str) -> CannotKeep:
    return (LosesDetail if is_tolerated() else CannotKeep)(cause, advice)


def check_not_mapped(array: Any) -> Any:
    """Raise `CannotKeep` if writes to an array reach a file or shared memory. Otherwise return NotImplemented."""
    owner = array
    while (base := owner.obj if type(owner) is memoryview else getattr(owner, "base", None)) is not None:
        if getattr(owner, "mode", None) == "c":  # a copy-on-write numpy.memmap
            return NotImplemented
        owner = base
    if isinstance(owner, _MAP_TYPES) and type(owner) is not PrivateMapping and array.flags.writeable:
        raise _refusal(
            "it is a writable array on a file or on shared memory, which writes to its copies would not reach",
            "store numpy.array(it), or store the path and open it in a @rayrdma.step",
        )
    return NotImplemented


def check_finalizer(finalizer: weakref.finalize[Any, Any]) -> Any:
    """Raise `CannotKeep` unless a finalizer has run already. In that case, return NotImplemented."""
    if (registration := finalizer.peek()) is None:
        return NotImplemented
    owner, callback, *_ = registration
    names = {str(getattr(callback, "__name__", "")), "os" if getattr(callback, "__module__", "") == "posix" else ""}
    names.update(getattr(getattr(callback, "__code__", None), "co_names", ()))
    if _deletes_files({name.lstrip("_") for name in names}):
        raise _refusal(f"the {type(owner).__name__} deletes its files as soon as its original is gone", _OWNER_ADVICE)
    raise LosesDetail(
        f"it is a weakref.finalize of a {type(owner).__name__}, which runs as soon as the original is gone, and never "
        "for a copy",
        "clean up in a method instead",
    )


@cache
def deletes_files_when_collected(kind: type) -> bool:
    """Return whether a class's destructor, or a method that it calls, deletes a file."""
    if not hasattr(kind, "__del__"):
        return False
    own_methods = {name for base in kind.__mro__ for name, member in vars(base).items() if type(member) is FunctionType}
    return _deletes_files(names_used_by(kind, "__del__") - own_methods)


def _deletes_files(names: Set[str]) -> bool:
    return any(each <= names for each in _DELETING_NAMES)


def refuse_owner(part: Any) -> Any:
    """Raise `LosesDetail` for an instance of a class for which `deletes_files_when_collected` is true."""
    # Its copies are alike, so a running actor may hold one that a release has stored.
    raise LosesDetail("its __del__ deletes a file whenever one of its copies is discarded", _OWNER_ADVICE)
