"""Reliable registers built from m >= 2 f_M + 1 memories, of which f_M may crash (P19, section 4).

Every operation goes to all memories ("treat all memories the same") and completes when a majority has responded. Any
two majorities share a memory, so a read sees every write of a correct single writer that completed before the read
started.

A register that is written once is therefore *regular*, but not atomic: of two reads during the write, the later one may
still return None. If a register is overwritten, a read may find both values and return None, so use one register per
value.
"""

from __future__ import annotations

from typing import Any

from .outcomes import NAK, Nak, Outcome
from .permissions import Permission
from .process import Process
from .quorums import majority


class ReplicatedMemory:
    """All memories of a run, presented to one process as a single memory that works while a majority is alive."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.quorum = majority(len(process.memories))

    async def write(self, region: str, register: int, value: Any) -> Outcome:
        """Write to all memories. Return ACK if a majority stored the value.

        NAK means that the outcome is *unknown*: any number of memories may hold the value.
        """
        return await self.process.write_each(region, register, value, need=self.quorum)

    async def read(self, region: str, register: int) -> Any:
        """Read a register from a majority, and return the one value found there.

        Return None if no value was found, or if the values differ because the writer equivocated.
        """
        process = self.process
        reads = [process.read(memory, region, register) for memory in process.memories]
        answers = await process.first(self.quorum, reads)
        return _unique_value(answers)

    async def copies(self, region: str) -> list[tuple[Any, ...]]:
        """Read a region from a majority, and return each memory's copy as a separate tuple.

        Use this for self-verifying values, such as signed ones. At least one copy includes each write that a correct
        writer completed earlier. The caller's read permission must never be revoked.
        """
        process = self.process
        reads = [process.read_region(memory, region) for memory in process.memories]
        answers: list[Any] = await process.first(self.quorum, reads)
        assert not any(answer is NAK for answer in answers), "read permission for this region must never be revoked"
        return answers

    async def read_region(self, region: str) -> tuple[Any, ...] | Nak:
        """Apply `read` to every register of a region, in one operation per memory. Return NAK on any NAK."""
        process = self.process
        reads = [process.read_region(memory, region) for memory in process.memories]
        answers = await process.first(self.quorum, reads)
        if any(answer is NAK for answer in answers):
            return NAK
        return tuple(_unique_value(list(copies)) for copies in zip(*answers, strict=True))

    async def change_permission(self, region: str, permission: Permission) -> None:
        """Request a permission change on all memories, and wait for a majority.

        One process's operations on one memory take effect in the order of issue, so on every memory a later read
        follows the change. The revoke-then-read lemma depends on this: a read after a revocation sees every write that
        was acknowledged to the revoked writer.
        """
        process = self.process
        changes = [process.change_permission(memory, region, permission) for memory in process.memories]
        await process.first(self.quorum, changes)


def _unique_value(answers: list[Any]) -> Any:
    values = [answer for answer in answers if answer is not None and answer is not NAK]
    return values[0] if values and all(value == values[0] for value in values) else None
