"""The executor of a pool: what its leader logs in place of a call, and which replicas serve its reads.

`pool_machine` describes how calls address members, and `MemberRecord` the flags ``watched`` and ``social``. Instead of
a call, the leader may log a *refusal*, which returns an error, or a *move*, which makes the member a stand-alone actor.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

import msgspec

from rayrdma.framework.core.consensus.entries import DIGEST_RESULT, Audit, Command, MemorySet, Outcome
from rayrdma.framework.core.consensus.interface import (
    ACCEPT_STATE,
    CLASS_VERSION,
    READ_MOMENT,
    REFUSE,
    TRANSACTION,
    UPGRADE,
    BackgroundCall,
    Call,
    CodeUnavailable,
    Moment,
    StateTooLarge,
)
from rayrdma.framework.core.consensus.sessions import replaced
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.executor.check_policy import CHEAP_CHECK_BYTES, is_cheap
from rayrdma.framework.core.executor.commands import (
    Actors,
    MethodInfo,
    Replaced,
    describe_uncopyable,
    fatal_call_error,
    fatal_call_refusal,
    mention_io,
    refusal,
)
from rayrdma.framework.core.executor.deferred_digest import digest_with_cost
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.framework.core.executor.member_checks import (
    TOO_LARGE_REASON,
    CheckedMember,
    MemberChecks,
    is_oversized,
    missing_module_refusal,
)
from rayrdma.framework.core.executor.savepoint import Savepoint
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.core.pools.member_record import MemberRecord
from rayrdma.framework.core.pools.member_table import LOAD_MEMBER_TIMEOUT_S, MAX_MEMBER_BYTES
from rayrdma.framework.core.pools.members import Member, moved_out_error, not_in_pool_error
from rayrdma.framework.core.pools.pool_machine import (
    CREATE_MEMBER,
    EXPIRE_MEMBER,
    EXPORT_MEMBER,
    GET_MAINTENANCE,
    LOCATE_MEMBER,
    POOL_READS,
    START_MOVE,
    Pool,
)
from rayrdma.framework.core.read_only.apparent_writes import seems_to_write
from rayrdma.framework.core.read_only.read_checks import ReadChecks
from rayrdma.framework.core.read_only.writing_lines import WritingLines
from rayrdma.framework.core.serde.calls import error_in, may_import, pack, pack_exception
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.background_copy import copy_cost
from rayrdma.framework.core.state_machine.methods import by_state_methods
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.framework.core.state_machine.outcomes import (
    ReplayDiffers,
    StateDigester,
    call_name,
    method_names,
    read_outcomes,
)
from rayrdma.framework.earlier.old_moves import DIVERT_SESSION, replay_diversion
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.transports.blobs.records import encode_record, record_decoder

MAX_KNOWN_METHODS = 4096


class PoolExecutor(Executor):
    """The sessions of a pool."""

    audits_primitives = False

    def __init__(
        self, pool: Pool, max_sessions: int, memories: MemorySet, cache_bytes: int, eviction_slots: int, host: Host
    ) -> None:
        super().__init__(pool, max_sessions, memories, cache_bytes, eviction_slots, host)
        self._pool = pool
        self._checks = MemberChecks(pool)
        self._methods: dict[tuple[str, str], MethodInfo] = {}  # by class key and method
        self._limit = 0  # until the first batch brings the real limit, assume that there is no memory for a move
        self._read_checks = ReadChecks(self._fork)
        self._replayed_moment: Moment | None = None
        self._audited = "", 0  # the deferred member that was last audited, and how many commands it had deferred
        pool.on_removed = self._forget_member
        pool.guard = self
        pool.in_background = self._fork
        pool.commands[DIVERT_SESSION] = partial(replay_diversion, pool)

    def _forget_member(self, actor_id: str) -> None:
        self._on_state_logged((actor_id,))
        self._unchecked.discard(actor_id)
        self._costly.discard(actor_id)
        self._outgrown.discard(actor_id)
        self._drop_digests((actor_id,))
        for table in self._unaudited, self._repaired_at:
            table.pop(actor_id, None)

    def begin_term(self) -> None:
        super().begin_term()
        # The previous leader may have died in a call. Find the member at fault, so that its code is not run again
        # (rule P4 in `pool_machine`).
        self._pool.markers.refresh_suspects()

    def _apply_command(self, request: Command, slot: int, moment: Moment) -> Any:
        pool = self._pool
        pool.caller = request.session
        self.may_verify = pool.may_verify
        result = Executor._apply_command(self, request, slot, moment)
        self.size = pool.size
        return result

    @property
    def last_measured_size(self) -> int:
        return self.size  # a pool adds up the sizes of its members' pickles

    def prefers_background_copy(self, min_bytes: int) -> bool:
        return (self.copies_in_background and self.size >= min_bytes) or super().prefers_background_copy(min_bytes)

    def _has_costly_snapshot(self) -> bool:
        return self._pool.is_slow_to_pickle

    def _fork(self, function: Callable[[], bytes], is_paused: bool = False) -> BackgroundCall | None:
        pool = self._pool

        def without_markers() -> bytes:  # they are in shared memory, and describe the parent process
            markers = pool.markers
            pool.markers = ExecutionMarkers()
            pool.markers.suspects = markers.suspects
            try:
                return function()
            finally:
                pool.markers = markers

        return super()._fork(without_markers, is_paused)

    # Access to the members

    def describe(self, method: str, arguments: bytes) -> tuple[MethodInfo, Actors] | None:
        called, addressed, actor_id = method.rpartition("@")
        if addressed:
            record = self._pool.records.get(actor_id)
            # A member that has diverged cannot finish its move until its state is accepted.
            is_accepted = called == ACCEPT_STATE and actor_id in self.verifier.differences
            if record is None or (record.leaves and not is_accepted):
                return None
            return self._methods.get((record.key, called)) or self._method_info(record, called), (actor_id,)
        if method != TRANSACTION:
            return None
        calls = [(record, name) for record, name, _ in self._transaction_calls(arguments)]
        infos = [self._method_info(*call) for call in calls]
        names = tuple(dict.fromkeys(name for info in infos if info.is_user_code for name in info.names))
        names = names or tuple(dict.fromkeys(name for info in infos for name in info.names))
        actors = tuple(dict.fromkeys(record.origin for record, _ in calls))
        return (MethodInfo(TRANSACTION, names, any(info.is_user_code for info in infos)), actors) if calls else None

    def _transaction_calls(self, arguments: bytes) -> list[tuple[MemberRecord, str, bytes]]:
        calls = (
            (self._pool.records.get(actor_id), method, packed) for _, actor_id, method, packed in load(arguments)[0][0]
        )
        return [(record, method, packed) for record, method, packed in calls if record and not record.leaves]

    def _method_info(self, record: MemberRecord, method: str) -> MethodInfo:
        if (info := self._methods.get((record.key, method))) is None:
            if len(self._methods) >= MAX_KNOWN_METHODS:
                self._methods.clear()
            pooled = self._pool.classes[record.key]
            names = method_names(record.kind, method)
            info = MethodInfo(method, names, not pooled.ready_made, pooled.methods.get(method, False))
            self._methods[record.key, method] = info
        return info

    def call_label(self, info: MethodInfo, actors: Actors) -> str:
        records = [self._pool.records[actor_id] for actor_id in actors[:3] if actor_id in self._pool.records]
        if info.method != TRANSACTION:
            return f"{call_name(records[0].kind, info.method)} of {records[0].name!r}"
        return f"the transaction with {', '.join(info.names[:3])} of {', '.join(repr(each.name) for each in records)}"

    def _records(self, actors: Actors) -> list[MemberRecord]:
        return [*filter(None, map(self._pool.records.get, actors))]

    def must_verify(self, actors: Actors) -> bool:
        return self._pool.may_verify and any(record.verify for record in self._records(actors))

    def instance_of(self, actor: str) -> Any:
        member = self._pool.loaded.get(actor)
        return None if member is None else member.value

    def is_uncopyable(self, actors: Actors) -> bool:
        return any(record.since for record in self._records(actors))

    def is_user_actor(self, actor: str) -> bool | None:
        record = self._pool.records.get(actor)
        return None if record is None else not self._pool.classes[record.key].ready_made

    def is_below(self, actors: Actors, max_bytes: int) -> bool:
        return sum(record.size for record in self._records(actors)) < max_bytes

    def take_participants(self) -> Actors:
        if not (participants := self._pool.participants):
            return ()
        self._pool.participants = {}
        return tuple(participants)

    def is_deferred(self, actor: str, outcome: Outcome | None = None, is_command: bool = False) -> bool:
        if (record := self._pool.records.get(actor)) is None or not record.deferred:
            # A transaction loads even a suspect, whose state must then be compared like any other.
            return not (is_command or self._pool.markers.may_execute(actor) or actor in self._pool.loaded)
        if is_command and record.deferred[-1][2] is not self._replayed_moment:
            return False  # a transaction that failed before it reached this member, whose earlier calls are deferred
        if is_command:  # the outcome is checked when the command is finally executed
            known = read_outcomes(record.outcomes)
            record.outcomes = ENCODE([*known, *[None] * (len(record.deferred) - len(known) - 1), outcome])
        return True

    def defer_digest(self, request: Audit, stored: Outcome) -> None:
        if (record := self._pool.records.get(request.actor_id)) is None:
            return
        if request.wants != DIGEST_RESULT:
            self._audited = record.origin, len(record.deferred)
        actor, count = self._audited
        known = read_outcomes(record.outcomes)
        # A read has no outcome, and changes nothing.
        writes = [(index, each) for index, each in enumerate(known[:count]) if each is not None]
        if writes and actor == record.origin and stored.state and stored.format == writes[-1][1].format:
            index, last = writes[-1]
            known[index] = msgspec.structs.replace(last, state=stored.state)
            record.outcomes = ENCODE(known)

    def state_digest(self, actors: Actors, with_primitives: bool) -> int:
        pool = self._pool
        total = 0
        for record in self._records(actors):
            if not self._execution.is_replay and self._skips_digest(record):
                return 0
            if with_primitives or not pool.classes[record.key].ready_made:
                member = pool.load_member(record.origin) or pool.load_frozen(record)
                self.exempt_from_rollbacks((record.origin,))
                digest = self._inspect(member, member.digest)
                total = digest if len(actors) == 1 else (31 * total + digest) % (1 << 64)
        return total

    def _skips_digest(self, record: MemberRecord) -> bool:
        """Return whether a leader logs no digest of a member, which no follower then computes either."""
        if record.origin in self._pool.markers.suspects:  # its code must not run here
            return True
        # A move takes the leader's copy, which needs no comparison unless it comes from a replay (E9).
        return bool(record.leaves and (record.deferred or record.origin not in self.verifier.undigested()))

    def _inspect(self, member: Member, function: Callable[[], int]) -> int:
        """Call a function that may run a member's pickling code, under the watchdog."""
        with self._pool.pickling(member):
            return function()

    def inspecting(self, actor: str) -> AbstractContextManager[None]:
        member = self._pool.loaded.get(actor)
        if member is None or not member.record.watched:
            return nullcontext()
        return self._pool.pickling(member, LOAD_MEMBER_TIMEOUT_S)

    def measured_size(self, actor: str) -> int:
        record = self._pool.records.get(actor)
        return 0 if record is None else record.size

    def is_cheap(self, actor: str) -> bool:
        member = self._pool.loaded.get(actor)
        if member is None or actor in self._pool.markers.suspects:  # a suspect's code must not run here
            return all(copy_cost(record.state) < CHEAP_CHECK_BYTES for record in self._records((actor,)))
        return bool(self._inspect(member, partial(is_cheap, member)))

    def check_copyable(self, actor: str) -> None:
        member = self._pool.loaded.get(actor)
        if member is not None and actor not in self._pool.markers.suspects:  # a suspect's code must not run here
            try:
                self._pool.pack(member, must_pickle=True)
            except UsageError as error:
                self._host.warn(describe_uncopyable(error))

    def copy_for_trial(self, info: MethodInfo, actor: str, command: Call) -> Callable[[StateDigester], bool]:
        member = self._pool.load_member(actor)
        assert member is not None
        subject = CheckedMember(self._checks, self._pool, member, None, self._limit)
        before = subject.save(is_for_log=False)
        if before.error:
            raise before.error
        return partial(subject.reproduces, (info.method, *command[1:]), before.state)

    def digest_in_background(self, actor: str, measures_size: bool) -> BackgroundCall | None:
        if (member := self._pool.loaded.get(actor)) is None or member.record.leaves:
            return None
        self.exempt_from_rollbacks((actor,))
        return self._pool.serialize_in_background(member, partial(digest_with_cost, member, measures_size))

    def exempt_from_rollbacks(self, actors: Actors) -> None:
        for member in filter(None, map(self._pool.loaded.get, actors)):
            if member.rolls_back:  # any other member is pickled when it joins a transaction
                self._forget_calls(member, self._pool.pack if member.record.verify else self._pool.checkpoint)

    def _forget_calls(self, member: Member | None, pickle: Callable[[Member], None]) -> None:
        """Pickle a member, so that no rollback replays its calls so far. They may not be repeatable."""
        if (
            member is not None
            and member.history.commands
            and member.record.watched
            and self._pool.may_pickle
            and not member.running
        ):
            pickle(member)

    def sent_digest(self, actors: Actors) -> int:
        total = 0
        for actor_id in actors:
            if (member := self._pool.loaded.get(actor_id)) is not None:
                total = (31 * total + member.outbox.digest()) % (1 << 63)
        return total

    def export_state(self, actors: Actors) -> bytes:
        for member in filter(None, map(self._pool.loaded.get, actors)):
            self._pool.pack(member)
        return encode_record(self._records(actors), self.new_blob)

    def import_state(self, data: bytes) -> Actors:
        records = _decode_records(data)
        for record in records:
            self._pool.replace_record(record)
        return tuple(record.origin for record in records)

    def replay(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        self._replayed_moment = moment
        result = Executor.replay(self, method, arguments, moment)
        if method.startswith(UPGRADE):
            self._on_upgraded(method.rpartition("@")[2])
        return result

    def _on_upgraded(self, actor_id: str) -> None:
        self._methods.clear()  # members that keep the old version lose its findings too, and so need new trials
        for record in self._records((actor_id,)):
            self.forget_findings(call_name(record.kind, ""))

    # First execution

    def substitute(self, command: Command) -> Command | None:
        """Replace an oversized call as `admit` would, but before its arguments have passed through the pool's log."""
        pool = self._pool
        arguments = command.arguments
        actor_id = command.method.rpartition("@")[2]
        record = pool.records.get(actor_id)
        if (
            record is None
            or record.leaves
            or actor_id in self.verifier.differences
            or actor_id in pool.markers.suspects
        ):
            return None
        if record.ttl and pool.is_expired(record, self.current_moment()):
            return None
        must_wait = is_oversized(record.size + len(arguments), self._limit, arguments)
        return replaced(command, START_MOVE, pack((actor_id, TOO_LARGE_REASON))) if must_wait else None

    def admit(self, call: tuple[MethodInfo, Actors] | None, command: Call) -> bool:
        method, arguments, moment = command
        pool = self._pool
        if method == TRANSACTION:
            self._check_participants(arguments)
        try:
            if call is None:
                if method == LOCATE_MEMBER:
                    for record in self._records(load(arguments)[0][:1]):
                        if not record.leaves and record.origin not in self.verifier.differences:
                            self._check_may_stay(record, moment)
                elif method == START_MOVE:
                    self._checks.check_move(load(arguments)[0][0])
                elif method == CREATE_MEMBER:
                    self._checks.check_create(self._full_error(arguments), *load(arguments)[0])
                return False
            if method == TRANSACTION:
                return any([self._admit_call(*each, moment) for each in self._transaction_calls(arguments)])  # noqa: C419
            record = pool.records[call[1][0]]
            if (size := record.size + len(arguments)) > MAX_MEMBER_BYTES:
                self._check_may_stay(record, moment)
                if self._checks.must_stop_growing(record.origin, size, self._limit, arguments):
                    self._checks.check_move(record.origin)
                    raise Replaced(START_MOVE, pack((record.origin, TOO_LARGE_REASON)))
            return self._admit_call(record, call[0].method, arguments, moment)
        # A replay would differ in a stand-alone actor too, so this error must not cause a move.
        except ReplayDiffers as error:
            raise refusal(EnvironmentProblem(str(error))) from None
        except CodeUnavailable as error:
            raise missing_module_refusal(ImportError(f"the call was not executed, because {error}")) from None

    def _check_participants(self, arguments: bytes) -> None:
        """Refuse a transaction that names an actor outside the pool, before any of its calls can have an effect.

        That includes the retry of one whose call has hung or crashed the leader, and so has moved its member out.
        """
        pool = self._pool
        for name, actor_id, _, _ in load(arguments)[0][0]:
            record = pool.records.get(actor_id)
            if (departure := pool.moved.get(actor_id)) is not None:
                raise refusal(moved_out_error(name, departure.why))
            if record is None:
                raise refusal(not_in_pool_error(name))
            if record.leaves:
                raise refusal(moved_out_error(name, record.leaves))

    def on_refused(self, command: Call, error: BaseException | None) -> None:
        # A logged refusal names no member, so one whose calls are all refused would expire while it is in use.
        if (call := self.describe(command[0], command[1])) is not None:
            self._pool.recently_used.update(record.origin for record in self._records(call[1]) if record.ttl)

    def _check_may_stay(self, record: MemberRecord, moment: Moment) -> None:
        """Raise `Replaced` if a member has expired, or must be moved out."""
        if record.ttl and self._pool.is_expired(record, moment):
            raise Replaced(EXPIRE_MEMBER, pack((record.origin,)))
        if self._pool.markers.suspects and (reason := self._pool.suspicion(record)):
            raise Replaced(START_MOVE, pack((record.origin, reason)))

    def _admit_call(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bool:
        markers = self._pool.markers
        if record.ttl or markers.suspects:
            self._check_may_stay(record, moment)
        if not (record.watched or may_import(arguments)):
            return False
        if markers.has_strikes and (reason := markers.fatal_call(f"{method}@{record.origin}", arguments)):
            raise fatal_call_refusal(f"{call_name(record.kind, method)} of {record.name!r}", reason, is_pooled=True)
        return _is_declared(self._checks.load_for_call(record, method, arguments), method)

    def _full_error(self, arguments: bytes) -> StateTooLarge | None:
        size = self._pool.size + len(arguments)
        return StateTooLarge(size, self._limit) if size > self._limit else None

    def savepoint(
        self, info: MethodInfo, actors: Actors, command: Call, by_state: bool, is_sampled: bool
    ) -> Savepoint[MemberRecord] | None:
        full = self._full_error(command[1])
        return self._checks.savepoint(info, actors[0], command, by_state, is_sampled, full, self._limit)

    def run(self, command: Call) -> bytes:
        method, arguments, moment = command
        result = self._pool.call(method, arguments, moment)
        if method.startswith(UPGRADE):
            if error_in(result):  # nothing has changed, and the same upgrade might succeed on another replica
                raise Replaced(REFUSE, pack((result,)))
            self._on_upgraded(actor_id := method.rpartition("@")[2])
            self._unaudited[actor_id] = 1
        return result

    def _accept_state(self, actors: Actors, has_changed: bool = False) -> tuple[bytes, Outcome | None]:
        record = self._pool.records[actors[0]]
        if outcomes := record.outcomes:  # a restore has withheld the calls that it could not reproduce
            self._pool.accept_replay(record)
            try:
                self._pool.load_member(record.origin)
            except CodeUnavailable as error:
                record.outcomes = outcomes
                raise refusal(EnvironmentProblem(f"the state was not accepted, because {error}")) from None
        record.trouble = ""  # a move that has failed because of the difference can succeed now
        return super()._accept_state(actors, has_changed)

    def before_nested_call(self, actor_id: str, method: str, is_read: bool) -> None:
        """Raise an error if the leader must not let the running command or read reach a member."""
        pool = self._pool
        if is_read and self.verifier.differences and (error := self.divergence_error((actor_id,))):
            raise error
        if not is_read and actor_id not in pool.transaction:
            self._forget_calls(pool.loaded.get(actor_id), pool.pack)  # a commit pickles the member anyway
        if self._outcomes is None or (record := pool.records.get(actor_id)) is None or record.leaves:
            return
        needed_state, self._needs_state = self._needs_state, True  # followers cannot foresee the errors below
        if pool.markers.suspects and pool.suspicion(record):
            raise not_in_pool_error(record.name)
        if self.verifier.differences and (error := self.divergence_error((actor_id,))):
            raise error
        try:
            member = pool.load_member(actor_id)
        except CodeUnavailable as unavailable:
            raise EnvironmentProblem(f"the transaction was not executed, because {unavailable}") from None
        assert member is not None
        self._checks.save_participant(member)
        is_unfit = any(name in self.findings for name in self._method_info(record, method).names)
        self._needs_state = needed_state or is_unfit or _is_declared(member, method)

    def before_commit(self, member: Member, state: bytes) -> None:
        """Raise an error that aborts the transaction if it has made a member too large, or has changed a global."""
        if self._outcomes is None:
            return
        if (watch := self._execution.watch) is not None and (change := watch.undo_changes()):
            self._needs_state = True  # a replay would change it too
            raise UsageError(f"the transaction was rolled back, because it changes {change}")
        record = member.record
        size = len(state) + len(member.record.mail)
        error = StateTooLarge(size, record.state_bytes) if size > record.state_bytes else self._full_error(b"")
        if error is not None and size > record.size + member.unsaved_bytes:
            self._needs_state = True
            raise error
        if self._checks.must_stop_growing(record.origin, size, self._limit):
            self._pool.markers.mark_suspect(record.origin, TOO_LARGE_REASON)

    def on_refused_commit(self, error: UsageError) -> None:
        if self._outcomes is not None and self._has_done_io():
            mention_io(error)

    # Reads

    def read(self, method: str, arguments: bytes) -> bytes:
        pool = self._pool
        called, _, actor_id = method.rpartition("@")
        if self.verifier.differences and called != CLASS_VERSION and (error := self._read_error(method, arguments)):
            return pack_exception(error)
        record = pool.records.get(actor_id)
        if record is None and method == GET_MAINTENANCE:
            return pool.pending_maintenance(self.current_moment())
        if record is None or not record.watched:
            return pool.read(method, arguments, False)
        if (
            pool.markers.has_strikes
            and (reason := pool.markers.fatal_call(method, arguments))
            and record.has_transacted
        ):
            return pack_exception(fatal_call_error(call_name(record.kind, called), reason, is_pooled=True))
        key = record.key + called
        if refused := self._read_checks.known_refusal(key):
            return pool.call(REFUSE, refused, READ_MOMENT)
        refused_before = pool.refused_reads
        is_dry_run = self._read_checks.is_due(key) and self._waits_for_dry_run(record, called, arguments)
        read = partial(pool.read, method, arguments)
        if is_dry_run or (lines := self._writing_lines(record, called)) is None:
            result = read(is_dry_run)
        else:
            result = lines.read(partial(read, False), partial(read, True))
        if key not in self._read_checks.lines:  # the read has loaded the member
            self._writing_lines(record, called)
        if self._step_down_error is not None:
            raise self._step_down_error
        if pool.refused_reads > refused_before:
            self._read_checks.on_refused(key)
        return self._unless_thread_is_left(actor_id, result) if self._execution.has_started_thread else result

    def _writing_lines(self, record: MemberRecord, method: str) -> WritingLines | None:
        key, member = record.key + method, self._pool.loaded.get(record.origin)
        if member is not None and key not in self._read_checks.lines:
            pooled = self._pool.classes[record.key]
            if pooled.methods.get(method) and not pooled.ready_made:
                self._read_checks.find_lines(key, member.value, method)
        return self._read_checks.lines.get(key)

    def _waits_for_dry_run(self, record: MemberRecord, method: str, arguments: bytes) -> bool:
        """Return whether a due read must wait for its dry run. Otherwise start that in the background, if possible."""
        pool = self._pool
        if self.is_cheap(record.origin):
            return True
        pooled = pool.classes[record.key]
        if pooled.ready_made or not pooled.methods.get(method) or record.origin in pool.markers.suspects:
            return False
        # A member that is not loaded cannot be inspected, and loading it takes a comparable time anyway.
        if (member := pool.loaded.get(record.origin)) is None or seems_to_write(member.value, method):
            return True
        member.use_modules()
        self._read_checks.check_in_background(record.key + method, partial(member.try_read, method, arguments))
        return False

    def _read_error(self, method: str, arguments: bytes) -> Exception | None:
        actor_id = load(arguments)[0][0] if method == EXPORT_MEMBER else method.rpartition("@")[2]
        return self.divergence_error((actor_id,))

    def reads_anywhere(self, method: str) -> bool:
        # Only the leader serves reads that run user code, so that a read that hangs cannot block every replica.
        record = self._pool.records.get(method.rpartition("@")[2])
        return method not in POOL_READS and (record is None or not record.watched)

    def touched(self) -> Callable[[str], bool]:
        touched = self._pool.touched
        self._pool.touched = set()

        def may_differ(method: str) -> bool:
            actor_id = method.rpartition("@")[2]
            if touched is None or actor_id in touched:
                return True
            record = self._pool.records.get(actor_id)
            return record is not None and record.social  # its reads may depend on other members that have changed

        return may_differ


def _is_declared(member: Member, method: str) -> bool:
    cls: type = type(member.value)
    return method.removeprefix(OUTBOX_PREFIX) in by_state_methods(cls)


_decode_records: Callable[[bytes], list[MemberRecord]] = record_decoder(list[MemberRecord])
