"""Finds the *payloads* of a pickle: its large arrays, strings and byte strings.

A pickler writes a payload between two frames, so the payloads are found without reading any of them, or any frame.
"""

from __future__ import annotations

import pickle
import pickletools
from collections.abc import Iterator

from rayrdma.transports.blobs.bundle import BUNDLE_PREFIX, as_bundle

MIN_PAYLOAD_BYTES = 1 << 16
"""The size from which a pickler writes a value outside its frames."""
_FRAMED_HEADERS = pickle.PROTO + b"\4", pickle.PROTO + b"\5"
_COUNT_BYTES = {
    pickletools.TAKEN_FROM_ARGUMENT1: 1,
    pickletools.TAKEN_FROM_ARGUMENT4: 4,
    pickletools.TAKEN_FROM_ARGUMENT4U: 4,
    pickletools.TAKEN_FROM_ARGUMENT8U: 8,
}
"""The size of the byte count that precedes each kind of variable-length argument in a pickle."""


def ranges_without_payloads(data: bytes) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each stretch of a pickle that lies between its payloads."""
    start = position = 0
    while position < len(data) and data.startswith(_FRAMED_HEADERS):
        opcode = pickletools.code2op[chr(data[position])]  # type: ignore[attr-defined]
        width = 0 if opcode.arg is None else opcode.arg.n
        count_bytes = 8 if opcode.name == "FRAME" else _COUNT_BYTES.get(width, 0)
        position += 1 + (count_bytes or max(0, width))
        position += (length := int.from_bytes(data[position - count_bytes : position], "little"))
        if length >= MIN_PAYLOAD_BYTES and opcode.name != "FRAME":
            yield start, position - length
            start = position
    yield start, len(data)


def mentions(data: bytes, name: bytes) -> bool:
    """Return whether a pickle may refer to a module or class, because it contains the name outside its payloads."""
    if data.startswith(BUNDLE_PREFIX):
        return as_bundle(data).outline().find(name) >= 0
    if len(data) < MIN_PAYLOAD_BYTES:
        return data.find(name) >= 0  # find() takes a third of the time of the "in" operator
    return any(data.find(name, start, stop) >= 0 for start, stop in ranges_without_payloads(data))
