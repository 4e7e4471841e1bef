"""The /dev/shm of each simulated node: real files in a scratch directory, so that the real C code runs on them.

The framework gets simulated descriptors for those files, which close when their process dies. No page is allocated
before it is written, and all processes share one mapping of each file.
"""

from __future__ import annotations

import errno
import fcntl
import fnmatch
import mmap
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path, PosixPath
from types import SimpleNamespace
from typing import Any, ClassVar
from weakref import WeakValueDictionary

from rayrdma.system.process.sweeper import create_swept_directory
from rayrdma.testing.world.clock import START_OF_TIME_NS
from rayrdma.testing.world.kernel import FIRST_DESCRIPTOR, Kernel, Node, WaitQueue
from rayrdma.testing.world.linker import Linker, framework_modules
from rayrdma.testing.world.volatile_disk import os_error
from rayrdma.transports import SHARED_MEMORY, blob_files, shared_space
from rayrdma.transports.ownership import read_private

CAPACITY_BYTES = 4 << 30
SMALL_FILE_BYTES = 4096
_REMOVER = 'read line; rm -rf -- "$0"'
"""A shell program that removes a directory when its input ends, which also happens if the test is killed."""


class SharedMemory:
    """The shared memory of all nodes. An instance stands in for the path ``SHARED_MEMORY``."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._scratch = tempfile.mkdtemp(prefix="simulated-rayrdma-", dir=SHARED_MEMORY)
        self._remover = subprocess.Popen(
            ["/bin/sh", "-c", _REMOVER, self._scratch],
            env={"PATH": os.environ.get("PATH", os.defpath)},
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        self._roots: dict[Node, _SharedPath] = {}
        self._swept: list[str] = []  # some are outside the scratch directory
        self._full: set[Node] = set()
        self._allocated: dict[int, list[range]] = {}  # by inode
        self._mappings: WeakValueDictionary[tuple[int, int], _Mapping] = WeakValueDictionary()  # by inode and size
        self._file_closed = WaitQueue()

    def install(self, linker: Linker) -> None:
        """Replace the framework's file operations, except for those of the storage."""
        linker.substitute(SHARED_MEMORY, self)
        linker.substitute(create_swept_directory, self._create_swept_directory)
        linker.substitute(read_private, self._read_private)
        linker.patch(_SharedPath, "memory", self)
        for module in framework_modules():
            if "open_trusted" in vars(module):
                linker.patch(module, "open", self._open_file_object)
        linker.allow(os, "access", "link", "lstat", "stat", "unlink")
        linker.allow(shutil, "rmtree")
        linker.replace(os, "listdir", lambda path: sorted(os.listdir(path)))
        linker.replace(os, "open", self._open)
        linker.replace(os, "write", self._write)
        linker.replace(os, "fstat", lambda file: os.fstat(self._real(file)))
        linker.replace(os, "lseek", lambda file, offset, whence: os.lseek(self._real(file), offset, whence))
        linker.replace(os, "truncate", lambda file, size: os.ftruncate(self._real(file), size))
        linker.replace(os, "posix_fallocate", self._allocate)
        linker.replace(os, "statvfs", self._statvfs)
        linker.replace(fcntl, "flock", self._flock)
        linker.replace(mmap, "mmap", self._map)
        linker.patch(blob_files, "create_file", partial(self._create_blob_file, blob_files.create_file))
        linker.patch(shared_space, "object_stores", lambda directory: [])

    def wipe(self, node: Node) -> None:
        """Remove all files of a node."""
        shutil.rmtree(root := self._root(node))
        os.mkdir(root, 0o700)

    def fill(self, node: Node, full: bool) -> None:
        """Set whether a node has run out of shared memory."""
        (self._full.add if full else self._full.discard)(node)

    def close(self) -> None:
        """Remove the scratch directory, and those that sweepers would have removed."""
        for directory in self._scratch, *self._swept:
            shutil.rmtree(directory, ignore_errors=True)
        self._remover.kill()
        self._remover.communicate()

    def __truediv__(self, name: str) -> Path:
        return self._root(self._kernel.process.node) / name

    def __fspath__(self) -> str:
        return str(self._root(self._kernel.process.node))

    def __str__(self) -> str:
        return str(SHARED_MEMORY)

    def before_change(self, allocates: bool) -> None:
        """Let other fibers run before a file changes. Raise ENOSPC if the change needs space and there is none."""
        self._kernel.checkpoint()
        if allocates and self._kernel.process.node in self._full:
            raise os_error(errno.ENOSPC)

    def stamp(self, path: Path) -> None:
        """Set a file's modification time to the time on the node's wall clock."""
        now_ns = START_OF_TIME_NS + self._kernel.now_ns + self._kernel.process.node.wall_offset_ns
        os.utime(path, ns=(now_ns, now_ns))

    def _root(self, node: Node) -> Path:
        if node not in self._roots:
            self._roots[node] = _SharedPath(self._scratch, f"node-{node.index}")
            os.mkdir(self._roots[node], 0o700)
        return self._roots[node]

    def _create_swept_directory(self, directory: Path, until: int) -> None:
        directory.mkdir(mode=0o700)
        self._swept.append(os.fspath(directory))
        self.before_change(allocates=True)
        if (owner := self._kernel.processes.get(until)) is None:
            shutil.rmtree(directory, ignore_errors=True)
        else:
            owner.on_exit.append(lambda: shutil.rmtree(directory, ignore_errors=True))

    def _open(self, path: str | Path, flags: int, mode: int = 0o777) -> int:
        self._kernel.checkpoint()
        return self._kernel.open_descriptor(_OpenFile(os.open(path, flags, mode), self._file_closed))

    def _create_blob_file(self, create: Callable[[str], int], path: str) -> int:
        # No other fiber runs here, because a simulated fork, which must be atomic, creates blobs too.
        if self._kernel.process.node in self._full:
            raise os_error(errno.ENOSPC)
        return create(path)

    def _read_private(self, path: Path) -> bytes:
        """Read a file without checking its owner, because a simulated node has only one user."""
        self._kernel.checkpoint()
        file = os.open(path, os.O_RDONLY)
        try:
            data = os.read(file, SMALL_FILE_BYTES)
            return data if len(data) < SMALL_FILE_BYTES else data + os.read(file, os.fstat(file).st_size)
        finally:
            os.close(file)

    def _open_file_object(
        self, path: str | Path, mode: str, buffering: int = -1, *, opener: Callable[[str, int], int]
    ) -> Any:
        """Call the built-in `open`, which needs a real descriptor from its opener."""

        def open_real(name: str, flags: int) -> int:
            real = os.dup(self._real(file := opener(name, flags)))
            self._kernel.close_descriptor(file)
            return real

        return open(path, mode, buffering, opener=open_real)

    def _real(self, file: int) -> int:
        """Return the real descriptor behind a simulated one. The built-in `open` also hands out real ones."""
        if file < FIRST_DESCRIPTOR:
            return file
        if (entry := self._kernel.descriptors.get(file)) is None or not isinstance(entry[0], _OpenFile):
            raise os_error(errno.EBADF)
        return entry[0].real

    def _write(self, file: int, data: bytes) -> int:
        offset = os.fstat(self._real(file)).st_size
        self.before_change(allocates=not 0 < offset % mmap.PAGESIZE <= mmap.PAGESIZE - len(data))
        return os.write(self._real(file), data)

    def _allocate(self, file: int, offset: int, length: int) -> None:
        status = os.fstat(real := self._real(file))
        allocated = self._allocated.setdefault(status.st_ino, [])
        if not any(offset in each and offset + length <= each.stop for each in allocated):
            if self._kernel.process.node in self._full:
                raise os_error(errno.ENOSPC)
            allocated.append(range(offset, offset + length))
        if status.st_size < offset + length:
            os.ftruncate(real, offset + length)

    def _statvfs(self, path: object) -> SimpleNamespace:
        free = 0 if self._kernel.process.node in self._full else CAPACITY_BYTES
        return SimpleNamespace(f_frsize=1, f_blocks=CAPACITY_BYTES, f_bavail=free)

    def _flock(self, file: int, operation: int) -> None:
        while True:
            try:
                return fcntl.flock(self._real(file), operation | fcntl.LOCK_NB)
            except BlockingIOError:
                if operation & fcntl.LOCK_NB:
                    raise
            self._kernel.wait((self._file_closed,), None, "a file lock")

    def _map(self, file: int, size: int, flags: int = mmap.MAP_SHARED) -> mmap.mmap:
        key = os.fstat(real := self._real(file)).st_ino, size
        if (mapping := self._mappings.get(key)) is None:
            mapping = self._mappings[key] = _Mapping(real, size)
        return mapping


