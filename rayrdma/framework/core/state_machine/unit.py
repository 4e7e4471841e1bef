"""The execution unit: an actor with its last checkpoint and the calls since, so that a call can be rolled back.

Copying the state before every call would cost time in proportion to its size. So it is pickled only when the calls
since the last checkpoint outweigh it, and in a fork if that is costly. A rollback loads the checkpoint and replays
those calls. It reports one whose result differs in `Execution.unreproduced`. No digest covers them, so the leader
replays them twice, and reports them all if the two states differ.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import msgspec

from rayrdma.framework.core.consensus.interface import BackgroundCall, CodeUnavailable, Moment
from rayrdma.framework.core.serde.digest import digest_of_picklable_parts
from rayrdma.framework.core.serde.instance import pack_state
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.background_copy import MIN_BACKGROUND_BYTES, Fork, begin_copy, copy_cost
from rayrdma.framework.core.state_machine.history import History
from rayrdma.framework.core.state_machine.interruption import find_interruption
from rayrdma.framework.core.state_machine.outbox import removed_positions
from rayrdma.framework.core.state_machine.outcomes import is_reproduced
from rayrdma.framework.core.state_machine.step_inputs import inputs_of_call, weight_of
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.old_rollbacks import was_reproduced
from rayrdma.model.errors import UsageError

CALL_WEIGHT_BYTES = 256
"""The weight of a call in a history, besides its arguments and its result."""
QUICK_CALL_NS = 50_000
"""The duration that this weight includes. Most of it is the cost of making any call."""
PICKLE_NS_PER_BYTE = 20
"""The assumed speed of pickling. It converts a call's duration into weight, which bounds the duration of a rollback."""
MIN_HISTORY_BYTES = 1 << 15
MAX_HISTORY_BYTES = 32 << 20
"""A checkpoint is due when the history weighs as much as the state costs to copy, within these two bounds."""
COMMANDS_PER_CHECKPOINT = 64
"""How many commands share the price of a routine fork, unless they reach the upper bound."""


class PastCall(msgspec.Struct, frozen=True, gc=False):
    """A call that a rollback replays.

    Attributes:
        cancellations: the positions of its successful message cancellations (see `removed_positions`).
        pending_messages: the number of messages in the outbox when it started; None if another process executed it.
        result: its packed result, if this process executed it. None stands for an exception.
    """

    method: str
    arguments: bytes
    moment: Moment
    cancellations: Sequence[int]
    pending_messages: int | None = None
    result: bytes | None = None


