"""Keeps the attributes that a ``__reduce__`` omits, which pickle would drop silently.

An array or a data frame reduces itself to its content, and so loses the attributes that a subclass or the user has
added. A class that reduces itself to a call of its constructor loses whatever has changed since. Stored pickles refer
to the two ``set_state_and_`` functions by name.
"""

from __future__ import annotations

import pickle
from contextlib import suppress
from enum import Enum
from functools import cache
from types import BuiltinMethodType, MethodType, ModuleType, SimpleNamespace
from typing import Any

import cloudpickle

from rayrdma.replication.serde.definitions import names_used_by
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.pickling import CloudPickler
from rayrdma.replication.serde.refusals import LosesDetail
from rayrdma.replication.serde.state_parts import LOCK_TYPES

_SCALAR_TYPES = type(None), bool, int, float, str, bytes
_TRUSTED_PACKAGES = "rayrdma", "ray", "builtins", "pandas"
"""The packages whose own classes omit only what their copies recreate."""


def _reducing_class(kind: type) -> type:
    """Return the class whose ``__reduce__`` or ``__reduce_ex__`` applies to a class."""
    return next(base for base in kind.__mro__ if not {"__reduce__", "__reduce_ex__"}.isdisjoint(vars(base)))


@cache
def may_omit_attributes(kind: type) -> bool:
    """Return whether instances of a class have a ``__dict__``, and a ``__reduce__`` that may ignore it."""
    if issubclass(kind, type | Enum | BaseException | ModuleType) or kind in cloudpickle.CloudPickler.dispatch_table:
        return False
    has_dict = any("__dict__" in vars(base) for base in kind.__mro__)
    is_trusted = str(kind.__module__).partition(".")[0] in _TRUSTED_PACKAGES
    return has_dict and not is_trusted and _reducing_class(kind) is not object


def reduce_with_omitted(part: Any, is_array: bool = False) -> Any:
    """Reduce an instance of a class for which `may_omit_attributes` is true, with the attributes that it omits."""
    kind, attributes = type(part), vars(part)
    if not is_array:
        attributes = {name: value for name, value in attributes.items() if not _is_derived(kind, name, value)}
    if not attributes:
        return NotImplemented
    reduced = part.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    state = reduced[2] if type(reduced) is tuple and len(reduced) > 2 else None
    # Anything else may load as an object that already exists, such as a logger or numpy.ma.masked.
    if isinstance(reduced, str) or not (state is not None if is_array else reduced[0] is kind):
        return reduced
    is_deliberate = not is_array and (type(state) is dict or "__getstate__" in vars(kind))
    if is_deliberate or (type(state) is tuple and any(each is vars(part) for each in state)):
        return reduced
    setter = set_state_and_attributes if is_array else set_state_and_changed_attributes
    return with_attributes(reduced, _copyable(part, attributes), setter)


def _is_derived(kind: type, name: str, value: Any) -> bool:
    """Return whether an attribute belongs to the internals that a class's ``__reduce__`` rebuilds."""
    if type(value) in (MethodType, BuiltinMethodType):  # as in ``self.find = self._index.find``
        return name in names_used_by(kind, "__init__")
    author = _reducing_class(kind)
    return name.startswith("_") and name in _names_of_author(author)


@cache
def _names_of_author(author: type) -> frozenset[str]:
    return names_used_by(author, *dir(author))


def _copyable(part: Any, attributes: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes that can be pickled. Raise `LosesDetail` for another one, unless a copy recreates it."""
    kind: type = type(part)
    kept = {}
    for name, value in attributes.items():
        if _is_picklable(value, part):
            kept[name] = value
        elif name not in names_used_by(kind, "__init__", "__new__", "__setstate__", "__array_finalize__"):
            raise LosesDetail(f"its copies lack the attribute {name}", "keep that value elsewhere")
    return kept


class _TrialPickler(CloudPickler):
    """Writes nothing, and stops at an attribute's owner and at locks, which the state's own pickler handles."""

    def __init__(self, owner: Any) -> None:
        super().__init__(SimpleNamespace(write=id), pickle.HIGHEST_PROTOCOL)
        self._owner = owner

    def reducer_override(self, part: Any) -> Any:
        if part is self._owner or type(part) in LOCK_TYPES:
            return object, ()
        return super().reducer_override(part)


def _is_picklable(value: Any, owner: Any) -> bool:
    if type(value) in _SCALAR_TYPES:
        return True
    try:
        _TrialPickler(owner).dump(value)
    except RecursionError:  # the state's own pickler flattens long chains
        return True
    except Exception:
        return False
    return True


def with_attributes(reduced: tuple[Any, ...], attributes: dict[str, Any], setter: Any = None) -> tuple[Any, ...]:
    """Return a result of ``__reduce__`` that also sets these attributes, by default with `set_state_and_attributes`."""
    function, arguments, state, items, pairs, own_setter = (*reduced, None, None, None, None)[:6]
    if not attributes or own_setter is not None:
        return reduced
    return function, arguments, (state, attributes), items, pairs, setter or set_state_and_attributes


def set_state_and_changed_attributes(part: Any, both: tuple[Any, dict[str, Any]]) -> None:
    """Do what `set_state_and_attributes` does, but keep the equal values that the constructor has created.

    The instance's other attributes may refer to those.
    """
    state, attributes = both
    set_state_and_attributes(part, (state, {}))
    for name, value in attributes.items():
        if name not in vars(part) or not _is_equal(vars(part)[name], value):
            vars(part)[name] = value


def _is_equal(first: Any, second: Any) -> bool:
    with suppress(Exception):  # a value that refers to its owner's container is not complete yet
        return type(first) is type(second) and digest(first) == digest(second)
    return False


def set_state_and_attributes(part: Any, both: tuple[Any, dict[str, Any]]) -> None:
    """Give a new instance its state as pickle would, and then the attributes that were omitted from that state."""
    state, attributes = both
    if state is not None and hasattr(part, "__setstate__"):
        part.__setstate__(state)
    elif state is not None:
        in_dict, in_slots = state if type(state) is tuple else (state, {})
        vars(part).update(in_dict or {})
        for name, value in in_slots.items():
            setattr(part, name, value)
    vars(part).update(attributes)
