"""The operations that the journal performs. `rayrdma.framework.storage.files` runs them on a directory or a bucket.

Files are grouped by epoch, the period in which one cluster owns the actor. A file consists of checksummed pieces: a
stream grows by appended pieces, and any other file has exactly one.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from typing import Any, TypeVar

from rayrdma.model.regions import Piece, Record

T = TypeVar("T")


class Epochs(Record, frozen=True):
    """Return the numbers of all epochs that have a file. Epochs without files may be included."""


class List(Record, frozen=True):
    """Return the names of all files and streams of an epoch. An unfinished file's name ends with ``.new``."""

    epoch: int


class Get(Record, frozen=True):
    """Return the intact pieces of a file or stream, or None if it does not exist.

    A damaged piece is returned as None if an intact one follows. At the end it is omitted, like a torn write.
    """

    name: str


class Read(Record, frozen=True):
    """Return a `Get` result for each name, reading concurrently. Pieces added since the last `List` may be omitted.

    Attributes:
        names: the files and streams to read.
        tail: whether the last piece of each stream is enough. The storage may return more.
    """

    names: tuple[str, ...]
    tail: bool = False


class Put(Record, frozen=True):
    """Write a file of one piece, atomically."""

    name: str
    data: Piece


class Append(Record, frozen=True):
    """Add a piece to a stream, creating it if necessary. A piece that is added to a deleted stream may be lost."""

    name: str
    data: bytes


class Delete(Record, frozen=True):
    """Remove a file or stream if it exists. A power loss may undo this until the next `Sync`."""

    name: str


class Concurrently(Record, frozen=True):
    """Execute writes and deletions of different files in any order. If this fails, any of them may have happened."""

    operations: tuple[Put | Delete, ...]


class Sync(Record, frozen=True):
    """Make an epoch's current directory entries durable, whichever process created or deleted them."""

    epoch: int


Operation = Epochs | List | Get | Read | Put | Append | Delete | Concurrently | Sync
Steps = Generator[Operation, Any, T]
"""A generator that yields storage operations, is sent the result of each, and returns a value of its own."""


def delete_all(names: Iterable[str]) -> Steps[None]:
    """Delete some files and streams, in any order."""
    if deletions := tuple(map(Delete, names)):
        yield Concurrently(deletions)
