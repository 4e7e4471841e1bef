"""The ``trace.jsonl`` of a run folder, and the digest of its text, which a replay compares."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence

from rayrdma.model.trace import Event, encode_in_pieces

MAX_UNREQUESTED_BYTES = 32 * 2**20
"""A simulated run whose trace is longer writes none unless it was asked to, because a replay can produce it."""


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
        """Encode the next events."""
        for piece in encode_in_pieces(events):
            self._digest.update(piece)
            self.size += len(piece)
            if self.is_dropped:
                self._unwritten.clear()
            else:
                self._unwritten += piece
                if len(self._unwritten) > MAX_UNREQUESTED_BYTES:
                    self.flush()

    def flush(self) -> None:
        """Write the text that is held."""
        self._append(bytes(self._unwritten))
        self._unwritten.clear()
