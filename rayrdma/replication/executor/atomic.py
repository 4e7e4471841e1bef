"""The executor of a stand-alone actor with ``atomic=True``."""

from __future__ import annotations

from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.executor.commands import Actors
from rayrdma.replication.executor.stand_alone import StandAloneExecutor
from rayrdma.replication.state_machine.atomic import AtomicMachine
from rayrdma.replication.state_machine.background_copy import MIN_BACKGROUND_BYTES, BackgroundCopy


class AtomicExecutor(StandAloneExecutor):
    """The sessions of an `AtomicMachine`."""

    machine: AtomicMachine

    def exempt_from_rollbacks(self, actors: Actors) -> None:
        if self.is_below(actors, MIN_BACKGROUND_BYTES) or self.machine.begin_checkpoint(self.size) is None:
            self.machine.forget_calls()

    def digest_in_background(self, actor: str) -> BackgroundCall | None:
        """Compute the digest as part of a checkpoint, because no rollback may replay the calls that a digest covers.

        If the checkpoint fails, a rollback has to replay those calls, but then there is no digest either.
        """
        copy = self.machine.begin_checkpoint(self.size, lambda: b"%d" % self.machine.digest())
        return None if copy is None else _HeaderCall(copy)


class _HeaderCall:
    """A `BackgroundCall` whose result is the header of a copy."""

    def __init__(self, copy: BackgroundCopy) -> None:
        self._copy = copy

    def poll(self) -> int | None:
        return self._copy.call.poll() and len(self._copy.header())

    def wait(self) -> int:
        return self._copy.call.wait() and len(self._copy.header())

    def read(self, start: int, stop: int) -> bytes:
        return self._copy.header()[start:stop] if start < stop else b""
