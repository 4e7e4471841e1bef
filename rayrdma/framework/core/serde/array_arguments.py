"""Pickles the large arrays and tensors in a call's arguments with one copy, and recognizes plain data."""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

from rayrdma.framework.core.serde.arrow import is_arrow_array, reduce_arrow_array
from rayrdma.framework.core.serde.finalizers import DISARMED_CLASSES, reduce_disarmed
from rayrdma.framework.core.serde.payloads import MIN_PAYLOAD_BYTES
from rayrdma.framework.core.serde.records import is_record, reduce_sent_model
from rayrdma.framework.core.serde.references import RAY_REDUCERS, ray_reducer
from rayrdma.framework.core.serde.refusals import LosesDetail
from rayrdma.framework.core.serde.registered import has_serializer, reduce_sent
from rayrdma.framework.core.serde.shared_arrays import bytes_at
from rayrdma.framework.core.serde.tensors import new_storage, reduce_tensor
from rayrdma.transports.blobs.pickles import Unpickler

COPYING_PROTOCOL = 4
"""The pickle protocol under which NumPy copies an array to bytes, and always loads it as writable."""
NUMERIC_KINDS = "biufc"
DATA_CONSTRUCTORS = {
    "builtins": {"complex", "slice", "range"},
    "collections": {"OrderedDict", "deque"},
    "numpy": {"dtype", "ndarray", "scalar", "_frombuffer", "_reconstruct"},
    "rayrdma": {"new_storage", "new_tensor"},
    "torch": {"Tensor", "_load_from_bytes", "_rebuild_parameter", "_rebuild_tensor_v2"},
}
"""By package, the classes and functions whose result depends only on their arguments."""


class _Reducers(dict[type, Callable[[Any], Any] | None]):
    def __init__(self, copies_arrays: bool) -> None:
        self._copies_arrays = copies_arrays

    def __missing__(self, kind: type) -> Callable[[Any], Any] | None:
        if has_serializer(kind):
            return reduce_sent
        if kind in DISARMED_CLASSES:  # a method may return its own instance
            return partial(reduce_disarmed, None)
        return _reducer_of(kind, self._copies_arrays, len(RAY_REDUCERS))


@lru_cache(maxsize=1024)
def _reducer_of(kind: type, copies_arrays: bool, ray_reducers: int) -> Callable[[Any], Any] | None:
    """Return a class's reducer. The number of `RAY_REDUCERS` is part of the cache's key, because imports add some."""
    if kind is getattr(sys.modules.get("numpy"), "ndarray", None):
        return _reduce_array if copies_arrays else None
    if kind is getattr(sys.modules.get("torch"), "Tensor", None):
        return _reduce_tensor
    if hasattr(kind, "model_fields_set") and is_record(kind):
        return reduce_sent_model
    return reduce_arrow_array if is_arrow_array(kind) else ray_reducer(kind)


ARGUMENT_REDUCERS = _Reducers(copies_arrays=True)
"""The ``reducers`` of a pickler for arguments. An array then loads as writable, even if it is from Ray's store."""
RESULT_REDUCERS = _Reducers(copies_arrays=False)
"""The ``reducers`` of a pickler for results. PyTorch's own pickle of a tensor has no out-of-band buffer."""


def _reduce_array(array: Any) -> Any:
    is_numeric = array.dtype.kind in NUMERIC_KINDS and array.dtype.isnative
    if array.nbytes < MIN_PAYLOAD_BYTES or not (is_numeric and array.flags.forc):
        return array.__reduce_ex__(COPYING_PROTOCOL)
    memory = bytes_at(array.__array_interface__["data"][0], array.nbytes, array)
    return type(array)(array.shape, array.dtype, memory, strides=array.strides).__reduce_ex__(pickle.HIGHEST_PROTOCOL)


def _reduce_tensor(tensor: Any) -> Any:
    """Reduce a large tensor as a state's pickler does, unless its copy would then differ from PyTorch's own."""
    is_dense = tensor.is_cpu and tensor.layout is sys.modules["torch"].strided and not tensor.is_nested
    if not is_dense or tensor.nbytes < MIN_PAYLOAD_BYTES or "numpy" not in sys.modules:
        return NotImplemented
    if tensor.requires_grad or tensor.grad is not None or tensor.is_inference() or any(getattr(tensor, "names", ())):
        return NotImplemented
    with suppress(LosesDetail):
        if (reduced := reduce_tensor(tensor)) is not NotImplemented:
            return reduced[0], (_Storage(reduced[1][0].array), *reduced[1][1:])
    return NotImplemented


class _Storage:
    def __init__(self, array: Any) -> None:
        self._array = array

    def __reduce__(self) -> tuple[Any, ...]:
        return new_storage, (self._array, False)


class DataUnpickler(Unpickler):
    """An unpickler that records whether it has loaded only built-in values, arrays and tensors.

    Attributes:
        is_plain_data: whether that is so. Such a value does not depend on when, or in which call, it was loaded.
    """

    def __init__(self, data: bytes) -> None:
        super().__init__(data)
        self.is_plain_data = True

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        self.is_plain_data &= not callable(found) or name in DATA_CONSTRUCTORS.get(module.partition(".")[0], ())
        return found
