"""Stores files in a directory of a file system. A write that has returned survives a power loss.

All I/O goes through `os`, so that tests can replace the file system with one that loses whatever was not synced.
"""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

from rayrdma.framework.storage.errors import cause_of, storage_problem
from rayrdma.framework.storage.file_format import decode_file, encode_file, encode_piece, group_parts, is_stream
from rayrdma.framework.storage.operations import (
    Append,
    Concurrently,
    Delete,
    Epochs,
    Get,
    List,
    Operation,
    Put,
    Read,
    Sync,
)
from rayrdma.model.regions import Piece

PREALLOCATE_BYTES = 1 << 16
"""The zeros that are appended whenever a stream's file grows, so that most syncs write no metadata.

Space from fallocate would not do: the first write to each of its blocks changes the file's extents.
"""
ABANDONED_FILE_AGE_S = 600.0
"""The age after which an unchanged temporary file is assumed to be left by a dead writer, and is deleted."""
_MIN_READ_BYTES = 1 << 16
_EPOCH_DIRECTORY = re.compile(r"\d{8}")
_TEMPORARY_FILE = re.compile(r"[0-9a-f]{32}\.new")


class Folder:
    """A directory of stored files. Files and directories are created accessible to their owner only.

    A stream, which grows by appended pieces, is written as one file. This class can also read a stream that has one
    file per piece, as in a copy of a bucket.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._last_listing: tuple[list[str], list[int]] = [], []  # the top-level entries, and the epochs among them
        self._stream: _Stream | None = None
        self._durable: set[Path] = set()  # directories whose entries in all their ancestors are known to be synced

    def execute(self, operation: Operation) -> Any:
        """Execute one storage operation and return its result. Raise `StorageProblem` if it fails."""
        try:
            # Every stored call needs the first two operations, and class patterns are slow.
            if type(operation) is Append:
                return self._append(operation.name, encode_piece(operation.data))
            if type(operation) is Epochs:
                return self._epochs()
            match operation:
                case List(epoch):
                    return [f"{epoch:08}/{name}" for name in group_parts(_entries(self._path / f"{epoch:08}"))]
                case Get(name):
                    return self._get(name)
                case Read(names):
                    return [self._get(name) for name in names]
                case Put(name, data):
                    self._put(self._path / name, encode_file(name, data))
                case Delete(name):
                    self._delete(self._path / name)
                case Concurrently(operations):
                    for each in operations:
                        self.execute(each)
                case Sync(epoch):
                    with suppress(FileNotFoundError):  # the owner of a later epoch may have deleted this one
                        _sync_directory(self._path / f"{epoch:08}")
        except (OSError, ValueError) as error:
            raise storage_problem(str(self._path), cause_of(error)) from error
        return None

    def list_entries(self) -> list[str] | None:
        """Return the names of the entries at the top level, or None if the directory does not exist."""
        try:
            return os.listdir(self._path)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except (OSError, ValueError) as error:
            raise storage_problem(str(self._path), cause_of(error)) from error

    def _epochs(self) -> list[int]:
        """List the epochs. The directory is read every time (K3), but parsed only if its entries have changed."""
        names, epochs = self._last_listing
        if (entries := _entries(self._path)) != names:
            epochs = [int(name) for name in entries if _EPOCH_DIRECTORY.fullmatch(name)]
            self._last_listing = entries, epochs
        return epochs.copy()

    def _get(self, name: str) -> list[bytes | None] | None:
        try:
            parts = [_read(part) for part in _parts(self._path / name)]
        except FileNotFoundError:
            return None
        return decode_file(str(self._path), name, b"".join(parts)) if parts else None

    def _put(self, path: Path, content: Piece) -> None:
        temporary = path.with_name(f"{uuid4().hex}.new")
        try:
            self._make_directory(path.parent)
            file = os.open(temporary, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600)
            try:
                _write(file, content, 0)
                os.fsync(file)
            finally:
                os.close(file)
            os.rename(temporary, path)
        except BaseException:
            with suppress(OSError):  # the first error is the one to report
                self._delete(temporary)
            raise
        _sync_directory(path.parent)
        if path.suffix != ".blob":  # a listing for each of a snapshot's blobs would take quadratic time
            _remove_abandoned(path.parent)

    def _append(self, name: str, piece: bytes) -> None:
        try:
            if self._stream is None or self._stream.name != name:
                self.close()
                path = self._path / name
                self._make_directory(path.parent)
                self._stream = _Stream(name, path)
                _sync_directory(path.parent)
            self._stream.append(piece)
        except OSError:
            # The descriptor may be stale, and a failed sync may have marked unwritten pages as clean. Closing the
            # stream truncates the failed piece, so a retry reopens the file and rewrites the piece.
            empty = self._stream is not None and not self._stream.end
            self.close()
            if empty:
                with suppress(OSError):  # an empty stream that cannot be deleted is harmless
                    self._delete(self._path / name)
            raise

    def _delete(self, path: Path) -> None:
        for part in _parts(path):
            with suppress(FileNotFoundError):
                os.unlink(part)
        if path.parent != self._path:
            self._durable.discard(path.parent)
            with suppress(OSError):  # remove the epoch's directory only if it is now empty
                os.rmdir(path.parent)

    def _make_directory(self, directory: Path) -> None:
        """Create a directory if it is missing, and sync its ancestors so that it survives a power loss.

        An existing directory is synced once too, because the process that created it may have died before syncing.
        """
        if _make_directories(directory) or directory not in self._durable:
            self._durable.discard(directory)
            device = os.stat(directory).st_dev
            for parent in directory.parents:
                with suppress(PermissionError):  # skip an unreadable ancestor: we cannot have created an entry in it
                    if os.stat(parent).st_dev == device:
                        _sync_directory(parent)
            self._durable.add(directory)

    def close(self) -> None:
        """Close the open stream, if there is one."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.close()

    def __del__(self) -> None:
        self.close()  # an open file would prevent unmounting the disk


