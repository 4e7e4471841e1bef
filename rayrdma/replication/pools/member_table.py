"""One replica's table of a pool's members (pooled actors). It loads, calls and unloads them.

Every member has a serialized record. A member is *loaded* while its instance is also in memory. ``origin`` is a
member's actor id. A *suspect* is a member whose code has hung or killed a process, or is otherwise due to be moved out
of the pool. The pool's claims and rules are in `pool_machine`.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import zip_longest

from rayrdma.model.errors import EnvironmentProblem, RayrdmaError, UsageError
from rayrdma.replication.consensus.interface import CLASS_VERSION, NEVER, REFUSE, UPGRADE, Moment, OtherCode
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass, read_class
from rayrdma.replication.pools.members import CALL_BYTES, KEPT_BYTES, Load, Member, Members, Notes, has_pooled_handle
from rayrdma.replication.serde.calls import may_import, raised
from rayrdma.replication.serde.values import dump, load
from rayrdma.replication.state_machine.actor_machine import lease_seconds_held
from rayrdma.replication.state_machine.methods import NoRead
from rayrdma.replication.state_machine.outbox import Mail
from rayrdma.replication.state_machine.outbox_records import MAIL
from rayrdma.replication.state_machine.outcomes import Comparison, ReplayDiffers, call_name, read_outcomes

QUICK = 0.4
"""How long a dry run or a read may take before the watchdog kills the process."""
LONG = 5.0
"""How long executing a committed command, or pickling a state, may take before the watchdog kills the process."""
IMPORT = 60.0
"""How long loading a member's class or state may take before the watchdog kills the process."""
IDLE = 60_000_000_000
"""The time after its last command at which a member is unloaded, so that only its record remains."""
AWAKE = 25_000
"""The limit on loaded members. Beyond it they are unloaded in turn, or Python's garbage collector would stall calls."""
TIDY_EVERY = 16
"""The number of commands between two maintenance checks, each of which may pickle or unload one member."""
TOUCHED = 1_024
"""The limit on changed members that are tracked individually. Beyond it, every member counts as changed."""


class NotHere(RayrdmaError, RuntimeError):
    """The actor is no longer in this pool, so the call was not executed. Exit code 69.

    Attributes:
        ticket: if the actor was moved, the call's position, from 1, among the calls of its session that were rejected
            for that reason. They are forwarded to the stand-alone actor in this order. Otherwise 0.
    """

    exit_code = 69

    def __init__(self, ticket: int = 0) -> None:
        super().__init__("the actor is no longer in its pool")
        self.ticket = ticket


