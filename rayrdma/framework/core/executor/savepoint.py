"""The savepoint: an actor's state before a call, with which the leader checks, tries and rolls back that call."""

from __future__ import annotations

from typing import Generic, NamedTuple, Protocol, TypeVar

from rayrdma.framework.core.consensus.interface import REFUSE, Call
from rayrdma.framework.core.executor.check_policy import record_check
from rayrdma.framework.core.executor.commands import (
    MethodInfo,
    Replaced,
    not_executed,
    refusal,
    still_uncopyable,
)
from rayrdma.framework.core.serde.calls import error_in, pack, raised_in
from rayrdma.framework.core.serde.refusals import watch_losses
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.framework.core.state_machine.outcomes import LOOP_COMMANDS, StateDigester
from rayrdma.model.errors import UsageError

S = TypeVar("S")


class Saved(NamedTuple, Generic[S]):
    """An actor's state, in the encoding of its `Subject`.

    Attributes:
        size: its size in bytes.
        error: why the actor cannot be pickled, if so. ``state`` is then an earlier one, with the commands since (G4).
    """

    state: S
    size: int
    error: UsageError | None = None


class Subject(Protocol[S]):
    """What a savepoint needs from a stand-alone or a pooled actor."""

    def actor_class(self) -> type:
        """Return the actor's class."""

    def save(self, is_for_log: bool) -> Saved[S]:
        """Return the present state. Raise UsageError if there is no way to return to it."""

    def check_state(self, command: Call, before: Saved[S], is_for_log: bool) -> int:
        """Pickle the state and return its size. Raise UsageError if that fails, and `Replaced` if it is too large."""

    def return_to(self, before: Saved[S]) -> None:
        """Replace the present state."""

    def reproduces(self, command: Call, before: S, expected: StateDigester) -> bool:
        """Return whether a command that has just run leaves the same state on a copy of the state before it."""


class Savepoint(Generic[S]):
    """The state before one command.

    Args:
        by_state: whether the state after the command is likely to be logged.
    Raises:
        Replaced: the command must not run, because the actor cannot be pickled.
    """

    def __init__(self, subject: Subject[S], info: MethodInfo, command: Call, by_state: bool) -> None:
        self._subject = subject
        self._info = info
        self._command = command
        self._by_state = by_state
        self._class = subject.actor_class()
        try:
            self._before = subject.save(by_state)
        except UsageError as error:
            raise refusal(not_executed(self._class, info.method, error)) from None
        # These are sent again until the repair, and each attempt would repeat their I/O.
        if self._before.error and (info.method in LOOP_COMMANDS or info.method.startswith(OUTBOX_PREFIX)):
            raise refusal(still_uncopyable(self._class, info.method, self._before.error))
        self._check_losses = watch_losses()  # after the save, which has reported those that the state already has

    def check(self, result: bytes) -> None:
        """If the command that has just run must not be logged, roll it back and raise `Replaced`."""
        try:
            size = self._checked_size(result)
        except Replaced:
            self.roll_back()
            raise
        self._info.was_rolled_back = False
        record_check(self._info, self._command[1], result, size - self._before.size)

    def _checked_size(self, result: bytes) -> int:
        if raised_in(result, MemoryError):  # the call might succeed on a follower with more memory
            raise Replaced(REFUSE, pack((result,)), MemoryError(error_in(result)))
        try:
            try:
                return self._subject.check_state(self._command, self._before, self._by_state)
            finally:  # a call that is refused for another reason must not make its loss count as known
                self._check_losses()
        except UsageError as error:
            explain = still_uncopyable if self._before.error else not_executed
            raise refusal(explain(self._class, self._info.method, error)) from None

    def reproduces(self, expected: StateDigester) -> bool:
        """Give the command that has just run a trial. Return False if the copy gets another digest."""
        return bool(self._before.error) or self._subject.reproduces(self._command, self._before.state, expected)

    def roll_back(self) -> None:
        """Undo the command. The method's next call is checked too."""
        self._info.calls = 0
        self._info.was_rolled_back = True
        self._subject.return_to(self._before)
