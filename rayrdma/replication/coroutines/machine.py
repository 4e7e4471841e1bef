"""The state machine of a stand-alone actor, which may have async methods and background tasks.

Rules:
    W1  Coroutines run on a deterministic event loop inside the state machine. A command starts one, and runs the loop
        until it is idle. Every replica therefore holds the same suspended calls, and a failover needs nothing special.
    W2  A command cancels a call whose caller has cancelled it, has timed out or has died.
    W3  An ordinary *base* is the state without its waiters, and the list of the calls and tasks,
        which a restore runs again from their first lines. A base is valid only if a copy that was restored from it
        equals the live actor. A snapshot is the last valid base, and the *tail* of commands since then.
        The routine bases of a large state, or of one with many objects, are taken and checked in the background.
    W4  The tail is limited. At the limit, the base is taken from the coroutines' frames (see `replication.frames`). If
        that fails too, the leader holds new calls back, so that running ones can finish. It then cancels the calls,
        and restarts or fails the background tasks, that still *block* a new base. See `planner` and `eviction`.
    W5  Awaiting anything outside the actor is refused, except a durable reference (see `outside_calls`).
    W6  Replication by state needs a base without a tail. An upgrade needs an ordinary one, unless it carries the
        frames over (see `upgrade`).
"""

from __future__ import annotations

import math
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from msgspec import msgpack
from msgspec.structs import replace

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.blobs.pickles import join_pickle
from rayrdma.replication.blobs.records import encode_record
from rayrdma.replication.consensus.interface import (
    CLASS_VERSION,
    READ_MOMENT,
    REFUSE,
    TICK,
    UPGRADE,
    Call,
    CodeUnavailable,
    Moment,
)
from rayrdma.replication.coroutines.call_table import CallOrigin, CallTable
from rayrdma.replication.coroutines.comparison import fingerprint, is_quick_to_compare, tasks_holding
from rayrdma.replication.coroutines.eviction import plan_eviction
from rayrdma.replication.coroutines.image import (
    Image,
    LoopRecord,
    attribute_digests,
    read_image,
    record_frames,
    record_loop,
    resume_frames,
    run_again,
    undo_changes,
    with_origins,
)
from rayrdma.replication.coroutines.later_uses import (
    assignments_around_waits,
    attributes_of_periodic_loops,
    attributes_used_after_waits,
    code_of_tasks,
)
from rayrdma.replication.coroutines.protocol import THROUGH_RAY, CallSuspended, Tick, read_tick
from rayrdma.replication.coroutines.resumption import OldChanges, check_same_changes, tasks_with_other_timers
from rayrdma.replication.coroutines.scheduler import Scheduler, new_loop
from rayrdma.replication.coroutines.tail import Tail
from rayrdma.replication.coroutines.upgrade import CannotRunAgain, CarryOver, Conversion
from rayrdma.replication.coroutines.validation import can_restart, still_differs, validate
from rayrdma.replication.event_loop.loop import ReplicatedLoop
from rayrdma.replication.event_loop.origins import Origin
from rayrdma.replication.event_loop.tasks import Task
from rayrdma.replication.frames import layout
from rayrdma.replication.frames.capture import find_obstacles, frame_pieces
from rayrdma.replication.serde.awaitables import WithTasks, loading_into
from rayrdma.replication.serde.calls import error_in, pack_exception, raised_in
from rayrdma.replication.serde.collector import without_collections
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.instance import load_state, pack_state
from rayrdma.replication.serde.load_check import checked_pickle
from rayrdma.replication.serde.references import UNMADE_CALL
from rayrdma.replication.serde.state import portable_pieces
from rayrdma.replication.serde.values import check_copyable, dump, load, load_snapshot
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.background_copy import (
    MIN_BACKGROUND_BYTES,
    BackgroundCopy,
    begin_copy,
    is_slow_to_pickle,
)
from rayrdma.replication.state_machine.dry_run import dry_run_read, pack_refusal
from rayrdma.replication.state_machine.methods import async_method, offers_async_methods, uses_event_loop
from rayrdma.replication.state_machine.outbox import Outbox
from rayrdma.replication.state_machine.outbox_records import Message, Receipt
from rayrdma.replication.state_machine.outbox_upgrade import check_pending_messages
from rayrdma.replication.state_machine.outcomes import has_digest, state_digest
from rayrdma.replication.state_machine.reference_table import pending_references
from rayrdma.replication.state_machine.snapshot_format import join_snapshot
from rayrdma.replication.state_machine.upgrade import check_sent_nothing, convert_state

