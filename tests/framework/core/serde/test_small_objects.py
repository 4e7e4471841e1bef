"""Only the small objects in a call's arguments count as slow to load."""

import numpy as np
import pytest

from rayrdma.framework.core.serde.calls import pack, small_object_bytes

SIZE = 200_000
BUFFERS = [
    bytes(SIZE),
    "ü" * SIZE,
    bytearray(SIZE),
    np.ones(SIZE),
    [np.ones(SIZE), 1, b"a" * SIZE, b"b" * SIZE, "", "c" * SIZE],
]


@pytest.mark.parametrize("buffer", BUFFERS, ids=lambda buffer: type(buffer).__name__)
def test_large_buffers_do_not_count(buffer):
    rows = [[number, str(number)] for number in range(20_000)]
    assert small_object_bytes(pack((buffer,))) < 500
    assert small_object_bytes(pack((rows,))) == len(pack((rows,)))
    assert small_object_bytes(pack((buffer, rows, buffer[1:]))) == pytest.approx(len(pack((rows,))), abs=500)
