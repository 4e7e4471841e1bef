"""Splits a command that is too large for a register of the laboratory into parts, and joins them again.

Actors use blobs instead, but the logs that releases have stored contain parts. Their data, taken together, is the
MessagePack array of the method's name and the arguments.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from rayrdma.framework.core.consensus.entries import Command, CommandPart
from rayrdma.model.regions import ENCODE

_decode_call = msgspec.msgpack.Decoder(tuple[str, bytes]).decode


def split_command(command: Command, size: int) -> Iterator[CommandPart]:
    """Split a command into parts with at most ``size`` bytes of data each."""
    data = ENCODE((command.method, command.arguments))
    starts = range(0, len(data), size)
    for index, start in enumerate(starts):
        yield CommandPart(
            command.session, command.number, command.done_below, index, len(starts), data[start : start + size]
        )


def join_parts(parts: Sequence[bytes]) -> tuple[str, bytes]:
    """Return the method and the arguments in the data of all parts of a command."""
    return _decode_call(b"".join(parts))
