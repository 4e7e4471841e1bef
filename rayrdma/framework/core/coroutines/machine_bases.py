"""The second layer of `CoroutineMachine`: takes, checks and installs bases (rules W3 and W4 in `machine`)."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, Self, TypeVar

from msgspec import msgpack
from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import (
    READ_MOMENT,
    REFUSE,
    TICK,
    Moment,
)
from rayrdma.framework.core.coroutines.call_table import CallOrigin
from rayrdma.framework.core.coroutines.comparison import is_quick_to_compare
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.frames import layout
from rayrdma.framework.core.coroutines.frames.capture import find_obstacles, frame_pieces, lost_variable
from rayrdma.framework.core.coroutines.image import (
    Image,
    attribute_digests,
    read_image,
    record_frames,
    record_loop,
    undo_changes,
    with_origins,
)
from rayrdma.framework.core.coroutines.machine_commands import CommandLayer
from rayrdma.framework.core.coroutines.tail import Tail
from rayrdma.framework.core.coroutines.validation import can_restart, lost_argument, still_differs, validate
from rayrdma.framework.core.serde.awaitables import loading_into
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.load_check import checked_pickle
from rayrdma.framework.core.serde.refusals import collecting_losses, report_loss
from rayrdma.framework.core.serde.state import portable_pieces
from rayrdma.framework.core.serde.values import check_copyable, load_snapshot, may_block_tasks
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.background_copy import (
    MIN_BACKGROUND_BYTES,
    BackgroundCopy,
    begin_copy,
    is_slow_to_pickle,
)
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outcomes import has_digest, state_digest
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.transports.blobs.pickles import join_pickle
from rayrdma.transports.blobs.records import encode_record

T = TypeVar("T")


class BaseLayer(CommandLayer):
    """Keeps a valid base, and renews it before a command when the tail says that one is due."""

    def blank_copy(self) -> Self:
        """Return another state machine for the same actor, without a state."""
        raise NotImplementedError

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        if (scheduler := self.scheduler) is None or moment is READ_MOMENT or self._is_in_command or method == REFUSE:
            return ActorMachine.call(self, method, arguments, moment)
        if self.tail.pending is not None:
            self._collect_base(self.tail.pending)
        is_promising = scheduler.loop.is_idle or self._has_drained()
        is_due = self.tail.take_quiet_moment(len(scheduler.loop.tasks)) or self.tail.is_base_due(is_promising)
        if is_due and not self._begin_base(is_promising):
            self._try_rebase()
        if self._base is None:
            try:
                self._adopt(self._capture([]))
            except UsageError:  # the class has only just got a scheduler, from `_defer_result`
                self.is_uncopyable = True
                return ActorMachine.call(self, method, arguments, moment)
        return self._record((method, arguments, moment))

    # Renewing the base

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

    def _adopt(self, base: Image) -> None:
        self._base, self.tail = base, Tail(len(base.state), len(base.loop.roots))

    # Renewing it in the background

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

    # Finding a valid base

    def _find_base(self, may_use_frames: bool) -> Image | list[Task]:
        """Return a valid base of the current state, or else the roots that prevent one.

        Raises:
            UsageError: the state cannot be pickled, or a base would drop a part of the instance.
        """
        with collecting_losses() as losses:
            found = self._search_base(may_use_frames)
        if losses:  # no task is to blame for those of the instance
            checked_pickle(self.value, self.pickled_state, load_aside)
        for kind, message in losses.items():
            report_loss(kind, message)
        if isinstance(found, Image) and may_block_tasks(losses):
            # Such a task blocks a base like one whose arguments cannot be pickled, so the tail keeps the part.
            assert self.scheduler is not None
            obstacles = {}
            for family in self.scheduler.roots().values():
                copied = family if found.loop.has_frames else []  # an ordinary base creates the variables again
                if loss := lost_argument(self.value, family[:1]) or lost_variable(self.value, copied):
                    obstacles[family[0]] = loss
            if obstacles:
                self.obstacles = obstacles
                return [*obstacles]
        return found

    def _search_base(self, may_use_frames: bool) -> Image | list[Task]:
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
        load_aside(state)  # a base that does not load would stop every follower and every restore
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
        found = validate(base, self.value, scheduler, self._inspect_copy, undoes_changes)
        self._differing = () if isinstance(found, Image) else found.differing
        return found if isinstance(found, Image) else found.roots

    def _capture(self, roots: Sequence[Task]) -> Image:
        assert self.scheduler is not None
        pickle = partial(self._pickle_with_origins, roots)
        # A base with roots is loaded when it is validated.
        state = pickle() if roots else checked_pickle(self.value, pickle, load_aside)
        return Image(record_loop(self.scheduler.loop, self.scheduler.table, roots), state, self.outbox.snapshot())

    def _pickle_with_origins(self, roots: Sequence[Task]) -> bytes:
        self.drop_values_cached_by_reads()
        try:
            return join_pickle(portable_pieces(with_origins(self.value, roots)(self.value)), self.execution.new_blob)
        except Exception as error:
            check_copyable(self.value)
            raise UsageError(f"the arguments of a background task cannot be pickled: {error}") from error

    def _inspect_copy(self, base: Image, function: Callable[[Any, ReplicatedLoop], T]) -> T:
        def inspect() -> T:
            with self._restored_copy(base) as copy:
                return function(*copy)

        return self.execution.sparing_caches(inspect)

    @contextmanager
    def _restored_copy(self, base: Image) -> Iterator[tuple[Any, ReplicatedLoop]]:
        copy = self.blank_copy()
        # A task that would repeat an effect ends, so that its frames are copied.
        with copy.execution.guarding(Execution.new_guard), closing(copy):
            copy.install(base)
            assert copy.scheduler is not None
            yield copy.value, copy.scheduler.loop

    # Installing a base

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

    def _digest_after_tail(self) -> int:
        """Return `digest`, or if that fails, a digest of the attributes that have one."""
        return state_digest(self.digest) or digest(attribute_digests(self.value)) ^ self.digest_without_instance()


def load_aside(state: bytes) -> None:
    """Load a pickled state into a loop of its own, only to see whether that raises."""
    with loading_into(ReplicatedLoop()):
        load_snapshot(state)


def _called_methods(tasks: list[Task]) -> list[str]:
    return sorted({task.label for task in tasks if isinstance(task.origin, CallOrigin)})
