"""The executor of a stand-alone actor: which of its calls are checked, and how its state is saved and installed."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple

import msgspec

from rayrdma.framework.core.consensus.entries import (
    Audit,
    Batch,
    Command,
    MemorySet,
    Outcome,
    Request,
    Upgraded,
)
from rayrdma.framework.core.consensus.interface import (
    CLASS_VERSION,
    HUGE_SNAPSHOT_BYTES,
    READ_MOMENT,
    REFUSE,
    SHOW_CALLS,
    SHOW_STATE,
    UPGRADE,
    BackgroundCall,
    Call,
    CodeUnavailable,
    Moment,
    StateTooLarge,
)
from rayrdma.framework.core.consensus.sessions import Sessions, replaced
from rayrdma.framework.core.consensus.snapshots import RENEWAL_SIZE_FACTOR
from rayrdma.framework.core.coroutines.image import Image
from rayrdma.framework.core.executor import check_policy
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.executor.commands import (
    Actors,
    MethodInfo,
    Replaced,
    describe_uncopyable,
    fatal_call_refusal,
    refusal,
)
from rayrdma.framework.core.executor.deferred_digest import digest_with_cost
from rayrdma.framework.core.executor.executor import Executor, estimate_lifetime_ns
from rayrdma.framework.core.executor.savepoint import Saved, Savepoint
from rayrdma.framework.core.executor.trial import copy_for_trial, guarding_trial, reproduces
from rayrdma.framework.core.inspection.calls import read_calls
from rayrdma.framework.core.inspection.state import read_state
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.core.read_only.apparent_writes import seems_to_write
from rayrdma.framework.core.read_only.read_checks import ReadChecks
from rayrdma.framework.core.serde.calls import may_import, pack_exception
from rayrdma.framework.core.serde.finalizers import FINALIZER_TIMEOUT_S
from rayrdma.framework.core.serde.instance import load_state, pack_loadable_state, pack_state
from rayrdma.framework.core.serde.state import is_smaller
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.background_copy import (
    INSTANCE_COST_BYTES,
    MIN_BACKGROUND_BYTES,
    copy_cost,
    is_slow_to_pickle,
)
from rayrdma.framework.core.state_machine.dry_run import pack_refusal
from rayrdma.framework.core.state_machine.methods import by_state_methods, is_marked_read_only
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX, REPLY, read_command
from rayrdma.framework.core.state_machine.outcomes import StateDigester, call_name, method_names
from rayrdma.framework.earlier.old_moves import CATCH_UP, replay_catch_up
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.records import encode_record, record_decoder
from rayrdma.version import DIGEST_FORMAT

ITSELF: Actors = ("",)
SLOW_SNAPSHOT_BYTES = RENEWAL_SIZE_FACTOR * MIN_BACKGROUND_BYTES
"""A snapshot that is as much work as this size of built-in values is taken in the background."""
MIN_SLOW_SNAPSHOT_BYTES = 1 << 16
"""A smaller state is never that much work, so it need not be measured."""
OUTBOX_BOOKKEEPING = frozenset({OUTBOX_PREFIX, OUTBOX_PREFIX + REPLY})
MAX_KNOWN_METHODS = 1024


class SavedState(NamedTuple):
    """An actor's instance, pickled without its class, its serialized outbox, and its coroutines if it has any.

    The first two are empty if the image is a base without a tail, which has them too.

    Attributes:
        retained_bytes: the size of the calls with chosen ids, which counts towards the limit (N3).
    """

    state: bytes
    outbox: bytes
    image: Image | None = None
    retained_bytes: int = 0

    @property
    def size(self) -> int:
        """The size of the instance, the outbox and the retained results in bytes."""
        holder = self if self.state or self.image is None else self.image
        return len(holder.state) + len(holder.outbox) + self.retained_bytes


class StandAloneExecutor(Executor):
    """The sessions of an actor that has a log to itself."""

    machine: ActorMachine
    _is_finalized = False

    def __init__(
        self,
        machine: ActorMachine,
        max_sessions: int,
        memories: MemorySet,
        cache_bytes: int,
        eviction_slots: int,
        host: Host,
    ) -> None:
        super().__init__(machine, max_sessions, memories, cache_bytes, eviction_slots, host)
        self._markers = host.markers or ExecutionMarkers()
        self.may_verify = host.verify
        self.size = len(host.initial_state)
        self._methods: dict[str, tuple[MethodInfo, Actors]] = {}
        self._cost = 0  # the last savepoint's `copy_cost`
        self._is_cheap: bool | None = None  # None until that is measured for the current state
        self._read_checks = ReadChecks(self._fork)
        self._saved: SavedState | None = None  # the current state, if it was pickled for the log after the last command
        self._at_least: tuple[int, int] = 0, 0  # a size that the state was found to reach, and until when to assume so
        if host.checked_methods:
            machine.keep_history()

    def describe(self, method: str, arguments: bytes) -> tuple[MethodInfo, Actors] | None:
        if (call := self._methods.get(method)) is None:
            if method == REFUSE:
                return None
            if len(self._methods) >= MAX_KNOWN_METHODS:  # a client may send any name
                self._methods.clear()
            call = self._methods[method] = _method_info(type(self.machine.value), method), ITSELF
        self.size += call[0].bytes_per_call
        return call

    def call_label(self, info: MethodInfo, actors: Actors) -> str:
        return call_name(type(self.machine.value).__name__, info.method)

    def must_verify(self, actors: Actors) -> bool:
        return self._host.verify

    def instance_of(self, actor: str) -> Any:
        return self.machine.value

    def is_uncopyable(self, actors: Actors) -> bool:
        return self.machine.is_uncopyable

    def adopt_size(self, mark: tuple[int, int], size: int) -> None:
        self.record_earlier_size(mark, size)

    def is_user_actor(self, actor: str) -> bool | None:
        return None if actor else not type(self.machine.value).__module__.startswith("rayrdma.")

    @property
    def has_unconfirmed_replay(self) -> bool:
        return not self.verifier.is_confirmed and bool(self.is_user_actor(""))

    def state_digest(self, actors: Actors, with_primitives: bool) -> int:
        self.machine.forget_calls()
        return self.machine.digest()

    def is_cheap(self, actor: str) -> bool:
        if self._is_cheap is None:
            self._is_cheap = self._measure_cheapness()
        return self._is_cheap

    def _measure_cheapness(self) -> bool:
        return check_policy.is_cheap(self.machine)

    def measured_size(self, actor: str) -> int:
        return self._measured_size

    def check_copyable(self, actor: str) -> None:
        try:
            self.measure()
        except UsageError as error:
            self._host.warn(describe_uncopyable(error))  # first, because the next step may restart this replica
            self._snapshot_with_history()

    def exempt_from_rollbacks(self, actors: Actors) -> None:
        self.machine.forget_calls(may_fork=True)

    def digest_in_background(self, actor: str, measures_size: bool) -> BackgroundCall | None:
        # The checkpoint gets a fork of its own, so that a rollback need not wait for the digest, which is much slower.
        self.exempt_from_rollbacks(ITSELF)
        return self._fork(partial(digest_with_cost, self.machine, measures_size))

    def sent_digest(self, actors: Actors) -> int:
        return self.machine.outbox.digest()

    def is_below(self, actors: Actors, max_bytes: int) -> bool:
        if self.size < max_bytes:
            return True
        # The size is an estimate that grows with every call's arguments, so measure before giving up.
        if max_bytes <= self._at_least[0] and self.time < self._at_least[1]:
            return False
        try:
            if is_smaller(self.machine.value, max_bytes):
                self._at_least = 0, 0
                if not self.machine.outbox.pending_count:  # a large outbox would be copied again and again
                    self._save()  # corrects the estimate
                return True
        except Exception:  # the next snapshot reports a state that cannot be pickled
            return self.size < max_bytes
        self._at_least = max_bytes, self.time + estimate_lifetime_ns(max_bytes)
        self.size = max(self.size, max_bytes)
        return False

    def _save(self, is_for_log: bool = False) -> SavedState:
        """Pickle the instance and the outbox. Raise UsageError, which names the attribute, if that fails."""
        machine = self.machine
        machine.drop_values_cached_by_reads()
        # A logged state that does not load would stop every follower and every restore.
        pickle = pack_state if self.size >= HUGE_SNAPSHOT_BYTES and not is_for_log else pack_loadable_state
        state = pickle(machine.value, new_blob=self.new_blob)
        saved = SavedState(state, machine.outbox.snapshot(), None, self._retained_bytes())
        self.record_size(saved.size)
        self._cost = copy_cost(saved.state) + len(saved.outbox)
        if self._cost >= check_policy.CHEAP_CHECK_BYTES:
            self._is_cheap = False
        return saved

    def _on_changed(self) -> None:
        """Forget what was measured or pickled of the state."""
        self._saved = self._is_cheap = None

    def _retained_bytes(self) -> int:
        return 0

    def snapshot(self) -> bytes:
        try:
            return super().snapshot()
        except UsageError:
            # A follower leaves this to the leader, which thus learns that it must keep the history from growing (G4).
            if self._host.is_leader() and (snapshot := self._snapshot_with_history()):
                return self._snapshot_around(snapshot)
            raise

    def _snapshot_with_history(self) -> bytes:
        """Return a snapshot of a state that has just failed to pickle; empty if there is none."""
        self.machine.is_uncopyable = True
        snapshot = self.machine.snapshot_with_history(self.machine.version)
        # Most actors never need a history, so a replica only now builds one, by replaying its log.
        if not snapshot:
            self._host.restart_to_check("", False)
        return snapshot

    def _on_new_state(self) -> None:
        """React to a state that has been loaded."""

    def _savepoint_image(self) -> Image | None:
        """Return the coroutines with their tail, in a form that only `_roll_back` and `_reproduces` can use."""
        return None

    def _roll_back(self, before: SavedState) -> None:
        self._load(before)

    def _load(self, saved: SavedState) -> None:
        self.machine.replace_state(load_state(saved.state, type(self.machine.value)), Outbox(saved.outbox))
        self.size = saved.size
        self._on_changed()

    def _reproduces(self, command: Call, before: SavedState, expected: StateDigester) -> bool:
        """Return whether a command that has just run leaves the same state on a copy of the state before it."""
        machine = self.machine
        value = load_state(before.state, type(self.machine.value))
        copy = copy_for_trial(machine, value, before.outbox, isinstance(machine, AtomicMachine))
        with guarding_trial(machine, copy):
            return reproduces(machine, command, copy, expected)

    def copy_for_trial(self, info: MethodInfo, actor: str, command: Call) -> Callable[[StateDigester], bool]:
        return partial(self._reproduces, command, self._save()._replace(image=self._savepoint_image()))

    def export_state(self, actors: Actors) -> bytes:
        try:
            saved = self._saved or self._save(is_for_log=True)
        except UsageError:
            self.machine.is_uncopyable = True
            return b""
        self.machine.forget_calls()
        return encode_record(saved, self.new_blob)

    def import_state(self, data: bytes) -> Actors:
        self._load(_decode_saved(data))
        return ITSELF

    def restore_extra_state(self, data: bytes) -> None:
        super().restore_extra_state(data)
        self._methods = {}
        self._read_checks = ReadChecks(self._fork)  # the snapshot may have another version of the class
        self._on_changed()
        self._cost_expiry_ns = 0

    @contextmanager
    def working(self, task: str) -> Iterator[None]:
        self._markers.start_call("", task, 0.0)
        try:
            yield
        finally:
            self._markers.end_call()

    def _has_costly_snapshot(self) -> bool:
        return self.size >= MIN_SLOW_SNAPSHOT_BYTES and is_slow_to_pickle(self.machine.value, SLOW_SNAPSHOT_BYTES)

    def _is_worth_a_fork(self) -> bool:
        return super()._is_worth_a_fork() and is_slow_to_pickle(self.machine.value)  # arrays are only hashed

    def is_quick_to_copy(self, max_bytes: int) -> bool:
        max_bytes -= INSTANCE_COST_BYTES * self.machine.outbox.pending_count + self._retained_bytes()
        with self.working("a snapshot"):
            return max_bytes > 0 and not is_slow_to_pickle(self.machine.value, max_bytes)

    def prefers_background_copy(self, min_bytes: int) -> bool:
        if super().prefers_background_copy(min_bytes):
            return True
        if not self.copies_in_background or self.size < min_bytes or min_bytes >= SLOW_SNAPSHOT_BYTES:
            return False
        with self.working("a snapshot"):
            return not self.is_below(ITSELF, min_bytes)

    def audit(self, request: Audit, slot: int) -> bytes:
        with self.working("an audit"):
            return super().audit(request, slot)

    def finalize(self) -> str:
        launcher = self._execution.launcher
        if self._is_finalized or launcher is None:
            return ""
        self._is_finalized = True
        with self.working("its finalizers"):
            return launcher.run_finalizers(self.machine.value, FINALIZER_TIMEOUT_S)

    def begin_term(self) -> None:
        super().begin_term()
        self._markers.refresh_suspects()
        self.machine.is_uncopyable = False  # a follower does not notice a repair

    def needs_own_slot(self, request: Request) -> bool:
        if type(request) is Command:
            return request.method == UPGRADE
        return super().needs_own_slot(request)

    def prepare_unexecuted(self, slot: int, batch: Batch, limit: int) -> Batch:
        request = batch.requests[0]
        if isinstance(request, Command) and (error := self.divergence_error(ITSELF)):
            return msgspec.structs.replace(batch, requests=(replaced(request, REFUSE, pack_refusal(error)),))
        batch, _ = Sessions.prepare(self, slot, batch, limit)
        if type(upgraded := batch.requests[-1]) is Upgraded:
            outcome = Outcome(dump(None, "the result"), "", upgraded.state, DIGEST_FORMAT)
            return msgspec.structs.replace(batch, outcomes=(outcome,))
        return batch

    def replay(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        self._on_changed()
        if method == CATCH_UP:
            stored = self._next_outcome()
            assert stored is not None
            return replay_catch_up(self, self.machine, arguments, stored, self._slot)
        result = Executor.replay(self, method, arguments, moment)
        if method == UPGRADE:
            # If the upgrade changes only the code, no digest shows that this replica still runs the old version.
            if self.machine.upgrade_error and not self.verifier.differences:
                raise CodeUnavailable(f"this process cannot repeat a logged upgrade: {self.machine.upgrade_error}")
            self._on_upgrade_replayed()
        return result

    def _on_upgrade_replayed(self) -> None:
        self._methods = {}
        self._read_checks = ReadChecks(self._fork)
        self.forget_findings("")
        self.copied_bytes = {}

    def admit(self, call: tuple[MethodInfo, Actors] | None, command: Call) -> bool:
        if call is None:
            return False
        method, arguments, _ = command
        # The log thus records which calls were executed, regardless of which packages a node has installed later.
        may_be_missing = may_import(arguments) or method.startswith(OUTBOX_PREFIX)
        if may_be_missing and (refused := self.machine.try_arguments(method, arguments)):
            raise Replaced(REFUSE, refused)
        return call[0].is_declared

    def execute_first(self, command: Call) -> tuple[bytes, Outcome | None]:
        markers = self._markers
        method, arguments, _ = command
        if markers.has_strikes and (reason := markers.fatal_call(method, arguments)):
            raise fatal_call_refusal(call_name(type(self.machine.value).__name__, method), reason)
        markers.start_call("", method, 0.0, arguments)
        try:
            return Executor.execute_first(self, command)
        finally:
            markers.end_call()

    def run(self, command: Call) -> bytes:
        self._on_changed()
        method, arguments, moment = command
        return self.machine.call(method, arguments, moment)

    def savepoint(
        self, info: MethodInfo, actors: Actors, command: Call, by_state: bool, is_sampled: bool
    ) -> Savepoint[SavedState | bytes] | None:
        # Outbox bookkeeping runs no user code, and an actor at its size limit needs it to drain its outbox.
        if info.method in OUTBOX_BOOKKEEPING:
            return None
        cost = max(self.size, self._cost)
        is_suspect = is_sampled or check_policy.may_multiply(info, self.size, cost)
        if is_suspect or by_state or self.machine.is_uncopyable or self._may_exceed_limit(info, command, cost):
            return Savepoint(self, info, command, by_state)
        return None

    def _may_exceed_limit(self, info: MethodInfo, command: Call, cost: int) -> bool:
        arguments = command[1]
        is_limited = not self._host.is_unlimited
        if is_limited and check_policy.may_jump_past(info, command, self.size, cost, self._limit):
            return True
        if not check_policy.may_reach(info, arguments, self.size, self._limit):
            return False
        # The estimate grows with every call's arguments, and a measurement costs half as much as a check.
        with suppress(UsageError):  # if the state cannot be pickled, the savepoint reports that
            self.measure()
        return check_policy.may_reach(info, arguments, self.size, self._limit)

    # The `Subject` of a savepoint. Its state is a snapshot with a history if the instance cannot be pickled.

    def actor_class(self) -> type:
        return type(self.machine.value)

    def save(self, is_for_log: bool) -> Saved[SavedState | bytes]:
        try:
            state = self._saved or self._save(is_for_log)
            state = state._replace(image=state.image or self._savepoint_image())
        except UsageError as error:
            if snapshot := self._snapshot_with_history():
                return Saved(snapshot, max(self.size, len(snapshot)), error)
            raise
        self.machine.is_uncopyable = False
        self.machine.forget_calls()
        return Saved(state, state.size)

    def check_state(self, command: Call, before: Saved[SavedState | bytes], is_for_log: bool) -> int:
        after = self._save(is_for_log or bool(before.error))
        limit = self._size_limit(command[0], command[1])
        if after.size > max(before.size, limit):
            raise refusal(StateTooLarge(after.size, limit, after.retained_bytes))
        self._saved = after if is_for_log else None
        if before.error:
            self.machine.is_uncopyable = False
            self._needs_state = True  # no later replay has to recreate the value
        return after.size

    def return_to(self, before: Saved[SavedState | bytes]) -> None:
        if isinstance(before.state, SavedState):
            return self._roll_back(before.state)
        changes = self.machine.outbox.change_count
        self.machine.restore(before.state)
        self.machine.outbox.change_count += changes + 1  # so that the dispatcher notices
        self.size = before.size
        self._on_changed()
        return self._on_new_state()

    def reproduces(self, command: Call, before: SavedState | bytes, expected: StateDigester) -> bool:
        assert isinstance(before, SavedState)
        return self.machine.execution.sparing_caches(partial(self._reproduces, command, before, expected))

    def _size_limit(self, method: str, arguments: bytes) -> int:
        """Return the size in bytes to which a command may grow the state."""
        # The actor's messages to itself count towards its size now, but are removed once they are delivered.
        if method.startswith(OUTBOX_PREFIX) and getattr(read_command(load(arguments)[0][0]), "sender", None) == "":
            return self._limit + len(arguments)
        return self._limit

    # Reads

    def read(self, method: str, arguments: bytes) -> bytes:
        """Execute a read and return its result. Occasional dry runs check that the method changes nothing."""
        if method in (SHOW_STATE, SHOW_CALLS):  # an operator needs these most when the actor has diverged
            return self._inspect(method, arguments)
        if self.verifier.differences and method != CLASS_VERSION and (error := self.divergence_error(ITSELF)):
            return pack_exception(error)
        if refused := self._read_checks.known_refusal(method):
            return self.machine.call(REFUSE, refused, READ_MOMENT)
        if self._read_checks.is_due(method):
            result = self._checked_read(method, arguments)
        elif (lines := self._read_checks.lines.get(method)) is not None:
            unchecked = partial(self.machine.call, method, arguments, READ_MOMENT)
            result = lines.read(unchecked, partial(self._read_after_dry_run, method, arguments))
        else:
            result = self.machine.call(method, arguments, READ_MOMENT)
        return self._unless_thread_is_left("", result) if self._execution.has_started_thread else result

    def _inspect(self, method: str, arguments: bytes) -> bytes:
        if method == SHOW_STATE:
            return read_state(self.machine.value, arguments)
        with self.machine.method_context(READ_MOMENT):  # a retained result loads as it would in a method
            return read_calls(getattr(self.machine, "scheduler", None), arguments)

    def _checked_read(self, method: str, arguments: bytes) -> bytes:
        machine = self.machine
        is_users = self.is_user_actor("") and is_marked_read_only(self.actor_class(), method)
        if is_users:
            self._read_checks.find_lines(method, machine.value, method)
        if self.is_cheap("") or (is_users and seems_to_write(machine.value, method)):
            return self._read_after_dry_run(method, arguments)
        if is_users:
            self._read_checks.check_in_background(method, partial(machine.try_read, method, arguments))
        return machine.call(method, arguments, READ_MOMENT)

    def _read_after_dry_run(self, method: str, arguments: bytes) -> bytes:
        self._execution.read_answers = {}
        try:
            # Copying holds the GIL. Without a marker, another replica would take over, and start the same check.
            if refused := self.machine.try_read(method, arguments, partial(self.working, "the check of a read")):
                self._read_checks.on_refused(method)
                return self.machine.call(REFUSE, refused, READ_MOMENT)
            return self.machine.call(method, arguments, READ_MOMENT)
        finally:
            self._execution.read_answers = None


def _method_info(cls: type, method: str) -> MethodInfo:
    return MethodInfo(
        method,
        method_names(cls.__name__, method),
        is_user_code=not cls.__module__.startswith("rayrdma."),
        is_read=is_marked_read_only(cls, method),
        is_declared=method.removeprefix(OUTBOX_PREFIX) in by_state_methods(cls),
    )


_decode_saved: Callable[[bytes], SavedState] = record_decoder(SavedState)
