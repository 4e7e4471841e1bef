"""The third layer of `CoroutineMachine`: upgrades an actor whose coroutines wait (rule W6 in `machine`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, Self

from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import (
    CodeUnavailable,
    Moment,
)
from rayrdma.framework.core.coroutines.comparison import fingerprint, tasks_holding
from rayrdma.framework.core.coroutines.event_loop.origins import Origin
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.frames import layout
from rayrdma.framework.core.coroutines.frames.capture import lost_variable
from rayrdma.framework.core.coroutines.image import (
    Image,
    attribute_digests,
    record_frames,
    record_loop,
    undo_changes,
    with_origins,
)
from rayrdma.framework.core.coroutines.later_uses import (
    assignments_around_waits,
    attributes_of_periodic_loops,
    attributes_used_after_waits,
    code_of_tasks,
)
from rayrdma.framework.core.coroutines.machine_bases import BaseLayer
from rayrdma.framework.core.coroutines.resumption import OldChanges, check_same_changes, tasks_with_other_timers
from rayrdma.framework.core.coroutines.rounds import permit_of_round
from rayrdma.framework.core.coroutines.scheduler import Scheduler, new_loop
from rayrdma.framework.core.coroutines.upgrade import CannotRunAgain, CarryOver, Conversion
from rayrdma.framework.core.coroutines.validation import lost_argument
from rayrdma.framework.core.serde.awaitables import WithTasks
from rayrdma.framework.core.serde.calls import error_in
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.instance import load_state, pack_state
from rayrdma.framework.core.serde.references import UNMADE_CALL
from rayrdma.framework.core.serde.refusals import collecting_losses
from rayrdma.framework.core.serde.state import portable_pieces
from rayrdma.framework.core.serde.values import load, may_block_tasks
from rayrdma.framework.core.state_machine.dry_run import pack_refusal
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_upgrade import check_pending_messages
from rayrdma.framework.core.state_machine.reference_table import pending_references
from rayrdma.framework.core.state_machine.upgrade import check_sent_nothing, convert_state
from rayrdma.framework.earlier import rules
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.pickles import join_pickle


class UpgradeLayer(BaseLayer):
    """Runs the waiting coroutines again in the new code, or carries their frames over if the command has options."""

    @property
    def may_run_older_code(self) -> bool:
        """Whether a coroutine may have code that an upgrade has replaced. No ordinary base is valid while one has."""
        base = self._base
        return base is not None and base.loop.has_frames

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        if (scheduler := self.scheduler) is None:
            return super().try_upgrade(arguments, moment)
        (version,), options = load(arguments)
        loss = lost_argument(self.value, (family[0] for family in scheduler.roots().values()))
        if loss := loss or (self._lost_variable(scheduler) if options else ""):
            return pack_refusal(
                UsageError(f"nothing was upgraded, because a background task must finish or be cancelled first: {loss}")
            )
        if options and scheduler.loop.tasks:
            # Each copy creates dozens of objects per coroutine, which would trigger several full collections.
            return without_collections(self._try_carrying_over, version, CarryOver(**options), moment)
        outcome = self._try_running_again(scheduler, arguments, moment)
        if isinstance(outcome, bytes) and scheduler.loop.tasks and layout.is_supported():
            return pack_refusal(CannotRunAgain(error_in(load(outcome)[0][0])))
        return outcome

    def _lost_variable(self, scheduler: Scheduler) -> str:
        """Return what the frames would lose if they were carried over, with the remedy; empty if nothing."""
        if not (scheduler.loop.tasks and layout.is_supported()):
            return ""
        with collecting_losses() as losses, suppress(Exception):  # the upgrade itself explains such an error
            without_collections(self._capture_frames)
        return lost_variable(self.value, scheduler.loop.tasks.values()) if may_block_tasks(losses) else ""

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

    # Carrying the frames over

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
    def _carried_over(self, version: bytes, options: CarryOver, trial: bool) -> Iterator[Self]:
        """Load another version for the ``with`` block, and yield a copy of the actor with its frames in it (D4)."""
        assert self.scheduler is not None
        load_old = partial(self._load_version, self.version)
        load_new = partial(self._load_version, version)
        copy = self.blank_copy()
        copy.execution.new_blob = self.execution.new_blob
        loop = copy._prepare_loop(Image(record_frames(self.scheduler)))
        try:
            fits = rules.FITTED_UPGRADES.holds_for(self.moment.format)
            conversion = Conversion(self.value, self.scheduler, options, load_old, load_new, loop, fits)
            check_sent_nothing(self)
            if trial:
                conversion.check()
                check_pending_messages(self.outbox, conversion.value, load_new, load_old)
            copy.replace_state(conversion.value, Outbox(self.outbox.snapshot()))
            assert loop.tasks.keys() == self.scheduler.loop.tasks.keys(), "D4: an upgrade keeps every task"
            for task in conversion.restarted:
                permit = permit_of_round(loop.tasks[task.number].coroutine) if fits else None
                loop.tasks[task.number].restart()
                if permit is not None:
                    permit.release()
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

    # Running the coroutines again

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
        if trial:  # the new code may have I/O above a wait, which each replica would then repeat
            target.execution.add_guard()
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
        wrong = (families.keys() - loop.tasks.keys()) | tasks_with_other_timers(old.loop, loop) | loop.stopped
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


def _not_upgraded(name: str) -> UsageError:
    return UsageError(
        f"nothing was upgraded, because {name} is waiting where the new version cannot resume it; "
        "keep its code up to that wait as it is, or let it finish, or cancel it"
    )
