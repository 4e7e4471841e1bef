"""A file system in memory that stands in for the `os` module, and keeps no more than POSIX promises.

Processes see a page cache. `fsync` makes a file's data or a directory's entries durable, and nothing else: not the
file's own name, and not the directory's. A power loss keeps any subset of the other changes, sector by sector.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from pathlib import PurePath
from types import SimpleNamespace

SECTOR_BYTES = 16
"""The unit in which data becomes durable. It is small, so that every write can be torn."""
SYNCS = "fsync", "fdatasync", "fsync directory"
ALLOCATING = "create", "mkdir", "rename", "pwrite", "fsync", "fdatasync"
"""The calls that fail on a full disk. With delayed allocation, that includes syncing a file."""

Survives = Callable[[str], bool]
"""Decides whether an unsynced "sector", "size", "link" or "unlink" reaches the disk before the power is lost."""

_descriptors = count(1 << 24)  # never reused, and invalid for the real `os`


class Killed(BaseException):
    """The process has died. Its cleanup handlers cannot reach the disk either."""


def os_error(number: int) -> OSError:
    """Return the exception that a system call raises for an error number."""
    return OSError(number, os.strerror(number))


class File:
    """A file's data, as processes see it and as the disk has it.

    Attributes:
        dirty: the ranges of sectors that the next sync writes.
        modified_at: the time of the last write, in seconds since 1970.
    """

    def __init__(self, content: bytes | bytearray = b"", modified_at: float = 0.0) -> None:
        self.cached, self.durable = bytearray(content), bytearray(content)
        self.dirty: list[range] = []
        self.modified_at = modified_at

    def write(self, data: bytes, offset: int) -> None:
        _resize(self.cached, max(len(self.cached), offset + len(data)))
        self.cached[offset : offset + len(data)] = data
        self._touch(offset, offset + len(data))

    def resize(self, size: int) -> None:
        self._touch(size, size + len(self.cached[size:].rstrip(b"\0")))
        _resize(self.cached, size)

    def _touch(self, start: int, end: int) -> None:
        if start < end:
            self.dirty.append(range(start // SECTOR_BYTES, (end - 1) // SECTOR_BYTES + 1))

    def _write_back(self, content: bytearray, first_sector: int, end_sector: int) -> None:
        start = first_sector * SECTOR_BYTES
        data = self.cached[start : end_sector * SECTOR_BYTES]
        content[start : start + len(data)] = data

    def sync(self) -> None:
        _resize(self.durable, len(self.cached))
        for sectors in self.dirty:
            self._write_back(self.durable, sectors.start, sectors.stop)
        self.dirty = []

    def after_power_loss(self, survives: Survives) -> File:
        size = len(self.cached if survives("size") else self.durable)
        content = self.durable.ljust(len(self.cached), b"\0")
        for sector in sorted({sector for sectors in self.dirty for sector in sectors}):
            if survives("sector"):
                self._write_back(content, sector, sector + 1)
        return File(content[:size], self.modified_at)


def _resize(content: bytearray, size: int) -> None:
    content[size:] = bytes(max(0, size - len(content)))


class Directory:
    """A directory's entries, as processes see them and as the disk has them."""

    modified_at = 0.0

    def __init__(self, entries: dict[str, File | Directory] | None = None) -> None:
        self.cached, self.durable = dict(entries or {}), dict(entries or {})
        self._pending: list[dict[str, File | Directory | None]] = []  # each change is atomic

    def change(self, entries: dict[str, File | Directory | None]) -> None:
        self._pending.append(entries)
        self.cached = {name: node for name, node in (self.cached | entries).items() if node is not None}

    def sync(self) -> None:
        self.durable, self._pending = dict(self.cached), []

    def after_power_loss(self, survives: Survives) -> Directory:
        entries: dict[str, File | Directory | None] = dict(self.durable)
        for change in self._pending:
            if survives("link" if any(change.values()) else "unlink"):
                entries |= change
        return Directory({name: node.after_power_loss(survives) for name, node in entries.items() if node is not None})


@dataclass
class _OpenFile:
    node: File | Directory
    offset: int = 0


