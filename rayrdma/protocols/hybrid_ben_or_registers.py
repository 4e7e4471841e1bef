"""Hybrid Ben-Or without compare-and-swap: its consensus objects are built from registers (P18, section 4).

A consensus object is a sequence of attempts, each of which is an adopt-commit (Gafni, PODC 1998). A process writes its
preferred value, reads the others, and writes whether they all preferred that value. If it then finds that all processes
reported unanimity, it commits, and every other process sees at least one such report and adopts the value. A process
that sees no such report picks randomly among the values that it saw.

The number of attempts has no bound, so a register that they outgrow keeps only the latest. A process that finds a later
attempt in place of its own joins that one, with its writer's value. That is safe: once a value is committed, every
later attempt starts with it.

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
from .sizes import fits

ATTEMPTS_REGION = "voices"

Attempt = tuple[Vote, bool | None]
"""One process's attempt: its preferred value, and whether it saw unanimity (None until it has read the others)."""
Voice = tuple[Attempt, ...] | dict[int, Attempt]
"""What a register holds: all attempts of its writer, or the latest one under its number."""


class Overtaken(Exception):
    """Another process has reached a later attempt with this vote, and its register no longer holds the current one."""

    def __init__(self, attempt: int, vote: Vote) -> None:
        super().__init__(attempt, vote)
        self.attempt, self.vote = attempt, vote


class HybridBenOrRegisters(HybridBenOr):
    """One process of HBO over registers. Each register holds one process's attempts at one consensus object."""

    name = "hybrid-ben-or-registers"
    last_round: ClassVar[int] = 128

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        voices = 2 * cls.last_round * n
        return [Region(ATTEMPTS_REGION, registers=voices, permission=everyone(n), of=Voice, register_bytes=256)]

    async def agree(self, owner: int, phase: Phase, round: int, vote: Vote) -> Vote:
        mine: dict[int, Attempt] = {}
        attempt = 1
        while True:
            try:
                mine[attempt] = vote, None
                await self.say(owner, phase, round, mine)
                wanted = {want for want, _ in await self.collect(owner, phase, round, attempt)} | {vote}
                mine[attempt] = vote, len(wanted) == 1
                await self.say(owner, phase, round, mine)
                found = [each for each in await self.collect(owner, phase, round, attempt) if each[1] is not None]
            except Overtaken as later:
                attempt, vote = later.attempt, later.vote
                continue
            found.append(mine[attempt])
            if all(unanimous for _, unanimous in found):
                return vote
            # All processes that saw unanimity saw it for one value: the later writer would have read the earlier one's.
            values = {want for want, unanimous in found if unanimous} or wanted
            vote = self.process.rng.choice(sorted(values, key=str))  # a Byzantine vote may not be a number
            attempt += 1

    async def say(self, owner: int, phase: Phase, round: int, attempts: dict[int, Attempt]) -> None:
        """Write all of this process's attempts if it has skipped none and they fit, and otherwise only the latest."""
        latest = next(reversed(attempts))
        voice: Voice = {latest: attempts[latest]}
        size = self.process.regions[ATTEMPTS_REGION].register_bytes
        # The comparison with the size only saves encoding a history that is far too long.
        if len(attempts) == latest < size and fits(history := tuple(attempts.values()), size):
            voice = history
        await self.process.write(owner, ATTEMPTS_REGION, self.voice(phase, round, self.process.id), voice)

    async def collect(self, owner: int, phase: Phase, round: int, attempt: int) -> list[Attempt]:
        """Read the other users' registers for this object one at a time, and return their entries for ``attempt``.

        Raises:
            Overtaken: one of them holds only a later attempt.
        """
        assert self.process.graph is not None
        said = []
        for other in self.process.graph.closed(owner):
            if other != self.process.id:
                voice = await self.process.read(owner, ATTEMPTS_REGION, self.voice(phase, round, other))
                attempts = voice if isinstance(voice, dict) else dict(enumerate(voice or (), 1))
                if attempt in attempts:
                    said.append(attempts[attempt])
                elif (latest := max(attempts, default=0)) > attempt:
                    raise Overtaken(latest, attempts[latest][0])
        return said

    def voice(self, phase: Phase, round: int, process: int) -> int:
        """Return the index of the register that ``process`` writes for the consensus object of this round and phase."""
        return object_index(phase, round) * self.process.n + process
