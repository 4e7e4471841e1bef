"""The executor of a stand-alone actor that may have an event loop: rules W2, W4, W6, W7 in `coroutines.machine`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.consensus.entries import Command, MemorySet, Outcome
from rayrdma.framework.core.consensus.interface import (
    CALL_RESULTS,
    SETTLE,
    SHOW_CALLS,
    TICK,
    Call,
    Moment,
    StateTooLarge,
)
from rayrdma.framework.core.consensus.sessions import OWN_SESSION, POSITIONS_PER_SLOT
from rayrdma.framework.core.coroutines.back_pressure import BackPressure
from rayrdma.framework.core.coroutines.blame import StepMarker, Steps
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.image import Image
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.coroutines.planner import STATE_NEEDED, Planner
from rayrdma.framework.core.coroutines.protocol import CallSuspended, StateNotCopyable, Tick, read_tick
from rayrdma.framework.core.coroutines.triage import READY, Refusal
from rayrdma.framework.core.executor.auditor import SUSPECT_SEPARATOR, Host
from rayrdma.framework.core.executor.commands import HAS_EFFECT, Actors, MethodInfo, Replaced, refusal
from rayrdma.framework.core.executor.follower import LOST_RESULT
from rayrdma.framework.core.executor.savepoint import Saved, Savepoint
from rayrdma.framework.core.executor.stand_alone import ITSELF, SavedState, StandAloneExecutor
from rayrdma.framework.core.executor.trial import guarding_trial, reproduces
from rayrdma.framework.core.serde.calls import pack_exception, raised_in
from rayrdma.framework.core.serde.instance import load_state, pack_state
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.background_copy import copy_cost
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX, WITHDRAW
from rayrdma.framework.core.state_machine.outcomes import LOOP_COMMANDS, StateDigester, method_names
from rayrdma.framework.core.state_machine.verifier import Difference
from rayrdma.model.errors import UsageError

MAX_TRIAL_TAIL_COMMANDS = 256
"""A command gets no trial if the copy would first have to replay more commands than this."""
ACCEPTED_WORK_FACTOR = 2
"""By what factor accepted work may exceed ``state_bytes``, so that it can finish while new calls are refused."""
CLEANUP_MARGIN_BYTES = 1 << 16
"""How much the cleanup of cancelled coroutines may add even beyond that. A refusal would undo the cancellation."""
MIN_STORAGE_POLL_NS, MAX_STORAGE_POLL_NS = 500_000, 100_000_000
"""The bounds of the pause between two checks whether a tick is stored. It is a quarter of the wait so far."""
UNREPEATABLE_STEP = "it waits after work that only the leader can do, such as file access outside a @rayrdma.step"
STATE_ACCEPTED = "the actor's state diverged while the call waited, and was then accepted"
_RESUMING_COMMANDS = frozenset({TICK, SETTLE, OUTBOX_PREFIX + WITHDRAW})
"""The commands that only resume accepted work. No caller learns of their refusal, or decides whether to retry."""


class CoroutineExecutor(StandAloneExecutor):
    """The sessions of a `CoroutineMachine`."""

    machine: CoroutineMachine

    def __init__(
        self,
        machine: CoroutineMachine,
        max_sessions: int,
        memories: MemorySet,
        cache_bytes: int,
        eviction_slots: int,
        host: Host,
    ) -> None:
        super().__init__(machine, max_sessions, memories, cache_bytes, eviction_slots, host)
        self._finished: tuple[object, int] = None, 0  # the scheduler and its counter at the last call of `touched`
        self._ticks = 0
        self._acting: tuple[int, ...] = ()  # the latest tick's `Scheduler.with_effect`, which a rollback discards
        self._steps, self._steps_seed = Steps(), -1  # likewise what a `StepMarker` has found, and in which command
        self._is_own_tick = False  # whether the running command is the planner's
        self._muted: frozenset[int] = frozenset()  # the tasks to mute in the tick that is about to run
        self._awaits_verdicts = False  # whether there are tasks to end before any other command runs
        self._unstored_slot = self._unstored_since_ns = 0  # of the latest tick with I/O, until that is stored
        self._size_before = self._growth_bytes = 0  # of the latest command that was checked
        self._back_pressure = BackPressure()
        self._on_new_state()

    def _on_new_state(self) -> None:
        """Record whether the replay of the state's tail has differed, and give a new event loop a planner."""
        differences = self.take_rollback_differences()
        self.verifier.differences = differences | self.verifier.differences
        if differences and self.must_verify(("",)):
            self._lose_cached_results()
        self._add_planner()

    def _add_planner(self) -> None:
        if self.planner is None and self.machine.scheduler is not None:
            self.planner = Planner(self.machine, self._markers.verdicts.values(), self._room_bytes)
            self.is_held = self._is_held
            self.has_own_commands = True

    def _lose_cached_results(self) -> None:
        """Keep a retry from acknowledging a call of a tail that this replica has not reproduced."""
        for session in self._open.values():
            for number, result in session.answers.items():
                if not raised_in(result, CallSuspended):  # a ticket acknowledges nothing
                    session.answers[number] = LOST_RESULT

    def take_rollback_differences(self) -> dict[str, Difference]:
        """Suspect every command of a tail that was not reproduced, because only its final digest is known."""
        if found := super().take_rollback_differences():
            kind = type(self.machine.value).__name__
            commands = self.machine.tail.commands
            if suspects := tuple(filter(None, dict.fromkeys(method_names(kind, method) for method, *_ in commands))):
                listed = SUSPECT_SEPARATOR.join([name for names in suspects for name in names][:5])
                text = f"replaying {listed} produces a different state than it did originally"
                found[""] = replace(found[""], text=text, suspects=suspects)
        return found

    def begin_term(self) -> None:
        super().begin_term()
        self.planner, self._steps_seed = None, -1
        self._awaits_verdicts = bool(self._markers.verdicts)
        if self._awaits_verdicts:  # this replica may get its event loop only from the log that it has yet to apply
            self.is_held = self._is_held
            self.has_own_commands = True
        self._on_new_state()

    def restore_extra_state(self, data: bytes) -> None:
        super().restore_extra_state(data)
        self._on_new_state()

    def _on_upgrade_replayed(self) -> None:
        super()._on_upgrade_replayed()
        self._on_new_state()

    def _has_costly_snapshot(self) -> bool:
        return self.machine.is_slow_to_check() or super()._has_costly_snapshot()

    def is_quick_to_copy(self, max_bytes: int) -> bool:
        return not self.machine.is_slow_to_check() and super().is_quick_to_copy(max_bytes)

    def _measure_cheapness(self) -> bool:
        return super()._measure_cheapness() and not self.machine.is_slow_to_check()

    # Ticks

    def next_own_command(self) -> tuple[Command | None, float]:
        # No response waits for a tick. So the next tick does, or a restore would repeat the I/O of many.
        if self._unstored_slot and not self._host.store(self._unstored_slot):
            now_ns = self.current_time_ns()
            pause_ns = (now_ns - self._unstored_since_ns) // 4
            return None, now_ns + min(max(pause_ns, MIN_STORAGE_POLL_NS), MAX_STORAGE_POLL_NS)
        self._unstored_slot = 0
        command, due_ns = self._next_tick()
        if command is None or self.planner is None or not self.planner.has_verdicts:
            self._awaits_verdicts = False
        return command, due_ns

    def _next_tick(self) -> tuple[Command | None, float]:
        if (planner := self.planner) is None or self.expired or self.has_diverged:  # every tick would be refused
            return None, math.inf
        if self.machine.is_uncopyable:  # G4. A refused tick would be blamed on its tasks.
            return None, math.inf
        if (due_ns := planner.next_plan_ns) > self.current_time_ns():
            return None, due_ns
        with self.working("a snapshot"):
            tick = planner.plan(self.current_moment().time_ns)
        for failure in planner.take_failures():
            self._host.warn(f"{type(self.machine.value).__name__}: {failure}")
        if tick is None:
            return None, planner.next_plan_ns
        self._ticks += 1
        return Command(OWN_SESSION, self._ticks, 0, TICK, tick.arguments), 0

    def _apply_without_session(self, request: Command, moment: Moment) -> Any:
        if request.session != OWN_SESSION or self.expired:
            return super()._apply_without_session(request, moment)
        planner = None if self._outcomes is None else self.planner
        self._muted, self._is_own_tick = frozenset() if planner is None else planner.muted, True
        try:
            result = self.execute(request.method, request.arguments, moment)
        finally:
            self._muted, self._is_own_tick = frozenset(), False
        has_passed = moment.seed % POSITIONS_PER_SLOT not in self._replacements
        if planner is not None and self._must_store_tick():
            self._unstored_slot, self._unstored_since_ns = self._slot, self.current_time_ns()
        if planner is not None and has_passed and not self.machine.is_uncopyable:
            planner.on_pass(_tick_in(request.arguments))
        return result

    def _must_store_tick(self) -> bool:
        """Return whether a restore would repeat I/O if it lacked the tick that this leader has just run."""
        outcome = self._outcomes[-1] if self._outcomes else None
        is_by_state = outcome is not None and bool(outcome.new_state)  # the hook may not have seen its I/O
        return self._has_done_io() or is_by_state or self._awaits_verdicts  # a verdict ends a task after refused I/O

    def on_refused(self, command: Call, error: BaseException | None) -> None:
        method, arguments, moment = command
        if (planner := self.planner) is None:
            return
        steps = self._steps if self._steps_seed == moment.seed else Steps()  # it may have been refused before it ran
        planner.spent |= dict.fromkeys(steps.spent, str(error))
        if method not in _RESUMING_COMMANDS or self.machine.is_uncopyable:
            return
        refusal = self._refusal_of(error, moment)._replace(steps=steps)
        if self._is_own_tick:
            planner.on_refusal(_tick_in(arguments), refusal, max(moment.time_ns, moment.clock_ns))
        else:
            planner.on_refused_wakeup(refusal)
        if planner.has_verdicts:  # any command that is queued or arrives may resume those tasks
            self._awaits_verdicts = self.ends_batch = self.empties_queue = True

    def _refusal_of(self, error: BaseException | None, moment: Moment) -> Refusal:
        duration_ns = self.current_time_ns() - moment.time_ns
        if getattr(error, HAS_EFFECT, False):  # a later attempt would repeat that
            return Refusal(str(error), duration_ns, is_fault=True, acting=self._acting or (READY,))
        if isinstance(error, StateTooLarge):
            return Refusal(str(error), duration_ns, growth_bytes=self._growth_bytes)
        is_fault = isinstance(error, UsageError) and not isinstance(error, StateNotCopyable)
        return Refusal(str(error), duration_ns, is_fault)

    def savepoint(
        self, info: MethodInfo, actors: Actors, command: Call, by_state: bool, is_sampled: bool
    ) -> Savepoint[SavedState | bytes] | None:
        # Such a tick is a test of its tasks. Without a check, the one at fault would pass.
        if info.method == TICK and _tick_in(command[1]).only:
            return Savepoint(self, info, command, by_state)
        return StandAloneExecutor.savepoint(self, info, actors, command, by_state, is_sampled)

    # The size limit

    def check_state(self, command: Call, before: Saved[SavedState | bytes], is_for_log: bool) -> int:
        self._size_before = before.size
        try:
            return super().check_state(command, before, is_for_log)
        finally:
            self._growth_bytes = self.size - before.size

    def _size_limit(self, method: str, arguments: bytes) -> int:
        if method == TICK and not _tick_in(arguments).due_ns:
            return max(ACCEPTED_WORK_FACTOR * self._limit, self._size_before) + CLEANUP_MARGIN_BYTES
        if method in (TICK, SETTLE):
            return self._accepted_work_limit()
        return super()._size_limit(method, arguments)

    def _accepted_work_limit(self) -> int:
        configured, of_node = self.current_limits()
        return min(ACCEPTED_WORK_FACTOR * configured, of_node)

    def _room_bytes(self) -> int:
        return self._accepted_work_limit() - self.size

    # Suspended calls

    def _is_held(self, request: Any) -> bool:
        if self._awaits_verdicts and type(request) is Command:  # any command may resume a guilty task
            return request.session != OWN_SESSION
        if type(request) is Command and self._must_wait_for_queue(request):
            return True
        if self.planner is None or not self.planner.holds_until_ns or type(request) is not Command:
            return False
        is_call = request.method not in LOOP_COMMANDS and bool(request.arguments)  # a no-op has no arguments
        return is_call and self.current_time_ns() < self.planner.holds_until_ns

    def _must_wait_for_queue(self, command: Command) -> bool:
        scheduler = self.machine.scheduler
        if scheduler is None or not scheduler.loop.semaphores:
            return False
        if self.cached_result(command) is not None:  # the call has been queued, and its caller has missed the ticket
            return False
        return self._back_pressure.must_wait(scheduler, command.method, self.current_time_ns())

    def on_wait(self, method: str, arguments: bytes, is_connected: Callable[[], bool]) -> None:
        if method == CALL_RESULTS and self.planner is not None:
            self.planner.on_poll(arguments, is_connected)

    def read(self, method: str, arguments: bytes) -> bytes:
        if method == CALL_RESULTS:
            self._add_planner()  # a result with a pending reference may have given the actor its first ticket
        if method == CALL_RESULTS and self.planner is not None:
            if error := self.divergence_error(ITSELF, "has started but cannot return a result"):
                return pack_exception(error)
            return self.planner.respond(arguments)
        return StandAloneExecutor.read(self, method, arguments)

    def reads_anywhere(self, method: str) -> bool:
        # A follower would list a task that blocks the leader as one that still waits.
        return method != SHOW_CALLS

    def touched(self) -> Callable[[str], bool]:
        before = self._finished
        scheduler = self.machine.scheduler
        self._finished = scheduler, 0 if scheduler is None else scheduler.finished
        return bool if self._finished != before else CALL_RESULTS.__ne__

    # Savepoints and trials

    def _save(self, is_for_log: bool = False) -> SavedState:
        # A state for the log needs a new base anyway, so that is its only pickle.
        base = self.machine.base_for_log() if is_for_log and self.machine.scheduler is not None else None
        if base is None:
            return super()._save(is_for_log)
        saved = SavedState(b"", b"", base, self._retained_bytes())
        if saved.size > self._limit:  # the limit applies to the instance, without its class and its coroutines
            return super()._save(is_for_log)._replace(image=base)
        self.record_size(saved.size)
        self._cost = copy_cost(base.state) + len(base.outbox)
        return saved

    def _retained_bytes(self) -> int:
        return 0 if self.machine.scheduler is None else self.machine.scheduler.table.named.size

    def run(self, command: Call) -> bytes:
        scheduler = self.machine.scheduler
        if scheduler is None:
            return StandAloneExecutor.run(self, command)
        before = scheduler.table.named.size
        loop = scheduler.loop
        spent, postponed = ({}, {}) if self.planner is None else (self.planner.spent, self.planner.postponed)
        resumes_work = command[0] in _RESUMING_COMMANDS
        marker = loop.watcher = StepMarker(scheduler, self._execution, self._markers.set_task, resumes_work, spent)
        if self._muted or postponed:
            scheduler.muted.update(self._muted, postponed)
        try:
            result = StandAloneExecutor.run(self, command)
        finally:
            loop.watcher = None
            scheduler.muted.clear()
        if resumes_work or marker.skipped:
            self._steps, self._steps_seed = marker.steps(), command[2].seed
            self._acting = tuple(scheduler.with_effect)
            for callback in marker.skipped:  # a refusal puts it back
                spent.pop(callback, None)
        self.size += max(0, scheduler.table.named.size - before)  # no sample predicts which command ends a workflow
        return result

    def _savepoint_image(self) -> Image | None:
        # Few savepoints are ever loaded, so the instance is digested only then, from its pickle.
        return self.machine.image(self.machine.digest_without_instance)

    def _roll_back(self, before: SavedState) -> None:
        self._load(_without_digest(before))
        if not _has_reproduced_tail(self.machine, before):
            self.machine.execution.unreproduced.append(("", TICK))
            self._on_new_state()

    def _load(self, saved: SavedState) -> None:
        self.machine.install(saved.image, partial(load_state, saved.state, type(self.machine.value)), saved.outbox)
        self.size = saved.size
        self._on_changed()
        self._on_new_state()

    def _reproduces(self, command: Call, before: SavedState, expected: StateDigester) -> bool:
        if before.image is not None and len(before.image.tail) > MAX_TRIAL_TAIL_COMMANDS:
            return True
        with self._copy_of(_without_digest(before)) as copy:
            if reproduces(self.machine, command, copy, expected):
                return True
        with self._copy_of(_without_digest(before)) as copy:  # an earlier command may be at fault
            return not _has_reproduced_tail(copy, before)

    @contextmanager
    def _copy_of(self, saved: SavedState) -> Iterator[CoroutineMachine]:
        copy = self.machine.blank_copy()
        with guarding_trial(self.machine, copy), closing(copy):
            copy.install(saved.image, partial(load_state, saved.state, type(self.machine.value)), saved.outbox)
            yield copy

    # Replication by state

    def _blockers(self) -> list[Task]:
        """Return the calls and tasks that prevent a new base. If any are waiting, that tries to take one."""
        if self.machine.scheduler is None or self.machine.scheduler.loop.is_idle:  # `_save` takes that base
            return []
        try:
            return self.machine.blockers()
        except UsageError:  # the savepoint reports a state that cannot be pickled
            return []

    def _refusal_if_required(
        self, info: MethodInfo, blocker: Task, is_temporary: bool, has_run: bool = False
    ) -> Replaced | None:
        """Return the refusal of a call that only the leader can run. Return None if it only needs verification."""
        assert self.machine.scheduler is not None
        if self._execution.has_dropped_inputs:  # this refusal is final, because each retry would repeat the steps
            return refusal(
                UsageError(
                    f"{info.names[0]} was rolled back, except for its steps: their results are too large to log, and "
                    f"the state cannot be copied while {self.machine.scheduler.name(blocker)} waits; await the steps"
                )
            )
        has_effect = info.flagged_in_a_row or self._execution.acting_message
        if not (info.is_declared or has_effect or any(name in self.findings for name in info.names)):
            return None
        what = "was rolled back, except for its use of files or the network" if has_run else "was not executed"
        return refusal(
            (StateNotCopyable if is_temporary else UsageError)(
                f"{info.names[0]} {what}, because it is replicated by state, and the state cannot be copied "
                f"while {self.machine.scheduler.name(blocker)} waits{' (try again later)' * is_temporary}; "
                f"move its I/O into a @rayrdma.step, or else: {self.machine.remedy_for(blocker)}"
            )
        )

    def may_log_state(self, info: MethodInfo) -> bool:
        # These resume any coroutine, so one that needs its state logged says nothing of the next.
        if info.method in LOOP_COMMANDS and self.machine.scheduler is not None:
            return False
        if (blockers := self._blockers()) and (refused := self._refusal_if_required(info, blockers[0], True)):
            raise refused
        return not blockers

    def logs_state(self, info: MethodInfo, moment: Moment, by_state: bool) -> bool:
        if self.machine.scheduler is None:
            return by_state
        if by_state:  # only the command's first effect is recorded, so any of its steps may have had one
            for task in filter(self.machine.has_just_run, self.machine.scheduler.loop.tasks.values()):
                self.machine.scheduler.table.restarts.mark_acted(task.number)
        # These cannot wait for the blockers, because a rollback would repeat their effects.
        if info.method in LOOP_COMMANDS and by_state:
            blockers = self._blockers()
            is_timer = info.method == TICK and not self._execution.has_dropped_inputs
            is_own = is_timer and any(map(self.machine.has_just_run, blockers))
            if is_timer and not is_own and self.planner is not None:
                self.planner.on_effect(self.machine.scheduler.with_effect.values())
            if blockers:
                self._force_base(moment, UNREPEATABLE_STEP if is_own else STATE_NEEDED, aborts_latest=True)
            return True
        if info.method in LOOP_COMMANDS:
            is_suspect = any(name in self.findings for name in info.names)
            return is_suspect and not self._blockers()
        if not (by_state and (blockers := self._blockers())):
            return by_state
        own = [*filter(self.machine.has_just_run, blockers)]
        if self._execution.acting_message and not own:  # like a timer, a message has no caller who could retry it
            self._force_base(moment, STATE_NEEDED)
            return True
        if refused := self._refusal_if_required(info, (own or blockers)[0], is_temporary=not own, has_run=True):
            self._undo_last_command()
            raise refused
        return False

    def _undo(self, info: MethodInfo, savepoint: Savepoint[Any] | None) -> bool:
        # A restart would lose the planner's verdict, and the next leader would run the refused tasks again.
        if savepoint is None and self.machine.scheduler is not None and info.method in _RESUMING_COMMANDS:
            self._undo_last_command()
            self.machine.is_uncopyable = False  # such a command only starts from a state that can be pickled
            return True
        return super()._undo(info, savepoint)

    def _undo_last_command(self) -> None:
        self.machine.undo_last_command()
        self._on_changed()
        self._on_new_state()

    def _force_base(self, moment: Moment, reason: str, aborts_latest: bool = False) -> None:
        with suppress(UsageError):
            self.machine.force_base(moment, reason, aborts_latest)
        self._on_changed()

    def export_state(self, actors: Actors) -> bytes:
        if self.machine.scheduler is not None and self._blockers():
            return b""
        return super().export_state(actors)

    def _publish_state(self, actors: Actors) -> bytes:
        if self.planner is not None and self._blockers():
            self.planner.state_needed_ns = self.time
            return b""
        return super()._publish_state(actors)

    def _accept_state(self, actors: Actors, has_changed: bool = False) -> tuple[bytes, Outcome | None]:
        if (scheduler := self.machine.scheduler) is not None:
            moment = replace(self.current_moment(), key=self.batch_key(self._slot))
            if (difference := self.verifier.differences.get("")) is not None:
                self._host.on_diverged(difference)
                # The divergence has failed the callers of these calls, who can no longer collect or cancel them.
                if tickets := scheduler.awaited_tickets():
                    self.machine.call(TICK, Tick(cancel=tickets, reason=STATE_ACCEPTED).arguments, moment)
            has_changed = bool(self._blockers())
            self._force_base(moment, STATE_NEEDED)
        return super()._accept_state(actors, has_changed)


def _tick_in(arguments: bytes) -> Tick:
    return read_tick(load(arguments)[0][0])


def _without_digest(saved: SavedState) -> SavedState:
    return saved if saved.image is None else saved._replace(image=replace(saved.image, digest=0))


def _has_reproduced_tail(machine: CoroutineMachine, before: SavedState) -> bool:
    """Return whether a machine that has just replayed a savepoint's tail is in the state that the savepoint holds."""
    if before.image is None or not before.image.tail:
        return True
    if before.image.digest != machine.digest_without_instance():
        return False
    state = pack_state(machine.value)
    cls = type(machine.value)
    return state == before.state or _digest_of_pickle(state, cls) == _digest_of_pickle(before.state, cls)


def _digest_of_pickle(state: bytes, cls: type) -> int:
    copy = ActorMachine(None)
    copy.replace_state(load_state(state, cls), Outbox())
    return copy.digest()
