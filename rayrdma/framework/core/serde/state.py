"""Pickles an actor's state so that the copy behaves like the original.

An ordinary state takes one pass and yields an ordinary pickle. Another pass is needed only if that one hits the
recursion limit (see `linked`), or finds arrays that share memory (see `shared_arrays`).
"""

from __future__ import annotations

import math
import pickle
import sys
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from types import FunctionType, MethodType, SimpleNamespace
from typing import Any

from rayrdma.framework.core.serde.arrow import is_arrow_array, reduce_arrow_array
from rayrdma.framework.core.serde.awaitables import WithTasks
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.serde.context_variables import reduce_variable
from rayrdma.framework.core.serde.definitions import shipped_parts
from rayrdma.framework.core.serde.extra_attributes import (
    may_omit_attributes,
    reduce_with_omitted,
    with_attributes,
)
from rayrdma.framework.core.serde.finalizers import DISARMED_CLASSES, reduce_disarmed
from rayrdma.framework.core.serde.linked import Flattened
from rayrdma.framework.core.serde.outside_resources import (
    check_finalizer,
    check_not_mapped,
    deletes_files_when_collected,
    refuse_owner,
)
from rayrdma.framework.core.serde.pandas_objects import is_frame, is_pandas
from rayrdma.framework.core.serde.paths import path_to
from rayrdma.framework.core.serde.pickling import CloudPickler, Pickler, is_ordinary
from rayrdma.framework.core.serde.plain_data import is_of_library
from rayrdma.framework.core.serde.references import TASK_CHECKS
from rayrdma.framework.core.serde.refusals import CannotKeep, Leak, LosesDetail, report_lost_part
from rayrdma.framework.core.serde.registered import has_serializer
from rayrdma.framework.core.serde.sentinels import (
    Name,
    is_compared_by_identity,
    may_be_sentinel,
    names_by_id,
    reduce_sentinel,
)
from rayrdma.framework.core.serde.shared_arrays import (
    Blocks,
    bytearray_under,
    checksum_of,
    reduce_row,
    reduce_to_view_of,
)
from rayrdma.framework.core.serde.state_parts import (
    Reducer,
    drops_attributes,
    rebound_variables,
    reduce_if_needed,
    reduce_renamed_method,
    reduce_with_attributes,
    reducer_for,
)
from rayrdma.framework.core.serde.tensors import TensorStorage, new_storage
from rayrdma.framework.core.serde.views import VIEW_TYPES, reduce_view, refuse_writable_memoryview
from rayrdma.model.regions import Piece

NewPickler = Callable[[Any, int], Any]
"""Creates a `Pickler` or a `CloudPickler`, given a file and a protocol."""
PICKLERS: Sequence[NewPickler] = Pickler, CloudPickler
PICKLED_TYPES: ContextVar[set[type]] = ContextVar("collects the classes in the states that are pickled")


class _TooLarge(Exception):
    pass


class _NamesScript(Exception):
    pass


