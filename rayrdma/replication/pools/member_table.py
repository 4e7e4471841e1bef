"""One replica's table of a pool's members. It loads, calls and unloads them.

Every member has a serialized *record*, and is *loaded* while its Python instance is also in memory. ``origin`` is a
member's actor id. A *suspect* is a member whose code has hung or killed a process, or is otherwise due to be moved out
of the pool. The pool's claims and rules are in `pool_machine`.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import zip_longest

from rayrdma.model.errors import EnvironmentProblem, RayrdmaError, UsageError
from rayrdma.replication.consensus.interface import CLASS_VERSION, READ_MOMENT, REFUSE, UPGRADE, CodeUnavailable, Moment
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass, read_class
from rayrdma.replication.pools.members import (
    CALL_OVERHEAD_BYTES,
    REPICKLE_AFTER_BYTES,
    ClassLoader,
    ExecutionMarkers,
    Member,
    MemberGroup,
    has_pooled_handle,
)
from rayrdma.replication.serde.calls import may_import, pack_exception
from rayrdma.replication.serde.values import dump, load
from rayrdma.replication.state_machine.actor_machine import lease_seconds_held
from rayrdma.replication.state_machine.methods import NoLongerReadOnly
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.replication.state_machine.outcomes import ReplayComparison, ReplayDiffers, call_name, read_outcomes

DRY_RUN_TIMEOUT_S = 0.4
"""How long a dry run or a read may take before the watchdog kills the process."""
EXECUTE_TIMEOUT_S = 5.0
"""How long executing a committed command, or pickling a state, may take before the watchdog kills the process."""
LOAD_MEMBER_TIMEOUT_S = 60.0
"""How long loading a member's class or state may take before the watchdog kills the process."""
UNLOAD_AFTER_IDLE_NS = 60_000_000_000
"""The time after its last command at which a member is unloaded, so that only its record remains."""
MAX_LOADED_MEMBERS = 25_000
"""The limit on loaded members. Beyond it they are unloaded in turn, or Python's garbage collector would stall calls."""
COMMANDS_PER_MAINTENANCE = 16
"""The number of commands between two maintenance checks, each of which may pickle or unload one member."""
MAX_TRACKED_CHANGES = 1_024
"""The limit on changed members that are tracked individually. Beyond it, every member counts as changed."""


class NotHere(RayrdmaError, RuntimeError):
    """The actor is no longer in this pool, so the call was not executed. Exit code 69.

    Attributes:
        ticket: 0 unless the actor was moved out of the pool. If it was, the pool numbers each session's rejected calls
            from 1, and this is the call's number. The calls are forwarded to the stand-alone actor in that order.
    """

    exit_code = 69

    def __init__(self, ticket: int = 0) -> None:
        super().__init__("the actor is no longer in its pool")
        self.ticket = ticket


