"""The commands since an actor's last valid base, and when to try another (rules W3 and W4 in `machine`)."""

from __future__ import annotations

from rayrdma.framework.core.consensus.interface import Call
from rayrdma.framework.core.state_machine.background_copy import BackgroundCopy
from rayrdma.framework.core.state_machine.history import History
from rayrdma.framework.core.state_machine.step_inputs import weight_of

MAX_TAIL_COMMANDS, MAX_TAIL_BYTES = 50_000, 64 << 20
"""The limits on a tail: its commands, and the size of their arguments and inputs."""
PENDING_LIMIT_FACTOR = 5
"""By what factor a tail may exceed those limits while a base that is likely to be valid is being checked."""
STEPS_PER_COMMAND = 8
"""How many steps of tasks count as one more command, because they take as long to replay."""
MIN_COMMANDS_PER_BASE = 256
STATE_BYTES_PER_COMMAND = 128
"""The state size that earns one more command between two bases, so that pickling takes a constant time per command.

Every replica takes its own bases, and this size of small objects takes about a tenth as long as a command.
"""
CHECK_COST_FACTOR = 8
"""By what factor a base with coroutines is rarer, because it must be loaded and compared."""
QUIET_INTERVAL_SHARE = 7 / 8
"""The share of that interval after which a quiet moment is used, so that it comes before an arbitrary one."""
MIN_QUIET_BYTES = 1 << 18
"""A quiet moment is also used once the arguments outweigh this and the state, because each snapshot contains them."""


class Tail(History[Call]):
    """The commands since a base, which is the checkpoint of an actor with an event loop. Weights count commands.

    Args:
        state_bytes, roots: the size of that base.
    Attributes:
        length: the number of commands, plus allowances for their arguments and their steps.
        suspects: the methods whose calls have blocked the latest attempt at a base; empty if attempts are cheap.
    """

    def __init__(self, state_bytes: int = 0, roots: int = 0) -> None:
        super().__init__()
        self.length = 0.0
        self._is_pending_promising = False
        self.suspects: list[str] = []
        half = MAX_TAIL_COMMANDS // 2
        self._idle_interval = min(half, max(MIN_COMMANDS_PER_BASE, state_bytes // STATE_BYTES_PER_COMMAND))
        self._interval = min(half, CHECK_COST_FACTOR * max(self._idle_interval, 4 * roots))
        self._idle_due, self._due = float(self._idle_interval), float(self._interval)
        self._roots = roots
        self._quiet_due = QUIET_INTERVAL_SHARE * self._interval
        self._quiet_budget_bytes = max(MIN_QUIET_BYTES, state_bytes)
        self._bytes = 0

    def append(self, command: Call, steps: int) -> None:
        """Add a command that has been executed, and has run this many steps of tasks."""
        self.commands.append(command)
        _, arguments, moment = command
        size = len(arguments) + (weight_of(moment.inputs) if moment.inputs else 0)
        weight = 1 + steps // STEPS_PER_COMMAND + size * MAX_TAIL_COMMANDS / MAX_TAIL_BYTES
        self.length += weight
        self.weight += weight
        self._bytes += size

    def set_pending(self, pending: BackgroundCopy | None, is_promising: bool = False) -> None:
        """Record that a base of the current state has been started in the background."""
        super().set_pending(pending)
        self._is_pending_promising = is_promising

    @property
    def is_pending_overdue(self) -> bool:
        """Whether the pending base would have a full tail already."""
        return self.weight >= PENDING_LIMIT_FACTOR * MAX_TAIL_COMMANDS

    def inherit(self, previous: History[Call]) -> None:
        super().inherit(previous)
        self.length = self.weight

    def is_base_due(self, is_promising: bool) -> bool:
        """Return whether to try a new base now, given whether it is likely to be valid, as that of an idle loop is."""
        if self.pending is not None:  # such a chance may not come again, so it replaces a doubtful attempt
            return is_promising and not self._is_pending_promising
        return self.length >= (self._idle_due if is_promising else self._due)

    def take_quiet_moment(self, tasks: int) -> bool:
        """Return whether to try a base because the loop has no more tasks than the last base had. If so, count it.

        A background loop keeps an actor from ever being idle, and most commands belong to a workflow that blocks a
        base. The attempts of `is_base_due` then mostly fail.
        """
        is_due = self.length >= self._quiet_due or self._bytes >= self._quiet_budget_bytes
        if not (is_due and 0 < tasks <= self._roots and self.pending is None):
            return False
        self._quiet_due = self.length + QUIET_INTERVAL_SHARE * self._interval
        self._quiet_budget_bytes = max(self._quiet_budget_bytes, 2 * self._bytes)  # backs off if the attempt fails
        return True

    def postpone(self) -> None:
        """Record that a new base was not valid. One is still taken as soon as the loop is idle."""
        self._due = self.length + self._interval
        # A background attempt from before the limit has not tried the frames.
        if self.length - (0 if self.pending is None else self.weight) < MAX_TAIL_COMMANDS:
            self._due = min(self._due, MAX_TAIL_COMMANDS)
        self.pending = None

    @property
    def is_at_limit(self) -> bool:
        """Whether the next base may be taken from the frames."""
        return self.length >= MAX_TAIL_COMMANDS

    @property
    def is_full(self) -> bool:
        """Whether the tail has reached its limit."""
        # The next command starts a base that is due, on every replica, and in the background if it is costly.
        expects_base = (self.pending is not None or self.length >= self._due) and not self.suspects
        return self.length >= MAX_TAIL_COMMANDS * (PENDING_LIMIT_FACTOR if expects_base else 1)