class _Pass(dict[type, Reducer | None]):
    """The reducers for one pass over a state, by type.

    Args:
        is_strict: whether to raise `LosesDetail`, instead of warning.
        blocks: the shared memory that an earlier pass has found; None in the first pass.
    Attributes:
        instance: the state that is pickled; None if a class is.
        actor_class: the class whose sentinels are pickled by name.
        ordinary: the types that this pass has met and that need no reducer.
        arrays, pandas_objects: those that this pass has met.
        bytearrays: the ids of those in the state whose memory one of the arrays uses.
        checksums: each array of a block, with a checksum of what it contained when this pass met it.
        copies_arrays: whether to copy each array as soon as it is met.
        losses: for each way in which a copy will differ, with its remedy, the first part that is affected.
    """

    def __init__(self, is_strict: bool, flattened: Flattened | None = None, blocks: Blocks | None = None) -> None:
        self.is_strict, self._flattened, self._blocks = is_strict, flattened, blocks
        self.ordinary: set[type] = set()
        self.arrays: list[Any] = []
        self.bytearrays: set[int] = set()
        self._storages: dict[tuple[int, int], TensorStorage] = {}
        self.pandas_objects: list[Any] = []
        self.checksums: list[tuple[Any, int]] = []
        self.copies_arrays = False
        self.losses: dict[str, Any] = {}
        self.actor_class: type = object
        self.instance: Any = None
        self._names: dict[int, Name] | None = None
        self._links: dict[int, dict[str, Any]] = {}
        self._closures: dict[int, FunctionType] = {}  # the first function that has each cell, by the cell's id

    def __missing__(self, kind: type) -> Reducer | None:
        numpy = sys.modules.get("numpy")
        reducer = reducer_for(kind)
        if reducer is not None:
            reducer = partial(self._reduce_part, reducer)
        elif kind in VIEW_TYPES:
            reducer = reduce_view
        elif kind is ContextVar:
            reducer = partial(reduce_variable, cls=self.actor_class)
        elif kind is memoryview:
            reducer = partial(self._reduce_part, refuse_writable_memoryview)
        elif kind is weakref.finalize:
            reducer = partial(self._reduce_part, check_finalizer)
        elif deletes_files_when_collected(kind) and kind not in DISARMED_CLASSES:
            reducer = partial(self._reduce_part, refuse_owner)
        elif kind is TensorStorage:
            reducer = self._reduce_storage
        elif issubclass(kind, getattr(numpy, "ndarray", ())):
            reducer = self._reduce_array
        elif issubclass(kind, getattr(numpy, "void", ())):
            reducer = reduce_row
        elif is_arrow_array(kind):
            reducer = reduce_arrow_array
        elif any(map(is_pandas, kind.__mro__)) and not issubclass(kind, type | BaseException):
            reducer = self._reduce_pandas
        elif self._flattened is not None and kind in self._flattened.deferred_types:
            reducer = self._flattened.reduce
        elif kind is FunctionType:
            reducer = self._check_closure
        elif kind is MethodType:
            reducer = reduce_renamed_method
        elif drops_attributes(kind):
            reducer = reduce_with_attributes
        elif is_ordinary(kind) and may_omit_attributes(kind):  # type: ignore[arg-type]
            reducer = partial(self._reduce_part, partial(reduce_with_omitted, links=self._links))
        elif kind is not self.actor_class and may_be_sentinel(kind):
            reducer = self._reduce_sentinel
        elif is_ordinary(kind):  # type: ignore[arg-type]
            self.ordinary.add(kind)
        elif issubclass(kind, type):
            reducer = _note_class
        if kind in DISARMED_CLASSES:
            self.ordinary.discard(kind)
            reducer = partial(reduce_disarmed, reducer)
        elif has_own_finalizer(kind) and not deletes_files_when_collected(kind):
            self.ordinary.discard(kind)
            reducer = partial(self._note_finalizer, reducer)
        for check in filter(None, (each(kind) for each in TASK_CHECKS)):
            self.ordinary.discard(kind)
            reducer = partial(self._check_task, check, reducer)
        if has_serializer(kind):
            self.ordinary.discard(kind)
            reducer = partial(_reduce_registered, reducer)
        self[kind] = reducer
        return reducer

    def _note_finalizer(self, reducer: Reducer | None, part: Any) -> Any:
        # It cannot be disarmed, because each copy may own something that only its finalizer frees.
        if part is not self.instance and not type(part).__module__.startswith("rayrdma."):
            loss = f"{type(part).__name__}.__del__ runs whenever a copy is discarded"
            self.losses.setdefault(f"{loss}; clean up in the actor's __ray_shutdown__ instead", part)
        return NotImplemented if reducer is None else reducer(part)

    def _check_task(self, check: Callable[[Any], str], reducer: Reducer | None, part: Any) -> Any:
        # The pickle of a script's state also has its class, whose tasks are checked when it is stored.
        problem = self.instance is not None and check(part)
        if problem and (part is self.instance or all(each is not part for each in shipped_parts(self.actor_class))):
            self.losses.setdefault(Leak(problem), part)
        return NotImplemented if reducer is None else reducer(part)

    def _reduce_part(self, reducer: Reducer, part: Any) -> Any:
        try:
            reduced = reducer(part)
        except LosesDetail as loss:
            if self.is_strict:
                raise
            self.losses.setdefault(f"{loss}; {loss.advice}", part)
            return NotImplemented
        storage = next(iter(reduced[1]), None) if type(reduced) is tuple else None
        if type(storage) is not TensorStorage or not storage.array.size:
            return reduced
        # Tensors with the same storage must refer to one object, which pickle then writes only once.
        storage = self._storages.setdefault((storage.address, storage.array.size), storage)
        return reduced[0], (storage, *reduced[1][1:])

    def _reduce_sentinel(self, part: Any) -> Any:
        if part.__getstate__() is not None:
            return NotImplemented
        if self._names is None:
            self._names = names_by_id(self.actor_class)
        if (name := self._names.get(id(part))) is None:
            return NotImplemented
        if type(part) is object:
            return reduce_sentinel(part, name, self.actor_class)
        # An instance of a user's class may get attributes later, so copies of a state must not share it. Report that,
        # but only if the state holds it: a script's pickle also contains the globals of its methods.
        if is_compared_by_identity(self.actor_class, name[1]) and path_to(part, self.instance):
            loss = f"it is {name[1]}, but its copy is another object; to compare with `is`, define {name[1]} = object()"
            self.losses.setdefault(loss, part)
        return NotImplemented

    def _check_closure(self, function: FunctionType) -> Any:
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            other = self._closures.setdefault(id(cell), function)
            if other is not function and name in rebound_variables(function) | rebound_variables(other):
                loss = f"it shares the nonlocal variable {name} with another function, but its copy has its own"
                self.losses.setdefault(f"{loss}; keep that value in self", function)
        return NotImplemented

    def _reduce_storage(self, storage: TensorStorage) -> Any:
        return new_storage, (storage.array, self._blocks is not None and self._blocks.find(storage.array) is not None)

    def _reduce_array(self, array: Any) -> Any:
        if array.base is not None:
            self._reduce_part(check_not_mapped, array)
        if self.copies_arrays:
            array = array.copy(order="K")
        self.arrays.append(array)
        if self._blocks is not None and id(buffer := bytearray_under(array)) in self._blocks.bytearrays:
            if (reduced := reduce_to_view_of(buffer, array)) is not NotImplemented:
                return reduced
            _report_separated(f"an array ({type(array).__name__}, dtype {array.dtype})", self.is_strict)
        elif self._blocks is not None and (block := self._blocks.find(array)) is not None:
            self.checksums.append((array, checksum_of(array)))
            if (reduced := block.reduce(array)) is not NotImplemented:
                return reduced
            _report_separated(f"an array ({type(array).__name__}, dtype {array.dtype})", self.is_strict)
        if getattr(array, "__dict__", None) and not isinstance(array, sys.modules["numpy"].memmap):
            return self._reduce_part(partial(reduce_with_omitted, links=self._links, is_array=True), array)
        return array.__reduce_ex__(pickle.HIGHEST_PROTOCOL) if self.copies_arrays else NotImplemented

    def _reduce_pandas(self, part: Any) -> Any:
        self.pandas_objects.append(part)
        if not is_frame(type(part)):
            return self._reduce_frame_subclass(part)
        self.pandas_objects.append(copied := part.copy(deep=True))
        added = {name: value for name, value in vars(part).items() if name not in vars(copied) and name[:1] != "_"}
        return with_attributes(copied.__reduce_ex__(pickle.HIGHEST_PROTOCOL), added)

    def _reduce_frame_subclass(self, part: Any) -> Any:
        if not any(map(is_frame, type(part).__mro__)):
            return NotImplemented
        added = {name: value for name, value in vars(part).items() if name[:1] != "_"}
        return with_attributes(part.__reduce_ex__(pickle.HIGHEST_PROTOCOL), added)