class VolatileDisk:
    """The functions of `os` that `Folder` uses. Any other one raises AttributeError.

    Attributes:
        before: is called with the name of each call that changes something, and may raise.
        dead: whether every call raises Killed.
        max_write_bytes: the most that one call writes. The default lets a process die in the middle of a piece.
        clock: returns the time for the files' timestamps.
    """

    O_RDONLY, O_WRONLY, O_RDWR, O_CREAT, O_EXCL = os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_CREAT, os.O_EXCL
    getpid = staticmethod(os.getpid)

    def __init__(self, root: Directory | None = None) -> None:
        self.before: Callable[[str], None] = lambda call: None
        self.dead = False
        self.max_write_bytes = 4 * SECTOR_BYTES
        self.clock: Callable[[], float] = time.time
        self._root = root or Directory()
        self._open: dict[int, _OpenFile] = {}

    def after_power_loss(self, survives: Survives) -> VolatileDisk:
        """Return what a reboot would find if the power were lost now. This disk is not changed."""
        return VolatileDisk(self._root.after_power_loss(survives))

    def lose_power(self, survives: Survives) -> None:
        """Lose the power now, which also invalidates all descriptors."""
        self._root = self._root.after_power_loss(survives)
        self.close_all()

    def close_all(self) -> None:
        """Invalidate all descriptors, as the death of their process does."""
        self._open.clear()

    def _find(self, path: PurePath) -> File | Directory:
        if self.dead:
            raise Killed
        node: File | Directory = self._root
        for name in path.parts[1:]:
            if isinstance(node, File):
                raise os_error(errno.ENOTDIR)
            if name not in node.cached:
                raise os_error(errno.ENOENT)
            node = node.cached[name]
        return node

    def _directory(self, path: PurePath) -> Directory:
        if isinstance(node := self._find(path), File):
            raise os_error(errno.ENOTDIR)
        return node

    def _file(self, descriptor: int) -> File:
        if isinstance(node := self._node(descriptor), Directory):
            raise os_error(errno.EISDIR)
        return node

    def _node(self, descriptor: int) -> File | Directory:
        if descriptor not in self._open:
            raise os_error(errno.EBADF)
        if self.dead:
            raise Killed
        return self._open[descriptor].node

    def _change(self, call: str, path: PurePath, node: File | Directory | None) -> None:
        directory = self._directory(path.parent)
        self.before(call)
        directory.change({path.name: node})

    def listdir(self, path: PurePath) -> list[str]:
        return list(self._directory(path).cached)

    def stat(self, path: PurePath) -> SimpleNamespace:
        return SimpleNamespace(st_dev=1, st_mtime=self._find(path).modified_at)

    def fstat(self, descriptor: int) -> SimpleNamespace:
        return SimpleNamespace(st_size=len(self._node(descriptor).cached))

    def mkdir(self, path: PurePath, mode: int) -> None:
        if path.name in self.listdir(path.parent):
            raise os_error(errno.EEXIST)
        self._change("mkdir", path, Directory())

    def rmdir(self, path: PurePath) -> None:
        if self.listdir(path):
            raise os_error(errno.ENOTEMPTY)
        self._change("rmdir", path, None)

    def unlink(self, path: PurePath) -> None:
        self._find(path)
        self._change("unlink", path, None)

    def rename(self, old: PurePath, new: PurePath) -> None:
        assert old.parent == new.parent
        node = self._find(old)
        self.before("rename")
        self._directory(old.parent).change({old.name: None, new.name: node})

    def open(self, path: PurePath, flags: int, mode: int = 0o777) -> int:
        if flags & os.O_CREAT and path.name not in self.listdir(path.parent):
            self._change("create", path, File(modified_at=self.clock()))
        descriptor = next(_descriptors)
        self._open[descriptor] = _OpenFile(self._find(path))
        return descriptor

    def close(self, descriptor: int) -> None:
        self._node(descriptor)
        del self._open[descriptor]

    def read(self, descriptor: int, size: int) -> bytes:
        content, opened = self._file(descriptor).cached, self._open[descriptor]
        data = bytes(content[opened.offset : opened.offset + size])
        opened.offset += len(data)
        return data

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> int:
        file, data = self._file(descriptor), bytes(data[: self.max_write_bytes])
        self.before("pwrite")
        file.write(data, offset)
        file.modified_at = self.clock()
        return len(data)

    def ftruncate(self, descriptor: int, size: int) -> None:
        file = self._file(descriptor)
        self.before("ftruncate")
        file.resize(size)

    def fsync(self, descriptor: int, call: str = "fsync") -> None:
        node = self._node(descriptor)
        try:
            self.before(call if isinstance(node, File) else "fsync directory")
        except OSError:
            if isinstance(node, File):
                node.dirty.clear()  # as in Linux: the data stays in the cache, but no later sync writes it
            raise
        node.sync()

    def fdatasync(self, descriptor: int) -> None:
        self.fsync(descriptor, "fdatasync")