class ExecutionUnit(ActorMachine, ABC):
    """An `ActorMachine` that can roll back the running call. A subclass chooses the encoding of its checkpoints.

    Attributes:
        checkpoint: the pickled state before the calls in ``history``.
        cost: the `copy_cost` of the checkpoint.
        can_fork: False once a background checkpoint has failed. Some states cannot be pickled in a fork.
        is_rolling_back: whether the running method is being replayed for a rollback.
    """

    can_roll_back = True
    checkpoint = b""
    cost = 0
    can_fork = True
    is_rolling_back = False
    history: History[PastCall]

    @abstractmethod
    def pickled(self) -> bytes:
        """Return the current state, pickled. If it cannot be copied, raise a UsageError that names the attribute."""

    @abstractmethod
    def _load_checkpoint(self) -> Any:
        """Return a new instance with the state in `checkpoint`."""

    def set_checkpoint(self, state: bytes) -> None:
        """Make a pickle of the current state the checkpoint. That discards the history, with any pending checkpoint."""
        self.checkpoint = state
        self.cost = copy_cost(state)
        self.history = History()

    @property
    def is_costly(self) -> bool:
        """Whether pickling the state would stall callers for longer than a fork does."""
        return self.cost >= MIN_BACKGROUND_BYTES

    @property
    def is_checkpoint_due(self) -> bool:
        """Whether the history has become more work than a new checkpoint."""
        weight = self.history.weight
        if weight < MIN_HISTORY_BYTES or self.history.pending is not None:
            return False
        if self.is_costly and len(self.history.commands) < COMMANDS_PER_CHECKPOINT:
            return weight >= MAX_HISTORY_BYTES
        return weight >= min(self.cost, MAX_HISTORY_BYTES)

    def begin_checkpoint(self, fork: Fork) -> bool:
        """Start a checkpoint in the background, in place of one that is still running. Return whether it has started.

        If it succeeds, no rollback replays the calls so far.
        """
        self.collect_checkpoint()  # if the new one fails, the one that has arrived is the next best
        if not self.can_fork:
            return False
        copy = begin_copy(fork, lambda: (b"", self.pickled()), self.cost, len(self.history.commands))
        if copy is not None:
            self.history.set_pending(copy)
        return copy is not None

    def collect_checkpoint(self, waits: bool = False) -> bool:
        """Adopt the pending checkpoint if it has arrived. Return False if it has failed, until another one is set."""
        history = self.history
        pending = history.pending
        if pending is None:
            return True
        # Calls that outrun the fork wait for it, or the history would grow without a bound.
        must_wait = waits or history.weight >= 2 * MAX_HISTORY_BYTES
        size = self._wait_for(pending.call) if must_wait else pending.call.poll()
        if size:
            self.set_checkpoint(pending.state())
            self.history.inherit(history)
        elif size == 0:
            self.can_fork = False
        return size != 0

    def _wait_for(self, call: BackgroundCall) -> int:
        return call.wait()

    def remember(self, method: str, arguments: bytes, result: bytes | None) -> None:
        """Add the call that has just run to the history. Without a result, it has raised and its changes are kept."""
        cancellations = removed_positions(self.outgoing) if self.outgoing else ()
        call = PastCall(method, arguments, self.moment, cancellations, self.pending_at_start, result)
        self.history.commands.append(call)
        self.history.weight += len(result or b"")
        if self.moment.inputs:
            self.history.weight += weight_of(inputs_of_call(self.moment))  # S3

    def roll_back(self) -> None:
        """Undo the running call, with the messages that it has sent.

        Raises:
            CodeUnavailable: this process cannot load the checkpoint, or the arguments of a call.
        """
        self.collect_checkpoint(waits=True)  # the calls that it covers may not be repeatable
        self._replay_history()
        if self._must_confirm_replay():
            first = self.value  # while it lives, no part of the second has the same address
            self._replay_history()
            if not _are_equal(first, self.value):
                self.execution.unreproduced += ((self.actor_id, call.method) for call in self.history.commands)

    def _must_confirm_replay(self) -> bool:
        """Return whether a replay replaces the leader's state, which would then overwrite that of any follower (E9)."""
        execution, commands = self.execution, self.history.commands
        is_own_execution = bool(commands) and commands[-1].pending_messages is not None
        is_users = not type(self.value).__module__.startswith("rayrdma.")
        return execution.is_first and is_own_execution and is_users and not execution.unreproduced

    def _replay_history(self) -> None:
        moment = self.moment
        # A subclass drops the history together with the state, but this state is the history's own start.
        ActorMachine._set_state(self, self._load_checkpoint(), self.version)
        is_old = self.execution.is_replay and not rules.WHOLE_DIGESTS.holds_for(moment.format)
        matches = was_reproduced if is_old else is_reproduced
        self.is_rolling_back = True
        try:
            for call in self.history.commands:
                result = self._replay(call)
                is_repeatable = rules.LOGGED_SOURCES.holds_for(call.moment.format)
                if call.pending_messages is not None and is_repeatable and not matches(call.result, result):
                    self.execution.unreproduced.append((self.actor_id, call.method))
                self.outgoing = []  # the original execution has already put these messages in the outbox
        finally:
            self.is_rolling_back = False
            self.outbox.replayed_cancellations = None
            self.moment = moment

    def _replay(self, call: PastCall) -> bytes | None:
        """Execute an earlier call again. Return its packed result, or None if it raises or departs from its inputs."""
        self.outbox.replayed_cancellations = {*call.cancellations}
        try:
            with self.execution.replaying(), self.method_context(call.moment):
                if call.pending_messages is not None:
                    self.pending_at_start = call.pending_messages
                result = ActorMachine.execute(self, call.method, call.arguments)
                return None if self.execution.input_difference(inputs_of_call(call.moment)) else result
        except BaseException as error:
            # A method's own SystemExit looks like a signal's, but then the call has raised originally too.
            is_interrupted = call.result is not None and self.is_interruptible() and find_interruption(error)
            if is_interrupted or isinstance(error, CodeUnavailable):
                raise
            return None


def _are_equal(first: Any, second: Any) -> bool:
    with suppress(UsageError):
        if pack_state(first) == pack_state(second):  # this is quicker, but equal states may have different pickles
            return True
    return digest_of_picklable_parts(first) == digest_of_picklable_parts(second)


def call_weight(arguments: bytes, duration_ns: int) -> int:
    """Return what a command adds to `History.weight`, in bytes."""
    extra_ns = duration_ns - QUICK_CALL_NS if duration_ns > QUICK_CALL_NS else 0
    return CALL_WEIGHT_BYTES + len(arguments) + extra_ns // PICKLE_NS_PER_BYTE