class _Stream:
    """A stream's file that is open for appending.

    Attributes:
        end: the file offset after the last piece.
    """

    def __init__(self, name: str, path: Path) -> None:
        self.name, self._pid = name, os.getpid()
        self._file = os.open(path, os.O_CREAT | os.O_WRONLY, 0o600)
        try:
            self.end = self._allocated = os.fstat(self._file).st_size
        except OSError:
            os.close(self._file)
            raise

    def append(self, piece: bytes) -> None:
        end = self.end + len(piece)
        if end > self._allocated:
            _write(self._file, bytes(PREALLOCATE_BYTES), end)
            self._allocated = end + PREALLOCATE_BYTES
        _write(self._file, piece, self.end)
        os.fdatasync(self._file)
        self.end = end

    def close(self) -> None:
        """Truncate the file after its last piece, and close it.

        Errors are ignored, because the pieces are already synced and readers skip whatever follows them.
        """
        if os.getpid() == self._pid:  # a forked child must not truncate, because its parent may have appended more
            with suppress(OSError):
                os.ftruncate(self._file, self.end)
        with suppress(OSError):
            os.close(self._file)


def _entries(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []


def _exists(path: Path) -> bool:
    try:
        os.stat(path)
    except FileNotFoundError:
        return False
    return True


def _parts(path: Path) -> list[Path]:
    """Return the paths that hold a file or stream: the path itself, or its parts if it was copied from a bucket."""
    if not is_stream(path.name) or _exists(path):
        return [path]
    return [path.with_name(part) for part in group_parts(_entries(path.parent)).get(path.name, ())]


def _read(path: Path) -> bytes:
    file = os.open(path, os.O_RDONLY)
    try:
        chunks, size = [], os.fstat(file).st_size
        while chunk := os.read(file, max(size, _MIN_READ_BYTES)):
            chunks.append(chunk)
            size -= len(chunk)
        return b"".join(chunks)
    finally:
        os.close(file)


def _write(file: int, content: Piece, offset: int) -> None:
    written = os.pwrite(file, content, offset)
    while written < len(content):
        written += os.pwrite(file, memoryview(content)[written:], offset + written)


def _make_directories(directory: Path) -> bool:
    """Create a directory and its missing parents. Return whether it was missing."""
    if _exists(directory):
        return False
    _make_directories(directory.parent)
    with suppress(FileExistsError):  # another process has just created it
        os.mkdir(directory, 0o700)
    return True


def _sync_directory(directory: Path) -> None:
    file = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(file)
    finally:
        os.close(file)


def _remove_abandoned(directory: Path) -> None:
    for name in filter(_TEMPORARY_FILE.fullmatch, _entries(directory)):
        with suppress(FileNotFoundError, PermissionError):  # the file was just renamed, or belongs to another user
            if os.stat(directory / name).st_mtime < time.time() - ABANDONED_FILE_AGE_S:
                os.unlink(directory / name)
