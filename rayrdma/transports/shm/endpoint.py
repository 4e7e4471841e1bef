"""Byte-level access by one process to one region, in one shared memory (`Endpoint`) or in several (`ShmFan`).

A *region* is a group of registers with one access permission, and a *segment* is the file that holds a memory's
regions. An *instance* is one run of a protocol. Instances are numbered, and successive ones reuse the same segments.
"""

from __future__ import annotations

from collections.abc import Sequence

from rayrdma.model.errors import UsageError, ValueTooLarge
from rayrdma.model.outcomes import ACK, NAK, Nak, Outcome
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING, Pending

from . import compiled, words
from .context import new_context, read_permission, start
from .layout import buffer_bytes, decode_rights, encode_rights
from .segment import BadSegment, Segment

_ANSWERS: dict[int, Outcome | Pending | None] = {
    words.DONE: ACK,
    words.NEVER_WRITTEN: None,
    words.REFUSED: NAK,
    words.CRASHED: PENDING,
}


def _context(segments: Sequence[Segment], region: Region, process: int, instance: int) -> bytearray:
    """Check that the segments have this region and this process, and return a context for the C functions."""
    addresses = []
    for segment in segments:
        layout = segment.regions.get(region.name)
        if layout is None or (layout.registers, layout.register_bytes) != (region.registers, buffer_bytes(region)):
            raise BadSegment(
                f"{segment.path} was made for other regions: it has {', '.join(map(repr, segment.regions))}, "
                f"and not {region.name!r} with {region.registers} registers of {region.register_bytes} bytes"
            )
        if not 0 <= process < segment.process_count:
            raise UsageError(
                f"{segment.path} was made for processes 0 to {segment.process_count - 1}, there is no process {process}"
            )
        addresses.append(segment.address(region.name))
    return new_context(addresses, segments[0].regions[region.name], process, instance)


class Endpoint:
    """One process's access to one region of one memory, in one protocol instance at a time.

    Every operation completes within the call. If the memory has crashed, the operation returns ``PENDING``.

    Raises:
        BadSegment: the segment has no such region.
        UsageError: the process's number is out of range for the segment.
    """

    __slots__ = ("_context", "_segment", "_write", "instance", "process", "region")

    def __init__(self, segment: Segment, region: Region, process: int, instance: int) -> None:
        self.region = region
        self.process = process
        self.instance = instance
        self._segment = segment.mapping
        self._context = _context([segment], region, process, instance)
        self._write = compiled.writer(self._context)

    def start(self, instance: int) -> None:
        """Tag all further operations with this instance number."""
        self.instance = instance
        start(self._context, instance)

    def write(self, register: int, payload: bytes) -> Outcome | Pending:
        """Write one register.

        Raises:
            ValueTooLarge: the payload is longer than the region's ``register_bytes``.
        """
        outcome = self._write(register, payload)
        if outcome < 0:
            raise ValueTooLarge(self.region.name, len(payload), self.region.register_bytes)
        return _ANSWERS[outcome]  # type: ignore[return-value]

    def read(self, register: int) -> bytes | Nak | Pending | None:
        """Read one register. Return None if it was never written."""
        held = compiled.read(self._context, register)
        return _ANSWERS[held] if isinstance(held, int) else held  # type: ignore[return-value]

    def write_range(self, first: int, payloads: Sequence[bytes]) -> Outcome | Pending:
        """Write consecutive registers in order, starting at ``first``.

        If the result is NAK, some leading registers of the range may have been written.

        Raises:
            ValueTooLarge: a payload is longer than the region's ``register_bytes``. Nothing is written.
            NoSuchRegister: the range extends beyond the region.
        """
        self.region.check_register(first)
        self.region.check_register(first + len(payloads) - 1)
        longest = max(map(len, payloads))
        if longest > self.region.register_bytes:
            raise ValueTooLarge(self.region.name, longest, self.region.register_bytes)
        for register, payload in enumerate(payloads, first):
            outcome = self._write(register, payload)
            if outcome != words.DONE:
                return _ANSWERS[outcome]  # type: ignore[return-value]
        return ACK

    def read_region(self) -> list[bytes | None] | Nak | Pending:
        """Read all registers. Each read is atomic, but together they are not a snapshot."""
        return self.read_range(0, self.region.registers)

    def read_range(self, first: int, count: int) -> list[bytes | None] | Nak | Pending:
        """Read ``count`` registers, starting at ``first``. Each read is atomic, but the range is not a snapshot."""
        context, read = self._context, compiled.read
        values: list[bytes | None] = []
        for register in range(first, first + count):
            held = read(context, register)
            if isinstance(held, bytes):
                values.append(held)
            elif held == words.NEVER_WRITTEN:
                values.append(None)
            else:
                return _ANSWERS[held]  # type: ignore[return-value]
        return values

    def compare_and_swap(self, register: int, expected: bytes | None, new: bytes) -> bytes | Nak | Pending | None:
        """Write ``new`` if the register holds ``expected``, and return the old value.

        None, as ``expected`` or as the result, stands for a register that was never written.

        Raises:
            ValueTooLarge: ``new`` is longer than the region's ``register_bytes``.
        """
        values = (new,) if expected is None else (expected, new)
        held = compiled.compare_and_swap(self._context, register, *values)
        if isinstance(held, bytes):
            return held
        if held < 0:
            raise ValueTooLarge(self.region.name, len(new), self.region.register_bytes)
        return _ANSWERS[held]  # type: ignore[return-value]

    def change_permission(self, new: Permission) -> Pending | None:
        """Install the permission ``new`` if the region's policy allows it; otherwise do nothing.

        A permission that names a nonexistent process is never allowed.

        Returns:
            None whether or not the change was allowed, or ``PENDING`` if the memory has crashed.
        """
        outcome = words.OVERTAKEN
        while outcome == words.OVERTAKEN:
            old = read_permission(self._context)
            if not old.answered:
                return PENDING
            if old.instance != self.instance:
                return None
            if not self.region.legal_change(self.process, self.region.name, decode_rights(old.rights), new):
                return None
            try:
                rights = encode_rights(new, len(old.rights))
            except UsageError:
                return None
            outcome = compiled.change_permission(self._context, old.word, rights)
        return PENDING if outcome == words.CRASHED else None


