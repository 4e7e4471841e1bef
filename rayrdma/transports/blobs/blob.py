"""A blob, and the sizes that decide what becomes one."""

from __future__ import annotations

import mmap
from collections.abc import Callable, Sequence
from pickle import PickleBuffer
from typing import Any, Protocol, SupportsIndex, TypeAlias

from blake3 import blake3
from xxhash import xxh3_128_hexdigest

from rayrdma.model.regions import Piece

MIN_BLOB_BYTES = 1 << 18
"""The size from which a buffer, a pickle or a record is large. Below it, a file costs more than the copies it saves."""
MAX_BLOB_BYTES = 1 << 22
"""A larger buffer is cut into blobs of this size, so that a change to one part leaves the others' ids as they are.

It is a multiple of the page size, so the blobs can be mapped side by side.
"""
OLD_ID_DIGITS = 32
"""The length of the ids that release 0.3.0 has stored. Others have 64 digits, so new content never gets an old id."""


class PrivateMapping(mmap.mmap):
    """Memory that starts with the content of some blobs. Writes to it reach no file and no other process."""


class BlobDirectory(Protocol):
    """The directory in which a blob has a file."""

    path: str

    def map_privately(self, blobs: Sequence[Blob]) -> PrivateMapping | None:
        """Return the contents of consecutive blobs without copying them, or None if that is not possible now."""


class Blob:
    """Immutable bytes. They stay readable for as long as this object exists, whatever happens to their file.

    Attributes:
        directory: the directory whose file ``content`` maps; None if ``content`` is this process's own copy.
    """

    __slots__ = "content", "directory", "id"

    def __init__(self, blob_id: str, content: Piece, directory: BlobDirectory | None = None) -> None:
        self.id = blob_id
        self.content = memoryview(content)
        self.directory = directory

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        """Pickle the content, because another process may not have the file. Stored pickles name this class."""
        return Blob, (self.id, PickleBuffer(self.content) if int(protocol) >= 5 else bytes(self.content))


NewBlob: TypeAlias = Callable[[Piece], Blob]
"""Returns a blob with a copy of some bytes. Where it is optional, None means that nothing becomes a blob."""


def id_of(content: Piece) -> str:
    """Return the id of a new blob. Equal ids count as equal contents, so the hash must resist crafted collisions."""
    return blake3(content).hexdigest()


def old_id_of(content: Piece) -> str:
    """Return the id that release 0.3.0 gave this content. Use it only to check what that release has stored."""
    return xxh3_128_hexdigest(content)


def has_id(content: Piece, blob_id: str) -> bool:
    """Return whether this is the content that an id names."""
    return blob_id == (old_id_of(content) if len(blob_id) == OLD_ID_DIGITS else id_of(content))


def with_file(blob: Blob, new_blob: NewBlob) -> Blob:
    """Return a blob with the same id, which ``new_blob`` has given a file if it had none and that is possible."""
    # `new_blob` would change an old id. Such a blob gets its file when it is pinned.
    return blob if blob.directory or len(blob.id) == OLD_ID_DIGITS else new_blob(blob.content)


def blob_in_heap(content: Piece) -> Blob:
    """Return a blob that has no file."""
    copy = bytes(content)
    return Blob(id_of(copy), copy)


def split_into_blobs(content: Piece, new_blob: NewBlob) -> list[Blob]:
    """Return the consecutive blobs of a large buffer."""
    view = memoryview(content)
    return [new_blob(view[start : start + MAX_BLOB_BYTES]) for start in range(0, len(view), MAX_BLOB_BYTES)]


def private_copy(blobs: Sequence[Blob]) -> PrivateMapping | bytearray:
    """Return a writable buffer with the contents of consecutive blobs (V5)."""
    directory = blobs[0].directory
    mapping = None if directory is None else directory.map_privately(blobs)
    return mapping or bytearray().join(blob.content for blob in blobs)
