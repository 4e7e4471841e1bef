"""A broken Paxos whose leaders skip the first phase, in which they would learn what was already accepted."""

from __future__ import annotations

from rayrdma.model.regions import Value
from rayrdma.protocols.paxos import PaxosTwoPhase


class Hasty(PaxosTwoPhase):
    """A process that proposes its own value in every ballot, unless `asks_first` is set."""

    name = "hasty"
    checks = ()  # drop the inherited invariants, so that only a disagreement is reported
    asks_first = False  # change this to True, and run again

    async def lead(self, value: Value) -> None:
        if self.asks_first:
            return await super().lead(value)
        while not self.process.decided:
            await self.process.elected()
            await self.commit(self.next_ballot(), value)
