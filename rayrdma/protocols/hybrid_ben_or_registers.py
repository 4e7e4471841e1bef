"""Hybrid Ben-Or without compare-and-swap: its consensus objects are built from registers (P18, section 4).

A consensus object is a sequence of attempts, each of which is an adopt-commit (Gafni, PODC 1998). A process writes its
preferred value, reads the others, and writes whether they all preferred that value. If it then finds that all processes
reported unanimity, it commits, and every other process sees at least one such report and adopts the value. A process
that sees no such report picks randomly among the values that it saw.

Assumes: the same as `hybrid_ben_or`, except for compare-and-swap.

Claims: the same as `hybrid_ben_or`, except for the delays. If all processes prefer the same value, an object takes 4
delays, plus 4 for each other process that can access it, so three fully connected processes decide in 26. Otherwise an
adversary can force a number of attempts that is exponential in the degree, which is practical up to a degree of about
8.

Invariants: H1 to H5 of `ben_or`.
"""

from __future__ import annotations

from typing import ClassVar

from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Region

from .ben_or import Phase, Vote
from .hybrid_ben_or import HybridBenOr, object_index

ATTEMPTS_REGION = "voices"

Attempt = tuple[Vote, bool | None]
"""One process's attempt: its preferred value, and whether it saw unanimity (None until it has read the others)."""


class HybridBenOrRegisters(HybridBenOr):
    """One process of HBO over registers. Each register holds one process's attempts at one consensus object."""

    name = "hybrid-ben-or-registers"
    last_round: ClassVar[int] = 128

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        voices = 2 * cls.last_round * n
        return [
            Region(
                ATTEMPTS_REGION, registers=voices, permission=everyone(n), of=tuple[Attempt, ...], register_bytes=256
            )
        ]

    async def agree(self, owner: int, phase: Phase, round: int, vote: Vote) -> Vote:
        mine: tuple[Attempt, ...] = ()
        while True:
            earlier = mine
            mine = await self.say(owner, phase, round, (*earlier, (vote, None)))
            wanted = {want for want, _ in await self.collect(owner, phase, round, len(mine))} | {vote}
            mine = await self.say(owner, phase, round, (*earlier, (vote, len(wanted) == 1)))
            found = [
                attempt for attempt in await self.collect(owner, phase, round, len(mine)) if attempt[1] is not None
            ]
            found.append(mine[-1])
            if all(unanimous for _, unanimous in found):
                return vote
            # All processes that saw unanimity saw it for one value: the later writer would have read the earlier one's.
            values = {want for want, unanimous in found if unanimous} or wanted
            vote = self.process.rng.choice(sorted(values, key=str))  # a Byzantine vote may not be a number

    async def say(self, owner: int, phase: Phase, round: int, attempts: tuple[Attempt, ...]) -> tuple[Attempt, ...]:
        await self.process.write(owner, ATTEMPTS_REGION, self.voice(phase, round, self.process.id), attempts)
        return attempts

    async def collect(self, owner: int, phase: Phase, round: int, attempt: int) -> list[Attempt]:
        """Read the other users' registers for this object one at a time, and return their entries for ``attempt``."""
        assert self.process.graph is not None
        said = []
        for other in self.process.graph.closed(owner):
            if other != self.process.id:
                attempts = await self.process.read(owner, ATTEMPTS_REGION, self.voice(phase, round, other))
                if attempts is not None and len(attempts) >= attempt:
                    said.append(attempts[attempt - 1])
        return said

    def voice(self, phase: Phase, round: int, process: int) -> int:
        """Return the index of the register that ``process`` writes for the consensus object of this round and phase."""
        return object_index(phase, round) * self.process.n + process
