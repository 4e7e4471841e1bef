"""Honours ``ray.util.register_serializer``.

As in Ray, a process's registrations apply to the arguments and results that it sends. Replicas also have to copy the
state, and never run the constructor. So an instance keeps the serializer through which it has arrived, and an actor
keeps those that its constructor has registered.

A serializer may drop attributes. In the state, and in a process that has not registered it, it therefore applies only
to an instance that cannot be pickled otherwise.
"""

from __future__ import annotations

import copyreg
import inspect
import pickle
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from types import FunctionType, SimpleNamespace
from typing import Any, TypeAlias

import cloudpickle

from rayrdma.framework.core.serde.local_values import forget
from rayrdma.framework.core.serde.references import ray_reducer
from rayrdma.framework.earlier.early_pickles import imitates_release

SERIALIZERS_ATTRIBUTE = "_rayrdma_serializers"

Pair: TypeAlias = tuple[Callable[[Any], Any], Callable[[Any], Any]]
"""A serializer and its deserializer."""
_ray_table: dict[type, Any] = {}
"""Ray's reducers by class. This becomes Ray's own dictionary once Ray is imported."""
_kept_pairs: dict[int | type, Pair] = {}
"""By the id of an instance. By class for a constructor's, and for instances that allow no weak reference."""
_kept_types: set[type] = set()
"""The classes that this dictionary concerns."""


def _find_ray_table() -> dict[type, Any]:
    global _ray_table
    with suppress(KeyError, AttributeError):
        _ray_table = sys.modules["ray.cloudpickle"].CloudPickler.dispatch_table.maps[0]
    return _ray_table


def has_serializer(kind: type) -> bool:
    """Return whether the user's serializer may apply to some instances of a class. Every pickled class passes here."""
    table = _ray_table or (_find_ray_table() if "ray" in sys.modules else _ray_table)
    if kind in _kept_types or (kind in table and _pair_in(table[kind])):
        return not imitates_release()
    return False


@lru_cache(maxsize=256)
def _pair_in(reducer: Any) -> Pair | None:
    """Return what the user has registered, given an entry of Ray's table. Stored data must not depend on Ray's own."""
    variables = inspect.getclosurevars(reducer).nonlocals if isinstance(reducer, FunctionType) else {}
    serializer = variables.get("custom_serializer")
    if serializer is None or str(getattr(serializer, "__module__", "")).startswith("ray."):
        return None
    return serializer, variables["custom_deserializer"]


def _registered_pair(kind: type) -> Pair | None:
    return _pair_in(_ray_table.get(kind))


def reduce_sent(part: Any) -> Any:
    """Reduce a part of arguments or of a result, if `has_serializer` is true for its class."""
    pair = _registered_pair(type(part))
    return reduce_unpicklable(part, ray_reducer) if pair is None else _reduce(part, pair)


def reduce_unpicklable(part: Any, has_reducer: Callable[[type], object]) -> Any:
    """Reduce such a part only if it needs its serializer, given the classes that the pickler can handle itself."""
    pair = _kept_pairs.get(id(part)) or _registered_pair(type(part)) or _kept_pairs.get(type(part))
    return NotImplemented if pair is None or _is_picklable(part, has_reducer) else _reduce(part, pair)


def _reduce(part: Any, pair: Pair) -> Any:
    serializer, deserializer = pair
    # Ray requires only the deserializer to be picklable.
    return load_serialized, (serializer(part), deserializer, serializer if _can_send(serializer) else None)


@lru_cache(maxsize=256)
def _can_send(function: Callable[[Any], Any]) -> bool:
    return _is_picklable(function, ray_reducer)


def _is_picklable(value: Any, has_reducer: Callable[[type], object]) -> bool:
    try:
        _TrialPickler(value, has_reducer).dump(value)
    except Exception:
        return False
    return True


class _TrialPickler(cloudpickle.CloudPickler):  # type: ignore[misc]
    """Writes nothing, and stops at the inner parts that the real pickler has a reducer for."""

    def __init__(self, root: Any, has_reducer: Callable[[type], object]) -> None:
        super().__init__(SimpleNamespace(write=id), pickle.HIGHEST_PROTOCOL)
        self._root = root
        self._has_reducer = has_reducer

    def reducer_override(self, part: Any) -> Any:
        if part is not self._root and (self._has_reducer(type(part)) or has_serializer(type(part))):
            return object, ()
        return super().reducer_override(part)


def load_serialized(content: Any, deserializer: Callable[[Any], Any], serializer: Callable[[Any], Any] | None) -> Any:
    """Return an instance, and remember how to serialize it again. Stored pickles name this function."""
    instance = deserializer(content)
    if serializer is None:
        return instance
    _keep_type(type(instance))
    try:
        if id(instance) not in _kept_pairs:  # a deserializer may always return the same object
            weakref.finalize(instance, forget, _kept_pairs, id(instance)).atexit = False
        _kept_pairs[id(instance)] = serializer, deserializer
    except TypeError:
        _kept_pairs[type(instance)] = serializer, deserializer
    return instance


def _keep_type(kind: type) -> None:
    _kept_types.add(kind)
    # A leader passes the arguments of its tasks to Ray's own pickler.
    if table := _find_ray_table():
        table.setdefault(kind, _reduce_for_ray)


def _reduce_for_ray(part: Any) -> Any:
    reduced = reduce_unpicklable(part, ray_reducer)
    if reduced is not NotImplemented:
        return reduced
    reducer = copyreg.dispatch_table.get(type(part))
    return part.__reduce_ex__(pickle.HIGHEST_PROTOCOL) if reducer is None else reducer(part)


class KeptSerializers:
    """The registrations of a constructor. Loading them makes them known. Stored pickles name this class."""

    def __init__(self, pairs: dict[type, Pair]) -> None:
        self.pairs = pairs

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.pairs = state["pairs"]
        _kept_pairs.update(self.pairs.items())
        for kind in self.pairs:
            _keep_type(kind)


@contextmanager
def keeping_serializers(instances: list[Any]) -> Iterator[None]:
    """Store what the block registers in the instance that it appends to a list."""
    before = _find_ray_table().copy()
    yield
    added = {kind: _pair_in(each) for kind, each in _find_ray_table().copy().items() if each is not before.get(kind)}
    pairs = {kind: pair for kind, pair in added.items() if pair is not None and all(map(_can_send, pair))}
    if pairs and hasattr(instances[0], "__dict__"):
        vars(instances[0])[SERIALIZERS_ATTRIBUTE] = KeptSerializers(pairs)
