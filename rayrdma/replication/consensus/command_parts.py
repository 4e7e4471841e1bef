"""Splits a command that is too large for one slot into parts, and joins them again, with one copy each way.

The parts' data, taken together, is the MessagePack array of the method's name and the arguments.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from rayrdma.model.regions import ENCODE, Pieces
from rayrdma.replication.consensus.entries import Command, CommandPart

BIN32_BYTES = 1 << 16
"""The size from which MessagePack gives a byte string the header that `Pieces` writes."""
BIN32_MARKER, BIN32_HEADER_BYTES = b"\xc6", 5
_decode_call = msgspec.msgpack.Decoder(tuple[str, bytes]).decode


def encoded_size(command: Command) -> int:
    """Return the size of a command's encoding, without copying large arguments."""
    if len(command.arguments) < BIN32_BYTES:
        return len(ENCODE(command))
    empty = msgspec.structs.replace(command, arguments=b"")
    return len(ENCODE(empty)) - len(ENCODE(b"")) + BIN32_HEADER_BYTES + len(command.arguments)


def call_prefix(method: str) -> bytes:
    """Return the bytes with which the first part of a call to this method begins."""
    return ENCODE((method, None))[:-1]


def split_command(command: Command, size: int) -> Iterator[CommandPart]:
    """Split a command into parts with at most ``size`` bytes of data each."""
    head, body = call_prefix(command.method) + Pieces([command.arguments]).encoded[0], memoryview(command.arguments)
    if len(body) < BIN32_BYTES or len(head) > size:
        head, body = b"", memoryview(ENCODE((command.method, command.arguments)))
    stops = range(size - len(head), len(body) + size, size)
    for index, stop in enumerate(stops):
        data = head + body[:stop] if index == 0 else body[stop - size : stop].tobytes()
        yield CommandPart(command.session, command.number, command.done_below, index, len(stops), data)


def join_parts(parts: Sequence[bytes]) -> tuple[str, bytes]:
    """Return the method and the arguments in the data of all parts of a command."""
    first = parts[0]
    # The marker is also a byte of some characters. If it is in the method's name, the prefix does not decode.
    if len(parts) > 1 and 0 < (end := first.find(BIN32_MARKER)) <= len(first) - BIN32_HEADER_BYTES:
        try:
            method, _ = _decode_call(first[:end] + ENCODE(b""))
        except (msgspec.DecodeError, UnicodeDecodeError):
            pass
        else:
            if call_prefix(method) == first[:end]:
                return method, b"".join((first[end + BIN32_HEADER_BYTES :], *parts[1:]))
    return _decode_call(b"".join(parts))
