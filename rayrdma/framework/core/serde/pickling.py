"""Picklers that keep exceptions intact.

Pickle recreates an exception by calling its class with ``error.args``. If the class has an ``__init__`` of its own,
those are the arguments that it passed to ``super().__init__``, so loading fails or garbles the message. These picklers
recreate such an exception like any other object: without calling its ``__init__``.
"""

from __future__ import annotations

import copyreg
import pickle
from collections.abc import Callable, Container, Mapping
from contextvars import ContextVar
from enum import Enum
from functools import lru_cache, partial
from io import BytesIO
from types import FunctionType
from typing import Any, TypeAlias

import cloudpickle
from msgspec import Struct

from rayrdma.framework.core.serde.arrow import is_arrow_array, reduce_arrow_array
from rayrdma.framework.core.serde.context_variables import reduce_variable
from rayrdma.framework.core.serde.definitions import is_by_value, is_importable
from rayrdma.framework.core.serde.enum_members import reduce_member, reduce_module_member
from rayrdma.framework.core.serde.global_generators import METHOD_TYPES, reduce_generator_function
from rayrdma.framework.core.serde.records import record_reducer, reduce_record
from rayrdma.framework.core.serde.registered import has_serializer, reduce_sent
from rayrdma.framework.core.serde.script_classes import assign_id
from rayrdma.framework.core.serde.struct_classes import with_struct_fields
from rayrdma.lazy_annotations import REDUCERS, settle_annotations
from rayrdma.transports.blobs.blob import NewBlob
from rayrdma.transports.blobs.pickles import PickleFile, Unpickler

Reducers: TypeAlias = Mapping[type, Callable[[Any], Any] | None]


class Reduced:
    """Pickles as the result of a call."""

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self._reduced = function, args

    def __reduce__(self) -> Any:
        return self._reduced


def recreate_exception(kind: type[BaseException], args: tuple[Any, ...]) -> BaseException:
    """Create an exception without running any ``__init__`` that is written in Python.

    Stored pickles refer to this function by name.
    """
    error = kind.__new__(kind, *args)
    inits = (vars(each).get("__init__") for each in kind.__mro__)
    next(init for init in inits if init and not isinstance(init, FunctionType))(error, *args)
    return error


def _reduce_exception(error: BaseException) -> Any:
    kind: Any = type(error)
    custom = isinstance(kind.__reduce__, FunctionType) or isinstance(kind.__reduce_ex__, FunctionType)
    if custom or kind in copyreg.dispatch_table or not isinstance(kind.__init__, FunctionType):
        return NotImplemented
    reduced: Any = error.__reduce__()
    return recreate_exception, reduced[:2], *reduced[2:]


def _default_reducer(kind: type) -> Callable[[Any], Any] | None:
    if has_serializer(kind):
        return reduce_sent
    return reduce_arrow_array if is_arrow_array(kind) else None


class Pickler(pickle.Pickler):
    """A standard pickler, which refers to classes and functions by name, that keeps exceptions intact.

    Attributes:
        reducers: maps any type to a replacement for its ``__reduce__``, or to None.
        ordinary: the types that are known to need no special treatment. A state may hold a million instances of them.
    """

    reducers: Reducers | None = None
    ordinary: Container[type] = ()

    def reducer_override(self, part: Any) -> Any:
        if type(part) in self.ordinary:
            return NotImplemented
        reduce = _default_reducer(type(part)) if self.reducers is None else self.reducers[type(part)]
        if reduce is not None and (reduced := reduce(part)) is not NotImplemented:
            return reduced
        if type(part) in METHOD_TYPES:
            return reduce_generator_function(part)
        if issubclass(type(part), Enum):
            return reduce_module_member(part)
        return _reduce_exception(part) if isinstance(part, BaseException) else reduce_record(part)