def has_own_finalizer(kind: type) -> bool:
    """Return whether the user has written a class's ``__del__``. A subclass of ``StringIO`` only inherits one."""
    return any("__del__" in vars(base) and not is_of_library(base) for base in kind.__mro__)


def _reduce_registered(otherwise: Reducer | None, part: Any) -> Any:
    reduced = reduce_if_needed(part)
    return otherwise(part) if reduced is NotImplemented and otherwise is not None else reduced


def _note_class(cls: type) -> Any:
    PICKLED_TYPES.get(set()).add(cls)
    return NotImplemented


def _report_separated(what: str, is_strict: bool) -> None:
    cause = f"{what} in the state shares memory with another array, but will not in the state's copies"
    advice = "store a .copy() of one of them, or create the view in the method that uses it"
    if is_strict:
        raise LosesDetail(cause, advice)
    report_lost_part(cause, f"{cause}; {advice}")


def _write(value: Any, new_pickler: NewPickler, reducers: _Pass, max_bytes: float = math.inf) -> list[Piece]:
    pieces: list[Piece] = []

    def write(piece: Any) -> None:
        nonlocal max_bytes
        if (max_bytes := max_bytes - memoryview(piece).nbytes) <= 0:
            raise _TooLarge
        # A view would keep a method from resizing a bytearray, so copy that. This does not copy a bytes object.
        pieces.append(piece.raw() if type(piece) is pickle.PickleBuffer else bytes(piece))
        # Stop at once, so that a script's large state is not pickled twice.
        if is_by_name and type(pieces[-1]) is bytes and b"__main__" in pieces[-1]:
            raise _NamesScript

    pickler = _pickler(new_pickler, write, reducers)
    is_by_name = not isinstance(pickler, CloudPickler | _Measure)
    root = value.value if isinstance(value, Flattened) else value
    root = root.value if isinstance(root, WithTasks) else root
    reducers.instance, cls = (None, root) if isinstance(root, type) else (root, type(root))
    reducers.actor_class = getattr(pickler, "omitted_class", cls)
    try:
        without_collections(pickler.dump, value)
        reducers.bytearrays = _pickled_bytearrays(pickler, reducers.arrays)
    finally:
        PICKLED_TYPES.get(set()).update(reducers)
        reducers.clear()  # its own methods are in it, and that cycle would keep arrays that the state has dropped
    return pieces


