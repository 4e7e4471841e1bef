"""The state machine of a stand-alone actor with ``atomic=True``: a command that raises changes nothing."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from typing import Any

from msgspec.structs import astuple

from rayrdma.framework.core.consensus.interface import READ_MOMENT, Moment
from rayrdma.framework.core.serde.load_check import checked_pickle
from rayrdma.framework.core.serde.values import load_snapshot
from rayrdma.framework.core.state_machine.snapshot_format import join_snapshot
from rayrdma.framework.core.state_machine.unit import (
    COMMANDS_PER_CHECKPOINT,
    MAX_HISTORY_BYTES,
    ExecutionUnit,
    PastCall,
    call_weight,
)
from rayrdma.model.errors import UsageError

MIN_AGE_NS = 1_000_000_000
AGE_NS_PER_BYTE = 500
"""A checkpoint is also due when the oldest kept command is older than both, or the newest is older than the first.
An old command may not be repeatable.
"""


class AtomicMachine(ExecutionUnit):
    """An `ExecutionUnit` that rolls back every command that raises. Without a checkpoint, a command takes one first.

    Attributes:
        clock: returns a monotonic time in nanoseconds. It affects only when checkpoints are taken.
        has_unfit_methods: returns whether a method is known to be unfit for replay.
    """

    clock: Callable[[], int] = int
    has_unfit_methods: Callable[[], bool] = bool
    _needs_checkpoint = True  # before the next command. The old one stays until then, in case that fails.

    def pickled(self) -> bytes:
        return checked_pickle(self.value, self.pickled_state, load_snapshot)

    def _load_checkpoint(self) -> Any:
        return load_snapshot(self.checkpoint)

    def _set_state(self, value: Any, version: bytes) -> None:
        super()._set_state(value, version)
        self.set_checkpoint(b"")

    def set_checkpoint(self, state: bytes) -> None:
        super().set_checkpoint(state)
        self._needs_checkpoint = not state

    def snapshot_with_history(self, version: bytes) -> bytes:
        calls = pickle.dumps([*map(astuple, self.history.commands)])
        return self.checkpoint and join_snapshot(
            version, self.checkpoint, self.outbox.snapshot(), calls, self.execution.new_blob
        )

    def restore(self, data: bytes) -> None:
        version, state, outbox, calls = self._split(data)
        self.restore_parts(version, state, outbox)
        if calls:
            self.history.commands = [PastCall(*each) for each in pickle.loads(bytes(calls))]
            self.roll_back()

    def restore_parts(self, version: bytes, data: bytes, stored_outbox: bytes) -> None:
        super().restore_parts(version, data, stored_outbox)
        self.set_checkpoint(data)

    def forget_calls(self, may_fork: bool = False) -> None:
        if may_fork and self.is_costly and self.fork is not None and self.begin_checkpoint(self.fork):
            return
        self.history.set_pending(None)
        self._needs_checkpoint = True

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Take a checkpoint if one is due. Then execute the call, and return its packed result or exception."""
        if moment is READ_MOMENT:
            return super().call(method, arguments, moment)
        # Commands with the same `Moment` (log timestamp and seed) share one random sequence. A checkpoint must not
        # separate them, because a replay would restart that sequence in the middle.
        commands = self.history.commands
        if self._needs_checkpoint or not (commands and commands[-1].moment == moment):
            self._renew_checkpoint(moment.time_ns)
        began_ns = self.clock()
        result = super().call(method, arguments, moment)
        self.history.weight += call_weight(arguments, self.clock() - began_ns)
        return result

    def _renew_checkpoint(self, time_ns: int) -> None:
        if not self.collect_checkpoint():
            self.forget_calls()
        is_long = len(self.history.commands) >= COMMANDS_PER_CHECKPOINT or self.history.weight >= MAX_HISTORY_BYTES
        if is_long and not self._needs_checkpoint:
            if self.has_unfit_methods():  # a rollback would repeat their effects
                self.forget_calls()
            elif self.is_checkpoint_due or self._has_old_commands(time_ns):
                self.forget_calls(may_fork=True)
        if self._needs_checkpoint:
            try:
                self.set_checkpoint(self.pickled())
            except UsageError:
                if not self.checkpoint:
                    raise
                self._needs_checkpoint = False
                self.is_uncopyable = True

    def _has_old_commands(self, time_ns: int) -> bool:
        if self.history.pending is not None:
            return False
        commands = self.history.commands
        max_age_ns = max(MIN_AGE_NS, len(self.checkpoint) * AGE_NS_PER_BYTE)
        return time_ns - commands[0].moment.time_ns >= max_age_ns or time_ns - commands[-1].moment.time_ns >= MIN_AGE_NS

    def execute(self, method: str, arguments: bytes) -> bytes:
        """Call a method and return its packed result. If it raises, roll the state back and re-raise."""
        if self.moment is READ_MOMENT:  # a read changes nothing, so there is nothing to roll back
            return super().execute(method, arguments)
        try:
            result = super().execute(method, arguments)
        except BaseException:
            self.roll_back()
            raise
        # The command's next message may be rolled back, which must not replay this one.
        if self.execution.has_dropped_inputs or self.execution.must_not_replay:
            self.forget_calls()
        if self.checkpoint:  # an upgrade has dropped the history, and is never replayed
            self.remember(method, arguments, result)
        return result
