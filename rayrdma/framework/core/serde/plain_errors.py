"""Reduces the exception of a step or a task to its class, its text and plain values, before it enters the log.

The errors of network clients hold their request or their connection, and with it credentials that the actor's state
never had. Each such object of a library is replaced by an *outline*: a namespace with its numbers, and with those of
its strings that the error's text shows anyway.
"""

from __future__ import annotations

import pickle
from contextlib import suppress
from enum import Enum
from types import BuiltinFunctionType, FunctionType, SimpleNamespace
from typing import Any

from rayrdma.framework.core.serde.calls import MethodError
from rayrdma.framework.core.serde.extra_attributes import set_state_and_attributes
from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.framework.core.serde.pickling import CloudPickler, recreate_exception
from rayrdma.framework.core.serde.plain_data import DATA_PACKAGES, is_of_library
from rayrdma.framework.core.serde.tracebacks import error_text
from rayrdma.framework.core.serde.values import dump, load_own

_PLAIN_PACKAGES = DATA_PACKAGES | {"builtins", "ipaddress", "pandas", "ray", "rayrdma"}


class _Stripped:
    """Pickles as an exception with these parts, whatever its class's own hooks would include."""

    def __init__(self, kind: type[BaseException], args: tuple[Any, ...], attributes: dict[str, Any]) -> None:
        self._reduced = recreate_exception, (kind, args), (None, attributes), None, None, set_state_and_attributes

    def __reduce__(self) -> Any:
        return self._reduced


class _PlainPickler(CloudPickler):
    """Raises at the first object of a library that is more than a value."""

    def reducer_override(self, part: Any) -> Any:
        kind: type = type(part)
        is_value = isinstance(part, BaseException | type | Enum | FunctionType | BuiltinFunctionType)
        if not is_value and is_of_library(kind) and kind.__module__.partition(".")[0] not in _PLAIN_PACKAGES:
            raise TypeError
        return super().reducer_override(part)


def is_plain(value: Any) -> bool:
    """Return whether a value can be copied, and consists only of data and of the user's own classes."""
    with suppress(Exception):
        _PlainPickler(SimpleNamespace(write=id), pickle.HIGHEST_PROTOCOL).dump(value)
        return _is_copyable(value)
    return False


def plain_error(error: BaseException) -> Any:
    """Return an object whose pickle loads as the exception, without the parts that are not plain."""
    if is_plain(error):
        return error
    text = error_text(error)
    attributes = {name: _plain_part(value, text) for name, value in vars(error).items()}
    # A retry loop needs the headers of the response, such as Retry-After.
    if _is_response(error):
        attributes |= {name: _without_cookies(vars(error)[name]) for name in ("headers", "hdrs") if name in attributes}
    stripped = _Stripped(type(error), _plain_part(error.args, text), attributes)
    return stripped if _is_copyable(stripped) else MethodError(text)


def _plain_part(value: Any, text: str) -> Any:
    if is_plain(value):
        return value
    if isinstance(value, Exception):  # as in an ExceptionGroup
        return plain_error(value)
    if isinstance(value, list):
        return [_plain_part(item, text) for item in value]
    if isinstance(value, tuple) and (type(value) is tuple or not is_of_library(type(value))):
        return getattr(value, "_make", tuple)(_plain_part(item, text) for item in value)
    return _outline(value, text)


def _outline(value: Any, text: str) -> SimpleNamespace | None:
    """Return the harmless public attributes of an object, or None if it has none."""
    kept: dict[str, Any] = {}
    attributes = value._asdict() if isinstance(value, tuple) and hasattr(value, "_asdict") else attributes_of(value)
    for name, part in attributes.items():
        if name.startswith("_"):
            continue
        if part is None or (isinstance(part, int | float) and is_plain(part)):
            kept[name] = part
        elif (isinstance(part, str) or type(part).__name__ == "URL") and str(part) in text:
            kept[name] = str(part)
    if _is_response(value) and "headers" in attributes:
        kept["headers"] = _without_cookies(attributes["headers"])
    return SimpleNamespace(**kept) if kept else None


def _is_response(value: Any) -> bool:
    return not {"status", "status_code", "code"}.isdisjoint(attributes_of(value))


def _without_cookies(headers: Any) -> Any:
    """Return a copy of a response's headers that ignores the case of names as they do, or None."""
    with suppress(Exception):
        # A read-only view cannot be pickled, but its copy can. The standard library's headers are no mapping.
        copied = headers.copy() if hasattr(headers, "copy") else load_own(dump(headers, "it"))
        for name in {name for name in copied if name.lower() == "set-cookie"}:
            with suppress(KeyError):  # another spelling has been deleted
                del copied[name]
        return copied if _is_copyable(copied) else None
    return None


def _is_copyable(value: Any) -> bool:
    with suppress(Exception):
        load_own(dump(value, "it"))
        return True
    return False
