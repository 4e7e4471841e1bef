"""Splits a command that is too large for one slot into parts, and joins them again.

The parts' data, taken together, is the MessagePack array of the method's name and the arguments. A follower copies
large arguments once, part by part. The leader does not copy them, because its parts are views of the original.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from io import BytesIO
from typing import Any

import msgspec

from rayrdma.model.regions import ENCODE, MIN_TAIL_BYTES, Piece, Pieces
from rayrdma.replication.consensus.entries import Command, CommandPart

BIN32_MARKER, BIN32_HEADER_BYTES = b"\xc6", 5
_decode_call = msgspec.msgpack.Decoder(tuple[str, bytes]).decode


class ArgumentBuffer:
    """The large arguments of a command, as far as its parts have been decided."""

    def __init__(self) -> None:
        self._copied, self._size = BytesIO(), 0
        self._original = b""  # if set, the buffer's content is a prefix of this, and `_copied` may lack its end

    def add(self, data: Piece) -> None:
        """Append the data of the next part. A view must be the next slice of the original arguments."""
        original: Any = data.obj if type(data) is memoryview else None
        if original is not self._original:  # a retry brings another original, and a former leader gets plain bytes
            self._copied.write(memoryview(self._original)[self._copied.tell() : self._size])
            self._original = original if original and original.startswith(self._copied.getvalue()) else b""
        if not self._original:
            self._copied.write(data)
        self._size += len(data)

    def __bytes__(self) -> bytes:
        return self._original[: self._size] if self._original else self._copied.getvalue()


def encoded_size(command: Command) -> int:
    """Return the size of a command's encoding, without copying large arguments."""
    if len(command.arguments) < MIN_TAIL_BYTES:
        return len(ENCODE(command))
    empty = msgspec.structs.replace(command, arguments=b"")
    return len(ENCODE(empty)) - len(ENCODE(b"")) + BIN32_HEADER_BYTES + len(command.arguments)


def call_prefix(method: str) -> bytes:
    """Return the bytes with which the first part of a call to this method begins."""
    return ENCODE((method, None))[:-1]


def split_command(command: Command, size: int) -> Iterator[CommandPart]:
    """Split a command into parts with at most ``size`` bytes of data each."""
    head, body = call_prefix(command.method) + Pieces([command.arguments]).header, memoryview(command.arguments)
    if len(body) < MIN_TAIL_BYTES or len(head) > size:
        head, body = b"", memoryview(ENCODE((command.method, command.arguments)))
    stops = range(size - len(head), len(body) + size, size)
    for index, stop in enumerate(stops):
        data: Any = head + body[:stop] if index == 0 else body[stop - size : stop]
        data = data if head else bytes(data)
        yield CommandPart(command.session, command.number, command.done_below, index, len(stops), data)


def add_part(parts: list[Any], data: Piece) -> None:
    """Append a part's data to the earlier parts of its command.

    Large arguments are gathered in an `ArgumentBuffer`, which is the list's second item. The items after it are empty,
    so that the list still has one item per part.
    """
    if len(parts) > 1 and type(parts[1]) is ArgumentBuffer:
        parts[1].add(data)
        parts.append(b"")
    elif parts and (start := _start_of_large_arguments(parts[0])):
        buffer = ArgumentBuffer()
        for each in parts[0][start:], *parts[1:], data:
            buffer.add(each)
        parts[:] = parts[0][:start], buffer, *[b""] * (len(parts) - 1)
    else:
        parts.append(bytes(data))


def _start_of_large_arguments(first: bytes) -> int:
    """Return where the arguments begin in a command's first part, or 0 unless they are large and begin there."""
    # The marker is also a byte of some characters. If it is in the method's name, the prefix does not decode.
    if not 0 < (end := first.find(BIN32_MARKER)) <= len(first) - BIN32_HEADER_BYTES:
        return 0
    try:
        method, _ = _decode_call(first[:end] + ENCODE(b""))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return 0
    return end + BIN32_HEADER_BYTES if call_prefix(method) == first[:end] else 0


def join_parts(parts: Sequence[Any]) -> tuple[str, bytes]:
    """Return the method and the arguments in the data of all parts of a command."""
    if len(parts) > 1 and type(parts[1]) is ArgumentBuffer and not any(parts[2:]):
        return _decode_call(parts[0][:-BIN32_HEADER_BYTES] + ENCODE(b""))[0], bytes(parts[1])
    return _decode_call(b"".join(map(bytes, parts)))
