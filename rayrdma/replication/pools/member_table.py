"""The members of a pool as one replica has them: it wakes and calls them, and lets them sleep. See `pool`."""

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

QUICK, LONG, IMPORT = 0.4, 5.0, 60.0
"""Seconds after which a process is ended that rehearses a call; that carries out a decided one; that loads a class."""
IDLE = 60_000_000_000
"""Nanoseconds after its last command at which a member is only a record again."""
AWAKE = 25_000
"""With more members awake, they sleep by turns: else Python's garbage collector would have callers wait."""
TIDY_EVERY = 16
"""After so many calls one more member is looked at, which may have become idle."""
TOUCHED = 1_024
"""So many members are remembered to have changed; after that all may have."""


class NotHere(RayrdmaError, RuntimeError):
    """The object is not in this pool any more, so the call was not carried out. Exit code 69.

    Attributes:
        ticket: counts such calls of one session from 1, if it was moved: that is their order at its new place.
    """

    exit_code = 69

    def __init__(self, ticket: int = 0) -> None:
        super().__init__("the object is not in its pool any more")
        self.ticket = ticket


class Roster(Members):
    """The members of a pool.

    Args:
        clock: gives the time in nanoseconds. What is answered does not depend on it.
    Attributes:
        records: of all members, by their origins.
        classes: of all members, by their keys.
        mails: of the members whose messages wait or have failed, by their origins.
        news: grows whenever a courier has something else to do than before.
        twins: that a leader has of those that are awake: see `rehearsal`.
        packs: whether code of the user's may run to pickle a state. A restore must not end by that.
        refused_reads: the number of reads that were refused because they changed the state in a dry run.
        last: the origin of the member that was changed last.
        touched: the origins of those that were changed since somebody emptied it; None: any may have been.
    """

    def __init__(self, load: Load, signalled: Callable[[], bool], notes: Notes, clock: Callable[[], int]) -> None:
        super().__init__(load, signalled, notes)
        self.clock, self.packs = clock, True
        self.twins: dict[str, Member] = {}
        self.news = self.refused_reads = self._calls = 0
        self.begin_with([], {}, "")

    def begin_with(self, records: Sequence[MemberRecord], classes: dict[str, PooledClass], last: str) -> None:
        """Have these members, and no others. This runs no code of theirs."""
        self.records, self.classes, self.last = {record.origin: record for record in records}, classes, last
        self._origins = {record.name: record.origin for record in records}
        self._users = Counter(record.key for record in records)
        self.awake, self.size = {}, sum(record.size for record in records)
        self.twins.clear()
        self.touched: set[str] | None = None
        self.mails: dict[str, Mail] = {}
        self._news: dict[str, int] = {}  # of each member's mail, as it was last seen
        self._disputed: dict[str, str] = {}  # why members differ from their stored outcomes in this process
        self._turns: deque[str] = deque()  # of those that are awake
        for record in records:
            if record.mail and not record.leaves:
                self._index(record.origin, Mail(record.mail))
        self.news += 1

    def named(self, name: str) -> MemberRecord | None:
        """The member of this full name."""
        return self.records.get(self._origins.get(name, ""))

    def add(self, record: MemberRecord, pooled: PooledClass) -> None:
        """Let there be one more member."""
        self._use(record.key, pooled)
        record.social |= has_pooled_handle(record.state) or has_pooled_handle(pooled.code)
        self.records[record.origin], self._origins[record.name] = record, record.origin
        self.size += record.size
        self._look_at_next(record.used)
        if not record.watched and len(self.awake) < AWAKE:  # so its first call is as quick as any
            self._wake(record)

    def _use(self, key: str, pooled: PooledClass) -> None:
        self.classes.setdefault(key, pooled)
        self._users[key] += 1

    def _release(self, key: str) -> None:
        self._users[key] -= 1
        if not self._users[key]:
            del self._users[key], self.classes[key]

    def remove(self, origin: str) -> None:
        """Let a member be gone."""
        record = self.records.pop(origin)
        del self._origins[record.name]
        self._release(record.key)
        self.size -= record.size
        self._touch(origin)
        for kept in self.awake, self.twins, self.mails, self._news, self._disputed:
            kept.pop(origin, None)

    def freeze(self, record: MemberRecord, why: str) -> None:
        """Let a member take no more calls, and keep all of it in its record."""
        if (member := self.awake.pop(record.origin, None)) is not None:
            self.pack(member)
        record.leaves = why
        self.twins.pop(record.origin, None)
        self.mails.pop(record.origin, None)
        self._touch(record.origin)

    def call_member(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Carry out a command of a member."""
        self._calls += 1
        if self._calls % TIDY_EVERY == 0 or len(self.awake) > AWAKE:
            self._look_at_next(moment.time_ns)
        if record.watched or may_import(arguments):
            record.watched = True
            return self._call_watched(record, method, arguments, moment)
        member = self.awake.get(record.origin) or self._wake(record)
        answer = member.call(method, arguments, moment)
        self._count(member, arguments, moment)
        return answer

    def _call_watched(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bytes:
        """The same where code of the user's runs."""
        if record.origin in self.notes.suspects and self._defer(record, method, arguments, moment):
            return raised(EnvironmentProblem(f"the call was carried out, but {record.name!r} gives no answer here"))
        key, began = record.key, self.clock()
        try:
            member = self.awake.get(record.origin) or self._wake(record)
            self.notes.note(record.origin, method, LONG, arguments)
            member.use_modules()
            if method.startswith(MAIL) and member.try_arguments(method, arguments):  # else some would be carried out
                raise OtherCode(f"a message for {record.name!r} can not be read here")
            answer = member.call(method, arguments, moment)
            if self.clock() > began + 1_000_000:  # a step that is taken back would repeat it
                member.weight += KEPT_BYTES
            self._count(member, arguments, moment)
        except OtherCode as error:
            if not self._defer(record, method, arguments, moment):
                raise
            return raised(EnvironmentProblem(f"the call was carried out, but its answer is lost: {error}"))
        finally:
            self.notes.clear()
        if method == UPGRADE:
            self._upgraded(member, key, load(arguments)[0][0])
        return answer

    def _defer(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bool:
        """N3: keep a command for later, unless it may change more than its member. Return whether it was kept."""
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
            raise OtherCode(f"{member.record.name!r} can not be upgraded in this process, as it was at the leader")
        self._use(member.record.key, member.pooled)
        self._release(before)

    def _count(self, member: Member, arguments: bytes, moment: Moment) -> None:
        """A member has had a command. Its state is pickled when that takes as long as to repeat its calls."""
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
            if len(self.touched) > TOUCHED:  # nobody looks
                self.touched = None

    def _index(self, origin: str, mail: Mail) -> None:
        if mail.waiting or mail.failed:
            self.mails[origin] = mail
        else:
            self.mails.pop(origin, None)

    def read_member(self, origin: str, called: str, arguments: bytes, tried: bool) -> bytes:
        """The answer to a call that changes nothing; if it is to be ``tried``, a copy has to show that."""
        record = self.records.get(origin)
        if record is None or record.leaves or origin in self.notes.suspects:
            return raised(NotHere())
        pooled = self.classes[record.key]
        if called == CLASS_VERSION:
            return dump(pooled.code, "the answer")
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
            if tried and not pooled.ready_made and (refusal := member.try_read(called, arguments)):
                self.refused_reads += 1
                return member.call(REFUSE, refusal, NEVER)
            return member.call(called, arguments, NEVER)
        except ReplayDiffers as error:
            return raised(EnvironmentProblem(str(error)))
        except OtherCode:  # as a command it shows what is missing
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
        mail = None if record.outcomes else self.mails.get(origin)  # a replay that differs must leave no trace
        member = Member(self, record, pooled, mail or Mail(record.mail))
        if any(member.try_arguments(method, arguments) for method, arguments, _ in record.deferred):
            raise OtherCode(f"{record.name!r} has had calls whose arguments can not be read in its pool")
        step, self.step, deferred = self.step, {}, len(record.deferred)
        try:
            if deferred:
                run_deferred(member)
        except ReplayDiffers as error:
            self._disputed[origin] = error.reason
            raise
        finally:
            self.step = step
        member.weight += deferred * CALL_BYTES
        self.news += deferred
        self.awake[origin] = member
        self._index(origin, member.mail)
        self._turns.append(origin)
        return member

    def accept_replay(self, record: MemberRecord) -> None:
        """Let a member's deferred calls be executed whatever their outcomes are."""
        record.outcomes = b""
        self._disputed.pop(record.origin, None)

    def pack(self, member: Member) -> None:
        """Bring a member's record up to date, whatever its state has in it."""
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
        """Let the calls that one member keeps not pile up, and let it sleep if it is idle."""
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
        """Return whether a member's ttl is over. Waiting messages, held leases and deferred calls keep it alive."""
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
