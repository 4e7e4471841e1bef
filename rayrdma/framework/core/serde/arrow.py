"""Pickles and hashes an Arrow array without the rest of the buffers from which it was sliced.

Tables, record batches and chunked arrays reduce themselves to arrays. The result is an ordinary pickle of Arrow's,
whereas Ray's serializer for tables would tie stored data to Ray's private functions.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

from rayrdma.framework.earlier.early_pickles import imitates_release

MAX_SIZE_RATIO = 1.125
"""How much larger than its elements an array's buffers may be before it is copied. Buffers are often padded."""
_TYPES_WITHOUT_VIEWS = {"string_view": "large_string", "binary_view": "large_binary"}


def is_arrow_array(kind: type) -> bool:
    """Return whether a class is one of Arrow's arrays."""
    return issubclass(kind, getattr(sys.modules.get("pyarrow"), "Array", ()))


def compacted(array: Any) -> Any:
    """Return an equal array whose buffers hold only its elements, so that a slice and its copy have the same ones."""
    if imitates_release():
        return array
    arrow = sys.modules["pyarrow"]
    with suppress(arrow.ArrowNotImplementedError):  # older versions lack this for some types
        if plain_type := _TYPES_WITHOUT_VIEWS.get(str(array.type)):  # concatenating would keep the viewed buffers
            return arrow.concat_arrays([array.cast(plain_type)]).cast(array.type)
        return arrow.concat_arrays([array])
    return array


def content_of(array: Any) -> bytes:
    """Return the bytes to hash for an array. Its pickle would not do, because that changes once nulls are counted."""
    arrow = sys.modules["pyarrow"]
    batch = arrow.record_batch([compacted(array)], names=[""])
    sink = arrow.BufferOutputStream()
    with arrow.ipc.new_stream(sink, batch.schema) as writer:
        writer.write_batch(batch)
    return bytes(sink.getvalue())


def reduce_arrow_array(array: Any) -> Any:
    """Reduce a slice as its compacted copy. Return NotImplemented for an array that fills its buffers."""
    with suppress(sys.modules["pyarrow"].ArrowException):  # Arrow cannot measure every type
        is_view = str(array.type) in _TYPES_WITHOUT_VIEWS  # its size includes all that it might view
        if not is_view and array.get_total_buffer_size() <= array.nbytes * MAX_SIZE_RATIO:
            return NotImplemented
    return compacted(array).__reduce__()
