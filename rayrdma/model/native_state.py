"""Reads the state that an object keeps outside its attributes, such as that of a `random.Random` or a lock."""

from __future__ import annotations

import gc
import io
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from contextvars import ContextVar
from types import BuiltinFunctionType, GetSetDescriptorType, MappingProxyType, MemberDescriptorType, SimpleNamespace
from typing import Any

MAX_INLINE_ARRAY_BYTES = 4096
"""A random generator describes its state by a new array of up to this size. A larger one is watched as a part."""
_ATOMS = frozenset((type(None), bool, int, str, bytes, range))
_STATELESS_PACKAGES = frozenset(("logging", "typing", "abc", "_abc"))


def is_stateless(value: Any) -> bool:
    """Return whether a library's object is a value, a part of a class, or an output that no process can read."""
    kind = type(value)
    if kind.__module__.partition(".")[0] in _STATELESS_PACKAGES or hasattr(kind, "__get__"):
        return True
    if kind.__name__ == "BlockValuesRefs":  # pandas lists the views of a table there, also those that only read it
        return True
    if isinstance(value, io.IOBase) and not isinstance(value, io.StringIO | io.BytesIO):
        return value.closed or value.writable()
    return _is_hashed_by_value(value) and not isinstance(value, Collection)


def has_native_state(value: Any) -> bool:
    """Return whether compiled code may keep state in an object."""
    kind = type(value)
    if kind is object or callable(value) or isinstance(value, SimpleNamespace) or _is_hashed_by_value(value):
        return False
    is_compiled = any(isinstance(vars(base).get("__new__"), BuiltinFunctionType) for base in kind.__mro__[:-1])
    return is_compiled or not (hasattr(value, "__dict__") or hasattr(kind, "__slots__"))


def _is_hashed_by_value(value: Any) -> bool:
    """Return whether an object is hashed by its content, which by convention cannot change then."""
    method: object = type(value).__hash__
    return method not in (None, object.__hash__) and not isinstance(value, ContextVar | MappingProxyType)


class NativeState:
    """The state of an object at one time.

    Attributes:
        parts: the other objects that it consists of, which the caller must watch.
    """

    def __init__(self, value: Any) -> None:
        self._value = value
        self._describe: Callable[[], Any] = self._as_for_pickle
        try:
            self._description = self._describe()
        except Exception:
            self._describe = self._by_inspection
            self._description = self._describe()
        self.parts: list[Any] = []
        self._before = [*self._flatten(self._description, self.parts)]

    def is_unchanged(self) -> bool:
        """Return whether the object has the same state now."""
        try:
            return [*self._flatten(self._describe(), [])] == self._before
        except Exception:  # for example, it has been closed
            return False

    def restore(self) -> None:
        """Give the object its state back, if its class offers that."""
        if self._describe == self._as_for_pickle:
            with suppress(Exception):
                self._value.__setstate__(self._description[2])

    def _as_for_pickle(self) -> Any:
        return self._value.__reduce_ex__(4)[:3]

    def _by_inspection(self) -> Any:
        value = self._value
        if isinstance(value, threading.local):  # each thread has its own attributes
            return id(vars(value))
        if isinstance(value, ContextVar):
            return [value.get(None)]
        fields = []
        for field in vars(type(value)).values():
            if isinstance(field, MemberDescriptorType | GetSetDescriptorType):
                with suppress(Exception):
                    fields.append(field.__get__(value))
        atoms = [each for each in fields if type(each) in _ATOMS]
        if isinstance(value, Collection):  # such as a view of a dict, which is then watched itself
            return atoms, [_Part(each) for each in gc.get_referents(value)]
        return atoms, repr(value), gc.get_referents(value)

    def _flatten(self, description: Any, parts: list[Any]) -> Iterator[Any]:
        kind = type(description)
        if kind in _ATOMS:
            yield description
        elif kind is float:
            yield repr(description)  # a NaN differs from itself
        elif description is getattr(self._value, "__dict__", None):
            return  # the caller watches the attributes
        elif kind in (tuple, list, dict):
            yield len(description)
            for each in description.items() if kind is dict else description:
                yield from self._flatten(each, parts)
        elif hasattr(kind, "tobytes") and getattr(description, "nbytes", 0) <= MAX_INLINE_ARRAY_BYTES:
            yield description.tobytes()
        else:
            parts.append(description.value if kind is _Part else description)


class _Part:
    def __init__(self, value: Any) -> None:
        self.value = value
