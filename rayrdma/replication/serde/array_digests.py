"""Lets the digest of a state hash large arrays in place, which is about twenty times as fast as `digest` alone."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

from xxhash import xxh3_128_hexdigest

from rayrdma.replication.serde.digest import Opener, WorkMeter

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


def hashing_arrays(opener: Opener, meter: WorkMeter | None) -> Opener:
    """Return an opener that replaces the elements of a large array by their hash."""
    numpy = sys.modules.get("numpy")
    return opener if numpy is None or _IS_OLD.get() else partial(_open_part, numpy, opener, meter)


def _open_part(numpy: Any, opener: Opener, meter: WorkMeter | None, part: Any) -> tuple[str, Any]:
    if type(part) is not numpy.ndarray or part.nbytes < MIN_HASHED_BYTES or not has_plain_elements(part):
        return opener(part)
    if meter is not None:
        meter.total_ns += part.nbytes // BYTES_PER_NS
    # Stored digests fix this hash. A collision could hide a divergence, but never selects a value.
    return "array", [part.dtype, part.shape, xxh3_128_hexdigest(numpy.ascontiguousarray(part).data)]
