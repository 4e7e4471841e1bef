"""The locks on blobs. A real lock would outlive a simulated process, whose objects stay in the interpreter."""

from __future__ import annotations

import os
from collections import defaultdict
from weakref import WeakKeyDictionary

from rayrdma.testing.world.kernel import Kernel, Process
from rayrdma.testing.world.linker import Linker
from rayrdma.transports import blob_files
from rayrdma.transports.blobs.blob import PrivateMapping


class BlobLocks:
    """Counts a file as locked while a live process maps it. No fiber is preempted while it has a blob open."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._map_file = blob_files.map_file
        self._users: dict[int, WeakKeyDictionary[PrivateMapping, Process]] = defaultdict(WeakKeyDictionary)  # by inode

    def install(self, linker: Linker) -> None:
        """Replace the locking of `blob_files`."""
        linker.patch(blob_files, "lock_for_use", lambda file: None)
        linker.patch(blob_files, "lock_if_unused", self._is_unused)
        linker.patch(blob_files, "map_file", self._map)

    def _map(self, file: int, mapping: PrivateMapping, offset: int, size: int) -> None:
        self._map_file(file, mapping, offset, size)
        self._users[os.fstat(file).st_ino][mapping] = self._kernel.process

    def _is_unused(self, file: int) -> bool:
        return not any(process.alive for process in self._users[os.fstat(file).st_ino].values())
