"""The executor of a stand-alone actor with ``atomic=True``."""

from __future__ import annotations

from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.executor.commands import Actors
from rayrdma.replication.executor.stand_alone import StandAloneExecutor
from rayrdma.replication.state_machine.atomic import AtomicMachine
from rayrdma.replication.state_machine.background_copy import MIN_BACKGROUND_BYTES


class AtomicExecutor(StandAloneExecutor):
    """The sessions of an `AtomicMachine`."""

    machine: AtomicMachine

    def exempt_from_rollbacks(self, actors: Actors) -> None:
        is_small = self.machine.checkpoint_bytes < MIN_BACKGROUND_BYTES and self.is_below(actors, MIN_BACKGROUND_BYTES)
        if is_small or self.machine.begin_checkpoint(self.size) is None:
            self.machine.forget_calls()

    def digest_in_background(self, actor: str) -> BackgroundCall | None:
        """Start a checkpoint with the digest, because no rollback may replay the calls that a digest covers.

        Each gets its own child, so that a rollback need not wait for the digest, which is much slower.
        """
        if (copy := self.machine.begin_checkpoint(self.size)) is None:
            return None
        digest = self._fork(lambda: [b"%d" % self.machine.digest()])
        return None if digest is None else _CheckpointedDigest(copy.call, digest)


class _CheckpointedDigest:
    """A `BackgroundCall` for a digest. It fails if the checkpoint does, because a rollback then replays its calls."""

    def __init__(self, checkpoint: BackgroundCall, digest: BackgroundCall) -> None:
        self._checkpoint, self._digest = checkpoint, digest

    def poll(self) -> int | None:
        return self._checkpoint.poll() and self._digest.poll()

    def wait(self) -> int:
        return self._checkpoint.wait() and self._digest.wait()

    def read(self, start: int, stop: int) -> bytes:
        return self._digest.read(start, stop)
