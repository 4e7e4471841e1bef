"""A file system in memory that stands in for the `os` module, and keeps no more than POSIX promises.

Processes see a page cache. `fsync` makes a file's data or a directory's entries durable, and nothing else: not the
file's own name, and not the directory's. A power loss keeps any subset of the other changes, sector by sector.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Callable
from itertools import count
from pathlib import PurePath
from types import SimpleNamespace

SECTOR_BYTES = 16
"""Small, so that every write can be torn."""
SYNCS = "fsync", "fdatasync", "fsync directory"
ALLOCATING = "create", "mkdir", "rename", "pwrite", "fallocate", "fsync", "fdatasync"
"""The calls that fail on a full disk. With delayed allocation, that includes syncing a file."""

Survives = Callable[[str], bool]
"""Decides whether an unsynced "sector", "size", "link" or "unlink" reaches the disk before the power is lost."""

_descriptors = count(1 << 24)  # never reused, and invalid for the real `os`


class Killed(BaseException):
    """The process has died. Its cleanup handlers cannot reach the disk either."""


def os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class File:
    def __init__(self, content: bytes = b"") -> None:
        self.cached, self.durable = bytearray(content), content
        self.dirty: set[int] = set()

    def write(self, data: bytes, offset: int) -> None:
        self.resize(max(len(self.cached), offset + len(data)))
        self.cached[offset : offset + len(data)] = data
        self._touch(offset, offset + len(data))

    def resize(self, size: int) -> None:
        self._touch(size, len(self.cached.rstrip(b"\0")))
        self.cached = self.cached[:size].ljust(size, b"\0")

    def _touch(self, start: int, end: int) -> None:
        if start < end:
            self.dirty.update(range(start // SECTOR_BYTES, (end - 1) // SECTOR_BYTES + 1))

    def sync(self) -> None:
        self.durable, self.dirty = self.after_power_loss(lambda _: True).durable, set()

    def after_power_loss(self, survives: Survives) -> File:
        size = len(self.cached if survives("size") else self.durable)
        content = bytearray(self.durable.ljust(len(self.cached), b"\0"))
        for sector in sorted(self.dirty):
            if survives("sector"):
                data = self.cached[sector * SECTOR_BYTES : (sector + 1) * SECTOR_BYTES]
                content[sector * SECTOR_BYTES : sector * SECTOR_BYTES + len(data)] = data
        return File(bytes(content[:size]))


class Directory:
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


class VolatileDisk:
    """The functions of `os` that `Folder` uses. Any other one raises AttributeError.

    Attributes:
        before: is called with the name of each call that changes something, and may raise.
        dead: whether every call raises Killed.
    """

    O_RDONLY, O_WRONLY, O_RDWR, O_CREAT, O_EXCL = os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_CREAT, os.O_EXCL
    getpid = staticmethod(os.getpid)

    def __init__(self, root: Directory | None = None) -> None:
        self.before: Callable[[str], None] = lambda call: None
        self.dead = False
        self._root = root or Directory()
        self._open: dict[int, SimpleNamespace] = {}

    def after_power_loss(self, survives: Survives) -> VolatileDisk:
        """Return what a reboot would find if the power were lost now. This disk is not changed."""
        return VolatileDisk(self._root.after_power_loss(survives))

    def close_all(self) -> None:
        """Invalidate all descriptors, as the death of their process does."""
        self._open.clear()

    def _find(self, path: PurePath) -> File | Directory:
        if self.dead:
            raise Killed
        node = self._root
        for name in path.parts[1:]:
            if name not in node.cached:
                raise os_error(errno.ENOENT)
            node = node.cached[name]
        return node

    def _node(self, descriptor: int) -> File | Directory:
        if descriptor not in self._open:
            raise os_error(errno.EBADF)
        if self.dead:
            raise Killed
        return self._open[descriptor].node

    def _change(self, call: str, path: PurePath, node: File | Directory | None) -> None:
        directory = self._find(path.parent)
        self.before(call)
        directory.change({path.name: node})

    def listdir(self, path: PurePath) -> list[str]:
        return list(self._find(path).cached)

    def stat(self, path: PurePath) -> SimpleNamespace:
        self._find(path)
        return SimpleNamespace(st_dev=1, st_mtime=time.time())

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
        self._find(old.parent).change({old.name: None, new.name: node})

    def open(self, path: PurePath, flags: int, mode: int = 0o777) -> int:
        if flags & os.O_CREAT and path.name not in self.listdir(path.parent):
            self._change("create", path, File())
        descriptor = next(_descriptors)
        self._open[descriptor] = SimpleNamespace(node=self._find(path), offset=0)
        return descriptor

    def close(self, descriptor: int) -> None:
        self._node(descriptor)
        del self._open[descriptor]

    def read(self, descriptor: int, size: int) -> bytes:
        content, opened = self._node(descriptor).cached, self._open[descriptor]
        data = bytes(content[opened.offset : opened.offset + size])
        opened.offset += len(data)
        return data

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> int:
        """Write at most four sectors, so that a process can die in the middle of a piece."""
        file, data = self._node(descriptor), bytes(data[: 4 * SECTOR_BYTES])
        self.before("pwrite")
        file.write(data, offset)
        return len(data)

    def posix_fallocate(self, descriptor: int, offset: int, size: int) -> None:
        file = self._node(descriptor)
        self.before("fallocate")
        file.resize(max(len(file.cached), offset + size))

    def ftruncate(self, descriptor: int, size: int) -> None:
        file = self._node(descriptor)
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
