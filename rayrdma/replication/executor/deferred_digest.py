"""The digest of a large state, which is computed in the background so that calls continue (rule E4 in `executor`).

An audit whose outcome has ``digest_follows`` makes every replica start a digest of its state. A later audit carries the
leader's result. Each replica compares the two as soon as it has both.
"""

from __future__ import annotations

from rayrdma.replication.consensus.entries import Outcome
from rayrdma.replication.consensus.interface import BackgroundCall


class DeferredDigest:
    """One replica's digest for the latest such audit.

    Args:
        source: the call that computes the digest, or the digest itself.
    Attributes:
        began_ns: the log time of the audit.
        logged: the outcome with the leader's digest, once this replica has applied it.
    """

    def __init__(self, source: BackgroundCall | int, began_ns: int) -> None:
        self._source, self.began_ns = source, began_ns
        self.logged: Outcome | None = None

    def poll(self) -> int | None:
        """Return this replica's digest, 0 if it could not be computed, or None if it is not ready."""
        if not isinstance(self._source, int):
            if (size := self._source.poll()) is None:
                return None
            self._source = int(self._source.read(0, size) or 0)
        return self._source