class ShmFan:
    """One process's access to the same region of several memories, so that one call writes to all of them.

    Attributes:
        write: ``write(register, payload)`` writes to every memory. It returns 0 if all acknowledged, otherwise a code
            that `answers` decodes. It is the C function itself, without a wrapper, because it is on the critical path
            of every decision.

    Raises:
        BadSegment: a segment has no such region.
        UsageError: the process's number is out of range, or the number of memories is not between 1 and `MAX_BATCH`.
    """

    __slots__ = ("_context", "_instance", "_mappings", "_parts", "_process", "_segments", "region", "write")

    def __init__(self, segments: Sequence[Segment], region: Region, process: int, instance: int) -> None:
        if not 1 <= len(segments) <= words.MAX_BATCH:
            raise UsageError(f"one call writes to 1 to {words.MAX_BATCH} memories, not {len(segments)}")
        self.region = region
        self._segments = segments
        self._mappings = [segment.mapping for segment in segments]
        self._parts: dict[Sequence[int], ShmFan] = {}
        self._process, self._instance = process, instance
        self._context = _context(segments, region, process, instance)
        self.write = compiled.writer(self._context)

    def start(self, instance: int) -> None:
        """Tag all further operations with this instance number."""
        self._instance = instance
        start(self._context, instance)
        for part in self._parts.values():
            part.start(instance)

    def to(self, memories: Sequence[int]) -> ShmFan:
        """Return a fan that writes only to the given memories, in the given order. The result is cached."""
        part = self._parts.get(memories)
        if part is None:
            segments = [self._segments[memory] for memory in memories]
            part = self._parts[memories] = ShmFan(segments, self.region, self._process, self._instance)
        return part

    def changes(self) -> int:
        """Return a counter that changes with every write to the region on any of the memories."""
        return compiled.changes(self._context)

    def answers(self, outcomes: int) -> list[Outcome | Pending]:
        """Decode the code that `write` returned into one response per memory.

        Raises:
            ValueTooLarge: the payload was longer than the region's ``register_bytes``, so nothing was written.
        """
        if outcomes < 0:
            raise ValueTooLarge(self.region.name, -outcomes, self.region.register_bytes)
        bits = words.OUTCOME_BITS
        mask = (1 << bits) - 1
        return [_ANSWERS[outcomes >> bits * memory & mask] for memory in range(len(self._segments))]  # type: ignore[misc]