class Roster(Members):
    """The members of a pool, with their classes and outboxes.

    Args:
        clock: returns a monotonic time in nanoseconds. It only guides maintenance, so results never depend on it.
    Attributes:
        records: the record of every member, by actor id.
        classes: the class versions that members use, by key.
        mails: the outboxes that have pending or failed messages, by actor id.
        news: a counter that grows whenever the outbox dispatcher's work changes.
        twins: the leader's shadow copies of loaded members, by actor id. It uses them for dry runs.
        packs: whether user code may run to pickle a state. It is False during a restore, which such code could crash.
        refused_reads: the number of reads that were refused because they changed the state in a dry run.
        last: the id of the member that was changed most recently.
        touched: the ids of the members that changed since this set was last reset; None if any member may have changed.
    """

    def __init__(self, load: Load, signalled: Callable[[], bool], notes: Notes, clock: Callable[[], int]) -> None:
        super().__init__(load, signalled, notes)
        self.clock, self.packs = clock, True
        self.twins: dict[str, Member] = {}
        self.news = self.refused_reads = self._calls = 0
        self.begin_with([], {}, "")

    def begin_with(self, records: Sequence[MemberRecord], classes: dict[str, PooledClass], last: str) -> None:
        """Replace all members with those in ``records``, without loading them or running any of their code."""
        self.records, self.classes, self.last = {record.origin: record for record in records}, classes, last
        self._origins = {record.name: record.origin for record in records}
        self._users = Counter(record.key for record in records)
        self.awake, self.size = {}, sum(record.size for record in records)
        self.twins.clear()
        self.touched: set[str] | None = None
        self.mails: dict[str, Mail] = {}
        self._news: dict[str, int] = {}  # the last seen change counter of each member's outbox
        # Why a member's replay in this process differs from its stored outcomes, by actor id.
        self._disputed: dict[str, str] = {}
        self._turns: deque[str] = deque()  # the ids of loaded members, in the order of their next maintenance check
        for record in records:
            if record.mail and not record.leaves:
                self._index(record.origin, Mail(record.mail))
        self.news += 1

    def named(self, name: str) -> MemberRecord | None:
        """Return the record of the member with this full name, or None if there is none."""
        return self.records.get(self._origins.get(name, ""))

    def add(self, record: MemberRecord, pooled: PooledClass) -> None:
        """Add a new member, and register its class if the pool does not have it yet."""
        self._use(record.key, pooled)
        record.social |= has_pooled_handle(record.state) or has_pooled_handle(pooled.code)
        self.records[record.origin], self._origins[record.name] = record, record.origin
        self.size += record.size
        self._look_at_next(record.used)
        # Loading this member runs no user code, so do it now to keep its first call fast.
        if not record.watched and len(self.awake) < AWAKE:
            self._wake(record)

    def _use(self, key: str, pooled: PooledClass) -> None:
        self.classes.setdefault(key, pooled)
        self._users[key] += 1

    def _release(self, key: str) -> None:
        self._users[key] -= 1
        if not self._users[key]:
            del self._users[key], self.classes[key]

    def remove(self, origin: str) -> None:
        """Remove a member and everything that is kept for it."""
        record = self.records.pop(origin)
        del self._origins[record.name]
        self._release(record.key)
        self.size -= record.size
        self._touch(origin)
        for table in self.awake, self.twins, self.mails, self._news, self._disputed:
            table.pop(origin, None)

    def freeze(self, record: MemberRecord, why: str) -> None:
        """Stop a member from taking calls, and save all of its state in its record, so that it can be moved out."""
        if (member := self.awake.pop(record.origin, None)) is not None:
            self.pack(member)
        record.leaves = why
        self.twins.pop(record.origin, None)
        self.mails.pop(record.origin, None)
        self._touch(record.origin)

    def call_member(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command on a member, and return the packed result or exception."""
        self._calls += 1
        if self._calls % TIDY_EVERY == 0 or len(self.awake) > AWAKE:
            self._look_at_next(moment.time_ns)
        if record.watched or may_import(arguments):
            record.watched = True
            return self._call_watched(record, method, arguments, moment)
        member = self.awake.get(record.origin) or self._wake(record)
        result = member.call(method, arguments, moment)
        self._count(member, arguments, moment)
        return result

    def _call_watched(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command that may run user code, under the watchdog. Defer it if this process cannot execute it."""
        if record.origin in self.notes.suspects and self._defer(record, method, arguments, moment):
            message = f"the call was executed, but this replica cannot run {record.name!r} to return its result"
            return raised(EnvironmentProblem(message))
        key, started = record.key, self.clock()
        try:
            member = self.awake.get(record.origin) or self._wake(record)
            self.notes.note(record.origin, method, LONG, arguments)
            member.use_modules()
            # Check the whole batch of messages first, or a load error could leave it half executed.
            if method.startswith(MAIL) and member.try_arguments(method, arguments):
                raise OtherCode(f"this process cannot load the arguments of a message for {record.name!r}")
            result = member.call(method, arguments, moment)
            # A rollback would have to replay this call, which took over 1 ms, so have the state pickled early.
            if self.clock() > started + 1_000_000:
                member.weight += KEPT_BYTES
            self._count(member, arguments, moment)
        except OtherCode as error:
            if not self._defer(record, method, arguments, moment):
                raise
            return raised(EnvironmentProblem(f"the call was executed, but its result is lost: {error}"))
        finally:
            self.notes.clear()
        if method == UPGRADE:
            self._upgraded(member, key, load(arguments)[0][0])
        return result

    def _defer(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bool:
        """Keep a command in the member's record to execute it later (rule N3), and return whether that was possible.

        An upgrade cannot be deferred, and neither can a command that may reach other members.
        """
        if method == UPGRADE or record.social or has_pooled_handle(arguments):
            return False
        member = self.awake.get(record.origin)
        if member is not None:
            member.save()
            del self.awake[record.origin]
        record.deferred += ((method, arguments, moment),)
        record.used, record.changes, self.last = moment.time_ns, record.changes + 1, record.origin
        return True

    def _upgraded(self, member: Member, before: str, version: bytes) -> None:
        if member.pooled != read_class(version):
            raise OtherCode(f"the upgrade of {member.record.name!r} succeeded on the leader, but fails in this process")
        self._use(member.record.key, member.pooled)
        self._release(before)

    def _count(self, member: Member, arguments: bytes, moment: Moment) -> None:
        """Account for an executed command. Pickle the state once that is cheaper than replaying the calls since the
        last pickle.
        """
        self.changed(member, moment.time_ns)
        member.weight += CALL_BYTES + len(arguments)
        if member.weight > KEPT_BYTES and member.weight > member.record.size:
            self.pack(member)

    def changed(self, member: Member, time: int) -> None:
        record, mail = member.record, member.mail
        record.used, record.changes, self.last = time, record.changes + 1, record.origin
        if self.touched is not None:
            self._touch(record.origin)
        if mail.news:
            self.news += mail.news != self._news.get(record.origin)
            self._news[record.origin] = mail.news
            self._index(record.origin, mail)

    def _touch(self, origin: str) -> None:
        if self.touched is not None:
            self.touched.add(origin)
            if len(self.touched) > TOUCHED:  # nothing is resetting the set, so stop it from growing
                self.touched = None

    def _index(self, origin: str, mail: Mail) -> None:
        if mail.waiting or mail.failed:
            self.mails[origin] = mail
        else:
            self.mails.pop(origin, None)

    def read_member(self, origin: str, called: str, arguments: bytes, dry_run: bool) -> bytes:
        """Execute a read on a member, and return the packed result or exception.

        Args:
            called: the name of the read-only method.
            dry_run: whether to check first, on a copy, that the method does not change the state.
        """
        record = self.records.get(origin)
        if record is None or record.leaves or origin in self.notes.suspects:
            return raised(NotHere())
        pooled = self.classes[record.key]
        if called == CLASS_VERSION:
            return dump(pooled.code, "the result")
        if len(self.awake) > AWAKE:
            self._look_at_next(0)
        if not (record.watched or may_import(arguments)):
            return (self.awake.get(origin) or self._wake(record)).call(called, arguments, NEVER)
        if not (pooled.ready_made or pooled.methods.get(called)):
            return raised(NoRead(called))
        try:
            member = self.awake.get(origin) or self._wake(record)
            self.notes.note(origin, called, QUICK, arguments)
            member.use_modules()
            if dry_run and not pooled.ready_made and (refusal := member.try_read(called, arguments)):
                self.refused_reads += 1
                return member.call(REFUSE, refusal, NEVER)
            return member.call(called, arguments, NEVER)
        except ReplayDiffers as error:
            return raised(EnvironmentProblem(str(error)))
        except OtherCode:  # only a command reports what this process lacks, so make the caller look the member up
            return raised(NotHere())
        finally:
            self.notes.clear()

    def wake(self, origin: str) -> Member | None:
        record = self.records.get(origin)
        return None if record is None or record.leaves else self.awake.get(origin) or self._wake(record, False)

    def _wake(self, record: MemberRecord, noted: bool = True) -> Member:
        origin, pooled = record.origin, self.classes[record.key]
        if origin in self._disputed:
            raise ReplayDiffers(record.name, self._disputed[origin])
        if record.watched and noted:
            self.notes.note(origin, "the loading of its state", IMPORT)
        # When verifying deferred commands, start from the record's outbox, so that a failed replay changes nothing.
        mail = None if record.outcomes else self.mails.get(origin)
        member = Member(self, record, pooled, mail or Mail(record.mail))
        if any(member.try_arguments(method, arguments) for method, arguments, _ in record.deferred):
            raise OtherCode(f"the pool cannot load the arguments of earlier calls to {record.name!r}")
        transaction, self.step, deferred = self.step, {}, len(record.deferred)
        try:
            if deferred:
                run_deferred(member)
        except ReplayDiffers as error:
            self._disputed[origin] = error.reason
            raise
        finally:
            self.step = transaction
        member.weight += deferred * CALL_BYTES
        self.news += deferred
        self.awake[origin] = member
        self._index(origin, member.mail)
        self._turns.append(origin)
        return member

    def accept_replay(self, record: MemberRecord) -> None:
        """Discard the stored outcomes of a member's deferred commands, so that any replay of them is accepted."""
        record.outcomes = b""
        self._disputed.pop(record.origin, None)

    def pack(self, member: Member) -> None:
        """Bring a member's record up to date. If its state cannot or must not be pickled, save its recent calls
        instead.
        """
        origin = member.record.origin
        if member.record.watched and (origin in self.notes.suspects or not self.packs):
            return member.save()
        if member.record.watched:
            self.notes.note(origin, "the pickling of its state", LONG)
        with suppress(UsageError):
            member.pack()
        if member.record.watched:
            self.notes.clear()

    def _look_at_next(self, time: int) -> None:
        """Maintain the next loaded member in turn: pickle it if calls have piled up, and unload it if it is idle."""
        if not self._turns or (member := self.awake.get(origin := self._turns.popleft())) is None:
            return
        idle = time > member.record.used + IDLE or len(self.awake) > AWAKE
        if member.weight > (0 if idle else member.record.size):
            self.pack(member)
        if idle:
            del self.awake[origin]
            self.twins.pop(origin, None)
            self._news.pop(origin, None)
        else:
            self._turns.append(origin)

    def is_over(self, record: MemberRecord, moment: Moment) -> bool:
        """Return whether a member's ttl has expired. Pending messages, held leases and deferred calls keep it alive."""
        if not 0 < record.ttl * 1e9 <= moment.time_ns - record.used or record.ttl * 1e9 > moment.service_ns(
            record.used
        ):
            return False
        if record.leaves or record.deferred or record.origin in self.read_lately:
            return False
        if record.origin in self.mails and self.mails[record.origin].waiting:
            return False
        with suppress(OtherCode):
            if self.classes[record.key].ready_made and (member := self.wake(record.origin)) is not None:
                return lease_seconds_held(member.value, moment) <= 0
        return True


def run_deferred(member: Member) -> None:
    """Execute the commands that a pooled actor's record still holds, and check them against their stored outcomes.

    Raises:
        ReplayDiffers: an outcome differs. The record is unchanged, so another process can try the commands again.
    """
    record, comparison = member.record, Comparison()
    for (method, arguments, moment), stored in zip_longest(record.deferred, read_outcomes(record.outcomes)):
        result = member.call(method, arguments, moment)
        if stored is not None:
            comparison.add(call_name(record.kind, method), method, stored, result, member.digest)
    if comparison.difference:
        raise ReplayDiffers(record.name, comparison.difference)
    record.deferred, record.outcomes = (), b""