class CloudPickler(cloudpickle.CloudPickler):  # type: ignore[misc]
    """A `Pickler` that is based on cloudpickle, and so includes non-importable classes and functions."""

    reducers: Reducers | None = None
    ordinary: Container[type] = ()

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        # cloudpickle's table is a ChainMap. Each miss in it takes longer than pickling a small instance.
        self.dispatch_table: dict[type, Any] = {ContextVar: reduce_variable, **REDUCERS}
        for table in reversed(cloudpickle.CloudPickler.dispatch_table.maps):
            self.dispatch_table.update(table)
        super().__init__(*args, **kwargs)

    def reducer_override(self, part: Any) -> Any:
        if type(part) in self.ordinary:
            return NotImplemented
        reduce = _default_reducer(type(part)) if self.reducers is None else self.reducers[type(part)]
        if reduce is not None and (reduced := reduce(part)) is not NotImplemented:
            return reduced
        if type(part) in METHOD_TYPES:
            return reduce_generator_function(part)
        if issubclass(type(part), Enum):
            return reduce_module_member(part) if is_importable(type(part)) else reduce_member(part)
        if issubclass(type(part), type | FunctionType) and is_by_value(part):
            settle_annotations(part)
        if issubclass(type(part), type):
            assign_id(part)
            if issubclass(part, Struct) and (reduced := super().reducer_override(part)) is not NotImplemented:
                return with_struct_fields(part, reduced)
        elif (reduced := reduce_record(part)) is not NotImplemented:
            return reduced
        return _reduce_exception(part) if isinstance(part, BaseException) else super().reducer_override(part)


@lru_cache(maxsize=1024)
def is_ordinary(kind: type) -> bool:
    """Return whether these picklers leave a type's instances to pickle, unless it has one of their ``reducers``."""
    is_proxy = any("__class__" in vars(base) for base in kind.__mro__[:-1])
    is_special = kind in METHOD_TYPES or issubclass(kind, type | FunctionType | BaseException | Enum)
    return not (is_proxy or is_special or record_reducer(kind))


class _ReducersOfPickle(dict[type, Callable[[Any], Any] | None]):
    """Looks up each type's reducer once for a pickle. By the next one, the user may have registered a serializer.

    Attributes:
        ordinary: as in `Pickler`.
    """

    __slots__ = "_reducers", "ordinary"

    def __init__(self, reducers: Reducers | None) -> None:
        self._reducers = reducers
        self.ordinary: set[type] = set()

    def __missing__(self, kind: type) -> Callable[[Any], Any] | None:
        self[kind] = reducer = _default_reducer(kind) if self._reducers is None else self._reducers[kind]
        if reducer is None and is_ordinary(kind):
            self.ordinary.add(kind)
        return reducer


def dumps(
    value: Any, new_pickler: Any = CloudPickler, reducers: Reducers | None = None, new_blob: NewBlob | None = None
) -> bytes:
    """Pickle a value. Use this instead of ``cloudpickle.dumps`` for anything that may hold a user's exception."""
    file = BytesIO() if new_blob is None else PickleFile(new_blob)
    pickler = new_pickler(file, pickle.HIGHEST_PROTOCOL)
    pickler.reducers = _ReducersOfPickle(reducers)
    pickler.ordinary = pickler.reducers.ordinary
    pickler.dump(value)
    return file.getvalue()


def load_keeping_classes(data: bytes) -> Any:
    """Load a pickle whose classes all exist in this process, without letting cloudpickle overwrite their attributes."""
    return KeepingUnpickler(data).load()


class KeepingUnpickler(Unpickler):
    """The unpickler of `load_keeping_classes`."""

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if name in ("_make_skeleton_class", "_make_skeleton_enum") and module == cloudpickle.cloudpickle.__name__:
            return partial(_find_or_make_class, found)
        return (lambda kind, _: kind) if found is cloudpickle.cloudpickle._class_setstate else found


def _find_or_make_class(make: Callable[..., type], *args: Any) -> type:
    """Return the class that ``make`` returns. Even if that one exists, ``make`` would build another and discard it."""
    *_, class_id, _extra = args
    known: type | None = cloudpickle.cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID.get(class_id)
    return make(*args) if known is None else known
