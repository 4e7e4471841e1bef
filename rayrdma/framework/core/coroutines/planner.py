"""Decides which `Tick` the leader must log next: for a timer, a lost caller, a full tail, or a task at fault.

Those are rules W1, W2, W4 and W7 in `machine`.

What a planner knows belongs to one term of one leader. Only its ticks are replicated.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import NamedTuple

from rayrdma.framework.core.coroutines import tail
from rayrdma.framework.core.coroutines.blame import Verdict, ending_tick
from rayrdma.framework.core.coroutines.call_table import DIRECT, RESULT_OVERHEAD_BYTES, SENDER, CallRecord, FailedCall
from rayrdma.framework.core.coroutines.callbacks import Callback
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.coroutines.protocol import NO_RESULTS, Tick, read_tickets
from rayrdma.framework.core.coroutines.scheduler import Scheduler, call_record
from rayrdma.framework.core.coroutines.triage import Refusal, TimerTriage
from rayrdma.framework.core.serde.tracebacks import with_traceback
from rayrdma.model.errors import UsageError

CHECK_INTERVAL_NS = 500_000_000
"""How often callers and results are checked. A longer gap counts as this long, because the leader was busy in it."""
DISCONNECTED_NS = 5_000_000_000
"""How long a direct caller may be disconnected before its call is cancelled."""
SILENT_NS = 90_000_000_000
"""How long any call may go without a poll. Ray needs a minute to restart an actor whose node is lost."""
RESULT_CACHE_BYTES, MIN_RESULT_RETENTION_NS = 1 << 18, 2_000_000_000
"""The size above which results that have been sent are dropped, and how long each is kept in any case."""
DRAIN_NS, DRAIN_POLL_NS = 2_000_000_000, 50_000_000
"""How long new calls are held back before the blockers are evicted, and how often a new base is tried meanwhile."""
CLEANUP_NS = 3_000_000_000
"""How long evicted tasks have to end, before their coroutines are closed."""
MAX_DEFERRAL_NS, DEFERRAL_POLL_NS = 5_000_000_000, 5_000_000
"""How long a timer with outside effects waits for the blockers to end by themselves, and how often that is checked."""
RETRY_DELAY_NS = 5_000_000_000
"""The time until a cancellation or an eviction that was refused is tried again."""
CALLER_LOST = "its caller has stopped polling for the result"
STATE_NEEDED = "a repair or a step that only the leader can run needs the actor's state, and this wait prevents a copy"


class Poll(NamedTuple):
    """The latest request for a call's result: when it arrived, and whether its sender is still connected."""

    at_ns: int
    is_connected: Callable[[], bool]


