"""How the log moves blobs between a replica and the nodes of its memories: rules V2 to V4 in `transports.blobs`.

A pin belongs to one region of one memory, and has a number: the slot of its entry, or the slot at which its snapshot
starts. Those numbers only grow, so a request to release the lower ones is harmless however late it arrives.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

from rayrdma.model.process import Process
from rayrdma.model.quorums import majority
from rayrdma.model.tasks import Event

RETRY_AFTER_MS = 200.0
"""The pause after a node could not take a blob."""
MAX_ATTEMPTS = 25
"""How often a distribution asks a node that cannot take a blob, while it waits for a node that may be lost."""
ARGUMENTS = "arguments"
"""Stands in for a region in the pins of arguments that are not in the log yet. Their loss only costs time."""


class Carrier:
    """The carrier of a log without blobs, such as the laboratory's. A subclass implements the first three methods."""

    def __init__(self, process: Process) -> None:
        self.process = process

    async def try_pin(self, memory: int, region: str, number: int, values: Sequence[bytes]) -> str:
        """Make a memory's node keep the blobs of some values. Return why it cannot, or else an empty string.

        Like any operation on a memory that has crashed, this may never return.
        """
        return ""

    async def fetch(self, memory: int, data: bytes) -> bytes | None:
        """Return what was read from a memory together with its blobs, or None if those have been released."""
        return data

    def release(self, memory: int, region: str, below: int) -> None:
        """End the pins with lower numbers, without waiting."""

    async def pin(self, memory: int, region: str, number: int, values: Sequence[bytes]) -> None:
        """Repeat `try_pin` until it succeeds."""
        while await self.try_pin(memory, region, number, values):
            await self.process.sleep(RETRY_AFTER_MS)

    async def distribute(self, memories: Sequence[int], region: str, number: int, value: bytes) -> str:
        """Pin a value's blobs on a majority, so that its write will be quick. Return why that is impossible, if so."""
        outcome: Event[str] = self.process.event()
        problems: dict[int, str] = {}  # the result of each memory's latest attempt
        needed = majority(len(memories))

        async def pin_on(memory: int) -> None:
            for attempt in count(1):
                problems[memory] = await self.try_pin(memory, region, number, [value])
                failures = sum(map(bool, problems.values()))
                if len(problems) - failures >= needed or failures > len(memories) - needed:
                    outcome.set(problems[memory])
                if not problems[memory]:
                    return
                if attempt >= MAX_ATTEMPTS:
                    outcome.set(problems[memory])
                await self.process.sleep(RETRY_AFTER_MS)

        with self.process.nursery() as nursery:
            for memory in memories:
                nursery.start(pin_on(memory))
            return await outcome
