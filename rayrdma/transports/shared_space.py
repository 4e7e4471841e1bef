"""Measures the part of /dev/shm that Ray has not promised to an object store.

An object store is a sparse file, so the kernel counts its untouched pages as free. If anything else takes them, the
process that next puts an object there dies of SIGBUS. Ray unlinks the file, so only its raylet's descriptor shows it.
"""

from __future__ import annotations

import errno
import math
import os
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from rayrdma.system.steady_clock import monotonic

SEARCH_INTERVAL_S = 60
"""How soon a process notices a second Ray on its host."""
STAT_BLOCK_BYTES = 512
SPARE_BYTES = 1 << 20
"""What `require_space` leaves for the files of a page or two that are created without it."""
REMEDY = (
    "free some space, make it larger (docker run --shm-size=..., mount -o remount,size=... /dev/shm), "
    "or shrink Ray's share of it (ray start --object-store-memory=...)"
)


class Space(NamedTuple):
    """The bytes of a file system that are free and that it has in all, without object stores. Both may be infinite."""

    free: float
    capacity: float


def space_in(directory: str | Path) -> Space:
    """Return the space that files in a directory may use."""
    # Read the stores first. Pages that they gain meanwhile are then counted twice, rather than not at all.
    stores = object_stores(directory)
    status = os.statvfs(directory)
    if not status.f_blocks:  # a tmpfs without a size limit
        return Space(math.inf, math.inf)
    free = status.f_bavail * status.f_frsize
    capacity = status.f_blocks * status.f_frsize
    for size, allocated in sorted(stores, reverse=True):
        # Rays ignore each other, so two with default sizes overbook a host. Nothing could keep the second promise.
        if size <= capacity:
            capacity -= size
            free -= max(0, size - allocated)
    return Space(max(0, free), capacity)


def require_space(directory: str | Path, size: int) -> None:
    """Raise the OSError of a full file system if ``size`` more bytes would come out of an object store's share."""
    # Without a store, leave it to the kernel, which also knows whether the pages are allocated already.
    if object_stores(directory) and space_in(directory).free < size + SPARE_BYTES:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def object_stores(directory: str | Path) -> list[tuple[int, int]]:
    """Return the size and the allocated bytes of each object store on a directory's file system."""
    stores = []
    for descriptor in _find_stores(directory, monotonic() // SEARCH_INTERVAL_S):
        with suppress(OSError):  # that Ray has ended
            status = os.stat(descriptor)
            stores.append((status.st_size, status.st_blocks * STAT_BLOCK_BYTES))
    return stores


@lru_cache(maxsize=1024)
def _find_stores(directory: str | Path, period: float) -> list[str]:
    """Return a path in /proc for each store. An actor's directory is younger than its Ray, so that is never missed."""
    device = os.stat(directory).st_dev
    by_inode = {}
    for descriptor in _raylet_descriptors():
        with suppress(OSError):  # it has been closed
            if os.path.basename(os.readlink(descriptor)).startswith("plasma"):
                status = os.stat(descriptor)
                if status.st_dev == device:  # Ray uses its temporary directory if /dev/shm is too small
                    by_inode[status.st_ino] = descriptor
    return [*by_inode.values()]


def _raylet_descriptors() -> list[str]:
    descriptors = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # the process has exited, or belongs to another user
            if os.path.basename(os.readlink(f"/proc/{pid}/exe")).startswith("raylet"):
                descriptors += [f"/proc/{pid}/fd/{number}" for number in os.listdir(f"/proc/{pid}/fd")]
    return descriptors
