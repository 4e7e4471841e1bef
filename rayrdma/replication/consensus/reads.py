"""Linearizable reads: of a state that has everything that any client was told before the read began.

At the leader it takes one round: a write that was sent after the read came, and acked by a majority, shows that no
newer leader had answered anybody. The slot that was open then has to be decided, too: a follower may have seen that.
At a follower it takes a look at a majority of the memories: how far the log reaches there, and whether its last slot is
decided.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence

from rayrdma.model.process import Process
from rayrdma.model.quorums import majority
from rayrdma.model.tasks import Event
from rayrdma.replication.consensus.entries import LOG, Entry, LogShape


class Reads:
    """Those that wait at a leader.

    Attributes:
        asked: how many there were in this term.
        waiting: those that are not answered yet: its number, the slot that has to be decided, and the answer.
    """

    def __init__(self, process: Process, majority: int) -> None:
        self.asked = 0
        self._process = process
        self._majority = majority
        self.waiting: deque[tuple[int, int, Event[bool]]] = deque()

    def answered(self, slot: int) -> Event[bool]:
        """The answer to the last one, once this slot is decided: whether this process still led after it came."""
        answer: Event[bool] = self._process.event()
        self.waiting.append((self.asked, slot, answer))
        return answer

    def answer(self, confirmed: Iterable[int], commit: int) -> None:
        """Answer those that came before what a majority confirmed; of each memory that is the number of a read."""
        sure = sorted(confirmed, reverse=True)[self._majority - 1]
        while self.waiting and self.waiting[0][0] <= sure and self.waiting[0][1] <= commit:
            self.waiting.popleft()[2].set(True)

    def dismiss(self) -> None:
        """The term is over."""
        for *_, answer in self.waiting:
            answer.set(False)


async def next_entry(process: Process, shape: LogShape, memories: Sequence[int], slot: int) -> tuple[int, Entry | None]:
    """What stands in the register of a slot on a majority of the memories: the highest index, below ``slot`` if nothing
    was ever written for that.

    With the entry, if all of these have it by one leader: then it is decided (L3). Else the slot may be open, and stay
    so until the next one is decided.
    """
    register, need = shape.register(slot, process.n), majority(len(memories))
    found = await process.first(need, [process.read(memory, LOG, register) for memory in memories])
    places = {(entry.index, entry.number) for entry in found if entry is not None}
    highest = max(places, default=(0, 0))[0]
    return highest, found[0] if len(places) == 1 and None not in found else None
