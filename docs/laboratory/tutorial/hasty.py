"""Paxos whose leaders may skip the first phase, in which they would ask what was accepted."""

from __future__ import annotations

from rayrdma.model.regions import Value
from rayrdma.protocols.paxos import PaxosTwoPhase


class Hasty(PaxosTwoPhase):
    """One process of it."""

    name = "hasty"
    checks = ()  # all that shall count here is whether two decide differently
    asks_first = False  # change this line, and look again

    async def lead(self, value: Value) -> None:
        if self.asks_first:
            return await super().lead(value)
        while not self.process.decided:
            await self.process.elected()
            await self.commit(self.next_ballot(), value)