MAX_TASKS_FOR_EAGER_BASE = 256
"""Up to this many tasks, every snapshot tries a new base. With more, only the tail's own schedule does."""
MAX_FORCED_EVICTIONS = 16
REMEDY = "wait on an event or a queue in self, and keep progress in self instead of in local variables"
_DISCARDED_MOMENT = Moment(1, 0, key=b"discarded")


class CoroutineMachine(ActorMachine):
    """An `ActorMachine` with an event loop. It adds nothing while the actor's class needs no loop.

    Attributes:
        scheduler: the host of the event loop; None if the actor has never needed one.
        tail: the commands since the last valid base.
        obstacles: why the frames of each of the latest `blockers` cannot be copied, with the remedy, if that is known.
    """

    scheduler: Scheduler | None = None
    _close_loop: Callable[[], object] = int
    _message: Message | None = None
    _is_in_command = False
    _keeps_history = False  # whether a class without async methods gets a scheduler too, for its base and its tail
    _steps_before = 0  # the loop's step counter before the latest command
    _base: Image | None
    _blockers: list[Task] | None  # the result of `blockers`, until the next command
    _pending_loop: tuple[ReplicatedLoop, LoopRecord] | None = None  # what belongs to the next state that is set

    def _set_state(self, value: Any, version: bytes) -> None:
        if value is None and self._pending_loop is not None:  # a huge state is freed before its successor is loaded
            self.close()
            return super()._set_state(value, version)
        (loop, record), self._pending_loop = self._pending_loop or (None, None), None
        self.close()
        super()._set_state(value, version)
        self.tail, self._base, self._blockers = Tail(), None, None
        self.obstacles: dict[Task, str] = {}
        self._differing: Sequence[tuple[int, int]] = ()  # from the last `Rejection`
        self.scheduler = self._run_on_loop = None
        cls: type = type(value)
        has_calls = record is not None and (record.table.last_ticket or record.roots)
        if offers_async_methods(cls) or has_calls or self._keeps_history:
            self._start_loop(loop or new_loop(self), record or LoopRecord(CallTable()))
        return None

    def _start_loop(self, loop: ReplicatedLoop, record: LoopRecord) -> None:
        scheduler = self._add_scheduler(loop, record.table.copy())
        if record.has_frames:
            resume_frames(scheduler, record)
        else:
            run_again(self, scheduler, record)

    def _add_scheduler(self, loop: ReplicatedLoop, table: CallTable) -> Scheduler:
        self.scheduler = Scheduler(self, loop, table)
        self._base = None  # no tail has been kept since one that was installed
        self._run_on_loop = self._execute_on_loop
        self._close_loop = weakref.finalize(self, _discard, loop)
        return self.scheduler

    def blank_copy(self) -> CoroutineMachine:
        """Return another state machine for the same actor, without a state."""
        copy = CoroutineMachine(None, self.is_interruptible)
        copy.identity = self.identity
        return copy

    def close(self) -> None:
        """Discard the coroutines. The garbage collector would run their ``finally`` blocks with real effects."""
        self._close_loop()

    def _prepare_loop(self, image: Image | None) -> ReplicatedLoop:
        self._pending_loop = (loop := new_loop(self)), LoopRecord(CallTable()) if image is None else image.loop
        return loop

    # Commands

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        if (scheduler := self.scheduler) is None or moment is READ_MOMENT or self._is_in_command or method == REFUSE:
            return ActorMachine.call(self, method, arguments, moment)
        if self.tail.pending is not None:
            self._collect_base(self.tail.pending)
        is_promising = scheduler.loop.is_idle or self._has_drained()
        if self.tail.is_base_due(is_promising) and not self._begin_base(is_promising):
            self._try_rebase()
        if self._base is None:
            try:
                self._adopt(self._capture([]))
            except UsageError:  # the class has only just got a scheduler, from `_defer_result`
                self.is_uncopyable = True
                return ActorMachine.call(self, method, arguments, moment)
        return self._record((method, arguments, moment))

    def _record(self, command: Call) -> bytes:
        assert self.scheduler is not None
        loop, tail, self._is_in_command, self._blockers = self.scheduler.loop, self.tail, True, None
        self._steps_before = loop.steps
        try:
            result = super().call(*command)
        finally:
            self._is_in_command = False
        tail.append(command, loop.steps - self._steps_before)  # after an upgrade, this is no longer the current tail
        return result

    def _execute_on_loop(self, method: str, arguments: bytes, args: Any, kwargs: Any) -> bytes | None:
        scheduler = self.scheduler
        cls: type = type(self.value)
        if scheduler is None or self.moment is READ_MOMENT or method in (UPGRADE, REFUSE, CLASS_VERSION):
            return None
        if method == TICK:
            scheduler.tick(read_tick(args[0]))
            return dump(None, "the result")
        if async_method(cls, method) is not None:
            return scheduler.call_async(method, arguments, args, kwargs, self._message)
        kwargs.pop(THROUGH_RAY, None)  # the caller's handle is from before an upgrade
        if not (uses_event_loop(cls) or scheduler.loop.tasks):
            return None
        return scheduler.call_sync(self._methods.get(method) or self._bind_method(method), args, kwargs)

    def _execute_message(self, message: Message, moment: Moment, is_own: bool) -> Receipt:
        self._message = message
        try:
            receipt = super()._execute_message(message, moment, is_own)
        finally:
            self._message = None
        if self.scheduler is None or not (message.call and raised_in(receipt.answer, CallSuspended)):
            return receipt
        table = self.scheduler.table
        # A coroutine that the method has woken may have blocked for the references in its result.
        if (result := table.take_result(table.last_ticket)) is not None:
            return Receipt(message.number, result)
        sender, own_address = self._addresses
        table.replies[table.last_ticket] = sender, message.call
        return Receipt(message.number, holder=own_address)

    def _defer_result(self, result: bytes, pending: Iterable[str]) -> bytes:
        message = self._message
        if self.moment is READ_MOMENT or (message is not None and message.then):
            return super()._defer_result(result, pending)
        if message is not None and not message.call:  # nobody gets the result
            return dump(None, "the result")
        # Callers wait by tickets, so even a class without async methods needs a scheduler from now on.
        scheduler = self.scheduler or self._add_scheduler(new_loop(self), CallTable())
        ticket = scheduler.table.last_ticket = scheduler.table.last_ticket + 1
        scheduler.defer(ticket, result, pending)
        return pack_exception(CallSuspended(ticket))

    def fill_references(self, name: str, answer: bytes) -> None:
        super().fill_references(name, answer)
        if self.scheduler is not None:
            self.scheduler.on_settled(name, answer)

    def _reference_roots(self) -> list[Any]:
        return [self.value, self.scheduler and self.scheduler.loop]

    def _withdraw(self, name: str) -> None:
        if self.scheduler is not None:
            self.scheduler.withdraw(self._addresses[0], name)

    def on_outside_call(self) -> None:
        if self.scheduler is not None:
            self.scheduler.on_outside_call()

    def try_read(self, method: str, arguments: bytes) -> bytes:
        if self.scheduler is None:
            return super().try_read(method, arguments)
        self.drop_values_cached_by_reads()
        plain = ActorMachine(None, self.is_interruptible, version=self.version)  # a read cannot run the loop
        plain.replace_state(self.value, Outbox())
        plain.execution = self.execution
        return dry_run_read(plain, method, arguments)

    @property
    def next_due_ns(self) -> float:
        """The log time at which the loop needs a `Tick`; infinite if it needs none."""
        if self.scheduler is None:
            return math.inf
        loop = self.scheduler.loop
        return 1 if loop.ready or loop.parked else max(1, loop.next_deadline * 1e9 + 1000)  # allow for rounding

    def keep_alive_seconds(self, moment: Moment) -> float:
        is_waiting = self.scheduler is not None and (self.scheduler.calls or self.next_due_ns < math.inf)
        return math.inf if is_waiting else super().keep_alive_seconds(moment)

    def digest(self) -> int:
        return super().digest() ^ self._calls_digest()

    def digest_without_instance(self) -> int:
        """Return the part of `digest` that covers the outbox and the calls. It takes constant time."""
        return self.outbox.digest() ^ self._calls_digest()

    def _calls_digest(self) -> int:
        return 0 if self.scheduler is None else self.scheduler.table.last_ticket << 20 | len(self.scheduler.calls)

    # Bases

    def blockers(self) -> list[Task]:
        """Take a new base if it is valid. Otherwise return the calls and background tasks that prevent that.

        Raises:
            UsageError: the state cannot be pickled.
        """
        if self._blockers is None:
            self._blockers = self._rebase(may_use_frames=True)
        return self._blockers

    def base_for_log(self) -> Image | None:
        """Return a base of the current state that is known to load; None if it is blocked. Raise as `blockers` does."""
        assert self.scheduler is not None
        if not self.scheduler.loop.is_idle:
            return None if self.blockers() else self._base
        self._adopt(self._capture([]))
        return self._base

    def _try_rebase(self) -> None:
        try:
            is_blocked = bool(self._blockers or self._rebase(self.tail.is_at_limit))
        except UsageError:
            is_blocked = self.is_uncopyable = True
        if is_blocked:
            self.tail.postpone()

    def is_slow_to_check(self) -> bool:
        """Return whether a base would have to be compared with the actor, and callers cannot wait for that."""
        if self.scheduler is None or self.scheduler.loop.is_idle:
            return False
        return not is_quick_to_compare(self.value, self.scheduler.loop)

    def _has_costly_base(self) -> bool:
        return (self._base is not None and len(self._base.state) >= MIN_BACKGROUND_BYTES) or self.is_slow_to_check()

    def _begin_base(self, is_promising: bool) -> bool:
        """Start a base in the background. Return False if it is little work, or this process cannot fork."""
        assert self._base is not None
        if self.fork is None or not (self._has_costly_base() or is_slow_to_pickle(self.value)):
            return False
        size = len(self._base.state)
        self.tail.set_pending(begin_copy(self.fork, self._packed_base, size, len(self.tail.commands)), is_promising)
        return self.tail.pending is not None

    def _packed_base(self) -> tuple[bytes, bytes]:
        """Return a new base without its state, and that state. If none is valid, return the suspects and no state."""
        if isinstance(found := self._find_base(self.tail.is_at_limit), Image):
            return encode_record(replace(found, state=b"")), found.state
        return ENCODE(_called_methods(found) if self.tail.is_at_limit else []), b""

    def _collect_base(self, pending: BackgroundCopy) -> None:
        """Adopt the pending base if it has arrived and is valid. If it has failed or is overdue, try a base here."""
        tail = self.tail
        if (size := pending.call.poll()) is None and not tail.is_pending_overdue:
            return
        if not size:
            self._try_rebase()
        elif state := pending.state():
            self._adopt(replace(read_image(pending.header()), state=state))
            self.tail.inherit(tail)
        else:
            tail.suspects = msgpack.decode(pending.header())
            tail.postpone()

    def has_suspect_calls(self) -> bool:
        """Return whether a call of one of `Tail.suspects` is suspended, so that a base would probably be blocked."""
        assert self.scheduler is not None
        suspects = self.tail.suspects
        return bool(suspects) and any(task.label in suspects for task in self.scheduler.calls.values())

    def _has_drained(self) -> bool:
        """Return whether the suspect calls have ended at the tail's limit, where the leader holds new calls back."""
        return bool(self.tail.suspects) and self.tail.is_full and not self.has_suspect_calls()

    def _rebase(self, may_use_frames: bool) -> list[Task]:
        if self.scheduler is None or not self.tail.commands:
            return []
        self.tail.suspects = []
        if isinstance(found := self._find_base(may_use_frames), Image):
            self._adopt(found)
            return []
        if self._has_costly_base() and may_use_frames:
            self.tail.suspects = _called_methods(found)
        return found

    def _find_base(self, may_use_frames: bool) -> Image | list[Task]:
        """Return a valid base of the current state, or else the roots that prevent one."""
        assert self.scheduler is not None
        may_use_frames = may_use_frames and layout.is_supported()
        if may_use_frames and still_differs(self._differing, self.scheduler.loop):
            with suppress(Exception):  # the search below finds the cause
                return self._capture_frames()
        found = self._find_ordinary_base()
        if isinstance(found, Image) or not may_use_frames:
            return found
        with suppress(Exception):  # the search below finds the cause
            return self._capture_frames()
        reasons = find_obstacles(self.value, self.scheduler.loop)
        families = self.scheduler.roots().values()
        self.obstacles = {each[0]: reasons[task.number] for each in families for task in each if task.number in reasons}
        # Without the roots that fail in both ways, one of the two kinds of base may be possible.
        return [root for root in found if root in self.obstacles] or [*self.obstacles] or found

    def _capture_frames(self) -> Image:
        assert self.scheduler is not None
        state = join_pickle(frame_pieces(self.value, self.scheduler.loop), self.execution.new_blob)
        _load_aside(state)  # a base that does not load would stop every follower and every restore
        return Image(record_frames(self.scheduler), state, self.outbox.snapshot())

    def _find_ordinary_base(self) -> Image | list[Task]:
        scheduler = self.scheduler
        assert scheduler is not None
        if scheduler.loop.is_idle:
            return self._capture([])
        roots = [family[0] for family in scheduler.roots().values()]
        try:
            base = self._capture(roots)
        except UsageError:
            check_copyable(self.value)
            return [task for task in roots if not can_restart(self.value, task)] or roots
        undoes_changes = self._base is not None and self._base.loop.undoes_changes
        found = validate(base, self.value, scheduler, self._restored_copy, undoes_changes)
        self._differing = () if isinstance(found, Image) else found.differing
        return found if isinstance(found, Image) else found.roots

    def _capture(self, roots: Sequence[Task]) -> Image:
        assert self.scheduler is not None
        pickle = partial(self._pickle_with_origins, roots)
        # A base with roots is loaded when it is validated.
        state = pickle() if roots else checked_pickle(self.value, pickle, _load_aside)
        return Image(record_loop(self.scheduler.loop, self.scheduler.table, roots), state, self.outbox.snapshot())

    def _pickle_with_origins(self, roots: Sequence[Task]) -> bytes:
        self.drop_values_cached_by_reads()
        try:
            return join_pickle(portable_pieces(with_origins(self.value, roots)(self.value)), self.execution.new_blob)
        except Exception as error:
            check_copyable(self.value)
            raise UsageError(f"the arguments of a background task cannot be pickled: {error}") from error

    def _adopt(self, base: Image) -> None:
        self._base, self.tail = base, Tail(len(base.state), len(base.loop.roots))

    @contextmanager
    def _restored_copy(self, base: Image) -> Iterator[tuple[Any, ReplicatedLoop]]:
        with closing(self.blank_copy()) as copy:
            copy.install(base)
            assert copy.scheduler is not None
            yield copy.value, copy.scheduler.loop

    # Ending what blocks a base

    def eviction(self, reason: str, rounds: int = 0, force: bool = False, aborts_latest: bool = False) -> Tick:
        """Return the tick that cancels the blocking calls, and restarts the blocking background tasks.

        Args:
            rounds: as for `plan_eviction`.
            force: as in `Tick`.
            aborts_latest: whether to cancel, instead of restarting, a task that has run in the latest command.
        """
        assert self.scheduler is not None
        tick = plan_eviction(
            self.value, self.scheduler, self.blockers(), rounds, lambda task: aborts_latest and self.has_just_run(task)
        )
        if remedy := "".join(map(self.remedy_for, self.blockers()[:1])):
            reason = f"{reason}; {remedy}"
        return replace(tick, force=force, reason=reason)

    def remedy_for(self, blocker: Task) -> str:
        """Return what keeps one of the `blockers` from being copied, and how to avoid that."""
        return self.obstacles.get(blocker, REMEDY)

    def has_just_run(self, task: Task) -> bool:
        """Return whether a task has taken a step in the latest command."""
        return task.last_step > self._steps_before

    def force_base(self, moment: Moment, reason: str, aborts_latest: bool = False) -> None:
        """Evict whatever blocks a base, outside the log. The caller must then replicate or store the state."""
        for rounds in range(MAX_FORCED_EVICTIONS):
            if self.blockers():
                tick = self.eviction(reason, rounds, rounds > 1, aborts_latest and not rounds)
                # The names of calls and messages derive from the seed, so each tick needs one that no command has.
                self.call(TICK, tick.arguments, replace(moment, seed=moment.seed + (rounds + 1 << 56)))

    def undo_last_command(self) -> None:
        """Return to the state before the latest command."""
        assert self._base is not None
        self.install(replace(self._base, tail=self.tail.commands[:-1]))

    # Snapshots

    def image(self, digest_of: Callable[[], int] | None = None) -> Image | None:
        """Return the coroutines' part of a snapshot, with the tail as it is; None if there is no event loop.

        Args:
            digest_of: a replacement for `digest`. The caller must then check and clear `Image.digest` by itself.
        """
        if (scheduler := self.scheduler) is None:
            return None
        if scheduler.loop.is_idle:
            return Image(record_loop(scheduler.loop, scheduler.table, ()))
        assert self._base is not None
        tail = tuple(self.tail.commands)
        return replace(self._base, tail=tail, digest=(digest_of or self.digest)() if tail else 0)

    def snapshot(self) -> bytes:
        return super().snapshot() if self.scheduler is None else self.snapshot_as(self.version)

    def snapshot_as(self, version: bytes, pickle: Callable[[], bytes] | None = None) -> bytes:
        """Return a snapshot that names this class version. ``pickle`` replaces `pickled_state`."""
        if self.scheduler is not None and 0 < len(self.scheduler.loop.tasks) <= MAX_TASKS_FOR_EAGER_BASE:
            self._try_rebase()
        image = self.image()
        if image is not None and image.state:
            return self._join(version, image.state, image.outbox, image)
        state = checked_pickle(self.value, self.pickled_state, _load_aside) if pickle is None else pickle()
        return self._join(version, state, self.outbox.snapshot(), image)

    def _join(self, version: bytes, state: bytes, outbox: bytes, image: Image | None) -> bytes:
        new_blob = self.execution.new_blob
        coroutines = b"" if image is None else encode_record(replace(image, state=b"", outbox=b""), new_blob)
        return join_snapshot(version, state, outbox, coroutines, new_blob)

    def keep_history(self) -> None:
        self._keeps_history = True
        if self.scheduler is None and self.value is not None:
            self._add_scheduler(new_loop(self), CallTable())

    def snapshot_with_history(self, version: bytes) -> bytes:
        if self.scheduler is None or self._base is None:
            return b""
        image = replace(self._base, tail=tuple(self.tail.commands), digest=self._digest_after_tail())
        return self._join(version, image.state, image.outbox, image)

    def _digest_after_tail(self) -> int:
        """Return `digest`, or if that fails, a digest of the attributes that have one."""
        return state_digest(self.digest) or digest(attribute_digests(self.value)) ^ self.digest_without_instance()

    def restore(self, data: bytes) -> None:
        version, state, outbox, coroutines = self._split(data)
        image = read_image(coroutines) if coroutines else None
        self._keeps_history |= image is not None and bool(image.tail)
        with loading_into(self._prepare_loop(image)):
            self.restore_parts(version, state, outbox)
        if image is not None and (image.loop.roots or image.tail):
            self._finish_install(replace(image, state=state, outbox=outbox))
        elif (scheduler := self.scheduler) is not None and scheduler.loop.is_idle:
            self._adopt(Image(record_loop(scheduler.loop, scheduler.table, ()), state, outbox))

    def install(self, image: Image | None, load_value: Callable[[], Any] | None = None, outbox: bytes = b"") -> None:
        """Replace the state, and keep the class version. The other arguments apply if the image has no state."""
        if image is not None and image.state:
            load_value, outbox = partial(load_snapshot, image.state), image.outbox
        assert load_value is not None
        with loading_into(self._prepare_loop(image)):
            value = load_value()
        self.replace_state(value, Outbox(outbox))
        if image is not None and image.state:
            self._finish_install(image)

    def _finish_install(self, image: Image) -> None:
        if image.loop.undoes_changes:
            with loading_into(ReplicatedLoop()):
                undo_changes(self.value, load_snapshot(image.state))
        self._adopt(replace(image, tail=(), digest=0))
        uses_other_inputs = False
        for command in image.tail:
            with self.execution.replaying():
                self._record(command)
                uses_other_inputs |= bool(self.execution.input_difference(command[2].inputs))
        if image.digest and (uses_other_inputs or not has_digest(self._digest_after_tail, image.digest)):
            self.execution.unreproduced.append(("", TICK))

    # Upgrades

    @property
    def may_run_older_code(self) -> bool:
        """Whether a coroutine may have code that an upgrade has replaced. No ordinary base is valid while one has."""
        base = self._base
        return base is not None and base.loop.has_frames

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        if (scheduler := self.scheduler) is None:
            return super().try_upgrade(arguments, moment)
        (version,), options = load(arguments)
        if options and scheduler.loop.tasks:
            # Each copy creates dozens of objects per coroutine, which would trigger several full collections.
            return without_collections(self._try_carrying_over, version, CarryOver(**options), moment)
        outcome = self._try_running_again(scheduler, arguments, moment)
        if isinstance(outcome, bytes) and scheduler.loop.tasks and layout.is_supported():
            return pack_refusal(CannotRunAgain(error_in(load(outcome)[0][0])))
        return outcome

    def _try_carrying_over(self, version: bytes, options: CarryOver, moment: Moment) -> int | bytes:
        self.execution.sources = None
        try:
            with self.method_context(moment), self._carried_over(version, options, trial=True) as copy:
                self._prepared_upgrade = version, ((options, moment), copy._capture_frames())
                return copy.digest()
        except CodeUnavailable:  # only this process cannot load the code, which is no reason to refuse the upgrade
            raise
        except Exception as error:
            return pack_refusal(error)

    @contextmanager
    def _carried_over(self, version: bytes, options: CarryOver, trial: bool) -> Iterator[CoroutineMachine]:
        """Load another version for the ``with`` block, and yield a copy of the actor with its frames in it (D4)."""
        assert self.scheduler is not None
        load_old = partial(self._load_version, self.version)
        load_new = partial(self._load_version, version)
        copy = self.blank_copy()
        copy.execution.new_blob = self.execution.new_blob
        loop = copy._prepare_loop(Image(record_frames(self.scheduler)))
        try:
            conversion = Conversion(self.value, self.scheduler, options, load_old, load_new, loop)
            check_sent_nothing(self)
            if trial:
                conversion.check()
                check_pending_messages(self.outbox, conversion.value, load_new, load_old)
            copy.replace_state(conversion.value, Outbox(self.outbox.snapshot()))
            assert loop.tasks.keys() == self.scheduler.loop.tasks.keys(), "D4: an upgrade keeps every task"
            for task in conversion.restarted:
                loop.tasks[task.number].restart()
            yield copy
        finally:
            copy.close()
            self.outgoing = []
            load_old()

    def _carry_over(self, version: bytes, options: CarryOver) -> None:
        tried_version, (tried, base) = self._prepared_upgrade or (None, (None, None))
        if base is None or (tried_version, tried) != (version, (options, self.moment)):  # only the leader has tried it
            with self._carried_over(version, options, trial=False) as copy:
                base = copy._capture_frames()
        self._load_version(version)
        self.version = version
        self.install(replace(base, outbox=self.outbox.snapshot()))

    def _try_running_again(self, scheduler: Scheduler, arguments: bytes, moment: Moment) -> int | bytes:
        try:
            origins = [family[0] for family in scheduler.roots().values() if isinstance(family[0].origin, Origin)]
            found = self._find_ordinary_base() if scheduler.loop.tasks else []
            blockers = [] if isinstance(found, Image) else found
            for task in blockers or [task for task in origins if task.origin.has_nested_function]:  # type: ignore[union-attr]
                raise _not_upgraded(scheduler.name(task))
        except UsageError as error:
            return pack_refusal(error)
        outcome = super().try_upgrade(arguments, moment)
        self._prepared_upgrade = self._pending_loop = None
        return outcome ^ self._calls_digest() if isinstance(outcome, int) else outcome

    def _convert_state(self, version: bytes, trial: bool = False) -> Any:
        if (scheduler := self.scheduler) is None:
            return super()._convert_state(version, trial)
        roots = [family[0] for family in scheduler.roots().values()]
        record = record_loop(scheduler.loop, scheduler.table, roots)
        target = self.blank_copy() if trial else self
        wrap, loop = with_origins(self.value, roots), new_loop(target)
        value = convert_state(self, self._load_version, self.version, version, trial, wrap, loop)
        target._pending_loop = loop, record
        if trial and roots:
            try:
                old_changes = self._changes_before_waits(roots, version)
                self._load_version(version)
                return target._try_roots(value, scheduler, old_changes)
            finally:
                target.close()
                self._load_version(self.version)
        return value

    def _changes_before_waits(self, roots: Sequence[Task], version: bytes) -> OldChanges:
        """Run the roots again on a copy, in the current code, and return what that changes."""
        assert self.scheduler is not None
        before = attribute_digests(self.value)
        with closing(self.blank_copy()) as copy:
            copy.install(self._capture(roots))
            assert copy.scheduler is not None
            after = upgraded = attribute_digests(copy.value)
            if after != before:
                wrap = with_origins(copy.value, [family[0] for family in copy.scheduler.roots().values()])
                with suppress(Exception):  # migrate may reject this state, which the actor has never had
                    converted = convert_state(copy, self._load_version, self.version, version, False, wrap)
                    upgraded = attribute_digests(converted)
        used_later = attributes_used_after_waits(self.value, self.scheduler.loop)
        periodic = attributes_of_periodic_loops(self.value, self.scheduler.loop)
        assigned_above, _ = assignments_around_waits(self.value, self.scheduler.loop)
        code = code_of_tasks(self.value, self.scheduler.loop)
        return OldChanges(before, after, upgraded, used_later, assigned_above, periodic, code)

    def _try_roots(self, value: Any, old: Scheduler, old_changes: OldChanges) -> Any:
        """Run the roots of ``old`` on an upgraded state. Check that they wait as before, and return its copy."""
        families, state = old.roots(), pack_state(value)
        self._set_state(value, b"")
        assert self.scheduler is not None
        loop, original = self.scheduler.loop, load_state(state, type(value))
        wrong = (families.keys() - loop.tasks.keys()) | tasks_with_other_timers(old.loop, loop)
        # A second run makes no calls, so a task that needs the result of one would wait forever.
        if UNMADE_CALL in pending_references([task.coroutine for task in loop.tasks.values()]):
            wrong = {*families}
        after_new_code = attribute_digests(value)
        if not wrong and digest(value) != digest(original):
            wrong = self._undo_and_find_dependent_tasks(state)
            wrong = wrong if digest(value) == digest(original) else {*families}
        if wrong:
            # No family has the task if only the new code has created it.
            blamed = [family for family in families.values() if any(task.number in wrong for task in family)]
            raise _not_upgraded(old.name([*blamed, *families.values()][0][0]))
        check_same_changes(value, loop, after_new_code, old_changes)
        return original

    def _undo_and_find_dependent_tasks(self, state: bytes) -> set[int]:
        """Return to a pickled state, which the roots have changed. Return the tasks that depend on those changes."""
        assert self.scheduler is not None
        loop, cls = self.scheduler.loop, type(self.value)
        changed = self._capture([family[0] for family in self.scheduler.roots().values()])
        given_up = undo_changes(self.value, load_state(state, cls))
        # A variable that is derived from a change, such as a new ticket number, differs if the roots run once more.
        with self._restored_copy(changed) as (copy, copys_loop):
            undo_changes(copy, load_state(state, cls))
            differing = fingerprint(self.value, loop).differing_tasks(fingerprint(copy, copys_loop))
        return differing | tasks_holding(given_up, self.value, loop)

    def _upgrade(self, version: bytes, **options: Any) -> None:
        if options and self.scheduler is not None and self.scheduler.loop.tasks:
            return without_collections(self._carry_over, version, CarryOver(**options))
        if self.scheduler is None or self.scheduler.loop.is_idle:
            return super()._upgrade(version)
        value = self._convert_state(version)
        self._load_version(version)
        assert self._pending_loop is not None
        loop, record = self._pending_loop
        self._pending_loop = None
        # Going through a pickle gives the new version a base, from which later snapshots start.
        origins = [(task, task.origin) for task in loop.tasks.values() if isinstance(task.origin, Origin)]
        state = join_pickle(portable_pieces(WithTasks(value, origins)), self.execution.new_blob)
        self.version = version
        return self.install(Image(replace(record, undoes_changes=True), state, self.outbox.snapshot()))


def _load_aside(state: bytes) -> None:
    with loading_into(ReplicatedLoop()):
        load_snapshot(state)


def _called_methods(tasks: list[Task]) -> list[str]:
    return sorted({task.label for task in tasks if isinstance(task.origin, CallOrigin)})


def _not_upgraded(name: str) -> UsageError:
    return UsageError(
        f"nothing was upgraded, because {name} is waiting where the new version cannot resume it; "
        "keep its code up to that wait as it is, or let it finish, or cancel it"
    )


def _discard(loop: ReplicatedLoop) -> None:
    # Python 3.11 may collect garbage in the middle of a ContextVar.set(). A finalizer that then changes the same
    # context frees memory that the interrupted call still uses.
    if loop.tasks:
        copy_context().run(_discard_silently, loop)


def _discard_silently(loop: ReplicatedLoop) -> None:
    silent = ActorMachine(None)
    silent.execution.is_replay = silent.execution.blocks_effects = True
    with silent.method_context(_DISCARDED_MOMENT):
        loop.discard()
