"""The format of stored files: a sequence of pieces, each with a checksum. See docs/reference/storage-format.md."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from struct import Struct

from rayrdma.framework.storage.file_names import BLOB_FILE
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Piece

MAGIC = b"rayrdma1"
"""The bytes with which each piece begins. The last byte is the version of the format."""
LEGACY_MAGIC = b"rayrdma\n"
"""The magic bytes of release b50c748, in which each file is a single piece without a length field."""
_PIECE_HEADER = Struct(">8s16sQ")  # the magic bytes, then the checksum and the length of the data that follows
_MAGIC_PREFIX = MAGIC[:-1]

logger = logging.getLogger(__name__)


class NewerFormat(EnvironmentProblem):
    """A stored file was written in a format that only a newer version of rayrdma can read."""


def encode_piece(data: Piece) -> bytes:
    """Return data encoded as one piece of a file: a header with its checksum and length, then the data."""
    # Unlike +, join lets other threads run while it copies a large snapshot.
    return b"".join((_PIECE_HEADER.pack(MAGIC, blake2b(data, digest_size=16).digest(), len(data)), data))


def encode_file(name: str, data: Piece) -> Piece:
    """Return the content of a file with one piece. A blob needs no header, because its name has its checksum."""
    return data if BLOB_FILE.fullmatch(name) else encode_piece(data)


def decode_pieces(content: bytes) -> list[bytes | None]:
    """Return the data of each piece of a file.

    A damaged piece is returned as None if an intact one follows. Otherwise it is omitted, like a torn write.

    Raises:
        NewerFormat: a newer version of rayrdma wrote the file.
    """
    return split_pieces(content)[0]


def split_pieces(content: bytes) -> tuple[list[bytes | None], int]:
    """Return a file's pieces (see `decode_pieces`), and the number of unreadable bytes after the last intact piece.

    Trailing zero bytes are preallocated space, and do not count as unreadable. The checksum decides whether a piece is
    intact, not its version byte. A later format must therefore include its version in the checksum.
    """
    if content.startswith(_MAGIC_PREFIX) and _piece_at(content, 0) is None:
        data = content[len(LEGACY_MAGIC) + 16 :]
        if content[len(LEGACY_MAGIC) :][:16] == blake2b(data, digest_size=16).digest():
            return [data], 0
        if content[len(_MAGIC_PREFIX) : len(MAGIC)] > MAGIC[-1:]:
            raise NewerFormat("the file was written by a newer version of rayrdma; install that version on this host")
    pieces: list[bytes | None] = []
    offset = intact = end = 0
    while 0 <= offset < len(content):
        piece = _piece_at(content, offset)
        if piece is not None:
            pieces.append(piece)
            end = offset = offset + _PIECE_HEADER.size + len(piece)
            intact = len(pieces)
        else:
            if intact == len(pieces):
                pieces.append(None)
            offset = content.find(MAGIC, offset + 1)
    return pieces[:intact], len(content[end:].rstrip(b"\0"))


def _piece_at(content: bytes, offset: int) -> bytes | None:
    if len(content) < offset + _PIECE_HEADER.size:
        return None
    magic, checksum, length = _PIECE_HEADER.unpack_from(content, offset)
    data = content[offset + _PIECE_HEADER.size : offset + _PIECE_HEADER.size + length]
    if not magic.startswith(_MAGIC_PREFIX) or len(data) < length or blake2b(data, digest_size=16).digest() != checksum:
        return None
    return data


def decode_file(location: str, name: str, content: bytes) -> list[bytes | None]:
    """Return the pieces of a stored file, and log a warning if the file is a stream whose end is unreadable."""
    if BLOB_FILE.fullmatch(name):
        return [content]
    pieces, unreadable = split_pieces(content)
    if unreadable and is_stream(name):
        _warn_about_unreadable_tail(f"{location}/{name}", unreadable)
    return pieces


@lru_cache(maxsize=256)  # the cache suppresses repeated warnings, since a restore reads a stream several times
def _warn_about_unreadable_tail(path: str, size: int) -> None:
    logger.warning(
        "ignoring %d unreadable bytes at the end of %s: this is harmless if a crash interrupted the write, but if the "
        "file was damaged later, the calls of that write may be lost",
        size,
        path,
    )


def is_stream(name: str) -> bool:
    """Return whether a file is a stream, which grows by appended pieces. Any other file has a single piece."""
    return name.endswith(".batches")


def part_name(name: str, number: int) -> str:
    """Return the name of the object that holds one piece of a stream in a bucket."""
    return f"{name}+{number:08}"


def group_parts(entries: Iterable[str]) -> dict[str, list[str]]:
    """Group a directory's entries by the file or stream that they belong to, with each stream's parts in order."""
    files: dict[str, list[str]] = {}
    # Sort by length first, because a part number may outgrow its eight digits.
    for entry in sorted(entries, key=lambda entry: (len(entry), entry)):
        files.setdefault(entry.partition("+")[0], []).append(entry)
    return files
