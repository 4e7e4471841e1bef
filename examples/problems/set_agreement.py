"""k-set agreement: the processes decide at most k different values (Chaudhuri, 1993).

    rayrdma explore examples/problems/set_agreement.py:TwoSet --budget 500
    rayrdma run examples/problems/set_agreement.py:ThreeAnnouncers

Two processes announce their inputs, and the others adopt the first that arrives. One of the two may crash.
"""

from rayrdma import Failures, Protocol, Record, Value, k_set_agreement


class Announcement(Record, frozen=True):
    value: Value


class TwoSet(Protocol):
    name = "two-set"
    problem = k_set_agreement(2)
    messages = (Announcement,)
    needs_memories = elects = False
    announcers = 2

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=1)

    async def propose(self, value: Value) -> None:
        if self.process.id < self.announcers:
            self.process.broadcast(Announcement(value))
        else:
            _, announcement = await self.process.receive(Announcement)
            value = announcement.value
        self.process.decide(value)


class ThreeAnnouncers(TwoSet):
    """A mutant that lets one value too many in."""

    name = "three-announcers"
    announcers = 3
