"""Decides when a replica takes over the snapshots of a large state, and lets it do so without serializing the state.

One replica at a time extends a snapshot. If it stops, the ring fills up. Its successor then names that snapshot's
blobs in its own region, which is much faster than serializing many objects, and extends the copy.
"""

from __future__ import annotations

from rayrdma.framework.core.consensus.entries import NOTES
from rayrdma.framework.core.consensus.snapshots import RENEWAL_SIZE_FACTOR, SLOW_COPY_BYTES
from rayrdma.framework.core.consensus.state import ReplicaState

COPY_BYTES_PER_MS = 50_000
"""A lower bound on the speed of serializing a state, from which a replica estimates how long another one may need."""
FIRST_SNAPSHOT_WAIT_MS = 10.0
"""How long a replica waits for a log's first snapshot, which needs no copy of the state."""
MIN_TAKEOVER_WAIT_MS, TAKEOVER_BYTES_PER_MS = 80.0, 10_000_000
"""A replica waits this long before a takeover, plus the time that pinning the snapshot's blobs takes at this speed."""
POLL_INTERVAL_MS = 200.0
"""How often a long wait checks whether the other replica's snapshot has come."""
LEADER_WAIT_FACTOR = 2
"""How much longer the leader waits before a takeover, because its work on snapshots delays all callers."""
UNMEASURED_BYTES = 64 << 20
"""A follower trusts its estimate of the size up to twice its last measurement, plus this much."""


async def wait_for_other_snapshot(state: ReplicaState, is_leader: bool) -> bool:
    """Wait for another replica's snapshot. Return False if none came, so that this replica must take one."""
    process, sessions, memories, ring = (
        state.process,
        state.sessions,
        state.sessions.memories.memories,
        state.shape.ring,
    )
    covered = state.snapshots.covered(memories)

    def has_come() -> bool:
        return state.snapshots.covered(memories) != covered

    size, min_bytes = sessions.size, RENEWAL_SIZE_FACTOR * state.shape.large_bytes
    if not is_leader:  # a leader is rarely measured, and a needless copy would stop its calls
        size = min(size, 2 * sessions.last_measured_size + UNMEASURED_BYTES)
    size = min_bytes if size < min_bytes and sessions.is_slow_to_copy() else size
    wait_ms = (1 if is_leader else (4 + process.id % 4) / 8) * size / COPY_BYTES_PER_MS
    if sessions.copies_in_background and size >= min_bytes:
        # A leader extends its snapshot only when the ring is three quarters full, so none is overdue before that.
        while covered and not is_leader and state.applied < covered + ring - ring // 8:
            await state.advanced.next()
            if has_come():
                return True
        early_ms = MIN_TAKEOVER_WAIT_MS + size / TAKEOVER_BYTES_PER_MS if covered else FIRST_SNAPSHOT_WAIT_MS
        early_ms = min(wait_ms, early_ms * (LEADER_WAIT_FACTOR if is_leader else (1 + process.id % 3) / 2))
        await process.sleep(early_ms)
        if has_come():
            return True
        if state.may_bridge or (not state.snapshots.is_taker and await take_over(state, wait_ms)):
            return False
        # Large calls outgrow a snapshot within one ring, so a takeover fails. They also inflate the estimate, if they
        # overwrite values. A state that is quick to copy is not worth a wait for a replica that may be gone.
        if sessions.is_quick_to_copy(SLOW_COPY_BYTES):
            return has_come()
        wait_ms -= early_ms
    while wait_ms > POLL_INTERVAL_MS:
        await process.sleep(POLL_INTERVAL_MS)
        if has_come():
            return True
        wait_ms -= POLL_INTERVAL_MS
    await process.sleep(wait_ms)
    return has_come()


async def take_over_at_once(state: ReplicaState) -> None:
    """Try to spare a leader the copy of a large state, if no other replica will extend the newest snapshot."""
    if state.is_large() and state.sessions.copies_in_background and not (state.may_bridge or state.snapshots.is_taker):
        await take_over(state, max(MIN_TAKEOVER_WAIT_MS, state.sessions.size / COPY_BYTES_PER_MS))


async def take_over(state: ReplicaState, timeout_ms: float) -> bool:
    """Try to rewrite the newest snapshot as this replica's next one, and return whether that has succeeded."""
    process, snapshots = state.process, state.snapshots

    async def copy_from(memory: int) -> bool:
        chunks = await snapshots.read_chunks(memory, await process.read_region(memory, NOTES))
        if not (chunks and state.has_batches_after(slot := chunks[-1].slot)):
            return False
        # This replica's own snapshot may lag on one memory. Another's is of use only if it is newer.
        if slot <= snapshots.slot and not snapshots.is_taker:
            return False
        return snapshots.take_over(chunks, state.batches_after(slot), state.spare_bytes())

    async def time_out() -> bool:  # the memory may have crashed
        await process.sleep(timeout_ms)
        return False

    return bool(await process.race(time_out(), copy_from(snapshots.polled_memory)))
