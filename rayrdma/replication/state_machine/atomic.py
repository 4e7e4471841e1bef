"""The state machine of an actor with ``atomic=True``: a command that raises an exception changes nothing.

Copying the state before every command would cost time in proportion to its size. So the state is checkpointed only
periodically, and the commands since then are kept. A rollback loads the checkpoint and replays those commands. It
reports one whose result differs in `Execution.unreproduced`.
"""

from __future__ import annotations

from typing import Any

from rayrdma.replication.consensus.interface import READ_MOMENT, CodeUnavailable, Moment
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.interruption import find_interruption
from rayrdma.replication.state_machine.outbox import removed_positions
from rayrdma.replication.state_machine.outcomes import is_reproduced, result_to_keep

COMMANDS_PER_CHECKPOINT = 64
"""The number of commands between two checkpoints. A higher number makes commands cheaper and rollbacks slower."""


class AtomicMachine(ActorMachine):
    """An `ActorMachine` that rolls back a command's changes if the command raises an exception."""

    def _set_state(self, value: Any, version: bytes) -> None:
        super()._set_state(value, version)
        self._checkpoint = b""
        # The commands since the checkpoint. Each has its method, arguments and `Moment`, the number of messages then in
        # the outbox, the positions of its successful message cancellations, and its result.
        self._commands_since_checkpoint: list[tuple[str, bytes, Moment, int, tuple[int, ...], bytes | None]] = []

    def forget_calls(self) -> None:
        self._checkpoint = b""

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Take a checkpoint if one is due. Then execute the call, and return its packed result or exception."""
        # Commands with the same `Moment` (log timestamp and seed) share one random sequence. A checkpoint must not
        # separate them, because a replay would restart that sequence in the middle.
        full = (
            len(self._commands_since_checkpoint) >= COMMANDS_PER_CHECKPOINT
            and self._commands_since_checkpoint[-1][2] != moment
        )
        if moment is not READ_MOMENT and (full or not self._checkpoint):
            self._checkpoint, self._commands_since_checkpoint = self.pickled_state(), []
        return super().call(method, arguments, moment)

    def execute(self, method: str, arguments: bytes) -> bytes:
        """Call a method and return its packed result. If it raises, roll the state back and re-raise."""
        if self.moment is READ_MOMENT:  # a read changes nothing, so there is nothing to roll back
            return super().execute(method, arguments)
        try:
            result = super().execute(method, arguments)
        except BaseException:
            self._roll_back()
            raise
        removed = removed_positions(self.outgoing) if self.outgoing else ()
        kept = result_to_keep(result)
        self._commands_since_checkpoint.append((method, arguments, self.moment, self.pending_at_start, removed, kept))
        return result

    def _replay(self, method: str, arguments: bytes) -> bytes | None:
        """Replay an earlier command, and return its packed result. Return None if it raises now."""
        try:
            with self.execution.replaying():
                return super().execute(method, arguments)
        except Exception as error:
            is_interrupted = self.is_interruptible() and find_interruption(error)
            if is_interrupted or isinstance(error, CodeUnavailable) or not self.moment.key:
                raise
            return None

    def _roll_back(self) -> None:
        checkpoint, commands, current_moment = self._checkpoint, self._commands_since_checkpoint, self.moment
        self._set_state(load(checkpoint), self.version)
        try:
            for method, arguments, self.moment, self.pending_at_start, removed, kept in commands:
                self.outbox.replayed_cancellations = {*removed}
                if not is_reproduced(kept, self._replay(method, arguments)) and self.moment.key:
                    self.execution.unreproduced.append(("", method))
                self.outgoing = []  # the original execution has already put these messages in the outbox
        finally:
            self.outbox.replayed_cancellations = None
        self._checkpoint, self._commands_since_checkpoint, self.moment = checkpoint, commands, current_moment
