"""The ``trace.jsonl`` of a run folder, and the digest of its text, which a replay compares."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence

from rayrdma.model.trace import Event, encode_in_pieces

MAX_UNREQUESTED_BYTES = 32 * 2**20
"""A simulated run whose trace is longer writes none unless it was asked to, because a replay can produce it."""
WRITE_BYTES = 2**20
"""The text is written in parts of about this size, because a run may have little memory left for it."""


class TraceFile:
    """Encodes a run's events as they come, and holds at most `MAX_UNREQUESTED_BYTES` of the text.

    Args:
        append: appends to the file. By default there is only a digest.
        is_required: whether to write the file whatever its size.

    Attributes:
        size: the length of the text so far.
    """

    def __init__(self, append: Callable[[bytes], None] = lambda _: None, is_required: bool = False) -> None:
        self._append = append
        self._is_required = is_required
        self._digest = hashlib.sha256()
        self._unwritten = bytearray()
        self.size = 0

    @property
    def is_dropped(self) -> bool:
        """Whether the text has become too long to be written."""
        return self.size > MAX_UNREQUESTED_BYTES and not self._is_required

    @property
    def digest(self) -> str:
        """The SHA-256 digest of the whole text so far, even if it is dropped."""
        return self._digest.hexdigest()

    def add(self, events: Sequence[Event]) -> None:
        """Encode the next events of a round that is still running, and so may yet be refused or become too long."""
        self._add(events, may_write=self._is_required)

    def finish_round(self, events: Sequence[Event]) -> None:
        """Encode the last events of a round, and write all text."""
        self._add(events, may_write=True)
        self._flush()

    def _add(self, events: Sequence[Event], may_write: bool) -> None:
        for piece in encode_in_pieces(events):
            self._digest.update(piece)
            self.size += len(piece)
            if self.is_dropped:
                self._unwritten.clear()
            else:
                self._unwritten += piece
                if may_write and len(self._unwritten) > WRITE_BYTES:
                    self._flush()

    def _flush(self) -> None:
        for start in range(0, len(self._unwritten) or 1, WRITE_BYTES):  # an empty text still creates the file
            self._append(bytes(self._unwritten[start : start + WRITE_BYTES]))
        self._unwritten.clear()
