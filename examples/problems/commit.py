"""Atomic commit that never blocks: all commit only if all voted yes, and all but one process may crash.

    rayrdma explore examples/problems/commit.py:SwapCommit --budget 500
    rayrdma explore examples/problems/commit.py:GivesUp

Each vote has a register on one memory, which must survive. The first value there counts, so a process that has waited
long enough can vote no in the place of another.
"""

from rayrdma import Failures, Observation, Protocol, Region, Value, atomic_commit, everyone, sometimes

NO = 0
TIMEOUT = 20


@sometimes
def commits(observation: Observation) -> bool:
    """A protocol that suspects everybody would pass the other checks."""
    return any(decided.value == "commit" for decided in observation.decisions)


class SwapCommit(Protocol):
    name = "swap-commit"
    problem = atomic_commit()
    checks = (commits,)
    binary = True
    elects = False

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return [Region("votes", registers=n, permission=everyone(n), of=int)]

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n - 1, memories=0)

    async def propose(self, value: Value) -> None:
        await self.process.compare_and_swap(0, "votes", self.process.id, None, value)
        votes = [await self.vote_of(other) for other in range(self.process.n)]
        self.process.decide("commit" if all(votes) else "abort")

    async def vote_of(self, other: int) -> int | None:
        vote = await self.process.read(0, "votes", other)
        if vote is None:
            await self.process.sleep(TIMEOUT)
            vote = await self.veto(other)
        if vote is None:
            self.process.note("suspects", other)
        return vote

    async def veto(self, other: int) -> int | None:
        """Vote no for a silent process, and return the vote that was there first, if any."""
        return await self.process.compare_and_swap(0, "votes", other, None, NO)


class GivesUp(SwapCommit):
    """A mutant that aborts without telling the others, so that a late yes still lets them commit."""

    name = "gives-up"

    async def veto(self, other: int) -> int | None:
        return await self.process.read(0, "votes", other)