class _OpenFile:
    """A real descriptor that belongs to a simulated process. Closing it releases its file lock."""

    def __init__(self, real: int, closed: WaitQueue) -> None:
        self.real, self._closed = real, closed

    def close(self) -> None:
        os.close(self.real)
        self._closed.wake_all()


class _Mapping(mmap.mmap):
    """A mapping that ignores the advice to fault its pages in."""

    def madvise(self, *advice: object) -> None:
        return None


class _SharedPath(PosixPath):
    """A path in a node's shared memory. Listings are sorted, and writes follow the node's clock and free space."""

    memory: ClassVar[SharedMemory | None] = None  # None after the simulation has ended

    def __truediv__(self, name: str | os.PathLike[str]) -> _SharedPath:
        """Return a child. Children are cached, because polling loops build the same paths again and again."""
        children: dict[object, _SharedPath] = vars(self).setdefault("children", {})
        if name not in children:
            children[name] = super().__truediv__(name)
        return children[name]

    def glob(self, pattern: str) -> Iterator[_SharedPath]:  # type: ignore[override]
        if "/" in pattern:
            return iter(sorted(super().glob(pattern)))
        try:
            names = os.listdir(self)
        except FileNotFoundError:
            names = []
        return iter([self / name for name in sorted(fnmatch.filter(names, pattern))])

    def touch(self, mode: int = 0o666, exist_ok: bool = True) -> None:
        super().touch(mode, exist_ok)
        if self.memory is not None:
            self.memory.stamp(self)

    def write_bytes(self, data: bytes) -> int:  # type: ignore[override]
        if self.memory is None:
            return super().write_bytes(data)
        self.memory.before_change(allocates=bool(data))
        written = super().write_bytes(data)
        self.memory.stamp(self)
        return written

    def write_text(self, data: str) -> int:  # type: ignore[override]
        return self.write_bytes(data.encode())
