"""Lets the digest of a state hash large arrays in place, which is about twenty times as fast as `digest` alone."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from xxhash import xxh3_128_hexdigest

from rayrdma.framework.core.serde.digest import WorkMeter

MIN_HASHED_BYTES = 1 << 18
"""The size from which an array is hashed that way. Digests are stored, so this must not follow `MIN_BLOB_BYTES`."""
BYTES_PER_NS = 4
"""The speed that a `WorkMeter` assumes for it."""

_IS_OLD = ContextVar("whether digests are computed as in release 0.2.0", default=False)


@contextmanager
def old_array_digests() -> Iterator[None]:
    """Compute the digests that release 0.2.0 has stored, in the ``with`` block."""
    token = _IS_OLD.set(True)
    try:
        yield
    finally:
        _IS_OLD.reset(token)


def has_plain_elements(array: Any) -> bool:
    """Return whether equal elements of an array have equal bytes. Long doubles have padding."""
    return array.dtype.kind in "biufc" and array.dtype.char not in "gG"


def open_large_array(part: Any, meter: WorkMeter | None) -> tuple[str, Any] | None:
    """Return a large array's type tag and contents, with a hash in place of its elements; None for other parts."""
    numpy = sys.modules.get("numpy")
    if numpy is None or type(part) is not numpy.ndarray:
        return None
    if part.nbytes < MIN_HASHED_BYTES or not has_plain_elements(part) or _IS_OLD.get():
        return None
    if meter is not None:
        meter.total_ns += part.nbytes // BYTES_PER_NS
    # Stored digests fix this hash. A collision could hide a divergence, but never selects a value.
    return "array", [part.dtype, part.shape, xxh3_128_hexdigest(numpy.ascontiguousarray(part).data)]
