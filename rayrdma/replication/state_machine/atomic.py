"""The state machine of an actor with ``atomic=True``: a command that raises an exception changes nothing.

Copying the state before every command would cost time in proportion to its size. So the state is checkpointed only
periodically, and the commands since then are kept. A rollback loads the checkpoint and replays those commands. It
reports one whose result differs in `Execution.unreproduced`.

A large state is checkpointed less often, and in the background.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayrdma.replication.consensus.interface import READ_MOMENT, CodeUnavailable, Moment
from rayrdma.replication.serde.values import load_snapshot
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.background_copy import BackgroundCopy, begin_copy, is_worth_a_fork
from rayrdma.replication.state_machine.interruption import find_interruption
from rayrdma.replication.state_machine.outbox import removed_positions
from rayrdma.replication.state_machine.outcomes import is_reproduced, result_to_keep

COMMANDS_PER_CHECKPOINT = 64
"""The minimum number of commands between two routine checkpoints."""
COMMAND_OVERHEAD_BYTES = 512
"""The memory that a kept command takes, besides its arguments."""
MAX_INTERVAL_BYTES = 32 << 20
"""A checkpoint is due when the kept commands are as large as the state, or reach this size."""
CHECKPOINT_NS_PER_BYTE = 20
"""The assumed cost of a checkpoint. One is also due when the commands have run as long, which bounds a rollback."""
MIN_AGE_NS, AGE_NS_PER_BYTE = 1_000_000_000, 500
"""A checkpoint is also due when the oldest kept command is older than both, or the newest is older than the first.
An old command may not be repeatable.
"""
MAX_BACKLOG_BYTES = 64 << 20
"""The size of the commands that may run during a background checkpoint. Further commands wait for it."""


class _History:
    """What a rollback needs.

    Attributes:
        checkpoint: the pickled state; empty if the next command must take one first.
        commands: the commands since the checkpoint. Each has its method, arguments and `Moment`, the number of messages
            then in the outbox, the positions of its successful message cancellations, and its result.
        pending: the next checkpoint, while it is being taken in the background.
        recent_bytes, recent_ns: the size and execution time of the commands since the newest checkpoint was started.
    """

    def __init__(self, checkpoint: bytes = b"") -> None:
        self.checkpoint, self.recent_bytes, self.recent_ns = checkpoint, 0, 0
        self.commands: list[tuple[str, bytes, Moment, int, tuple[int, ...], bytes | None]] = []
        self.pending: BackgroundCopy | None = None

    def is_checkpoint_due(self, time_ns: int) -> bool:
        size = len(self.checkpoint)
        return len(self.commands) >= COMMANDS_PER_CHECKPOINT and (
            self.recent_bytes >= min(size, MAX_INTERVAL_BYTES)
            or self.recent_ns >= size * CHECKPOINT_NS_PER_BYTE
            or time_ns - self.commands[0][2].time_ns >= max(MIN_AGE_NS, size * AGE_NS_PER_BYTE)
            or time_ns - self.commands[-1][2].time_ns >= MIN_AGE_NS
        )

    def collect(self, waits: bool) -> bool:
        """Adopt the pending checkpoint if it has arrived. Return False if it has failed, and leave it pending then."""
        if (pending := self.pending) is None:
            return True
        if size := pending.call.wait() if waits else pending.call.poll():
            self.checkpoint, self.commands, self.pending = pending.state(), self.commands[pending.position :], None
        return size != 0


class AtomicMachine(ActorMachine):
    """An `ActorMachine` that rolls back a command's changes if the command raises an exception.

    Attributes:
        clock: returns a monotonic time in nanoseconds. It affects only when checkpoints are taken.
        has_unfit_methods: returns whether a method is known to be unfit for replay. If so, a rollback never replays
            more than `COMMANDS_PER_CHECKPOINT` commands.
    """

    clock: Callable[[], int] = int
    has_unfit_methods: Callable[[], bool] = bool

    def _set_state(self, value: Any, version: bytes) -> None:
        super()._set_state(value, version)
        self._history = _History()

    def restore_parts(self, version: bytes, data: bytes, stored_outbox: bytes) -> None:
        super().restore_parts(version, data, stored_outbox)
        self._history = _History(bytes(data))

    def forget_calls(self) -> None:
        self._history = _History()

    @property
    def checkpoint_bytes(self) -> int:
        """The size of the latest checkpoint; 0 if there is none."""
        return len(self._history.checkpoint)

    def begin_checkpoint(self, size: int) -> BackgroundCopy | None:
        """Start a checkpoint in the background, in place of one that is still running. Return None if that fails.

        If the returned copy succeeds, no rollback replays the calls so far.

        Args:
            size: the approximate size of the state in bytes.
        """
        if self.fork is None:
            return None
        (history := self._history).collect(waits=False)
        copy = begin_copy(self.fork, lambda: (b"", self.pickled_state()), size, len(history.commands))
        if copy is not None:
            history.pending, history.recent_bytes, history.recent_ns = copy, 0, 0
        return copy

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Take a checkpoint if one is due. Then execute the call, and return its packed result or exception."""
        if moment is READ_MOMENT:
            return super().call(method, arguments, moment)
        # Commands with the same `Moment` (log timestamp and seed) share one random sequence. A checkpoint must not
        # separate them, because a replay would restart that sequence in the middle.
        commands = self._history.commands
        if not (commands and commands[-1][2] == moment) and not self._renew_in_background(moment.time_ns):
            self._history = _History(self.pickled_state())
        began_ns = self.clock()
        result = super().call(method, arguments, moment)
        self._history.recent_ns += self.clock() - began_ns
        return result

    def _renew_in_background(self, time_ns: int) -> bool:
        """Collect or start a background checkpoint. Return False if one must be taken in the foreground instead."""
        history = self._history
        if not (history.collect(waits=history.recent_bytes >= MAX_BACKLOG_BYTES) and history.checkpoint):
            return False
        if len(history.commands) >= COMMANDS_PER_CHECKPOINT and self.has_unfit_methods():
            return False
        if history.pending is not None or not history.is_checkpoint_due(time_ns):
            return True
        size = len(history.checkpoint)
        return self.fork is not None and is_worth_a_fork(self.value, size) and self.begin_checkpoint(size) is not None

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
        if (history := self._history).checkpoint:  # an upgrade has dropped the history, and is never replayed
            history.commands.append((method, arguments, self.moment, self.pending_at_start, removed, kept))
            history.recent_bytes += COMMAND_OVERHEAD_BYTES + len(arguments)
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
        history, current_moment = self._history, self.moment
        history.collect(waits=True)  # the pending checkpoint may come with a digest
        self._set_state(load_snapshot(history.checkpoint), self.version)
        try:
            for method, arguments, self.moment, self.pending_at_start, removed, kept in history.commands:
                self.outbox.replayed_cancellations = {*removed}
                if not is_reproduced(kept, self._replay(method, arguments)) and self.moment.key:
                    self.execution.unreproduced.append(("", method))
                self.outgoing = []  # the original execution has already put these messages in the outbox
        finally:
            self.outbox.replayed_cancellations = None
        self._history, self.moment = history, current_moment
