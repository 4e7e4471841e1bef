"""Keeps what pickle drops silently: attributes that a ``__reduce__`` omits, and the link from a view to its dict.

An array or a data frame reduces itself to its content, and so loses the attributes that a subclass or the user has
added. A class that reduces itself to a call of its constructor loses whatever has changed since. Stored pickles refer
to `set_state_and_attributes` by name.
"""

from __future__ import annotations

import gc
import pickle
from collections import OrderedDict
from copy import copy
from enum import Enum
from functools import cache
from operator import methodcaller
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any

from cloudpickle import CloudPickler

from rayrdma.replication.serde.refusals import LosesDetail
from rayrdma.replication.serde.state_parts import LOCK_TYPES

VIEW_TYPES: dict[type, str] = {
    MappingProxyType: "",
    **{type(getattr(kind(), name)()): name for kind in (dict, OrderedDict) for name in ("keys", "values", "items")},
}
"""The read-only views of a mapping, each with the method that creates it."""
_TRUSTED_PACKAGES = "rayrdma", "ray", "builtins", "pandas"
"""The packages whose own classes omit only what their copies recreate."""


def reduce_view(view: Any) -> Any:
    """Reduce one of the `VIEW_TYPES` to its mapping. cloudpickle would copy what that contains now."""
    method = VIEW_TYPES[type(view)]
    return methodcaller(method) if method else MappingProxyType, (gc.get_referents(view)[0],)


def refuse_writable_memoryview(view: memoryview) -> Any:
    """Report a view that cloudpickle would replace by ``bytes``."""
    if not view.readonly:
        raise LosesDetail("it is a writable memoryview, and its copies are bytes", "store the buffer that it views")
    return NotImplemented


def _reducing_class(kind: type) -> type:
    """Return the class whose ``__reduce__`` or ``__reduce_ex__`` applies to a class."""
    return next(base for base in kind.__mro__ if not {"__reduce__", "__reduce_ex__"}.isdisjoint(vars(base)))


@cache
def may_omit_attributes(kind: type) -> bool:
    """Return whether instances of a class have a ``__dict__``, and a ``__reduce__`` that may ignore it."""
    if issubclass(kind, type | Enum | BaseException | ModuleType) or kind in CloudPickler.dispatch_table:
        return False
    has_dict = any("__dict__" in vars(base) for base in kind.__mro__)
    is_trusted = str(kind.__module__).partition(".")[0] in _TRUSTED_PACKAGES
    return has_dict and not is_trusted and _reducing_class(kind) is not object


def reduce_with_omitted(part: Any, is_array: bool = False) -> Any:
    """Reduce an instance of a class for which `may_omit_attributes` is true, with the attributes that it omits."""
    kind, attributes = type(part), vars(part)
    if _reducing_class(kind) is kind and not is_array:  # the class's author has left out its private caches on purpose
        attributes = {name: value for name, value in attributes.items() if not name.startswith("_")}
    if not attributes:
        return NotImplemented
    reduced = part.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    state = reduced[2] if type(reduced) is tuple and len(reduced) > 2 else None
    # Anything else may load as an object that already exists, such as a logger or numpy.ma.masked.
    if isinstance(reduced, str) or not (state is not None if is_array else reduced[0] is kind):
        return reduced
    is_deliberate = not is_array and (type(state) is dict or "__getstate__" in vars(kind))
    if is_deliberate or (type(state) is tuple and any(each is attributes for each in state)):
        return reduced
    return with_attributes(reduced, _copyable(part, attributes))


def _copyable(part: Any, attributes: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes that can be pickled. Raise `LosesDetail` for another one, unless a copy recreates it."""
    kept = {}
    for name, value in attributes.items():
        if _is_picklable(value):
            kept[name] = value
        elif name not in vars(copy(part)):
            raise LosesDetail(f"its copies lack the attribute {name}", "keep that value elsewhere")
    return kept


def _is_picklable(value: Any) -> bool:
    # A pickle of the value could lead back to the instance, and would double the cost. Only an instance of a compiled
    # class that refuses to reduce itself, such as a socket or a memory map, is therefore left out.
    if isinstance(value, (type, FunctionType, ModuleType, *LOCK_TYPES, *VIEW_TYPES)):
        return True
    try:
        value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    except Exception:
        return False
    return True


def with_attributes(reduced: tuple[Any, ...], attributes: dict[str, Any]) -> tuple[Any, ...]:
    """Return a result of ``__reduce__`` that also sets these attributes."""
    function, arguments, state, items, pairs, setter = (*reduced, None, None, None, None)[:6]
    if not attributes or setter is not None:
        return reduced
    return function, arguments, (state, attributes), items, pairs, set_state_and_attributes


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
