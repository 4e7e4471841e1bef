"""The replicated state of an Optuna journal.

This module does not import Optuna, so replicas and ``rayrdma ls`` work without it. As with the primitives, a restore
replays stored commands with the current class, so a released command must keep its behaviour.
"""

from __future__ import annotations

import zlib
from array import array
from bisect import bisect_right
from typing import TypeAlias

from rayrdma.framework.api.decorator import read
from rayrdma.model.errors import UsageError

Position: TypeAlias = tuple[int, int]
"""A number of records, and the CRC-32 of the last of them. It identifies the history that a client has read."""
START: Position = (0, 0)


class Journal:
    """An append-only sequence of records, each of which is one line of text.

    The records share one buffer, so a snapshot copies two blocks of memory instead of pickling an object per record.
    """

    def __init__(self) -> None:
        self.lines = bytearray()
        self.offsets = array("Q", [0])  # record n is lines[offsets[n] : offsets[n + 1]]

    def append(self, lines: bytes, seen: Position) -> None:
        """Append all of ``lines``, each of which ends with a newline, for a client that has read up to ``seen``."""
        self._check_history(seen)
        for line in lines.splitlines(keepends=True):
            self.lines += line
            self.offsets.append(len(self.lines))

    @read
    def page(self, first: int, max_bytes: int, seen: Position) -> tuple[bytes, Position, int]:
        """Return the records from number ``first`` on that fit in ``max_bytes``, or that record alone if it is larger.

        Returns:
            the records, the position after them, and the number of records in the journal.
        """
        self._check_history(seen)
        size = self.size()
        if first >= size:
            return b"", self._position(size), size
        end = max(first + 1, bisect_right(self.offsets, self.offsets[first] + max_bytes) - 1)
        return self._records(first, end), self._position(end), size

    @read
    def size(self) -> int:
        """Return the number of records."""
        return len(self.offsets) - 1

    def _records(self, first: int, end: int) -> bytes:
        return bytes(self.lines[self.offsets[first] : self.offsets[end]])

    def _position(self, count: int) -> Position:
        return (count, zlib.crc32(self._records(count - 1, count))) if count else START

    def _check_history(self, seen: Position) -> None:
        """Refuse a client that has read records which the journal no longer has.

        Optuna numbers trials by their order in the journal, so that client would write to other workers' trials.
        """
        count, _ = seen
        if count > self.size() or self._position(count) != seen:
            raise UsageError(
                "the journal was restored to a state without records that this process has read; "
                "create a new JournalBackend and JournalStorage, and load the study again"
            )
