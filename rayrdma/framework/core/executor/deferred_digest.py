"""The digest of a large state, which is computed in the background so that calls continue (rule E4 in `executor`).

An audit whose outcome has ``digest_follows`` makes every replica start a digest of its state. A later audit carries the
leader's result. A follower compares its own with that once it is ready, and keeps applying the log meanwhile. If it
waited, the ring would fill up. It waits only before it leads, so that no leader has a comparison pending.
"""

from __future__ import annotations

from typing import NamedTuple

from rayrdma.framework.core.consensus.entries import COMPARE, Audit, Outcome
from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.framework.core.serde.values import dump_state
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.verifier import Difference


def digest_with_cost(machine: ActorMachine, measures_size: bool) -> bytes:
    """Return an actor's digest, its assumed duration and the actor's size, as a `DeferredDigest`'s background call.

    No call of a costly state may have been checked, so the leader's call also shows how much it has grown, and that it
    pickles. A follower's omits that work, and so is usually ready before the leader's result is logged.
    """
    meter = machine.execution.digest_work
    before_ns = meter.total_ns
    digest = machine.digest()
    work_ns = meter.total_ns - before_ns
    size = 0
    if measures_size:
        size = sum(memoryview(piece).nbytes for piece in dump_state(machine.value)) + len(machine.outbox.snapshot())
    return b"%d %d %d" % (digest, work_ns, size)


class DeferredDigest:
    """One replica's digest for the latest such audit.

    Args:
        source: the call that computes the digest, or the digest itself.
        audit: the request that has started it.
        slot: that request's slot.
        difference: what this replica had not reproduced of the actor when the digest began.
        size_mark: the sessions' `size_mark` at that time.
    Attributes:
        is_awaited: whether the leader serves nothing until a follower has compared it.
        work_ns: the assumed duration of the background call, once `result` has returned.
        size: the size that the background call has measured, once `result` has returned; 0 if there is none.
    """

    def __init__(
        self,
        source: BackgroundCall | int,
        audit: Audit,
        slot: int,
        difference: Difference | None,
        size_mark: tuple[int, int] = (0, 0),
    ) -> None:
        self._source = source
        self.actor, self.is_awaited, self.slot = audit.actor_id, audit.wants == COMPARE, slot
        self.difference = difference
        self.size_mark = size_mark
        self.work_ns = self.size = 0

    @property
    def is_ready(self) -> bool:
        """Whether `result` returns at once."""
        return isinstance(self._source, int) or self._source.poll() is not None

    def result(self) -> int:
        """Wait for the digest and return it; 0 if it could not be computed."""
        source = self._source
        if isinstance(source, int):
            return source
        output = source.result()
        if not output:
            return 0
        digest, self.work_ns, self.size = map(int, output.split())
        return digest


class Comparison(NamedTuple):
    """A digest of this replica, and the leader's result with which it has yet to be compared."""

    own: DeferredDigest
    expected: Outcome
    slot: int
