"""Turns a large pickle into a bundle while it is written, and loads it again.

A pickler passes each large buffer or string to its file in a call of its own, right after the opcode and the size. Such
a piece becomes blobs without another copy. Its ids are thus the same in a call's arguments and in a later snapshot.
"""

from __future__ import annotations

import pickle
from collections import deque
from collections.abc import Iterable
from io import BufferedReader, BytesIO, RawIOBase
from typing import Any

from rayrdma.model.regions import Piece
from rayrdma.transports.blobs.blob import MIN_BLOB_BYTES, Blob, NewBlob, private_copy, split_into_blobs
from rayrdma.transports.blobs.bundle import Bundle, as_bundle, is_bundle, new_bundle

_SIZE_BYTES = {
    **dict.fromkeys((pickle.BYTEARRAY8, pickle.BINBYTES8, pickle.BINUNICODE8), 8),
    **dict.fromkeys((pickle.BINBYTES, pickle.BINUNICODE), 4),
}
"""The opcodes of large pieces, each with the width of the size that follows it."""


class PickleFile:
    """A file for a pickler of protocol 5."""

    __slots__ = "_buffers", "_new_blob", "_outline", "_payloads"

    def __init__(self, new_blob: NewBlob) -> None:
        self._new_blob = new_blob
        self._outline = BytesIO()
        self._payloads: list[tuple[int, list[Blob]]] = []
        self._buffers: list[list[Blob]] = []

    def write(self, piece: Any) -> None:
        """Copy the next piece of the pickle."""
        if type(piece) is pickle.PickleBuffer:
            piece = piece.raw()
        header_bytes = len(piece) >= MIN_BLOB_BYTES and self._size_of_header(len(piece))
        if not header_bytes:
            self._outline.write(piece)
        # A class that has wrapped its bytes or its bytearray in a PickleBuffer may expect that type back.
        elif type(piece) is memoryview and not isinstance(piece.obj, bytes | bytearray):
            self._outline.seek(self._outline.truncate(self._outline.tell() - header_bytes))
            self._outline.write(pickle.NEXT_BUFFER + pickle.READONLY_BUFFER * piece.readonly)
            self._buffers.append(split_into_blobs(piece, self._new_blob))
        else:
            self._payloads.append((self._outline.tell(), split_into_blobs(piece, self._new_blob)))

    def _size_of_header(self, size: int) -> int:
        """Return the length of the opcode and size that have announced a piece; 0 if it is an ordinary frame."""
        with self._outline.getbuffer() as outline:
            for opcode, width in _SIZE_BYTES.items():
                if size < 256**width and outline[-1 - width :] == opcode + size.to_bytes(width, "little"):
                    return 1 + width
        return 0

    def getvalue(self) -> bytes:
        """Return the pickle, as a `Bundle` if it is large."""
        outline = self._outline.getvalue()
        if self._payloads or self._buffers or len(outline) >= MIN_BLOB_BYTES:
            return new_bundle(outline, self._new_blob, self._payloads, self._buffers)
        return outline


def join_pickle(pieces: Iterable[Piece], new_blob: NewBlob | None) -> bytes:
    """Return the pickle that a pickler has written in these pieces, as a `Bundle` if it is large."""
    if new_blob is None:
        return b"".join(pieces)
    file = PickleFile(new_blob)
    for piece in pieces:
        file.write(piece)
    return file.getvalue()


def without_buffers(data: bytes) -> bytes:
    """Return the bytes of a pickle that may be a bundle, apart from its out-of-band buffers."""
    return b"".join(_Reader(as_bundle(data)).pieces) if is_bundle(data) else data


class Unpickler(pickle.Unpickler):
    """Loads a pickle that may be a bundle."""

    def __init__(self, data: bytes) -> None:
        if not is_bundle(data):
            super().__init__(BytesIO(data))
            return
        bundle = as_bundle(data)
        buffers = (private_copy([bundle.blobs[each] for each in ids]) for ids in bundle.layout.buffers)
        super().__init__(BufferedReader(_Reader(bundle)), buffers=buffers)


class _Reader(RawIOBase):
    """Reads a bundle's outline, with the payloads in their places."""

    def __init__(self, bundle: Bundle) -> None:
        self.pieces: deque[memoryview] = deque()
        outline = memoryview(bundle.outline())
        start = 0
        for position, ids in bundle.layout.payloads:
            self.pieces.append(outline[start:position])
            self.pieces.extend(bundle.blobs[each].content for each in ids)
            start = position
        self.pieces.append(outline[start:])

    def readable(self) -> bool:
        return True

    def readinto(self, target: Any) -> int:
        if not self.pieces:
            return 0
        piece = self.pieces.popleft()
        count = min(len(piece), len(target))
        target[:count] = piece[:count]
        if count < len(piece):
            self.pieces.appendleft(piece[count:])
        return count