class MemberTable(MemberGroup):
    """The members of a pool, with their classes and outboxes.

    Args:
        clock: returns a monotonic time in nanoseconds. It only guides maintenance, so results never depend on it.
    Attributes:
        records: the record of every member, by actor id.
        classes: the class versions that members use, by key.
        outboxes: the outboxes that have pending or failed messages, by actor id.
        outbox_changes: a counter that grows whenever the outbox dispatcher's work changes.
        shadow_copies: the leader's shadow copies of loaded members, by actor id. It uses them for dry runs.
        may_pickle: whether user code may run to pickle a state. It is False during a restore, which such code could
            crash.
        refused_reads: the number of reads that were refused because they changed the state in a dry run.
        last_changed: the id of the member that was changed most recently.
        touched: the ids of the members that changed since this set was last reset; None if any member may have changed.
    """

    def __init__(
        self, load: ClassLoader, signalled: Callable[[], bool], notes: ExecutionMarkers, clock: Callable[[], int]
    ) -> None:
        super().__init__(load, signalled, notes)
        self.clock, self.may_pickle = clock, True
        self.shadow_copies: dict[str, Member] = {}
        self.outbox_changes = self.refused_reads = self._command_count = 0
        self.replace_members([], {}, "")

    def replace_members(self, records: Sequence[MemberRecord], classes: dict[str, PooledClass], last: str) -> None:
        """Replace all members with those in ``records``, without loading them or running any of their code."""
        self.records, self.classes, self.last_changed = {record.origin: record for record in records}, classes, last
        self._ids_by_name = {record.name: record.origin for record in records}
        self._class_refcounts = Counter(record.key for record in records)
        self.loaded, self.size = {}, sum(record.size for record in records)
        self.shadow_copies.clear()
        self.touched: set[str] | None = None
        self.outboxes: dict[str, Outbox] = {}
        self._seen_outbox_changes: dict[str, int] = {}  # the last seen change counter of each member's outbox
        # Why a member's replay in this process differs from its stored outcomes, by actor id.
        self._replay_differences: dict[str, str] = {}
        # The ids of the loaded members, in the order of their next maintenance check.
        self._maintenance_queue: deque[str] = deque()
        for record in records:
            if record.mail and not record.leaves:
                self._index_outbox(record.origin, Outbox(record.mail))
        self.outbox_changes += 1

    def find_by_name(self, name: str) -> MemberRecord | None:
        """Return the record of the member with this full name, or None if there is none."""
        return self.records.get(self._ids_by_name.get(name, ""))

    def add(self, record: MemberRecord, pooled: PooledClass) -> None:
        """Add a new member, and register its class if the pool does not have it yet."""
        self._retain_class(record.key, pooled)
        record.social |= has_pooled_handle(record.state) or has_pooled_handle(pooled.code)
        self.records[record.origin], self._ids_by_name[record.name] = record, record.origin
        self.size += record.size
        self._maintain_next_member(record.used)
        # If loading the member runs no user code, load it now to keep its first call fast.
        if not record.watched and len(self.loaded) < MAX_LOADED_MEMBERS:
            self._load_member(record)

    def _retain_class(self, key: str, pooled: PooledClass) -> None:
        self.classes.setdefault(key, pooled)
        self._class_refcounts[key] += 1

    def _release_class(self, key: str) -> None:
        self._class_refcounts[key] -= 1
        if not self._class_refcounts[key]:
            del self._class_refcounts[key], self.classes[key]

    def remove(self, origin: str) -> None:
        """Remove a member and everything that is kept for it."""
        record = self.records.pop(origin)
        del self._ids_by_name[record.name]
        self._release_class(record.key)
        self.size -= record.size
        self._touch(origin)
        for table in (
            self.loaded,
            self.shadow_copies,
            self.outboxes,
            self._seen_outbox_changes,
            self._replay_differences,
        ):
            table.pop(origin, None)

    def freeze(self, record: MemberRecord, why: str) -> None:
        """Stop a member from taking calls, and save all of its state in its record, so that it can be moved out."""
        if (member := self.loaded.pop(record.origin, None)) is not None:
            self.pack(member)
        record.leaves = why
        self.shadow_copies.pop(record.origin, None)
        self.outboxes.pop(record.origin, None)
        self._touch(record.origin)

    def call_member(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command on a member, and return the packed result or exception."""
        self._command_count += 1
        if self._command_count % COMMANDS_PER_MAINTENANCE == 0 or len(self.loaded) > MAX_LOADED_MEMBERS:
            self._maintain_next_member(moment.time_ns)
        if record.watched or may_import(arguments):
            record.watched = True
            return self._call_watched(record, method, arguments, moment)
        member = self.loaded.get(record.origin) or self._load_member(record)
        result = member.call(method, arguments, moment)
        self._account_for_command(member, arguments, moment)
        return result

    def _call_watched(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command that may run user code, under the watchdog. Defer it if this process cannot execute it."""
        if not self.markers.may_execute(record.origin) and self._defer(record, method, arguments, moment):
            message = f"the call was executed, but this replica cannot run {record.name!r} to return its result"
            return pack_exception(EnvironmentProblem(message))
        key, started = record.key, self.clock()
        try:
            member = self.loaded.get(record.origin) or self._load_member(record)
            self.markers.start_call(record.origin, method, EXECUTE_TIMEOUT_S, arguments)
            member.use_modules()
            # Check the whole batch of messages first, or a load error could leave it half executed.
            if method.startswith(OUTBOX_PREFIX) and member.try_arguments(method, arguments):
                raise CodeUnavailable(f"this process cannot load the arguments of a message for {record.name!r}")
            result = member.call(method, arguments, moment)
            # If the call took over 1 ms, have the state pickled early, so that a rollback need not replay the call.
            if self.clock() > started + 1_000_000:
                member.unsaved_bytes += REPICKLE_AFTER_BYTES
            self._account_for_command(member, arguments, moment)
        except CodeUnavailable as error:
            if not self._defer(record, method, arguments, moment):
                raise
            return pack_exception(EnvironmentProblem(f"the call was executed, but its result is lost: {error}"))
        finally:
            self.markers.end_call()
        if method == UPGRADE:
            self._finish_upgrade(member, key, load(arguments)[0][0])
        return result

    def _defer(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bool:
        """Append a command that this process cannot run to the member's record. Return False if that is not allowed.

        The command is executed when the member is next loaded, and the other members keep working meanwhile (rule N3 in
        `pool_machine`). An upgrade cannot be deferred. Neither can a command that may call other members, through a
        handle in the state (``social``) or in the arguments, because those members would miss its effects.
        """
        if method == UPGRADE or record.social or has_pooled_handle(arguments):
            return False
        member = self.loaded.get(record.origin)
        if member is not None:
            member.save_without_pickling()
            del self.loaded[record.origin]
        record.deferred += ((method, arguments, moment),)
        record.used, record.changes, self.last_changed = moment.time_ns, record.changes + 1, record.origin
        return True

    def _finish_upgrade(self, member: Member, before: str, version: bytes) -> None:
        if member.pooled != read_class(version):
            raise CodeUnavailable(
                f"the upgrade of {member.record.name!r} succeeded on the leader, but fails in this process"
            )
        self._retain_class(member.record.key, member.pooled)
        self._release_class(before)

    def _account_for_command(self, member: Member, arguments: bytes, moment: Moment) -> None:
        """Account for an executed command, and pickle the state if that is now cheaper than replaying its calls."""
        self.record_command(member, moment.time_ns)
        member.unsaved_bytes += CALL_OVERHEAD_BYTES + len(arguments)
        if member.unsaved_bytes > REPICKLE_AFTER_BYTES and member.unsaved_bytes > member.record.size:
            self.pack(member)

    def record_command(self, member: Member, time: int) -> None:
        record, outbox = member.record, member.outbox
        record.used, record.changes, self.last_changed = time, record.changes + 1, record.origin
        if self.touched is not None:
            self._touch(record.origin)
        if outbox.change_count:
            self.outbox_changes += outbox.change_count != self._seen_outbox_changes.get(record.origin)
            self._seen_outbox_changes[record.origin] = outbox.change_count
            self._index_outbox(record.origin, outbox)

    def _touch(self, origin: str) -> None:
        if self.touched is not None:
            self.touched.add(origin)
            if len(self.touched) > MAX_TRACKED_CHANGES:  # nothing is resetting the set, so stop it from growing
                self.touched = None

    def _index_outbox(self, origin: str, outbox: Outbox) -> None:
        if outbox.pending_count or outbox.failed:
            self.outboxes[origin] = outbox
        else:
            self.outboxes.pop(origin, None)

    def read_member(self, origin: str, called: str, arguments: bytes, dry_run: bool) -> bytes:
        """Execute a read on a member, and return the packed result or exception.

        Args:
            called: the name of the read-only method.
            dry_run: whether to check first, on a copy, that the method does not change the state.
        """
        record = self.records.get(origin)
        if record is None or record.leaves or origin in self.markers.suspects:
            return pack_exception(NotHere())
        pooled = self.classes[record.key]
        if called == CLASS_VERSION:
            return dump(pooled.code, "the result")
        if len(self.loaded) > MAX_LOADED_MEMBERS:
            self._maintain_next_member(0)
        if not (record.watched or may_import(arguments)):
            return (self.loaded.get(origin) or self._load_member(record)).call(called, arguments, READ_MOMENT)
        if not (pooled.ready_made or pooled.methods.get(called)):
            return pack_exception(NoLongerReadOnly(called))
        try:
            member = self.loaded.get(origin) or self._load_member(record)
            self.markers.start_call(origin, called, DRY_RUN_TIMEOUT_S, arguments)
            member.use_modules()
            if dry_run and not pooled.ready_made and (refusal := member.try_read(called, arguments)):
                self.refused_reads += 1
                return member.call(REFUSE, refusal, READ_MOMENT)
            return member.call(called, arguments, READ_MOMENT)
        except ReplayDiffers as error:
            return pack_exception(EnvironmentProblem(str(error)))
        # This process cannot load the member. `NotHere` makes the caller send the command `LOCATE_MEMBER`, which the
        # leader answers by loading the member or by moving it out of the pool.
        except CodeUnavailable:
            return pack_exception(NotHere())
        finally:
            self.markers.end_call()

    def load_member(self, origin: str) -> Member | None:
        record = self.records.get(origin)
        return None if record is None or record.leaves else self.loaded.get(origin) or self._load_member(record, False)

    def _load_member(self, record: MemberRecord, noted: bool = True) -> Member:
        origin, pooled = record.origin, self.classes[record.key]
        if origin in self._replay_differences:
            raise ReplayDiffers(record.name, self._replay_differences[origin])
        if record.watched and noted:
            self.markers.start_call(origin, "the loading of its state", LOAD_MEMBER_TIMEOUT_S)
        # When verifying deferred commands, start from the record's outbox, so that a failed replay changes nothing.
        outbox = None if record.outcomes else self.outboxes.get(origin)
        member = Member(self, record, pooled, outbox or Outbox(record.mail))
        if any(member.try_arguments(method, arguments) for method, arguments, _ in record.deferred):
            raise CodeUnavailable(f"the pool cannot load the arguments of earlier calls to {record.name!r}")
        transaction, self.transaction, deferred = self.transaction, {}, len(record.deferred)
        try:
            if deferred:
                run_deferred(member)
        except ReplayDiffers as error:
            self._replay_differences[origin] = error.reason
            raise
        finally:
            self.transaction = transaction
        member.unsaved_bytes += deferred * CALL_OVERHEAD_BYTES
        self.outbox_changes += deferred
        self.loaded[origin] = member
        self._index_outbox(origin, member.outbox)
        self._maintenance_queue.append(origin)
        return member

    def accept_replay(self, record: MemberRecord) -> None:
        """Discard the stored outcomes of a member's deferred commands, so that any replay of them is accepted."""
        record.outcomes = b""
        self._replay_differences.pop(record.origin, None)

    def pack(self, member: Member) -> None:
        """Bring a member's record up to date.

        If the state cannot or must not be pickled, save the calls since its last pickle instead.
        """
        origin = member.record.origin
        if member.record.watched and (origin in self.markers.suspects or not self.may_pickle):
            return member.save_without_pickling()
        if member.record.watched:
            self.markers.start_call(origin, "the pickling of its state", EXECUTE_TIMEOUT_S)
        with suppress(UsageError):
            member.update_record()
        if member.record.watched:
            self.markers.end_call()

    def _maintain_next_member(self, time: int) -> None:
        """Maintain the next loaded member in turn: pickle it if calls have piled up, and unload it if it is idle."""
        if not self._maintenance_queue:
            return
        if (member := self.loaded.get(origin := self._maintenance_queue.popleft())) is None:
            return
        idle = time > member.record.used + UNLOAD_AFTER_IDLE_NS or len(self.loaded) > MAX_LOADED_MEMBERS
        if member.unsaved_bytes > (0 if idle else member.record.size):
            self.pack(member)
        if idle:
            del self.loaded[origin]
            self.shadow_copies.pop(origin, None)
            self._seen_outbox_changes.pop(origin, None)
        else:
            self._maintenance_queue.append(origin)

    def is_expired(self, record: MemberRecord, moment: Moment) -> bool:
        """Return whether a member's ttl has expired. Pending messages, held leases and deferred calls keep it alive."""
        if not 0 < record.ttl * 1e9 <= moment.time_ns - record.used or record.ttl * 1e9 > moment.service_ns(
            record.used
        ):
            return False
        if record.leaves or record.deferred or record.origin in self.recently_read:
            return False
        if record.origin in self.outboxes and self.outboxes[record.origin].pending_count:
            return False
        with suppress(CodeUnavailable):
            if self.classes[record.key].ready_made and (member := self.load_member(record.origin)) is not None:
                return lease_seconds_held(member.value, moment) <= 0
        return True


def run_deferred(member: Member) -> None:
    """Execute the commands that a pooled actor's record still holds, and check them against their stored outcomes.

    Raises:
        ReplayDiffers: an outcome differs. The record is unchanged, so another process can try the commands again.
    """
    record, comparison = member.record, ReplayComparison()
    for (method, arguments, moment), stored in zip_longest(record.deferred, read_outcomes(record.outcomes)):
        with member.execution.replaying():
            result = member.call(method, arguments, moment)
        if stored is not None:
            comparison.add(call_name(record.kind, method), method, stored, result, member.digest)
    if comparison.difference:
        raise ReplayDiffers(record.name, comparison.difference)
    record.deferred, record.outcomes = (), b""
