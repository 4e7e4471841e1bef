"""Linearizable reads: a read must observe every result that any client received before the read began.

A leader needs one round trip. If a majority of the memories acknowledges a write that was sent after the read arrived,
no newer leader can have responded to a client before the read. The leader must also wait until the slot that was in
flight is decided, because a follower may already have applied it.

A follower reads a majority of the memories to learn how far the log extends and whether its last slot is decided.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence

from rayrdma.framework.core.consensus.entries import LOG, Entry, LogShape
from rayrdma.model.process import Process
from rayrdma.model.quorums import majority
from rayrdma.model.tasks import Event


class PendingReads:
    """The reads that wait for a leader to confirm its leadership. Reads are numbered from 1 within a term.

    Attributes:
        latest_number: the number of the latest read. The leader increments it when a read arrives.
        waiting: the pending reads, oldest first. Each has its number, the slot that must be decided first, and the
            event that completes it.
    """

    def __init__(self, process: Process, majority: int) -> None:
        self.latest_number = 0
        self._process = process
        self._majority = majority
        self.waiting: deque[tuple[int, int, Event[bool]]] = deque()

    def enqueue(self, slot: int) -> Event[bool]:
        """Queue the latest read, which must wait until ``slot`` is decided, and return its event.

        The event's value is True if this process was still the leader after the read arrived, and False if the term
        ended first.
        """
        answer: Event[bool] = self._process.event()
        self.waiting.append((self.latest_number, slot, answer))
        return answer

    def complete_confirmed(self, confirmed: Iterable[int], commit: int) -> None:
        """Complete the reads that a majority of the memories has confirmed and whose slots are decided.

        Args:
            confirmed: for each memory, the number of the latest read that it has confirmed, by acknowledging a write
                that was sent after that read arrived.
            commit: the leader's commit index.
        """
        majority_confirmed = sorted(confirmed, reverse=True)[self._majority - 1]
        while self.waiting and self.waiting[0][0] <= majority_confirmed and self.waiting[0][1] <= commit:
            self.waiting.popleft()[2].set(True)

    def fail_all(self) -> None:
        """Complete all pending reads with False. The leader calls this when its term ends."""
        for *_, answer in self.waiting:
            answer.set(False)


async def read_slot_from_majority(
    process: Process, shape: LogShape, memories: Sequence[int], slot: int
) -> tuple[int, Entry | None]:
    """Read a slot's register on a majority of the memories, and return the highest index found and a decided entry.

    An index below ``slot`` means that the slot has not been written on this majority.

    The entry is returned only if the whole majority holds the same index from the same term, which proves that it is
    decided (invariant L3 in `log`). Otherwise None is returned: the slot may be undecided, and may remain so until a
    leader decides the next one.
    """
    register, need = shape.register(slot, process.n), majority(len(memories))
    found = await process.first(need, [process.read(memory, LOG, register) for memory in memories])
    places = {(entry.index, entry.number) for entry in found if entry is not None}
    highest = max(places, default=(0, 0))[0]
    return highest, found[0] if len(places) == 1 and None not in found else None
