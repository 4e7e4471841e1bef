"""Describes a value in a bounded text, without running its code: a ``__repr__`` could hang, or change the state."""

from __future__ import annotations

import datetime
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from inspect import getattr_static
from itertools import islice
from types import FunctionType, GetSetDescriptorType, MemberDescriptorType, ModuleType
from typing import Any

MAX_DEPTH = 6
MAX_INTEGER_BITS = 4096
CONTAINERS: tuple[Any, ...] = dict, list, tuple, set, frozenset, deque
_BRACKETS = {dict: ("{", "}"), set: ("{", "}"), frozenset: ("{", "}"), tuple: ("(", ")")}
_TRUSTED = {
    "builtins": ("NoneType", "bool", "float", "complex", "range"),
    "datetime": ("date", "timedelta", "timezone"),
    "decimal": ("Decimal",),
    "fractions": ("Fraction",),
    "pathlib": ("PosixPath", "PurePosixPath"),
    "uuid": ("UUID",),
    "zoneinfo": ("ZoneInfo",),
    "asyncio": ("Event", "Lock", "Semaphore", "BoundedSemaphore"),
}
"""By package, the classes whose ``__repr__`` calls no other."""
_CLOSED_PACKAGES = "_asyncio", "ray", "rayrdma"
"""Their objects lead out of the state, to connections and credentials."""


def describe(value: Any, max_chars: int) -> str:
    """Return a text like that of ``repr``. The work is in proportion to ``max_chars``."""
    text = ""
    try:
        for piece in _pieces(value, max_chars, MAX_DEPTH):
            text += piece
            if len(text) > max_chars:
                text = f"{text[:max_chars]}..."
                break
    except Exception:  # for example, an instance of a library's class is not initialized
        text = f"<{type(value).__name__}>"
    return text.encode(errors="backslashreplace").decode()


def container_type(value: Any) -> Any:
    """Return the built-in container class whose methods read a value, or None."""
    return next((each for each in CONTAINERS if issubclass(type(value), each)), None)


def attributes_of(value: Any) -> Iterator[tuple[str, Any]]:
    """Yield what an instance has in its dictionary and its slots."""
    cls = type(value)
    if issubclass(cls, type | FunctionType | ModuleType):
        return
    if type(getattr_static(value, "__dict__", None)) in (GetSetDescriptorType, MemberDescriptorType):
        yield from ((name, each) for name, each in object.__getattribute__(value, "__dict__").items() if _shows(name))
    for base in cls.__mro__:
        for name, member in vars(base).items():
            if type(member) is MemberDescriptorType and _shows(name):
                with suppress(AttributeError):  # the slot is empty
                    yield name, member.__get__(value)


def is_closed(value: Any) -> bool:
    """Return whether a value belongs to the runtime, so that its attributes are not shown."""
    module = str(type(value).__module__)
    return _package_of(value) in _CLOSED_PACKAGES and not module.startswith("rayrdma.framework.primitives.")


def _shows(name: object) -> bool:
    return type(name) is str and not name.startswith(("__", "_rayrdma"))


def _package_of(value: Any) -> str:
    return str(type(value).__module__).partition(".")[0]


def _is_trusted(value: Any) -> bool:
    cls = type(value)
    if cls is datetime.datetime or cls is datetime.time:
        return _is_trusted(value.tzinfo)
    if _package_of(value) == "numpy":
        return hasattr(cls, "dtype") and value.size <= MAX_DEPTH**2 and not value.dtype.hasobject
    return cls.__name__ in _TRUSTED.get(_package_of(value), ())


def _scalar(value: Any, max_chars: int) -> str | None:
    """Return the text of a value that is shown without its parts, or None."""
    cls = type(value)
    if issubclass(cls, Enum):
        return f"{cls.__name__}.{vars(value).get('_name_')}"
    texts: tuple[Any, ...] = str, bytes, bytearray
    for base in texts:
        if issubclass(cls, base):
            return repr(base.__getitem__(value, slice(max_chars)))
    if _is_trusted(value):
        return " ".join(repr(value).split())
    if issubclass(cls, int):
        return int.__repr__(value) if int.bit_length(value) <= MAX_INTEGER_BITS else "<a huge int>"
    if issubclass(cls, float):
        return float.__repr__(value)
    if _package_of(value) in ("numpy", "pandas", "torch") and hasattr(cls, "shape"):
        return f"<{cls.__name__} of shape {tuple(value.shape)}>"
    if cls is type or cls is FunctionType:
        return f"<{value.__qualname__}>"
    return f"<{cls.__name__}>" if is_closed(value) else None


def _pieces(value: Any, max_chars: int, depth: int) -> Iterator[str]:
    text = _scalar(value, max_chars)
    if text is not None or not depth:
        yield text or "..."
        return
    cls = type(value)
    base = container_type(value)
    opening, closing = _BRACKETS.get(base, ("[", "]")) if base else ("", "")
    if cls not in (dict, list, tuple):
        opening, closing = f"{cls.__name__}({opening}", f"{closing})"
    yield opening
    for index, (label, part) in enumerate(islice(_labelled_parts(value, base, max_chars, depth), max_chars)):
        yield ", " * bool(index)
        yield from label
        yield from _pieces(part, max_chars, depth - 1)
    yield closing


def _labelled_parts(value: Any, base: Any, max_chars: int, depth: int) -> Iterator[tuple[list[str], Any]]:
    if base is dict:
        for key, part in dict.items(value):
            yield [*islice(_pieces(key, max_chars, depth - 1), max_chars), ": "], part
    elif base is not None:
        yield from (([], part) for part in base.__iter__(value))
    elif issubclass(type(value), BaseException):
        yield from (([], part) for part in vars(BaseException)["args"].__get__(value))
    else:
        yield from (([name, "="], part) for name, part in attributes_of(value))
