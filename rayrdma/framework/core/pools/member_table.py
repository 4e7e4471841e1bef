"""One replica's table of a pool's members. It loads, pickles and unloads them.

Every member has a serialized *record*, and is *loaded* while its Python instance is also in memory.
A *suspect* is a member whose code has hung or killed a process, or is otherwise due to be moved out
of the pool. The pool's claims and rules are in `pool_machine`.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from itertools import zip_longest

from rayrdma.framework.core.consensus.interface import (
    UPGRADE,
    BackgroundCall,
    CodeUnavailable,
    Moment,
)
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.core.pools.member_record import MemberRecord, PooledClass
from rayrdma.framework.core.pools.members import (
    ClassLoader,
    Member,
    MemberGroup,
    has_pooled_handle,
)
from rayrdma.framework.core.serde.script_classes import explain_unloadable
from rayrdma.framework.core.state_machine.actor_machine import lease_seconds_held
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outcomes import ReplayDiffers, call_name, read_outcomes
from rayrdma.framework.core.state_machine.unit import MIN_HISTORY_BYTES, call_weight
from rayrdma.framework.core.state_machine.verifier import Replayed, Verifier
from rayrdma.model.errors import RayrdmaError, UsageError

CALL_DEADLINE_S = 2.0
"""How long the leader may take for a call or a read, by default, before the watchdog kills the process."""
EXECUTE_TIMEOUT_S = 5.0
"""How long replaying a committed command, or pickling a state, may take before the watchdog kills the process."""
LOAD_MEMBER_TIMEOUT_S = 60.0
"""How long loading a member's class or state may take before the watchdog kills the process."""
UNLOAD_AFTER_IDLE_NS = 60_000_000_000
"""The time after its last command at which a member is unloaded, so that only its record remains."""
MAX_LOADED_MEMBERS = 25_000
"""The limit on loaded members. Beyond it they are unloaded in turn, or Python's garbage collector would stall calls."""
BUSY_MEMBER_NS = 5_000_000
"""Maintenance does not pickle a member that was called this recently. Its calls make a checkpoint due."""
MAX_MEMBER_BYTES = 4 << 20
"""The size above which a member is moved out of its pool, because its rollbacks and transactions would stall others."""
MAX_OUTGROWN_BYTES = 64 << 20
"""A write that would take a member beyond this size freezes it at once, without waiting for the pool controller."""
MAX_FORKS = 4
"""How many members can be pickled in the background at once. A further one is pickled in the foreground."""
MISSING_IN_POOL_MARKER = "lacking_in_pool"
"""The attribute that marks an error as caused by a module that the pool's processes lack, but other processes may have.
"""
MAX_TRACKED_CHANGES = 1_024
"""The limit on changed members that are tracked individually. Beyond it, every member counts as changed."""


class NotHere(RayrdmaError, RuntimeError):
    """The actor is no longer in this pool, so the call was not executed. Exit code 69.

    Attributes:
        ticket: 0 unless the actor was moved out of the pool. If it was, the pool numbers each session's rejected calls
            from 1, and this is the call's number. No caller reads it, but stored results and snapshots contain it.
    """

    exit_code = 69

    def __init__(self, ticket: int = 0) -> None:
        super().__init__("the actor is no longer in its pool")
        self.ticket = ticket


