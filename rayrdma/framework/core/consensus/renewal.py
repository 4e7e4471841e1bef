"""Replaces the snapshot of a large state without a pause.

A replica that copies its state applies no slots meanwhile, so the ring fills up and the leader stops. To avoid that,
the replica has the state serialized in the background, long before its snapshot can take no more batches. It writes the
copy as a `Draft` and keeps extending the old snapshot meanwhile.

Small calls use up a snapshot's chunks at the same rate whatever the size of the state. For some time after a slow
draft, the replica therefore frees chunks by taking its own snapshot over, which serializes nothing.
"""

from __future__ import annotations

from functools import partial

from rayrdma.framework.core.consensus.entries import snapshot_region
from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.framework.core.consensus.snapshots import Draft
from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.framework.core.consensus.succession import COPY_BYTES_PER_MS, take_over
from rayrdma.model.quorums import majority
from rayrdma.model.tasks import Event

POLL_INTERVAL_MS = 5.0
"""The pause between two checks of the background call."""
SLOW_DRAFT_MS = 150.0
"""If the background call takes this long, the snapshot may exceed its budget rather than make callers wait."""
MAX_BLOCKED_MS = 500.0
"""How much longer than a copy would take a replica waits for the background call, once its snapshot is full. The call
may hang on a lock that another thread held at the fork.
"""
REST_FACTOR = 20
"""For this multiple of a draft's duration, a lack of chunks causes no other. A new replica replays the calls since."""
MERGE_ATTEMPTS = 3
"""A merge fails if the snapshot is extended meanwhile, which can happen in a few consecutive slots."""

Start = tuple[Draft, tuple[int, int], BackgroundCall | None]
"""A new draft, the size mark of its state, and the call that serializes that state."""


async def renew_snapshots(state: ReplicaState) -> None:
    """Write a draft whenever this replica's snapshot is due for renewal. Never returns."""
    snapshots, sessions = state.snapshots, state.sessions

    def begin(began: Event[Start | None]) -> None:
        if snapshots.is_renewal_due and state.add_to_snapshot():
            began.set((snapshots.begin_draft(), sessions.size_mark(), sessions.in_background(sessions.snapshot)))
        else:
            began.set(None)

    rests_until_ns = 0
    while True:
        await snapshots.changed.next()
        if sessions.time < rests_until_ns and snapshots.lacks_only_chunks:
            await _free_chunks(state)
        if not snapshots.is_renewal_due:
            continue
        # A busy leader executes its next batch before this task resumes, so only a callback sees a committed state.
        began: Event[Start | None] = state.process.event()
        state.when_committed(partial(begin, began))
        if (started := await began) is not None:
            draft, mark, call = started
            began_ns = sessions.time
            size = await _write_draft(state, draft, call)
            rests_until_ns = sessions.time + REST_FACTOR * (sessions.time - began_ns)
            del started, call, began  # release the child's output
            if snapshots.draft is draft:
                if size:
                    sessions.record_earlier_size(mark, size)
                    draft.is_complete = True
                else:
                    snapshots.drop_draft()
                if not state.add_to_snapshot() and state.lacks_snapshot:  # another replica may have taken over
                    state.take_snapshot()


async def _free_chunks(state: ReplicaState) -> None:
    """Try to merge the batches of this replica's snapshot. If that fails, its renewal remains due."""
    snapshots = state.snapshots
    for _ in range(MERGE_ATTEMPTS):
        slot = snapshots.slot
        while state.applied < slot + 2:  # `Snapshots.take_over` needs one to identify its snapshot, and one for a draft
            await state.advanced.next()
        if not (snapshots.lacks_only_chunks and snapshots.polled_memory in state.sessions.memories.memories):
            return
        if await take_over(state, MAX_BLOCKED_MS) or snapshots.slot == slot:
            return


async def _write_draft(state: ReplicaState, draft: Draft, call: BackgroundCall | None) -> int:
    """Write the result of a call to a majority of the memories. Return its size, or 0 if there is none to use."""
    process, snapshots, shape = state.process, state.snapshots, state.shape
    if call is None:
        return 0
    blocked_ms, waited_ms, began_ns = 0.0, 0.0, state.sessions.time
    while (size := call.poll()) is None and snapshots.draft is draft:
        await process.sleep(POLL_INTERVAL_MS)
        waited_ms = max(waited_ms + POLL_INTERVAL_MS, (state.sessions.time - began_ns) / 1e6)  # batches delay the polls
        snapshots.has_slow_drafts |= waited_ms >= SLOW_DRAFT_MS
        blocked_ms = blocked_ms + POLL_INTERVAL_MS if state.lacks_snapshot and not state.add_to_snapshot() else 0.0
        if blocked_ms > MAX_BLOCKED_MS + state.sessions.size / COPY_BYTES_PER_MS:
            return 0
    snapshots.has_slow_drafts = waited_ms >= SLOW_DRAFT_MS
    if not size or size > shape.snapshot_bytes:
        return 0
    data = call.result()
    memories = state.sessions.memories.memories
    # The tasks that write the draft would send its blobs too, but could not extend the old snapshot meanwhile.
    await snapshots.carrier.distribute(memories, snapshot_region(process.id), draft.base, data)
    if snapshots.draft is draft:
        snapshots.fill_draft(data)
    while snapshots.draft is draft and draft.copies < majority(len(memories)):
        await snapshots.changed.next()
    return len(data)
