"""The files of one log's blobs on this node: rules V1 and V3 to V5 in `rayrdma.transports.blobs`.

The kernel does the bookkeeping, so a process may die at any point:

* ``blobs/ID`` is a blob. It gets this name only when it is complete.
* A process takes a shared ``flock`` before it maps a file. The lock lasts as long as the mapping, without a descriptor.
* ``pins/OWNER-NUMBER/ID`` is a hard link, which keeps a blob for a log entry or a snapshot.
* Any process may `BlobFiles.sweep`, which deletes the files that have neither a lock nor a second link.

Threads may share a `BlobFiles`. Its counters only decide when to sweep.
"""

from __future__ import annotations

import ctypes
import fcntl
import mmap
import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from weakref import WeakSet

from rayrdma.model.regions import Piece
from rayrdma.transports.blobs.blob import Blob, PrivateMapping, blob_in_heap, has_id, id_of
from rayrdma.transports.ownership import check_directory, check_user
from rayrdma.transports.shared_space import require_space, space_in

BLOBS, PINS = "blobs", "pins"
WHILE_MAPPED = "while"
"""The owner of pins that last as long as another blob, whose id takes the place of their number."""
MAX_MAPPINGS = 24_000
"""Beyond this many mappings, a process copies blobs instead. Linux allows it 65,530 by default."""
RESERVE_DIVISOR, MAX_RESERVE_BYTES = 4, 1 << 30
"""The share of /dev/shm that is left to the logs. With less free space, a process keeps its blobs in its own memory."""
MARGIN_DIVISOR, MAX_MARGIN_BYTES = 8, 32 << 20
"""The share that even pinned blobs leave free beside an object store, for small entries and for concurrent writers."""
SWEEP_DIVISOR, MIN_SWEEP_BYTES = 8, 16 << 20
"""A process sweeps when it has written this share of all blobs, so sweeping takes a constant time per blob."""
MAP_FIXED = 0x10

_mmap = ctypes.CDLL(None, use_errno=True).mmap
_mmap.argtypes = ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long
_mmap.restype = ctypes.c_void_p
_mappings: WeakSet[PrivateMapping] = WeakSet()
_draft_numbers = count()


