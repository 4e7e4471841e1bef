"""The state machine of an actor with ``atomic=True``: a command that raises an exception changes nothing.

Copying the state before every command would cost time in proportion to its size. So the state is checkpointed only
periodically, and the commands since then are kept. A rollback loads the checkpoint and replays those commands.
"""

from __future__ import annotations

from typing import Any

from rayrdma.replication.consensus.interface import NEVER, Moment
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.outbox import removed_positions

KEPT = 64
"""The number of commands between two checkpoints. A higher number makes commands cheaper and rollbacks slower."""


class AtomicMachine(ObjectMachine):
    """An `ObjectMachine` that rolls back a command's changes if the command raises an exception."""

    def _become(self, value: Any, version: bytes) -> None:
        super()._become(value, version)
        self._copy = b""
        # The commands since the checkpoint: method, arguments, moment, the number of messages then in the outbox, and
        # the positions of the command's successful cancellations.
        self._since: list[tuple[str, bytes, Moment, int, tuple[int, ...]]] = []

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Take a checkpoint if one is due. Then execute the call, and return its packed result or exception."""
        # Commands with the same moment share one random sequence, so a checkpoint must not separate them.
        full = len(self._since) >= KEPT and self._since[-1][2] != moment
        if moment is not NEVER and (full or not self._copy):
            self._copy, self._since = self.packed(), []
        return super().call(method, arguments, moment)

    def carry_out(self, method: str, arguments: bytes) -> bytes:
        """Call a method and return its packed result. If it raises, roll the state back and re-raise."""
        if self.moment is NEVER:  # a read changes nothing, so there is nothing to roll back
            return super().carry_out(method, arguments)
        try:
            result = super().carry_out(method, arguments)
        except BaseException:
            self._go_back()
            raise
        removed = removed_positions(self.outgoing) if self.outgoing else ()
        self._since.append((method, arguments, self.moment, self.waiting, removed))
        return result

    def _go_back(self) -> None:
        checkpoint, commands, current_moment = self._copy, self._since, self.moment
        self._become(load(checkpoint), self.version)
        try:
            for method, arguments, self.moment, self.waiting, removed in commands:
                self.mail.repeating = {*removed}
                super().carry_out(method, arguments)
                self.outgoing = []  # the original execution has already put these messages in the outbox
        finally:
            self.mail.repeating = None
        self._copy, self._since, self.moment = checkpoint, commands, current_moment
