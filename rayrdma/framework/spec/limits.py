"""The size limits of an actor's state: the configured limit, and the one that the node's free memory imposes."""

from __future__ import annotations

import math
from collections.abc import Callable
from sys import getallocatedblocks

from msgspec.structs import replace

from rayrdma.framework.core.consensus.entries import LogShape
from rayrdma.model.regions import UNLIMITED_BYTES
from rayrdma.system.capacity import private_bytes
from rayrdma.system.ray_support.memory_monitor import free_ram_bytes
from rayrdma.transports import SHARED_MEMORY
from rayrdma.transports.shared_space import space_in
from rayrdma.transports.verbs.here import lockable_bytes

NO_LIMIT = 1 << 19
"""The default ``state_bytes``, which means that only the node's free memory limits the state.

Earlier releases enforced this number as a limit. It is now only a sentinel.
"""
LOCKED_BYTES_PER_STATE_BYTE = 64
"""How much locked memory a copy of the log may need over verbs, relative to the state. Each of three replicas may hold
two snapshots with their batches, in a heap with free space, which is registered for reading and for writing.
"""
LARGE_STATE_REPLICAS, LARGE_STATE_BYTES = 2, 1 << 26
"""On a single node, only `LARGE_STATE_REPLICAS` replicas hold a state larger than `LARGE_STATE_BYTES`, to save RAM. Ray
restarts a lost one.
"""
LOCKED_BYTES_PER_RING = 64 << 20
"""How much locked memory a copy of the log may need for its ring: 256 slots of 64 KiB, in such a heap, as it grows."""
NEGLIGIBLE_STATE_SHARE = 1 / 64
"""Below this share of the free memory, a state's snapshots hardly affect its limit and are not worth measuring."""
SPARE_LOADED_COPIES = 3
"""How many loaded copies of a state must fit in the free memory: one for a rollback, one for the tables with which the
replicas pickle it, and one for followers that lag and for the growth until the limit is next computed.
"""
MAX_LOADED_BYTES_PER_STATE_BYTE = 64
"""Beyond this multiple of the pickled state, a process's memory is attributed to its libraries."""
MAX_OVERHEAD_BYTES_PER_OBJECT = 100


def shape_for(state_bytes: int) -> LogShape:
    """Return the dimensions of a log whose state may take up to ``state_bytes``, or any size for `NO_LIMIT`."""
    limit = UNLIMITED_BYTES if state_bytes == NO_LIMIT else state_bytes
    return LogShape(
        ring=256, entry_bytes=1 << 16, batch_bytes=1536, chunks=512, chunk_bytes=UNLIMITED_BYTES, state_bytes=limit
    )


POOL_SHAPE = replace(shape_for(NO_LIMIT), ring=2048, chunks=46)
"""The dimensions of the log of a pool, which hosts many actors.

The log's ring of slots is larger, so that it does not fill up while a follower snapshots thousands of actors.
"""


def _free_bytes(reserved_ram_bytes: int) -> int:
    """Return the bytes that are free both in this node's memory, apart from a reserve, and in /dev/shm."""
    return int(min(max(0, free_ram_bytes() - reserved_ram_bytes), space_in(SHARED_MEMORY).free))


def _reserve_bytes(size: int) -> int:
    """Return the memory that must stay free because this process's loaded state is larger than its pickled ``size``."""
    # A replica holds the state, and at times a pickle of it.
    overhead = max(0, min(private_bytes() - 2 * size, MAX_LOADED_BYTES_PER_STATE_BYTE * size))
    if 2 * SPARE_LOADED_COPIES * overhead > free_ram_bytes():  # only near the limit is it worth walking the heap
        # This leaves out a library's buffers, and the memory that Python keeps after objects have been deleted.
        overhead = min(overhead, MAX_OVERHEAD_BYTES_PER_OBJECT * getallocatedblocks())
    return SPARE_LOADED_COPIES * overhead


def state_capacity_bytes(
    size: int = 0, locked_copies: int = 0, snapshot_bytes: Callable[[], int] | None = None, owns_process: bool = False
) -> int:
    """Return the largest state, in bytes, that fits in this node's memory, regardless of the configured limit.

    A state needs four times its size: the state and its snapshot, and as much again while a new snapshot is written.
    What its objects take beyond their pickled size is measured, so the limit falls as a state of small objects grows.

    Args:
        size: the state's current size in bytes. What the state and its snapshots already occupy is added to the free
            memory, so that taking a snapshot does not lower the limit.
        locked_copies: how many copies of the log this node registers with an RDMA device.
        snapshot_bytes: measures the snapshots on this node. Without it, one snapshot of ``size`` bytes is assumed.
        owns_process: whether this process only hosts the replica, so that its memory is a measure of the state.
    """
    reserve = _reserve_bytes(size) if owns_process else 0
    free = _free_bytes(reserve)
    snapshots = size
    if snapshot_bytes is not None and size > free * NEGLIGIBLE_STATE_SHARE:
        # With at most two snapshots credited, a state can grow only while another one fits in the free memory.
        snapshots = min(snapshot_bytes(), 2 * size)
        free = max(free, _free_bytes(reserve))  # a snapshot may have been deleted before it was measured
    capacity = (free + size + snapshots) // 4
    if locked_copies and (lockable := lockable_bytes()) < math.inf:
        per_copy = int(lockable) // locked_copies
        return min(capacity, max(per_copy - LOCKED_BYTES_PER_RING, per_copy // 4) // LOCKED_BYTES_PER_STATE_BYTE)
    return capacity
