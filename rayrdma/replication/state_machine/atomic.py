"""The state machine of a stand-alone actor with ``atomic=True``: a command that raises changes nothing."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayrdma.replication.consensus.interface import READ_MOMENT, Moment
from rayrdma.replication.serde.values import load_snapshot
from rayrdma.replication.state_machine.history import History
from rayrdma.replication.state_machine.unit import ExecutionUnit, call_weight

MAX_UNFIT_HISTORY = 64
"""How many calls a rollback replays at most if a method is unfit for replay. It repeats that method's effects."""


class AtomicMachine(ExecutionUnit):
    """An `ExecutionUnit` that rolls back every command that raises. Without a checkpoint, a command takes one first.

    Attributes:
        clock: returns a monotonic time in nanoseconds. It affects only when checkpoints are taken.
        has_unfit_methods: returns whether a method is known to be unfit for replay.
    """

    clock: Callable[[], int] = int
    has_unfit_methods: Callable[[], bool] = bool

    def pickled(self) -> bytes:
        return self.pickled_state()

    def _load_checkpoint(self) -> Any:
        return load_snapshot(self.checkpoint)

    def _set_state(self, value: Any, version: bytes) -> None:
        super()._set_state(value, version)
        self.forget_calls()

    def restore_parts(self, version: bytes, data: bytes, stored_outbox: bytes) -> None:
        super().restore_parts(version, data, stored_outbox)
        self.set_checkpoint(bytes(data))

    def forget_calls(self, may_fork: bool = False) -> None:
        if not (may_fork and self.is_costly and self.fork is not None and self.begin_checkpoint(self.fork)):
            self.checkpoint = b""
            self.history = History()

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Take a checkpoint if one is due. Then execute the call, and return its packed result or exception."""
        if moment is READ_MOMENT:
            return super().call(method, arguments, moment)
        # Commands with the same `Moment` (log timestamp and seed) share one random sequence. A checkpoint must not
        # separate them, because a replay would restart that sequence in the middle.
        commands = self.history.commands
        if not (commands and commands[-1].moment == moment):
            self._renew_checkpoint()
        began_ns = self.clock()
        result = super().call(method, arguments, moment)
        self.history.weight += call_weight(arguments, self.clock() - began_ns)
        return result

    def _renew_checkpoint(self) -> None:
        has_failed = not self.collect_checkpoint()
        if has_failed or (len(self.history.commands) >= MAX_UNFIT_HISTORY and self.has_unfit_methods()):
            self.forget_calls()
        elif self.is_checkpoint_due:
            self.forget_calls(may_fork=True)
        if not self.checkpoint:
            self.set_checkpoint(self.pickled())

    def execute(self, method: str, arguments: bytes) -> bytes:
        """Call a method and return its packed result. If it raises, roll the state back and re-raise."""
        if self.moment is READ_MOMENT:  # a read changes nothing, so there is nothing to roll back
            return super().execute(method, arguments)
        try:
            result = super().execute(method, arguments)
        except BaseException:
            self.roll_back()
            raise
        if self.checkpoint:  # an upgrade has dropped the history, and is never replayed
            self.remember(method, arguments, result)
        return result