class MemberTable(MemberGroup):
    """The members of a pool, with their classes and outboxes.

    Attributes:
        records: the record of every member, by actor id.
        classes: the class versions that members use, by key.
        outboxes: the outboxes that have pending or failed messages, by actor id.
        outbox_changes: a counter that grows whenever the outbox dispatcher's work changes.
        on_removed: called with the id of each member that is removed.
        in_background: starts a function on a frozen copy of this process, or returns None.
        cpu_wait_clock: returns the nanoseconds that this process has spent waiting for a CPU.
        may_pickle: whether user code may run to pickle a state. It is False during a restore, which such code could
            crash.
        outgrown: the members that this replica, as the leader, has found to exceed `MAX_MEMBER_BYTES`.
        may_verify: False if no member has ``verify=True``.
        touched: the ids of the members that changed since this set was last reset; None if any member may have changed.
    """

    def __init__(
        self, load: ClassLoader, signalled: Callable[[], bool], notes: ExecutionMarkers, clock: Callable[[], int]
    ) -> None:
        super().__init__(load, signalled, notes, clock)
        self.may_pickle = True
        self.in_background: Callable[[Callable[[], bytes]], BackgroundCall | None] = lambda function: None
        self.cpu_wait_clock: Callable[[], int] = lambda: 0
        self.on_removed: Callable[[str], None] = lambda actor_id: None
        self._marked: tuple[MemberRecord, str, bytes] | None = None  # the call that the execution marker names
        self.outbox_changes = 0
        self.replace_members([], {})

    def replace_members(self, records: Sequence[MemberRecord], classes: dict[str, PooledClass]) -> None:
        """Replace all members with those in ``records``, without loading them or running any of their code."""
        self.records, self.classes = {record.origin: record for record in records}, classes
        self._ids_by_name = {record.name: record.origin for record in records}
        self._class_refcounts = Counter(record.key for record in records)
        self.loaded, self.size = {}, sum(record.size for record in records)
        self.touched: set[str] | None = None
        self.outgrown: set[str] = set()
        self._forking: dict[str, None] = {}  # the ids of the members that may have a pending checkpoint
        self.may_verify = any(record.verify for record in records)
        self.outboxes: dict[str, Outbox] = {}
        self._changed_outboxes: dict[str, None] | None = None  # see `take_changed_outboxes`
        self._seen_outbox_changes: dict[str, int] = {}  # the last seen change counter of each member's outbox
        # Why a member's replay in this process differs from its stored outcomes, by actor id.
        self._replay_differences: dict[str, str] = {}
        # The ids of the loaded members, in the order of their next maintenance check.
        self._maintenance_queue: OrderedDict[str, None] = OrderedDict()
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
        self.may_verify |= record.verify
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

    def remove(self, actor_id: str) -> None:
        """Remove a member and everything that is kept for it."""
        record = self.records.pop(actor_id)
        del self._ids_by_name[record.name]
        self._release_class(record.key)
        self.size -= record.size
        self.outgrown.discard(actor_id)
        self._unload(actor_id)
        self.on_removed(actor_id)

    def _unload(self, actor_id: str) -> None:
        self._touch(actor_id)
        self._index_outbox(actor_id, None)
        if actor_id in self.loaded:
            self.loaded[actor_id].history.pending = None  # this ends its fork
        for table in self.loaded, self._seen_outbox_changes, self._replay_differences:
            table.pop(actor_id, None)

    def replace_record(self, record: MemberRecord) -> None:
        """Replace a member's record with an earlier one or with the leader's, and discard its loaded instance.

        Raises:
            CodeUnavailable: this replica lacks the member or its class, because it has diverged.
        """
        actor_id = record.origin
        if (old := self.records.get(actor_id)) is None or old.key != record.key:
            raise CodeUnavailable(f"this replica of the pool has diverged in the class or existence of {record.name!r}")
        self._unload(actor_id)
        self.records[actor_id], self.size = record, self.size + record.size - old.size
        if record.mail and not record.leaves:
            self._index_outbox(actor_id, Outbox(record.mail))
            self.outbox_changes += 1

    def deadline(self, record: MemberRecord, method: str = "") -> float:
        """Return the seconds that a call to a member may take in this process before the watchdog kills it."""
        seconds = LOAD_MEMBER_TIMEOUT_S if method == UPGRADE else record.call_deadline or CALL_DEADLINE_S
        return max(EXECUTE_TIMEOUT_S, 2 * seconds) if self.execution.is_replay else seconds

    def mark_call(self, record: MemberRecord, method: str, arguments: bytes) -> None:
        """Record for the watchdog that a call to a member starts. The caller must end it with `end_call`."""
        self._marked = record, method, arguments
        seconds = self.deadline(record, method)
        self.markers.start_call(record.origin, method, seconds, arguments, self.execution.is_replay)

    def end_call(self) -> None:
        """Record for the watchdog that the call has ended."""
        self._marked = None
        self.markers.end_call()

    def suspicion(self, record: MemberRecord) -> str:
        """Return why a member must be moved out, or an empty string if it may stay.

        A fatal call is no reason if the member takes part in transactions, which only work in the pool. The leader
        refuses that call instead.
        """
        if record.has_transacted and record.origin in self.markers.suspects:
            self.markers.pardon(record.origin)
        return self.markers.suspects.get(record.origin, "")

    def freeze(self, record: MemberRecord, why: str) -> None:
        """Stop a member from taking calls, so that it can be moved out."""
        if record.origin in self.loaded:
            self.pack(self.loaded.pop(record.origin))
        record.leaves = why
        self._index_outbox(record.origin, None)
        self._touch(record.origin)

    def _account_for_command(self, member: Member, arguments: bytes, moment: Moment, duration_ns: int = 0) -> None:
        """Account for an executed command, and pickle the state if that is now cheaper than replaying its calls."""
        self.record_command(member, moment.time_ns)
        member.unsaved_bytes += 1 + len(arguments)
        member.history.weight += call_weight(arguments, duration_ns)
        if member.history.weight < MIN_HISTORY_BYTES:  # the common case
            return
        if member.record.size + member.unsaved_bytes > size_to_measure_at(member.record):
            self.pack(member)
        elif member.is_checkpoint_due:
            self.checkpoint(member)

    def record_command(self, member: Member, time: int) -> None:
        record, outbox = member.record, member.outbox
        record.used, record.changes = time, record.changes + 1
        if self.touched is not None:
            self._touch(record.origin)
        if outbox.change_count:
            self.outbox_changes += outbox.change_count != self._seen_outbox_changes.get(record.origin)
            self._seen_outbox_changes[record.origin] = outbox.change_count
            self._index_outbox(record.origin, outbox)

    def _touch(self, actor_id: str) -> None:
        if self.touched is not None:
            self.touched.add(actor_id)
            if len(self.touched) > MAX_TRACKED_CHANGES:  # nothing is resetting the set, so stop it from growing
                self.touched = None

    def _index_outbox(self, actor_id: str, outbox: Outbox | None) -> None:
        if outbox is not None and (outbox.pending_count or outbox.failed):
            self.outboxes[actor_id] = outbox
        elif self.outboxes.pop(actor_id, None) is None:
            return
        if (changed := self._changed_outboxes) is not None:
            changed[actor_id] = None
            if len(changed) > MAX_TRACKED_CHANGES + len(self.records):  # nothing is taking them, so stop tracking
                self._changed_outboxes = None

    def take_changed_outboxes(self) -> Iterable[str] | None:
        """Return the ids of the members whose outboxes may have changed since the previous call; None if any may."""
        changed, self._changed_outboxes = self._changed_outboxes, {}
        return changed

    def load_member(self, actor_id: str) -> Member | None:
        record = self.records.get(actor_id)
        if record is None or record.leaves:
            return None
        if (member := self.loaded.get(actor_id)) is not None:
            return member
        try:
            return self._load_member(record)
        finally:  # loading has replaced the execution marker
            self.markers.end_call(has_completed=record.watched)  # otherwise the marker is still the caller's
            if self._marked is not None:
                self.mark_call(*self._marked)

    def _load_member(self, record: MemberRecord) -> Member:
        actor_id, pooled = record.origin, self.classes[record.key]
        if actor_id in self._replay_differences:
            raise ReplayDiffers(record.name, self._replay_differences[actor_id])
        if record.watched:
            self.markers.start_call(actor_id, "the loading of its state", LOAD_MEMBER_TIMEOUT_S)
        # When verifying deferred commands, start from the record's outbox, so that a failed replay changes nothing.
        outbox = None if record.outcomes else self.outboxes.get(actor_id)
        member = Member(self, record, pooled, outbox or Outbox(record.mail))
        for method, arguments, _ in record.deferred:
            if error := member.find_load_error(method, arguments, is_new=False):
                why = explain_unloadable(error.__context__ or error)
                raise CodeUnavailable(f"the pool cannot load the arguments of earlier calls to {record.name!r}: {why}")
        transaction, self.transaction, deferred = self.transaction, {}, len(record.deferred)
        try:
            if deferred:
                run_deferred(member)
        except ReplayDiffers as error:
            self._replay_differences[actor_id] = error.reason
            raise
        finally:
            self.transaction = transaction
        member.unsaved_bytes += deferred
        self.outbox_changes += deferred
        self.loaded[actor_id] = member
        self._index_outbox(actor_id, member.outbox)
        self._maintenance_queue[actor_id] = None
        return member

    def load_frozen(self, record: MemberRecord) -> Member:
        """Return a copy of a member that is being moved out, and has no deferred commands."""
        self.markers.start_call(record.origin, "the loading of its state", LOAD_MEMBER_TIMEOUT_S)
        try:
            return Member(self, record, self.classes[record.key], Outbox(record.mail))
        finally:
            self.markers.end_call()

    def accept_replay(self, record: MemberRecord) -> None:
        """Discard the stored outcomes of a member's deferred commands, so that any replay of them is accepted."""
        record.outcomes = b""
        self._replay_differences.pop(record.origin, None)

    def pack(self, member: Member, must_pickle: bool = False) -> None:
        """Bring a member's record up to date.

        If the state cannot or must not be pickled, save the calls since its last pickle instead.

        Raises:
            UsageError: the state cannot be pickled, and ``must_pickle`` is set.
        """
        actor_id, is_watched = member.record.origin, member.record.watched
        if is_watched and not must_pickle and (actor_id in self.markers.suspects or not self.may_pickle):
            return member.save_without_pickling()
        try:
            with self.pickling(member) if is_watched else nullcontext():
                member.update_record()
        except UsageError:
            if must_pickle:
                raise

    @contextmanager
    def pickling(self, member: Member, timeout_s: float = EXECUTE_TIMEOUT_S) -> Iterator[None]:
        """Put a member's pickling code under the watchdog. The deadline of a running call starts again afterwards."""
        self.markers.start_call(member.record.origin, "the pickling of its state", timeout_s)
        try:
            yield
        finally:
            self.markers.end_call()
            if self._marked is not None:
                self.mark_call(*self._marked)

    def pack_soon(self, member: Member) -> None:
        """Take a member's checkpoint, unless one is in progress."""
        if member.history.pending is None:
            self.checkpoint(member)
        else:
            self._collect_checkpoints()

    def checkpoint(self, member: Member) -> None:
        """Pickle a member's current state, in the background if that is costly. Every later rollback waits for it."""
        may_fork = member.actor_id in self._forking or len(self._forking) < MAX_FORKS
        is_worth_a_fork = may_fork and member.is_costly and member.history.commands
        if is_worth_a_fork and member.begin_checkpoint(lambda work, _: self.serialize_in_background(member, work)):
            self._forking[member.actor_id] = None
        else:
            self.pack(member)

    def _collect_checkpoints(self) -> None:
        """Adopt the checkpoints that have arrived. No method may be running."""
        for actor_id in [*self._forking]:
            member = self.loaded.get(actor_id)
            if member is not None and not member.collect_checkpoint():
                # In the foreground, the watchdog can blame the member for a hang or a crash.
                member.history.pending = None
                self.pack(member)
            if member is None or member.history.pending is None:
                del self._forking[actor_id]

    def wait_for_pickle(self, member: Member, call: BackgroundCall) -> int:
        with self.pickling(member, LOAD_MEMBER_TIMEOUT_S):
            return call.wait()

    def serialize_in_background(self, member: Member, function: Callable[[], bytes]) -> BackgroundCall | None:
        """Start a function that runs a member's pickling code on a frozen copy of this process, or return None."""
        may_run = self.may_pickle and member.record.origin not in self.markers.suspects
        return self.in_background(function) if may_run else None

    def _maintain_next_member(self, time: int) -> None:
        """Maintain the next loaded member in turn: pickle it if calls have piled up, and unload it if it is idle."""
        if not self._maintenance_queue:
            return
        if (member := self.loaded.get(actor_id := self._maintenance_queue.popitem(last=False)[0])) is None:
            return
        idle = time > member.record.used + UNLOAD_AFTER_IDLE_NS or len(self.loaded) > MAX_LOADED_MEMBERS
        is_busy = not (idle or member.rolls_back) and 0 <= time - member.record.used < BUSY_MEMBER_NS
        if member.unsaved_bytes and (idle or member.history.weight > member.cost) and not is_busy:
            self.pack_soon(member)
        if idle and not member.unsaved_bytes:
            del self.loaded[actor_id]
            self._seen_outbox_changes.pop(actor_id, None)
        else:
            self._maintenance_queue[actor_id] = None

    def is_expired(self, record: MemberRecord, moment: Moment) -> bool:
        """Return whether a member's ttl has expired. Pending messages, held leases and deferred calls keep it alive."""
        if not 0 < record.ttl * 1e9 <= moment.time_ns - record.used or record.ttl * 1e9 > moment.service_ns(
            record.used
        ):
            return False
        if record.leaves or record.deferred or record.origin in self.recently_used:
            return False
        if record.origin in self.outboxes and self.outboxes[record.origin].pending_count:
            return False
        with suppress(CodeUnavailable):
            if self.classes[record.key].ready_made and (member := self.load_member(record.origin)) is not None:
                return lease_seconds_held(member.value, moment) <= 0
        return True


def size_to_measure_at(record: MemberRecord) -> int:
    """Return the estimated size at which a member is pickled, to find out whether it has outgrown its pool."""
    return MAX_MEMBER_BYTES * 5 // 4 if record.size <= MAX_MEMBER_BYTES else 2 * record.size


def run_deferred(member: Member) -> None:
    """Execute the commands that a pooled actor's record still holds, and check them against their stored outcomes.

    Raises:
        ReplayDiffers: an outcome differs. The record is unchanged, so another process can try the commands again.
    """
    record, verifier = member.record, Verifier()
    for (method, arguments, moment), stored in zip_longest(record.deferred, read_outcomes(record.outcomes)):
        with member.execution.replaying():
            result = member.call(method, arguments, moment)
            other_results = member.execution.other_results
        if stored is not None:
            label = partial(call_name, record.kind, method)
            replayed = Replayed(result, other_results, member.outbox.digest(), member.digest)
            verifier.check(label, method, (method,), stored, replayed, ("",))
    for difference in verifier.differences.values():
        raise ReplayDiffers(record.name, difference.text)
    record.deferred, record.outcomes = (), b""
