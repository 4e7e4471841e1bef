"""Reads and writes the fields of the compiled iterators that do not reveal their state.

A *layout* has one letter for each leading word after an object's header. It names only fields that have the same place
in all versions of CPython that `layout.is_supported` accepts:

    o  a reference, which may be `NULL`
    n  a size or an address
    i  a C ``int``
    b  a C ``bool``
"""

from __future__ import annotations

import gc
from collections.abc import Sequence
from ctypes import c_bool, c_int, c_ssize_t, py_object, pythonapi
from typing import Any

from rayrdma.framework.core.coroutines.frames.layout import WORD_BYTES, Bits
from rayrdma.framework.core.serde.refusals import CannotKeep

NULL = Bits(0)
_C_TYPES: dict[str, Any] = {"o": c_ssize_t, "n": c_ssize_t, "i": c_int, "b": c_bool}


def read_fields(part: Any, layout: str, start: int = object.__basicsize__) -> list[Any]:
    """Return the fields of an object, from the offset ``start``."""
    # A reference is looked up instead of followed, so that an unexpected layout cannot crash the process.
    referents = {0: NULL} | {id(each): each for each in gc.get_referents(part)}
    fields = zip(layout, _fields(part, layout, start), strict=True)
    try:
        return [referents[field.value] if letter == "o" else field.value for letter, field in fields]
    except KeyError:
        raise CannotKeep(
            f"this Python has an unknown form of {type(part).__name__}", "iterate over list(...) of it"
        ) from None


def write_fields(part: Any, state: tuple[str, Sequence[Any]]) -> None:
    """Give an object the fields of another of its type, which follow their layout. Stored pickles name this."""
    layout, values = state
    fields = _fields(part, layout, object.__basicsize__)
    for letter, field, old, new in zip(layout, fields, read_fields(part, layout), values, strict=True):
        if letter == "o" and type(new) is not Bits:
            pythonapi.Py_IncRef(py_object(new))
            field.value = id(new)
        else:
            field.value = new
        if letter == "o" and old is not NULL:
            pythonapi.Py_DecRef(py_object(old))


def _fields(part: Any, layout: str, start: int) -> list[Any]:
    assert start + len(layout) * WORD_BYTES <= object.__sizeof__(part)
    address = id(part) + start
    return [_C_TYPES[letter].from_address(address + index * WORD_BYTES) for index, letter in enumerate(layout)]