class Planner:
    """The planner of one term.

    Args:
        verdicts: the tasks that have crashed or blocked earlier leaders.
        room_bytes: returns how much accepted work may add to the state now.
    Attributes:
        holds_until_ns: the log time until which the leader must not accept new calls.
        state_needed_ns: the log time at which the leader last failed to give its state to a follower.
        postponed: by task, the verdicts whose ticks were refused although they were muted.
        spent: the callbacks to skip, each with the refusal of the command in which it has run (see `callbacks`).
        blamed: a counter that grows whenever a refused command from outside leads to a verdict or a spent callback.
    """

    def __init__(
        self, machine: CoroutineMachine, verdicts: Iterable[Verdict] = (), room_bytes: Callable[[], float] = float
    ) -> None:
        self._machine = machine
        self._room_bytes = room_bytes
        self._inherited = [*verdicts]  # those that this term has yet to execute
        self._verdicts: list[Verdict] = []  # the same for those of this term
        self.postponed: dict[int, Verdict] = {}
        self.spent: dict[Callback, str] = {}
        self.blamed = 0
        self._is_ending_task = False  # whether the latest tick is for the last of those verdicts
        self._triage = TimerTriage()
        self.holds_until_ns = self.state_needed_ns = 0
        self._polls: dict[int, Poll] = {}
        self._expiry_ns: dict[int, int] = {}  # from when each result may be dropped
        self._fetched: set[int] = set()  # the tickets in `CallTable.unfetched` whose results have been sent
        self._unfetched_since_ns: dict[int, int] = {}
        self._checked_ns = self._responsive_ns = 0  # the log time of the last check, and the time that has counted
        self._draining_since_ns = self._evicted_ns = self._force_ns = self._planned_ns = 0
        self._evicted: set[Task] = set()
        self._with_effects: set[str] = set()  # the labels of the tasks whose timers have had outside effects
        self._deferred_since_ns = 0
        self._paused_until_ns = 0
        self._errors: list[str] = []
        self._reported = 0 if machine.scheduler is None else machine.scheduler.table.failed

    def on_poll(self, arguments: bytes, is_connected: Callable[[], bool]) -> None:
        """Record that a caller still waits for some calls."""
        self._polls |= dict.fromkeys(read_tickets(arguments), Poll(self._responsive_ns, is_connected))

    def respond(self, arguments: bytes) -> bytes:
        """Return the response to a poll."""
        if (scheduler := self._machine.scheduler) is None:
            return NO_RESULTS
        finished = (ticket for ticket in read_tickets(arguments) if not scheduler.is_unfinished(ticket))
        response, sent = scheduler.table.respond(finished)
        self._expiry_ns |= dict.fromkeys(sent, self._responsive_ns + CHECK_INTERVAL_NS + MIN_RESULT_RETENTION_NS)
        self._fetched.update(filter(scheduler.table.unfetched.__contains__, sent))
        return response

    def take_failures(self) -> list[str]:
        """Return a message for each failure without a caller since the last call of this method."""
        if (scheduler := self._machine.scheduler) is None:
            return []
        count, self._reported = scheduler.table.failed - self._reported, scheduler.table.failed
        errors, self._errors = self._errors, []
        failures = scheduler.table.failed_calls[-count:] if count > 0 else []
        if count > len(failures):
            errors.append(f"{count:,} calls and tasks have failed at once; the last {len(failures)} follow")
        return [*errors, *map(_log_message, failures)]

    def describe_delays(self) -> str:
        """Return which accepted work waits, and why; empty if none does. Any thread may call this."""
        scheduler = self._machine.scheduler
        if scheduler is None or not (delayed := self._triage.delayed.copy()):
            return ""
        number, delay = next(iter(delayed.items()))
        task = scheduler.loop.tasks.get(number)
        first = "a task" if task is None else f"{task.label} (id {scheduler.id_of(task)!r})"
        others = f" and {len(delayed) - 1:,} more" if len(delayed) > 1 else ""
        return f"{first}{others} cannot continue yet, because {delay.refusal.reason}"

    @property
    def has_verdicts(self) -> bool:
        """Whether a task that must be ended may still run, if a command resumes it."""
        return bool(self._inherited or self._verdicts)

    @property
    def muted(self) -> frozenset[int]:
        """The numbers of the tasks to mute in the latest tick."""
        return (self._inherited or self._verdicts)[-1].muted if self._is_ending_task else frozenset()

    @property
    def _next_due_ns(self) -> float:
        scheduler = self._machine.scheduler
        if scheduler is not None and self._triage.is_active:
            return self._triage.next_due_ns(scheduler.loop)
        return self._machine.next_due_ns

    @property
    def next_plan_ns(self) -> float:
        """The log time at which `plan` may have something to do."""
        machine = self._machine
        if (scheduler := machine.scheduler) is None:
            return math.inf
        if self._inherited or self._verdicts:
            return 0
        if self._planned_ns < self._paused_until_ns:
            return self._paused_until_ns
        if self._deferred_since_ns:
            return self._planned_ns + DEFERRAL_POLL_NS
        if self._draining_since_ns:
            return min(self._next_due_ns, self._planned_ns + DRAIN_POLL_NS)
        if machine.tail.is_full or self.state_needed_ns or scheduler.table.failed > self._reported:
            return 0
        table = scheduler.table
        needs_check = scheduler.calls or table.result_bytes > RESULT_CACHE_BYTES or self._polls or table.unfetched
        check_ns = max(
            self._checked_ns + CHECK_INTERVAL_NS,
            0 if needs_check or self._triage.delayed else table.named.next_expiry_ns,
        )
        return min(self._next_due_ns, check_ns)

    def plan(self, now_ns: int) -> Tick | None:
        """Return the tick that is due at this log time, if any."""
        if (scheduler := self._machine.scheduler) is None:
            return None
        self._planned_ns = now_ns
        try:
            return self._end_guilty_task(scheduler) or self._plan(scheduler, now_ns)
        except UsageError as error:  # the state cannot be pickled
            self._pause(str(error), now_ns)
            return None

    def _end_guilty_task(self, scheduler: Scheduler) -> Tick | None:
        """Return the tick for the next verdict. That stays until its tick has run, because a busy log may drop it."""
        while verdicts := self._inherited or self._verdicts:
            verdict = verdicts[-1]
            # An earlier leader may have executed the verdict, and the task may be cleaning up.
            is_done = bool(self._inherited) and not verdict.is_cleanup and verdict.task in scheduler.table.aborted
            if not is_done and (tick := ending_tick(scheduler, verdict)) is not None:
                self._is_ending_task = True
                return tick
            verdicts.pop()
        self._is_ending_task = False
        return None

    def _close_verdict(self) -> None:
        """Drop the verdict whose tick has just run, if it was such a tick."""
        if self._is_ending_task:
            (self._inherited or self._verdicts).pop()
            self._is_ending_task = False

    def _plan(self, scheduler: Scheduler, now_ns: int) -> Tick | None:
        if (tick := self._limit_tail(now_ns)) is not None:
            return tick
        if now_ns >= self._checked_ns + CHECK_INTERVAL_NS:
            self._checked_ns, self._responsive_ns = now_ns, self._responsive_ns + CHECK_INTERVAL_NS
            if self._triage.delayed:
                self._triage.review(scheduler.loop, now_ns, self._room_bytes())
            lost, expired = self._lost_calls(scheduler), self._expired_results(scheduler)
            collected, uncollected = self._settled_failures(scheduler)
            if lost or expired or collected or uncollected or scheduler.table.named.next_expiry_ns <= now_ns:
                return Tick(
                    cancel=lost, forget=expired, reason=CALLER_LOST, collected=collected, uncollected=uncollected
                )
        if self.postponed and (retried := self.postponed.keys() - self._triage.waiting(now_ns)):
            self._verdicts += map(self.postponed.pop, sorted(retried))  # their timers would repeat their I/O
            return self._end_guilty_task(scheduler)
        if (due_ns := self._next_due_ns) > now_ns:
            self._deferred_since_ns = 0
            return None
        tick = self._fire_timers(scheduler.loop, int(due_ns), now_ns)
        if tick is not None and self._triage.is_active:
            return self._triage.restrict(tick, scheduler.loop, now_ns)
        return tick

    def _fire_timers(self, loop: ReplicatedLoop, due_ns: int, now_ns: int) -> Tick | None:
        """Return the tick for the timers. One with outside effects waits while the state could not be logged."""
        due = _due_owners(loop, now_ns) - self._triage.waiting(now_ns) if self._with_effects else set()
        skip = sorted(task.number for task in map(loop.tasks.get, due) if task and task.label in self._with_effects)
        if not (skip and self._machine.blockers()):
            self._deferred_since_ns = 0
            return Tick(due_ns)
        self._deferred_since_ns = self._deferred_since_ns or now_ns
        if now_ns > self._deferred_since_ns + MAX_DEFERRAL_NS:
            self.state_needed_ns = now_ns
        return Tick(due_ns, skip=skip) if len(due) > len(skip) or loop.ready or loop.parked else None

    def on_effect(self, labels: Iterable[str]) -> None:
        """Record that the timers of the tasks with these labels have had an outside effect in the latest tick."""
        self._with_effects.update(labels)

    def on_pass(self, tick: Tick) -> None:
        """Record that the leader has executed one of this planner's ticks."""
        self._close_verdict()
        self._triage.on_pass(tick)

    def on_refusal(self, tick: Tick, refusal: Refusal, time_ns: int) -> None:
        """Record that such a tick was refused and rolled back, for example at the state's size limit."""
        assert self._machine.scheduler is not None
        muted, calls = self.muted, self._machine.scheduler.calls
        refused = (self._inherited or self._verdicts)[-1:] if self._is_ending_task else []
        self._close_verdict()
        ended = {*tick.abort, *tick.restart, *(calls[ticket].number for ticket in tick.cancel if ticket in calls)}
        guilty = refusal.at_fault(ended) - muted
        if not tick.due_ns and refusal.is_fault and (guilty or refusal.blames_callback):
            # The same cleanup would be refused for ever, and would repeat its I/O each time.
            muted |= guilty
            self._verdicts += [each._replace(muted=muted) for each in refused if each.task not in guilty]
            # The last verdict runs first. So a guilty task that the cancellation has only woken ends before it wakes.
            for number in sorted(guilty):
                self._verdicts.append(Verdict(number, tick.reason if number in ended else refusal.reason, muted=muted))
        elif muted:
            self.postponed |= {number: Verdict(number, tick.reason, muted=muted) for number in tick.abort}
        if tick.due_ns:
            self._verdicts += self._triage.on_refusal(tick, refusal, self._machine.scheduler.loop, time_ns)
        elif self._draining_since_ns:  # the tail must not grow any further
            self._pause(refusal.reason, time_ns)
        else:
            # The cleanup of a cancelled task is at fault. That is no reason to stop the timers of the others.
            self._triage.delay(tick.abort, refusal, time_ns)
            self._checked_ns = time_ns + RETRY_DELAY_NS
            self._errors.append(f"a cancellation was rolled back, because {refusal.reason}")
        if refusal.acting:
            self._end_acting_tasks(refusal, muted)

    def on_refused_wakeup(self, refusal: Refusal) -> None:
        """Record that a command was rolled back that has brought results or cancellations from outside the actor."""
        if refusal.is_fault:
            for number in refusal.at_fault(()) - self.postponed.keys():
                self._verdicts.append(Verdict(number, refusal.reason, muted=frozenset([number] * bool(refusal.acting))))
        if refusal.acting:
            self._end_acting_tasks(refusal, frozenset())
        self.blamed += self.has_verdicts or refusal.blames_callback

    def _end_acting_tasks(self, refusal: Refusal, were_muted: frozenset[int]) -> None:
        """Cancel the other tasks that have done I/O in a refused command, because they would repeat it."""
        ended = {*were_muted, *self.postponed, *(each.task for each in self._verdicts)}
        reason = f"it has done I/O outside a step, which another task's failure would repeat: {refusal.reason}"
        acted = dict.fromkeys(refusal.steps.acted)
        self._verdicts += [Verdict(each, reason, muted=frozenset({each})) for each in acted if each not in ended]
        # The last verdict runs first, so no cancellation wakes a task that has followed it in the tick.
        order = {number: index for index, number in enumerate(dict.fromkeys(refusal.steps.stepped))}
        assert self._machine.scheduler is not None
        for family in self._machine.scheduler.roots().values():  # a cancellation spreads within a family
            numbers = {task.number for task in family}
            muted = numbers & acted.keys()
            self._verdicts = [
                each._replace(muted=each.muted | muted) if each.task in numbers else each for each in self._verdicts
            ]
            for task in reversed(family):  # it runs the children's cleanup, so it must not precede their own
                if task.number in order:
                    order[task.number] = min(order[each] for each in (task.number, *task.children) if each in order)
        self._verdicts.sort(key=lambda each: order.get(each.task, -1))

    def _pause(self, reason: str, time_ns: int) -> None:
        self._paused_until_ns = time_ns + RETRY_DELAY_NS
        self._errors.append(f"the event loop cannot continue, because {reason}")

    def _lost_calls(self, scheduler: Scheduler) -> list[int]:
        now_ns, unpolled = self._responsive_ns, Poll(self._responsive_ns, bool)
        self._polls = {ticket: self._polls.get(ticket, unpolled) for ticket in scheduler.awaited_tickets()}

        def is_lost(record: CallRecord, poll: Poll) -> bool:
            if (
                (silent_ns := now_ns - poll.at_ns) <= DISCONNECTED_NS
                or record.cancelled_because
                or record.caller == SENDER
            ):
                return False
            return silent_ns > SILENT_NS or (record.caller == DIRECT and not poll.is_connected())

        return [ticket for ticket, poll in self._polls.items() if is_lost(call_record(scheduler.calls[ticket]), poll)]

    def _settled_failures(self, scheduler: Scheduler) -> tuple[list[int], list[int]]:
        """Return the tickets of the failed calls whose callers have fetched the error, and of those that have not."""
        now_ns = self._responsive_ns
        since_ns = {ticket: self._unfetched_since_ns.get(ticket, now_ns) for ticket in scheduler.table.unfetched}
        self._unfetched_since_ns = since_ns
        self._fetched &= since_ns.keys()
        return sorted(self._fetched), [ticket for ticket, at_ns in since_ns.items() if now_ns > at_ns + DISCONNECTED_NS]

    def _expired_results(self, scheduler: Scheduler) -> list[int]:
        now_ns, results, expired = self._responsive_ns, scheduler.table.results, []
        self._expiry_ns = {ticket: self._expiry_ns.get(ticket, now_ns + SILENT_NS) for ticket in results}
        excess = scheduler.table.result_bytes - RESULT_CACHE_BYTES
        for ticket, expiry_ns in self._expiry_ns.items():
            if excess > 0 and expiry_ns <= now_ns:
                excess -= len(results[ticket]) + RESULT_OVERHEAD_BYTES
                expired.append(ticket)
        return expired

    def _limit_tail(self, now_ns: int) -> Tick | None:
        machine, since_ns = self._machine, self._draining_since_ns
        if now_ns > self.state_needed_ns + DRAIN_NS * 3 // 4:  # the follower would have asked again by now
            self.state_needed_ns = 0
        is_early = not since_ns or now_ns < since_ns + DRAIN_NS
        is_needed = machine.tail.is_full or self.state_needed_ns
        # Checking a large state would use up the time in which the calls could finish.
        if not (is_needed and ((is_early and machine.has_suspect_calls()) or machine.blockers())):
            self.holds_until_ns = self.state_needed_ns = self._draining_since_ns = 0
            self._evicted = set()
            return None
        if not since_ns:
            self._draining_since_ns, self.holds_until_ns = now_ns, now_ns + DRAIN_NS + CLEANUP_NS + DRAIN_POLL_NS
        if is_early:
            return None
        limit = f"{tail.MAX_TAIL_COMMANDS:,} commands or {tail.MAX_TAIL_BYTES >> 20} MB"
        reason = f"no snapshot of the actor was possible for {limit} while it waited"
        reason = reason if machine.tail.is_full else STATE_NEEDED
        force = bool(self._evicted) and now_ns >= self._force_ns
        is_new = any(task not in self._evicted for task in machine.blockers())
        if not (is_new or (force and now_ns >= self._evicted_ns + DRAIN_POLL_NS)):
            return None
        if not self._evicted:  # count from now, because the leader may have been paused since it began to drain
            self._force_ns = now_ns + CLEANUP_NS
            self.holds_until_ns = self._force_ns + DRAIN_POLL_NS
        tick = machine.eviction(reason, len(self._evicted), force)
        self._evicted_ns, self._evicted = now_ns, self._evicted | {*machine.blockers()}
        return tick


def _log_message(failure: FailedCall) -> str:
    name = f", name {failure.name!r}" if failure.name else ""
    return with_traceback(f"{failure.text} (id {failure.id!r}{name})", failure.traceback)


def _due_owners(loop: ReplicatedLoop, now_ns: int) -> set[int]:
    return {timer.owner for timer in loop.timers.values() if timer.when() * 1e9 <= now_ns}
