"""The digest of a large state, which is computed in the background so that calls continue (rule E4 in `executor`).

An audit whose outcome has ``digest_follows`` makes every replica start a digest of its state. A later audit carries the
leader's result. A replica that applies it waits for its own, so that it cannot lead with a comparison pending.
"""

from __future__ import annotations

from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.state_machine.verifier import Difference


class DeferredDigest:
    """One replica's digest for the latest such audit.

    Args:
        source: the call that computes the digest, or the digest itself.
        difference: what this replica had not reproduced of the actor when the digest began.
    """

    def __init__(self, source: BackgroundCall | int, actor: str, difference: Difference | None) -> None:
        self._source, self.actor, self.difference = source, actor, difference

    @property
    def is_ready(self) -> bool:
        """Whether `result` returns at once."""
        return isinstance(self._source, int) or self._source.poll() is not None

    def result(self) -> int:
        """Wait for the digest and return it; 0 if it could not be computed."""
        source = self._source
        return source if isinstance(source, int) else int(source.read(0, source.wait()) or 0)