class BlobFiles:
    """The blobs in a log's shared-memory directory. That directory may not exist, or may be removed at any time.

    Attributes:
        file_count, total_bytes: the blobs that this object's last sweep has left.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.path = f"{directory}/{BLOBS}"
        self._pins = f"{directory}/{PINS}"
        self.file_count = self.total_bytes = 0
        self._unswept_bytes = 0

    def create(self) -> None:
        """Let this node keep blobs. One of its processes must sweep from now on."""
        for path in self.path, self._pins:
            with suppress(FileExistsError):
                os.mkdir(path, 0o700)

    def remove(self) -> None:
        """Delete all blobs, and keep no new ones."""
        for path in self.path, self._pins:
            shutil.rmtree(path, ignore_errors=True)

    def put(self, content: Piece) -> Blob:
        """Return a blob with this content. If it cannot have a file, it is a copy in this process."""
        with suppress(OSError):
            if self._may_map(len(content)):
                blob_id = id_of(content)
                with self._open(blob_id, content) as file:
                    return self._map(blob_id, file)
        return blob_in_heap(content)

    def find(self, blob_id: str) -> Blob | None:
        """Return the blob with this id, or None if this node does not have it."""
        with suppress(FileNotFoundError, BlockingIOError), self._open(blob_id) as file:
            if self._may_map():
                return self._map(blob_id, file)
            return Blob(blob_id, os.pread(file, os.fstat(file).st_size, 0))
        return None

    def shares(self, blobs: Iterable[Blob]) -> bool:
        """Return whether other processes can `find` these blobs for as long as this one keeps them."""
        return all(
            blob.directory is not None and blob.directory.path == self.path and os.path.exists(f"{self.path}/{blob.id}")
            for blob in blobs
        )

    def map_privately(self, blobs: Sequence[Blob]) -> PrivateMapping | None:
        """Return the contents of consecutive blobs without copying them, or None if that is not possible now."""
        with suppress(OSError):
            if self._may_map():
                mapping = _reserve(sum(len(blob.content) for blob in blobs))
                offset = 0
                for blob in blobs:
                    with self._open(blob.id) as file:
                        map_file(file, mapping, offset, len(blob.content))
                    offset += len(blob.content)
                return mapping
        return None

    def pin(self, name: str, blob_id: str, content: Piece | None = None) -> bool:
        """Keep a blob under the name ``OWNER-NUMBER``. Return False if that needs its content.

        Raises:
            OSError: /dev/shm is full, or this node no longer keeps blobs.
        """
        with suppress(FileExistsError):
            os.mkdir(f"{self._pins}/{name}", 0o700)
            self._give_to_owner(f"{self._pins}/{name}")
        try:
            with self._open(blob_id, content), suppress(FileExistsError):
                os.link(f"{self.path}/{blob_id}", f"{self._pins}/{name}/{blob_id}")
        except (FileNotFoundError, BlockingIOError):
            if content is not None:
                raise
            return False
        return True

    def unpin(self, owner: str, below: int) -> None:
        """Remove an owner's pins with lower numbers."""
        for name in _list(self._pins):
            pin_owner, _, number = name.rpartition("-")
            if pin_owner == owner and int(number) < below:
                self._remove_pins(name)

    def unpin_all(self, prefix: str) -> None:
        """Remove the pins of all owners whose names have this prefix."""
        for name in _list(self._pins):
            if name.startswith(prefix):
                self._remove_pins(name)

    def sweep(self) -> None:
        """Delete the blobs that nothing needs (V4), and the drafts of dead writers."""
        self._unswept_bytes = 0
        for name in _list(self._pins):
            owner, _, blob_id = name.rpartition("-")
            if owner == WHILE_MAPPED and not self._sweep_file(blob_id):
                self._remove_pins(name)
        sizes = [*filter(None, map(self._sweep_file, _list(self.path)))]
        self.file_count = len(sizes)
        self.total_bytes = sum(sizes)

    def _sweep_file(self, name: str) -> int:
        """Delete a file unless it is needed. Return its size, or 0 if it is gone."""
        path = f"{self.path}/{name}"
        try:
            file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except (FileNotFoundError, PermissionError):  # root has yet to give a new draft to this user
            return 0
        try:
            status = os.fstat(file)
            is_draft = "." in name
            if (status.st_nlink > 1 and not is_draft) or not lock_if_unused(file):
                return status.st_size
            # Before the lock, another process may have pinned the file, or have replaced it by a new one.
            if is_draft or os.fstat(file).st_nlink == 1:
                _unlink(path)
            return 0
        finally:
            os.close(file)

    def _remove_pins(self, name: str) -> None:
        shutil.rmtree(f"{self._pins}/{name}", ignore_errors=True)

    def _may_map(self, new_bytes: int = 0) -> bool:
        """Return whether this process may keep another file alive. Callers keep results for as long as they like."""
        free_bytes, capacity = space_in(self.path)
        reserve = min(capacity / RESERVE_DIVISOR, MAX_RESERVE_BYTES)
        return len(_mappings) < MAX_MAPPINGS and free_bytes - new_bytes >= reserve

    def _map(self, blob_id: str, file: int) -> Blob:
        mapping = _reserve(os.fstat(file).st_size)
        map_file(file, mapping, 0, len(mapping))
        return Blob(blob_id, memoryview(mapping).toreadonly(), self)

    @contextmanager
    def _open(self, blob_id: str, content: Piece | None = None) -> Iterator[int]:
        """Provide a locked descriptor of a blob's file. Create that from ``content`` if it is missing (V3)."""
        try:
            file = self._open_existing(blob_id)
        except FileNotFoundError:
            if content is None:
                raise
            try:
                file = self._write(blob_id, content)
            except FileExistsError:  # another replica has written the same blob meanwhile
                file = self._open_existing(blob_id)
        try:
            yield file
        finally:
            os.close(file)

    def _open_existing(self, blob_id: str) -> int:
        path = f"{self.path}/{blob_id}"
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            lock_for_use(file)
            status = os.fstat(file)
            check_user(path, status.st_uid)
            if not status.st_nlink:  # it was swept just before the lock
                raise FileNotFoundError(path)
        except BaseException:
            os.close(file)
            raise
        return file

    def _write(self, blob_id: str, content: Piece) -> int:
        check_directory(self._directory)
        if self._unswept_bytes >= max(MIN_SWEEP_BYTES, self.total_bytes // SWEEP_DIVISOR):
            self.sweep()
        margin = int(min(space_in(self.path).capacity / MARGIN_DIVISOR, MAX_MARGIN_BYTES))
        require_space(self.path, len(content) + margin)
        self._unswept_bytes += len(content)
        draft = f"{self.path}/{blob_id}.{os.getpid()}.{next(_draft_numbers)}"
        file = create_file(draft)
        try:
            lock_for_use(file)
            self._give_to_owner(file)
            left = memoryview(content)
            while left:
                left = left[os.write(file, left) :]
            require_space(self.path, 0)  # other processes may have counted on the same space
            if not has_id(content, blob_id):
                raise OSError("another thread has changed a buffer while it was copied")
            os.link(draft, f"{self.path}/{blob_id}")  # unlike a rename, this never replaces a file that has pins
        except BaseException:
            os.close(file)
            raise
        finally:
            _unlink(draft)
        return file

    def _give_to_owner(self, file: int | str) -> None:
        """Let the actor's processes use what root has created, if Ray runs as another user."""
        if os.geteuid() == 0 and (owner := os.lstat(self.path).st_uid):
            check_user(self.path, owner)
            os.chown(file, owner, -1)


# A simulation replaces the next four functions, because its processes and nodes share one real process and one tmpfs.


def create_file(path: str) -> int:
    """Create an empty file, and return its descriptor."""
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)


def lock_for_use(file: int) -> None:
    """Keep sweeps from deleting a file. Raise BlockingIOError if one is doing so."""
    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)


def lock_if_unused(file: int) -> bool:
    """Return whether no process uses a file. If so, none can until the descriptor is closed."""
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def map_file(file: int, mapping: PrivateMapping, offset: int, size: int) -> None:
    """Replace a part of a mapping by a file, copy-on-write. Python's own file mappings would each keep a descriptor."""
    address = ctypes.addressof(ctypes.c_char.from_buffer(mapping, offset))
    if _mmap(address, size, mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_PRIVATE | MAP_FIXED, file, 0) != address:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _reserve(size: int) -> PrivateMapping:
    mapping = PrivateMapping(-1, size, mmap.MAP_PRIVATE)
    _mappings.add(mapping)
    return mapping


def _list(path: str) -> list[str]:
    try:
        return os.listdir(path)
    except FileNotFoundError:
        return []


def _unlink(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)
