"""Executes the commands, transactions and reads of a pool's members, under the watchdog if they may run user code.

`member_table` defines records and suspects, and `pool_machine` the pool's rules.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rayrdma.framework.core.consensus.interface import (
    CLASS_VERSION,
    READ_MOMENT,
    REFUSE,
    SHOW_CALLS,
    SHOW_STATE,
    UPGRADE,
    CodeUnavailable,
    Moment,
)
from rayrdma.framework.core.inspection.calls import read_calls
from rayrdma.framework.core.inspection.state import read_state
from rayrdma.framework.core.pools.member_record import MemberRecord, read_class
from rayrdma.framework.core.pools.member_table import MAX_LOADED_MEMBERS, MemberTable, NotHere
from rayrdma.framework.core.pools.members import (
    Member,
    has_pooled_handle,
)
from rayrdma.framework.core.serde.calls import error_in, may_import, pack_exception
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.framework.core.state_machine.methods import NoLongerReadOnly
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX
from rayrdma.framework.core.state_machine.outcomes import ReplayDiffers
from rayrdma.model.errors import EnvironmentProblem

COMMANDS_PER_MAINTENANCE = 16
"""The number of commands between two maintenance checks, each of which may pickle or unload one member."""
SLOW_CALL_NS = 100_000_000
"""The duration above which a call counts towards `MAX_CONSECUTIVE_SLOW_CALLS`."""
MAX_CONSECUTIVE_SLOW_CALLS = 3
"""A member without its own ``call_deadline`` is moved out of its pool after this many consecutive slow calls."""
DRY_RUN_S_PER_BYTE = 3e-6
"""An upper bound on the time that a dry run takes to copy and compare a state of small objects."""


class MemberCalls(MemberTable):
    """A member table that executes calls.

    Attributes:
        refused_reads: the number of reads that were refused because they changed the state in a dry run.
    """

    refused_reads = _command_count = 0
    _nested_ns = 0  # the time that the running method has spent in calls to other members

    def call_member(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bytes:
        """Execute a command on a member, and return the packed result or exception."""
        self._command_count += 1
        if self._forking:
            self._collect_checkpoints()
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
        is_unsafe = self.markers.suspects and not self.markers.may_execute(record.origin)
        if is_unsafe and self._defer(record, method, arguments, moment):
            message = f"the call was executed, but this replica cannot run {record.name!r} to return its result"
            return pack_exception(EnvironmentProblem(message))
        key = record.key
        try:
            member = self.loaded.get(record.origin) or self._load_member(record)
            if not record.social and member.history.commands and self.may_pickle and has_pooled_handle(arguments):
                self.pack(member)  # this call may be its first transaction, and so its first rollback
            self.mark_call(record, method, arguments)
            member.use_modules()
            # Check the whole batch of messages first, or a load error could leave it half executed.
            if method.startswith(OUTBOX_PREFIX) and member.find_load_error(method, arguments, is_new=False):
                raise CodeUnavailable(f"this process cannot load the arguments of a message for {record.name!r}")
            waited = self.cpu_wait_clock() if member.slow_calls else 0
            self._nested_ns, started = 0, self.clock()
            result = member.call(method, arguments, moment)
            took = self.clock() - started
            if took > SLOW_CALL_NS or member.slow_calls:
                self._count_duration(member, method, took - self._nested_ns, waited)
            self._account_for_command(member, arguments, moment, took)
        except CodeUnavailable as error:
            if not self._defer(record, method, arguments, moment):
                raise
            return pack_exception(EnvironmentProblem(f"the call was executed, but its result is lost: {error}"))
        finally:
            self.end_call()
        if method == UPGRADE and (self.execution.is_replay or not error_in(result)):
            self._finish_upgrade(member, key, load(arguments)[0][0])
        return result

    def _defer(self, record: MemberRecord, method: str, arguments: bytes, moment: Moment) -> bool:
        """Append a command that this process cannot run to the member's record. Return False if that is not allowed.

        The command is executed when the member is next loaded, and the other members keep working meanwhile (rule P6 in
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
        record.used, record.changes = moment.time_ns, record.changes + 1
        return True

    def _finish_upgrade(self, member: Member, before: str, version: bytes) -> None:
        if member.pooled != read_class(version):
            raise CodeUnavailable(
                f"the upgrade of {member.record.name!r} succeeded on the leader, but fails in this process"
            )
        self._retain_class(member.record.key, member.pooled)
        self._release_class(before)

    def run_marked_transaction(self, calls: Iterable[tuple[str, str, str, bytes]], moment: Moment) -> list[bytes]:
        """Execute `run_transaction`, with each of its calls under the watchdog."""

        def marked() -> Iterator[tuple[str, str, str, bytes]]:
            for call in calls:
                if (record := self.records.get(call[1])) is not None:
                    self.mark_call(record, *call[2:])
                yield call

        try:
            return self.run_transaction(marked(), moment)
        finally:
            self.end_call()

    def _run(self, member: Member, method: str, arguments: bytes, moment: Moment) -> bytes:
        others, entered = self._nested_ns, self.clock()
        waited = self.cpu_wait_clock() if member.slow_calls and moment is not READ_MOMENT else 0
        self._nested_ns, started = 0, self.clock()
        try:
            return super()._run(member, method, arguments, moment)
        finally:
            if moment is not READ_MOMENT:
                self._count_duration(member, method, self.clock() - started - self._nested_ns, waited)
            self._nested_ns = others + self.clock() - entered

    def _count_duration(self, member: Member, method: str, took_ns: int, waited_before_ns: int) -> None:
        """Record how long a member's own code took for a command, and mark it as a suspect if it is often slow.

        A busy node is not the member's fault, so time without a CPU does not count. `cpu_wait_clock` costs more than a
        quick call, and is therefore read only around a command that follows a slow one.

        Args:
            waited_before_ns: the reading of `cpu_wait_clock` before the command, if the previous one was slow.
        """
        if member.slow_calls and took_ns > SLOW_CALL_NS:
            took_ns -= self.cpu_wait_clock() - waited_before_ns
        if took_ns <= SLOW_CALL_NS or method == UPGRADE or member.record.call_deadline or self.execution.is_replay:
            member.slow_calls = 0
            return
        member.slow_calls += 1
        if member.slow_calls >= MAX_CONSECUTIVE_SLOW_CALLS:
            reason = f"{method.removeprefix(OUTBOX_PREFIX)} takes {took_ns / 1e9:.2f} s"
            self.markers.mark_suspect(member.record.origin, reason)

    def read_member(self, actor_id: str, called: str, arguments: bytes, dry_run: bool) -> bytes:
        """Execute a read on a member, and return the packed result or exception.

        Args:
            called: the name of the read-only method.
            dry_run: whether to check first, on a copy, that the method does not change the state.
        """
        record = self.records.get(actor_id)
        if record is None or record.leaves or (self.markers.suspects and self.suspicion(record)):
            return pack_exception(NotHere())
        pooled = self.classes[record.key]
        if called == CLASS_VERSION:
            return dump(pooled.code, "the result")
        if called == SHOW_CALLS:
            return read_calls(None, arguments)
        if len(self.loaded) > MAX_LOADED_MEMBERS:
            self._maintain_next_member(0)
        if not (record.watched or may_import(arguments) or called == SHOW_STATE):
            return (self.loaded.get(actor_id) or self._load_member(record)).call(called, arguments, READ_MOMENT)
        if not (pooled.ready_made or pooled.methods.get(called) or called == SHOW_STATE):
            return pack_exception(NoLongerReadOnly(called))
        try:
            member = self.loaded.get(actor_id) or self._load_member(record)
            if called == SHOW_STATE:
                return read_state(member.value, arguments)
            self.mark_call(record, called, arguments)
            member.use_modules()
            if dry_run and not pooled.ready_made and (refusal := self._try_read(member, called, arguments)):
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
            self.end_call()

    def _try_read(self, member: Member, method: str, arguments: bytes) -> bytes:
        """Give a read its dry run. The time for copying a large state does not count against the member's deadline."""
        record = member.record
        copying_s = DRY_RUN_S_PER_BYTE * record.size
        self.markers.start_call(record.origin, method, self.deadline(record, method) + int(copying_s), arguments)
        refusal = member.try_read(method, arguments)
        self.mark_call(record, method, arguments)
        return refusal
