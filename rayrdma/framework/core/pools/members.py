"""A loaded member of a pool, and transactions over several members.

A member's *record* holds a pickle of its state, and the calls that it has executed since then are kept too. That is
enough to roll back a transaction, and to snapshot the pool even if one member holds a value that cannot be pickled.

The rules P4 to P6 are defined in `rayrdma.framework.core.pools.pool_machine`.
"""

from __future__ import annotations

import pickle
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import accumulate
from typing import Any, Protocol, TypeAlias

from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import READ_MOMENT, BackgroundCall, CodeUnavailable, Moment
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.core.pools.member_record import MemberRecord, PooledClass, pooled_class_key, read_class
from rayrdma.framework.core.serde.calls import MISSING_CODE_ERRORS, may_import
from rayrdma.framework.core.serde.conversion import migrating_through
from rayrdma.framework.core.serde.instance import load_state, pack_loadable_state, pack_state
from rayrdma.framework.core.serde.instance import own_class as own_class  # stored pickles refer to it in this module
from rayrdma.framework.core.serde.script_classes import explain_unloadable
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.background_copy import MIN_BACKGROUND_BYTES
from rayrdma.framework.core.state_machine.earlier_code import ShippedVersions
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.identity import identity_of
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import Message, Outgoing, Receipt
from rayrdma.framework.core.state_machine.unit import MIN_HISTORY_BYTES, ExecutionUnit, PastCall
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.pickles import without_buffers

POOLED_REF_MODULE = b"rayrdma.framework.caller.refs.pooled_ref"
"""The module name that appears in the pickle of a pooled actor's handle."""
_POOLED_REF_MODULES = (
    POOLED_REF_MODULE,
    b"rayrdma.actors.replicated.caller.refs.pooled_ref",
    b"rayrdma.actors.objects.refs.pooled_ref",
    b"rayrdma.actors.objects.member_info",
)
"""That name, and those in the pickles that releases have stored."""
_MIN_HANDLE_BYTES = min(map(len, _POOLED_REF_MODULES))

ClassLoader: TypeAlias = Callable[[bytes, bool], type]
"""A function that makes this process import a code bundle's modules from now on, and returns the bundle's class.

If its second argument is True, the modules of other classes are hidden, as an upgrade requires.
"""


def has_pooled_handle(pickled: bytes) -> bool:
    """Return whether a pickle may contain the handle of a pooled actor."""
    if len(pickled) <= _MIN_HANDLE_BYTES:
        return False
    pickled = without_buffers(pickled)  # the handles of a message or a transaction are inside a byte string
    return pickled.find(b"rayrdma.") >= 0 and any(module in pickled for module in _POOLED_REF_MODULES)


def not_in_pool_error(name: str) -> UsageError:
    """Return the error for a transaction or nested call that involves an actor outside the pool."""
    return UsageError(
        f"{name!r} is not in the pool of this transaction: it was stopped, is stand-alone, or has another pool= or "
        "storage path (unnamed actors have none), as its status() shows; use rayrdma.send, which reaches any actor"
    )


def moved_out_error(name: str, why: str) -> UsageError:
    """Return the error for a transaction with a former member. An earlier attempt may have caused the move."""
    return UsageError(
        f"{name!r} is not in the pool of this transaction: it was moved out ({why}); the transaction has changed "
        "nothing, but if it caused the move, its I/O until then has happened; use rayrdma.send, which reaches any actor"
    )