def _pickled_bytearrays(pickler: Any, arrays: list[Any]) -> set[int]:
    """Return the ids of the bytearrays that a finished pickler has written, and whose memory one of the arrays uses."""
    buffers = [each for each in map(bytearray_under, arrays) if each is not None]
    if not buffers or not hasattr(pickler, "clear_memo"):
        return set()
    # No reducer sees a bytearray, but the memo refers to it. To search the memo would cost as much as the pickle.
    before = [*map(sys.getrefcount, buffers)]
    pickler.clear_memo()
    after = [*map(sys.getrefcount, buffers)]
    return {id(each) for each, old, new in zip(buffers, before, after, strict=True) if new < old}


def _pickler(new_pickler: NewPickler, write: Callable[[Any], object], reducers: _Pass) -> Any:
    pickler = new_pickler(SimpleNamespace(write=write), pickle.HIGHEST_PROTOCOL)
    pickler.reducers, pickler.ordinary = reducers, reducers.ordinary
    return pickler


def trial_pickler(instance: Any, new_pickler: NewPickler) -> Any:
    """Return a pickler for the parts of an actor that discards its output. It skips what it has pickled before."""
    reducers = _Pass(is_strict=False)
    reducers.instance = instance
    reducers.actor_class = type(instance)
    return _pickler(new_pickler, id, reducers)


