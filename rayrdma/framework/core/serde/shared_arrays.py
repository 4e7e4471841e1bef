"""Keeps NumPy arrays that share memory connected, so that a write through one view still changes the others.

Pickle copies each array separately. Here, arrays whose memory overlaps form a *block*. The block is pickled once, and
each of its arrays as a view of it. An array that overlaps no other is pickled as usual, without the rest of its base.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from importlib import import_module
from itertools import combinations
from operator import getitem
from types import SimpleNamespace
from typing import Any
from zlib import crc32

from rayrdma.framework.core.serde.pandas_objects import arrays_inside
from rayrdma.transports.blobs.blob import PrivateMapping

MAX_COMPARED_ARRAYS = 256
"""Up to this many arrays that leave most of their block unused are checked for common elements, pair by pair."""


def bytes_at(address: int, size: int, owner: object) -> Any:
    """Return a NumPy array of the bytes at an address, without copying them. The array keeps ``owner`` alive."""
    numpy = import_module("numpy")
    interface = {"data": (address, False), "shape": (size,), "typestr": "|u1", "version": 3}
    return numpy.asarray(SimpleNamespace(__array_interface__=interface, owner=owner)) if size else numpy.zeros(0, "u1")


@dataclass
class Block:
    """The memory from address ``low`` up to ``high``, and the overlapping arrays in it."""

    low: int
    high: int
    arrays: list[Any] = field(default_factory=list)

    @cached_property
    def content(self) -> Any:
        """The block as one array of bytes."""
        return bytes_at(self.low, self.high - self.low, self.arrays)

    @property
    def is_shared(self) -> bool:
        """Whether a write to one array may change another. Two columns of a matrix overlap, but share no element."""
        if len(self.arrays) < 2 or not any(array.flags.writeable for array in self.arrays):
            return False
        if len(self.arrays) > MAX_COMPARED_ARRAYS or self.high - self.low <= sum(each.nbytes for each in self.arrays):
            return True
        return any(import_module("numpy").shares_memory(*pair) for pair in combinations(self.arrays, 2))

    def reduce(self, array: Any) -> Any:
        """Reduce an array to a view of the block. Return NotImplemented if that would lose part of the array."""
        if type(array) is not import_module("numpy").ndarray or array.dtype.hasobject:
            return NotImplemented
        offset = array.__array_interface__["data"][0] - self.low
        return new_view, (self.content, offset, array.dtype, array.shape, array.strides, array.flags.writeable)


def new_view(content: Any, offset: int, dtype: Any, shape: Any, strides: Any, is_writable: bool) -> Any:
    """Return a view of a block's content. Stored pickles refer to this function by name."""
    view = import_module("numpy").ndarray(shape, dtype, content, offset, strides)
    view.flags.writeable = is_writable
    return view


def bytearray_under(array: Any) -> bytearray | None:
    """Return the bytearray whose memory an array uses, if any."""
    owner = _owner_of(array)
    return owner if type(owner) is bytearray and array.nbytes else None


def reduce_to_view_of(buffer: Any, array: Any) -> Any:
    """Reduce an array to a view of its `bytearray_under`, as `Block.reduce` does."""
    reduced = Block(*_bounds(import_module("numpy").frombuffer(buffer, "u1"))).reduce(array)
    return reduced if reduced is NotImplemented else (new_bytearray_view, (buffer, *reduced[1][1:]))


def new_bytearray_view(buffer: bytearray, *layout: Any) -> Any:
    """Return a `new_view` that keeps a bytearray from being resized. Stored pickles refer to this function by name."""
    return new_view(import_module("numpy").frombuffer(buffer, "u1"), *layout)


def reduce_row(record: Any) -> Any:
    """Reduce one element of a structured array, which is a view too, by way of an array on the same memory."""
    if record.base is None or record.dtype.names is None:
        return NotImplemented
    return getitem, (import_module("numpy").asarray(record), ())


def _owner_of(array: Any) -> Any:
    owner = array
    while (base := owner.obj if type(owner) is memoryview else getattr(owner, "base", None)) is not None:
        owner = base
    return owner


def checksum_of(array: Any) -> int:
    """Return a checksum of an array's elements."""
    if array.flags.forc:
        return crc32(bytes_at(array.__array_interface__["data"][0], array.nbytes, array))
    return crc32(array.tobytes())


def _bounds(array: Any) -> tuple[int, int]:
    """Return the address of a non-empty array's first byte in memory, and the address after its last byte."""
    low = high = array.__array_interface__["data"][0]
    if array.flags.forc:
        return low, low + array.nbytes
    for extent in ((length - 1) * stride for length, stride in zip(array.shape, array.strides, strict=True)):
        low, high = low + min(extent, 0), high + max(extent, 0)
    return low, high + array.itemsize


def _candidates(arrays: Sequence[Any]) -> Sequence[Any]:
    """Leave out the arrays that are alone with the owner of their memory. That is much faster than their addresses."""
    ndarray, owners = import_module("numpy").ndarray, []
    for owner in map(_owner_of, arrays):
        # Another owner, such as a tensor, may use any array's memory.
        if not isinstance(owner, (ndarray, bytearray, bytes, PrivateMapping)):
            return arrays
        owners.append(id(owner))
    counts = Counter(owners)
    return [array for array, owner in zip(arrays, owners, strict=True) if counts[owner] > 1]


class Blocks:
    """The blocks among some arrays.

    A block that a pandas object uses is left out. pandas copies shared memory on write, and could not do so in a copy.

    Attributes:
        bytearrays: the ids of those that are pickled themselves, so that their arrays need no block.
        separates_pandas: whether a block that was left out also had an array outside pandas, which a write
            to the other would change, or the other way round.
    """

    def __init__(self, arrays: Sequence[Any], pandas_objects: Sequence[Any], bytearrays: set[int]) -> None:
        self.bytearrays = bytearrays
        in_pandas = arrays_inside(pandas_objects)
        arrays = [*({id(array): array for array in arrays} | in_pandas).values()]
        merged: list[Block] = []
        spans = [(_bounds(array), array) for array in _candidates(arrays) if array.nbytes]
        for (low, high), array in sorted(spans, key=lambda span: span[0]):
            if not merged or low >= merged[-1].high:
                merged.append(Block(low, high))
            merged[-1].high = max(merged[-1].high, high)
            merged[-1].arrays.append(array)
        in_columns = arrays_inside(pandas_objects, with_indexes=False)
        self.blocks: list[Block] = []
        self.separates_pandas = False
        for block in merged:
            own = [array for array in block.arrays if id(array) not in in_pandas]
            if len(own) == len(block.arrays):
                self.blocks += [block] * block.is_shared
            elif own and block.is_shared:
                has_column = any(id(array) in in_columns for array in block.arrays)
                self.separates_pandas |= has_column or any(array.flags.writeable for array in own)

    def find(self, array: Any) -> Block | None:
        """Return the block that contains an array, unless the array is the block's own content."""
        if not array.nbytes:
            return None
        low, high = _bounds(array)
        index = bisect_right(self.blocks, low, key=lambda block: block.low) - 1
        if index < 0 or high > (block := self.blocks[index]).high:
            return None
        return None if array is block.content else block