class Member(ExecutionUnit):
    """A member whose instance is loaded in memory. Its checkpoint is the state in its record.

    Attributes:
        group: the set of members that this one belongs to.
        unsaved_bytes: an estimate of the growth since the record was last updated; 0 only if the record is up to date.
        running: whether one of the member's methods is executing.
        slow_calls: the number of consecutive slow calls that this replica has executed as the leader.
        has_called_others: whether a method has called another member since this flag was last cleared.
        was_pickled: whether this process has pickled the user's values in the state.
    Raises:
        CodeUnavailable: this process cannot load the member's class or state.
    """

    slow_calls = 0
    has_called_others = was_pickled = False

    def __init__(self, group: MemberGroup, record: MemberRecord, pooled: PooledClass, outbox: Outbox) -> None:
        super().__init__(None, group.is_interruptible)
        self.group = group
        self.record = record
        self.actor_id = record.origin
        self.identity = identity_of(record.origin, record.name, record.namespace)
        self.pooled = pooled
        self.outbox = outbox
        self.arguments_checked = True
        self.execution = group.execution
        self.unsaved_bytes = 0
        self.running = False
        super().set_checkpoint(record.state)  # the record stays as it is
        for method, arguments, moment, *cancellations in pickle.loads(record.since) if record.since else ():
            self.history.commands.append(PastCall(method, arguments, moment, cancellations))
        self.roll_back()

    @property
    def rolls_back(self) -> bool:
        """Whether an exception may cause a rollback, which replays the calls since the last pickle."""
        return self.record.atomic or self.record.social

    def _load_version(self, version: bytes) -> type:
        return self.group.load((read_class(version) if version else self.pooled).code, True)

    def _loader(self) -> object:
        return self.group.load

    def encoded_code(self) -> bytes:
        return self.pooled.code

    def use_modules(self) -> type:
        """Make this process import the modules of the member's class version from now on, and return the class."""
        return self.group.load(self.pooled.code, False)

    def _load_checkpoint(self) -> Any:
        try:
            return load_state(self.checkpoint, self.use_modules())
        except Exception as error:
            reason = explain_unloadable(error) if isinstance(error, MISSING_CODE_ERRORS) else error
            raise CodeUnavailable(f"{self.record.name!r} cannot be loaded in its pool: {reason}") from error

    def _wait_for(self, call: BackgroundCall) -> int:
        return self.group.wait_for_pickle(self, call)

    def restore_savepoint(self, state: bytes, outgoing: list[Outgoing]) -> None:
        """Roll back to a savepoint in the current transaction: a `pickled` state and the messages sent until then."""
        self._set_state(load_state(state, self.use_modules()), b"")
        self.outgoing = outgoing

    def update_record(self) -> None:
        """Pickle the current state and outbox into the record.

        Raises:
            UsageError: the state cannot be pickled. The record then holds the calls since the last pickle instead.
        """
        try:
            if self.history.commands:
                self.set_checkpoint(self.pickled())
        finally:
            self.save_without_pickling()

    def pickled(self) -> bytes:
        self.drop_values_cached_by_reads()
        if not self.record.watched:
            return pack_state(self.value, new_blob=self.execution.new_blob)
        self.use_modules()
        self.was_pickled = True
        return pack_loadable_state(self.value, self.execution.new_blob)

    def set_checkpoint(self, state: bytes) -> None:
        super().set_checkpoint(state)
        self.group.size += len(state) - len(self.record.state)
        self.record.state = state
        self.record.since = b""

    def collect_checkpoint(self, waits: bool = False) -> bool:
        history = self.history
        is_intact = super().collect_checkpoint(waits)
        if self.history is not history:  # the record now lacks only the outbox and the calls since the fork
            self.unsaved_bytes = 1 + min(self.unsaved_bytes, int(history.weight))
        return is_intact

    def save_without_pickling(self) -> None:
        """Save the outbox and the calls since the last pickle in the record. This runs no user code."""
        record = self.record
        outbox = self.outbox.snapshot()
        self.group.size += len(outbox) - len(record.mail)
        record.mail = outbox
        # This form of the calls is stored.
        calls = [(call.method, call.arguments, call.moment, *call.cancellations) for call in self.history.commands]
        record.since = pickle.dumps(calls) if calls else b""
        self.unsaved_bytes = 0
        self.history.weight = 0  # a state that cannot be pickled is not tried again at once

    def execute(self, method: str, arguments: bytes) -> bytes:
        """Call a method and return its packed result.

        If the method calls other members, it becomes a transaction, which commits when it returns and rolls back if it
        raises. An atomic member also rolls back a method that raises on its own.
        """
        moment, group, self.running = self.moment, self.group, True
        if len(arguments) > _MIN_HANDLE_BYTES and moment is not READ_MOMENT and has_pooled_handle(arguments):
            self.record.social = True
        try:
            result = ActorMachine.execute(self, method, arguments)
        except BaseException as error:
            if group.transaction:
                group.roll_back()
            elif moment is not READ_MOMENT and self.record.atomic:
                self.roll_back()
                # Have the state pickled early, so that the next rollback has no calls to replay.
                self.history.weight += MIN_HISTORY_BYTES
            elif moment is not READ_MOMENT and not isinstance(error, CodeUnavailable):
                self.remember(method, arguments, None)
            raise
        finally:
            self.running = False
        if group.transaction:
            group.commit(moment)
        elif moment is not READ_MOMENT:
            self.remember(method, arguments, result)
        return result

    def _execute_message(self, message: Message, moment: Moment, is_own: bool) -> Receipt:
        # If this message is rolled back, that must not repeat the effect of an earlier one in the same command.
        if self.execution.must_not_replay and self.history.commands and self.rolls_back:
            with suppress(UsageError):  # the command's check reports a state that cannot be pickled
                self.set_checkpoint(self.pickled())
        return super()._execute_message(message, moment, is_own)

    def run(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Call a method in a transaction. Exceptions propagate, and its messages are not posted yet."""
        self.running = True
        try:
            with self.method_context(moment):
                return super().execute(method, arguments)
        finally:
            self.running = False

    def call_pool_member(self, name: str, actor_id: str, method: str, arguments: bytes) -> bytes:
        """Call another member from a method of this one. Unless the call is a read, both join one transaction."""
        self.has_called_others = True
        if self.moment is not READ_MOMENT:
            # Replicas may defer the commands of a member that is not marked ``social`` (P6), so such a member must not
            # reach others. During a replay, raise too: calls that reached other members are never replayed, so this one
            # got the same error originally.
            if not self.record.social or self.is_rolling_back:
                raise not_in_pool_error(name)
            self.group.transaction.setdefault(self.record.origin, self)
        try:
            return self.group.run(name, actor_id, method, arguments, self.moment)
        finally:
            self.use_modules()

    def _upgrade(self, version: bytes) -> None:
        # Check this before the import, because a pool keeps its modules, which would hold the wrong files.
        if not self.execution.is_replay and isinstance(loader := self._loader(), ShippedVersions):
            loader.check_versions(self.pooled.code, read_class(version).code)
        check = None if self.execution.is_replay else Execution.check_migration  # a logged upgrade must not fail
        with migrating_through(check):
            value = self._convert_state(version, trial=not self.execution.is_replay)
        self._load_version(version)
        self.set_checkpoint(pack_state(value))
        self.pooled, self.record.key = read_class(version), pooled_class_key(version)
        self._set_state(value, b"")
        # Commit the upgrade as a transaction, so that it is not added to the calls that a rollback replays.
        self.group.transaction[self.record.origin] = self


class TransactionGuard(Protocol):
    """The checks of a pool's leader. An error that one of them raises aborts the transaction."""

    def before_nested_call(self, actor_id: str, method: str, is_read: bool) -> None:
        """Check a member that the running command or read is about to reach."""

    def before_commit(self, member: Member, state: bytes) -> None:
        """Check a participant's new pickled state."""

    def on_refused_commit(self, error: UsageError) -> None:
        """Complete the error of a transaction that a check, or a state that cannot be pickled, has aborted."""


class MemberGroup(ABC):
    """A set of members that can take part in the same transaction.

    Args:
        signalled: returns whether a signal, such as Ctrl-C, can interrupt the calling thread.
        clock: returns a monotonic time in nanoseconds. It only guides maintenance, so results never depend on it.
    Attributes:
        execution: what the running call has done so far, and whether it is a replay.
        loaded: the members that are loaded in memory, by actor id.
        transaction: the members that the current transaction has reached, by actor id; empty outside a transaction.
        participants: the ids of the members that transactions have changed since this attribute was last reset.
        guard: checks transactions; None if nothing does.
        size: the total size of all members' records, in bytes.
        recently_used: the ids of members with a ttl that a refused call, or another member's read, has reached on this
            replica. The log shows neither, so a command has yet to renew their ttl.
        tickets: for each member that is leaving or has left, how many of each session's commands were rejected.
    """

    def __init__(
        self, load: ClassLoader, signalled: Callable[[], bool], notes: ExecutionMarkers, clock: Callable[[], int]
    ) -> None:
        self.load, self.is_interruptible, self.markers, self.clock = load, signalled, notes, clock
        self.execution = Execution()
        self.loaded: dict[str, Member] = {}
        self.transaction: dict[str, Member] = {}
        self.participants: dict[str, None] = {}
        self.guard: TransactionGuard | None = None
        self.size = 0
        self.recently_used: set[str] = set()
        self.tickets: dict[str, dict[int, int]] = {}
        # An error that forces the current transaction to roll back, even if a method catches it.
        self._abort_error: Exception | None = None
        self._call_stack: list[tuple[str, str]] = []  # the stack of nested calls in progress, as (actor id, method)
        self._calls_started = 0  # the number of nested calls started so far

    @abstractmethod
    def load_member(self, actor_id: str) -> Member | None:
        """Return the member with this actor id, loading it if necessary; None if it cannot take calls in this pool."""

    @property
    def is_slow_to_pickle(self) -> bool:
        """Whether the members that have changed since their last pickle are, together, enough work for a fork."""
        costs = accumulate(member.cost for member in self.loaded.values() if member.history.commands)
        return any(total >= MIN_BACKGROUND_BYTES for total in costs)

    @abstractmethod
    def wait_for_pickle(self, member: Member, call: BackgroundCall) -> int:
        """Wait for a background pickle, and return its size. The wait does not count towards a call's deadline."""

    def record_command(self, member: Member, time: int) -> None:
        """Record that a member has executed a command at the log time ``time``."""
        member.record.used = time
        member.record.changes += 1

    def run(self, name: str, actor_id: str, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Call a member's method within the current transaction or read, and return its packed result."""
        if actor_id in self.tickets:  # this call could overtake a rejected one of the same thread
            raise not_in_pool_error(name)
        try:
            if self.guard is not None:
                self.guard.before_nested_call(actor_id, method, moment is READ_MOMENT)
        except Exception as error:
            self._abort_error = error if self.transaction else None
            raise
        try:
            # Replicas may know different suspects, so a command must ignore them or the replicas would diverge. A read
            # changes nothing, so it may safely avoid a suspect.
            member = None if moment is READ_MOMENT and actor_id in self.markers.suspects else self.load_member(actor_id)
            if member is None:
                raise not_in_pool_error(name)
            if member.running:
                raise UsageError(
                    f"{name!r} cannot be called while one of its methods is running; use self.{method}(...) from the "
                    "actor itself, or rayrdma.send from another one"
                )
            if moment is not READ_MOMENT:
                self.transaction.setdefault(actor_id, member)
                moment = replace(moment, seed=moment.seed + (1 + [*self.transaction].index(actor_id) << 80))
            elif not member.pooled.methods.get(method):
                raise UsageError(
                    f"a read-only method cannot call {method}, which may change {name!r}; remove @rayrdma.read from "
                    "the calling method"
                )
            elif member.record.ttl:
                self.recently_used.add(actor_id)
            return self._run(member, method, arguments, moment)
        except CodeUnavailable as error:
            self._abort_error = error if self.transaction else None
            raise

    def _run(self, member: Member, method: str, arguments: bytes, moment: Moment) -> bytes:
        record = member.record
        if moment is not READ_MOMENT:
            record.social |= has_pooled_handle(arguments)
            record.watched |= may_import(arguments)
        self._calls_started = call_number = self._calls_started + 1
        self._call_stack.append((record.origin, method))
        self.markers.set_nested_call(record.origin, method)
        savepoint = None
        try:
            member.use_modules()
            savepoint = (member.pickled(), member.outgoing[:]) if record.atomic and moment is not READ_MOMENT else None
            return member.run(method, arguments, moment)
        except Exception as error:
            # Undo only this atomic member's call, because its caller may catch the exception and continue.
            if savepoint is not None and self._calls_started == call_number:
                member.restore_savepoint(*savepoint)
            # The call has reached other members, whose changes can only be undone with the whole transaction.
            elif savepoint is not None:
                self._abort_error = self._abort_error or error
            raise
        finally:
            self._call_stack.pop()
            self.markers.set_nested_call(*self._call_stack[-1] if self._call_stack else ())

    def commit(self, moment: Moment) -> None:
        """Commit the current transaction. Every state is pickled, because no member can replay its part on its own.

        Raises:
            UsageError: a state cannot be pickled. The transaction has been rolled back.
        """
        try:
            if self._abort_error is not None:
                raise self._abort_error
            states = [member.pickled() for member in self.transaction.values()]
            if self.guard is not None:
                for member, state in zip(self.transaction.values(), states, strict=True):
                    self.guard.before_commit(member, state)
        except Exception as error:
            if self.guard is not None and isinstance(error, UsageError) and error is not self._abort_error:
                self.guard.on_refused_commit(error)
            self.roll_back()
            raise
        participants, self.transaction = self.transaction, {}
        self.participants |= dict.fromkeys(participants)
        # Any participant may have passed a handle to any other, so if one can reach other members, all can.
        social = any(member.record.social for member in participants.values())
        for member, state in zip(participants.values(), states, strict=True):
            member.set_checkpoint(state)
            member.record.social = social
            member.record.has_transacted |= len(participants) > 1
            member.post_outgoing(moment.time_ns)
            member.unsaved_bytes += 1  # the record lacks the outbox
            self.record_command(member, moment.time_ns)

    def roll_back(self) -> None:
        """Undo the current transaction in all members that it has reached.

        Raises:
            CodeUnavailable: the transaction failed only in this process, so this replica must stop.
        """
        participants, self.transaction, abort_error, self._abort_error = self.transaction, {}, self._abort_error, None
        for member in participants.values():
            member.roll_back()
        if isinstance(abort_error, CodeUnavailable):
            raise abort_error

    def run_transaction(self, calls: Iterable[tuple[str, str, str, bytes]], moment: Moment) -> list[bytes]:
        """Execute calls as one transaction, and return their packed results. If one raises, all are rolled back.

        Args:
            calls: for each call, the member's name, its actor id, the method and the packed arguments.
        """
        self.execution.sources = None
        try:
            results = [self.run(*call, moment) for call in calls]
        except BaseException:
            self.roll_back()
            raise
        self.commit(moment)
        return results
