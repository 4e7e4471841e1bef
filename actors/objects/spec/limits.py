"""How large an object may become: by what its user says, and by what its machine has free."""

from __future__ import annotations

import os

from msgspec.structs import replace

from rayrdma.clusters.room import bytes_available
from rayrdma.model.regions import ANY_SIZE
from rayrdma.replication.consensus.entries import LogShape
from rayrdma.transports import SHARED_MEMORY

NO_LIMIT = 1 << 19
"""As the ``state_bytes`` of an object: what its machine has room for. It was a limit once, and still is the default."""


def shape_for(state_bytes: int) -> LogShape:
    """The shape of a log whose state may take so many bytes."""
    most = ANY_SIZE if state_bytes == NO_LIMIT else state_bytes
    return LogShape(ring=256, entry_bytes=1 << 16, batch_bytes=1536, chunks=46, chunk_bytes=ANY_SIZE, state_bytes=most)


POOL_SHAPE = replace(shape_for(NO_LIMIT), ring=2048)
"""That of a pool. Its ring lasts while a follower writes a snapshot of thousands of members."""


def free_memory(shared: bool = True) -> int:
    """Bytes that can be taken on this machine; if they are ``shared``, in /dev/shm as elsewhere."""
    free, folder = bytes_available(), os.statvfs(SHARED_MEMORY)
    if shared and folder.f_blocks:  # else it has no limit
        return min(free, folder.f_bavail * folder.f_frsize)
    return free


def room(size: int = 0) -> int:
    """The most bytes that the state of an object may take here, beside what its limit says.

    It is ``size`` bytes large now, and as many are in its snapshot. While there is a new one, that takes as much again.
    """
    return (free_memory() + 2 * size) // 4
