"""Lets the two ends of a Unix socket exchange the names of blobs instead of their contents.

A client that can open the log's directory starts with `CAN_SHARE`. A sender keeps its blobs until the receiver has
mapped them: a client until it has its response, and a server until `BLOBS_TAKEN` arrives or the connection ends.
"""

from __future__ import annotations

from collections.abc import Callable

from rayrdma.transports.blob_files import BlobFiles
from rayrdma.transports.blobs.bundle import Bundle, by_name, with_blobs
from rayrdma.transports.message_stream import SplitMessage

CAN_SHARE, BLOBS_TAKEN = b"\xc1share", b"\xc1taken"
"""Messages of a client that are no requests. No MessagePack starts with their first byte."""


def encode_shared(files: BlobFiles, lend: Callable[[bytes], object], tail: bytes) -> bytes:
    """Return a message's tail for a receiver that has ``files`` too. Pass it to ``lend`` if it only names its blobs."""
    if type(tail) is Bundle and files.shares(tail.blobs.values()):
        lend(tail)
        return by_name(tail)
    return bytes(tail)


def decode_shared(files: BlobFiles, message: SplitMessage) -> SplitMessage | None:
    """Return a message with the blobs that it names, or None if they cannot be opened. It then counts as lost."""
    try:
        tail = with_blobs(message.tail, files.find)
    except OSError:
        return None
    return None if tail is None else SplitMessage(message.head, tail)