class NestedTooDeeply(CannotKeep):
    """Pickle runs out of stack in a value's containers."""


def _is_too_deep(error: Exception) -> bool:
    return isinstance(error, RecursionError) or isinstance(error.__cause__, RecursionError)  # cloudpickle wraps it


def state_pieces(
    value: Any, new_pickler: NewPickler = CloudPickler, max_bytes: float = math.inf, is_strict: bool = False
) -> list[Piece]:
    """Return the pickle of a state as consecutive pieces. Large arrays and ``bytes`` objects are not copied.

    The caller must therefore join or copy the pieces before the state changes.

    Args:
        is_strict: whether to refuse a part whose copy would behave differently, instead of warning.
    Raises:
        Exception: the state cannot be pickled.
    """
    flattened, first = None, _Pass(is_strict)
    try:
        pieces = _write(value, new_pickler, first, max_bytes)
    except Exception as error:
        if not _is_too_deep(error):
            raise
        flattened = Flattened(value)
    if flattened is not None:
        try:
            flattened.collect(_pickler(new_pickler, id, _Pass(is_strict, flattened)).dump)
            pieces = _write(flattened, new_pickler, first := _Pass(is_strict, flattened), max_bytes)
        except Exception as error:
            if not _is_too_deep(error):
                raise
            advice = "link instances of a plain class instead of nesting lists, tuples or dicts"
            raise NestedTooDeeply("it is nested too deeply", advice) from None
    for loss, part in first.losses.items():
        if is_strict:
            raise LosesDetail(*loss.rsplit("; ", 1))
        report_lost_part(loss, f"{path_to(part, value) or 'a value in the state'} is not copied faithfully: {loss}")
    if len(first.arrays) < 2 and not first.bytearrays:
        return pieces
    blocks = Blocks(first.arrays, first.pandas_objects, first.bytearrays)
    if blocks.separates_pandas:
        _report_separated("a pandas object", is_strict)
    if not (blocks.blocks or blocks.bytearrays):
        return pieces
    pieces.clear()
    second = _Pass(is_strict, flattened, blocks)
    pieces = _write(flattened or value, new_pickler, second, max_bytes)
    if all(checksum_of(array) == checksum for array, checksum in second.checksums):
        return pieces
    # The arrays only seemed to share memory: each __getstate__ has filled the same scratch array and returned a view.
    third = _Pass(is_strict, flattened)
    third.copies_arrays = True
    return _write(flattened or value, new_pickler, third, max_bytes)


def portable_pieces(value: Any, picklers: Sequence[NewPickler] = PICKLERS, is_strict: bool = False) -> list[Piece]:
    """Return `state_pieces` with the first pickler if other processes can load the result, and else with the second.

    The standard pickler is faster, but refers to a script's classes as members of ``__main__``.
    """
    with suppress(Exception):  # if the second pickler fails too, its error is raised
        return state_pieces(value, picklers[0], is_strict=is_strict)
    return state_pieces(value, picklers[1], is_strict=is_strict)


def dump_with_code(value: Any, new_pickler: NewPickler = CloudPickler) -> bytes:
    """Pickle a state or a class, together with the classes and functions that other processes cannot import."""
    return b"".join(state_pieces(value, new_pickler))


class _Measure(Pickler):
    def reducer_override(self, part: Any) -> Any:
        if type(part) in self.ordinary:
            return NotImplemented
        return (len, ("",)) if isinstance(part, type | FunctionType) else super().reducer_override(part)


def is_smaller(value: Any, max_bytes: int) -> bool:
    """Return whether a value pickles to fewer than ``max_bytes``, not counting code. Pickling stops at the limit."""
    try:
        state_pieces(value, _Measure, max_bytes)
    except _TooLarge:
        return False
    return True
