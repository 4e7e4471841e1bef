"""The storage that all simulated nodes share. The shipped `Folder` runs on it, so only what was synced is durable."""

from __future__ import annotations

import errno
import random
import weakref
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

from rayrdma.framework.storage import folder
from rayrdma.framework.storage.bucket import Bucket
from rayrdma.framework.storage.mounts import check_mount
from rayrdma.framework.storage.paths import is_bucket, normalize_storage_path
from rayrdma.model.errors import UsageError
from rayrdma.testing.world.clock import START_OF_TIME_NS
from rayrdma.testing.world.kernel import Kernel
from rayrdma.testing.world.linker import Linker
from rayrdma.testing.world.volatile_disk import ALLOCATING, SYNCS, VolatileDisk, os_error

SYNC_S = 0.0002, 0.003
"""The range of times that a sync takes."""
MAX_WRITE_BYTES = 1 << 16
SURVIVAL_RATES = 0.0, 0.5, 0.9, 1.0
"""Each power loss draws one of these: the probability that an unsynced change has reached the disk."""
_SYNC_CALLS = "fsync", "fdatasync"
_CACHED_CALLS = "open", "read", "pwrite", "listdir", "mkdir", "rmdir", "rename", "unlink"
_INSTANT_CALLS = "close", "ftruncate", "stat", "fstat"
"""The calls that never switch fibers. The garbage collector makes the first two, at times that the seed cannot fix."""


class Disk:
    """A file system in memory that holds every local storage path of a simulation.

    Attributes:
        path: a storage path for tests that need no particular one.
        full: whether every call that needs space fails with ENOSPC.
    """

    def __init__(self, kernel: Kernel) -> None:
        self.path = "/simulated/storage"
        self.full = False
        self._kernel = kernel
        self._random = random.Random(kernel.random.getrandbits(64))
        self._failing_syncs, self._extra_sync_s = 0, 0.0
        self._files = VolatileDisk()
        self._files.before, self._files.max_write_bytes = self._inject_faults, MAX_WRITE_BYTES
        self._files.clock = lambda: START_OF_TIME_NS / 1e9 + kernel.now

    def install(self, linker: Linker) -> None:
        """Put this disk underneath `Folder`, and refuse buckets."""
        calls = {name: getattr(self._files, name) for name in dir(self._files) if name.startswith("O_")}
        calls |= {name: getattr(self._files, name) for name in _INSTANT_CALLS}
        calls |= {name: self._after(self._kernel.checkpoint, name) for name in _CACHED_CALLS}
        calls |= {name: self._after(self._wait_for_sync, name) for name in _SYNC_CALLS}
        linker.patch(folder, "os", SimpleNamespace(**calls, getpid=lambda: self._kernel.process.pid))
        linker.substitute(normalize_storage_path, _normalize_local_path)
        linker.substitute(Bucket, _refuse_bucket)
        linker.substitute(check_mount, lambda actor_path: None)  # the host's mounts do not apply
        folders, initialize = weakref.WeakSet[folder.Folder](), folder.Folder.__init__

        def record(new: folder.Folder, path: Path) -> None:
            initialize(new, path)
            folders.add(new)

        def forget_open_files() -> None:
            """Drop the open files, so that no finalizer passes a simulated descriptor to another ``os`` later."""
            for each in list(folders):
                each._stream = None

        linker.patch(folder.Folder, "__init__", record)
        linker.on_unlink(forget_open_files)

    def lose_power(self) -> None:
        """Forget a random part of what was not synced, sectors and directory entries alike, and close all files."""
        rate = self._random.choice(SURVIVAL_RATES)
        self._files.lose_power(lambda change: self._random.random() < rate)
        self._kernel.trace("the disk loses power")

    def fail_next_sync(self) -> None:
        """Make the next sync fail with EIO. As in Linux, its data stays in the cache, but is never written."""
        self._failing_syncs += 1

    def slow(self, seconds: float) -> None:
        """Make every sync that starts from now on take this much longer. Zero restores the normal speed."""
        self._extra_sync_s = seconds

    def _after(self, delay: Callable[[], None], name: str) -> Callable[..., Any]:
        """Return a system call that lets other fibers run first, and then takes effect atomically."""
        call = getattr(self._files, name)

        def delayed(*args: object) -> Any:
            delay()
            return call(*args)

        return delayed

    def _wait_for_sync(self) -> None:
        self._kernel.wait((), self._random.uniform(*SYNC_S) + self._extra_sync_s, "the disk")

    def _inject_faults(self, call: str) -> None:
        if self.full and call in ALLOCATING:
            raise os_error(errno.ENOSPC)
        if self._failing_syncs and call in SYNCS:
            self._failing_syncs -= 1
            raise os_error(errno.EIO)


def _normalize_local_path(storage_path: str | Path) -> str:
    if is_bucket(str(storage_path)):
        _refuse_bucket()
    return normalize_storage_path(storage_path)


def _refuse_bucket(location: str = "") -> NoReturn:
    raise UsageError("a simulated cluster has no buckets; use a directory as the storage path, or leave it out")
