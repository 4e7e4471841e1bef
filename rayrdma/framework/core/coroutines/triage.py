"""Finds the task whose timer makes the leader refuse a tick, so that all others can fire (rule W7 in `machine`).

After a refusal, the timers fire one task at a time, the earliest first. Each tick that passes doubles that number, so a
few tasks at fault among many cost few ticks. A task whose own tick is refused is cancelled if its code is at fault.
Otherwise, as at the size limit, it is *delayed*: its timers stay due, and fire once there is room.

A tick ends with the first timers that do I/O. If it is refused, even at the size limit, their tasks are cancelled
without a search, because each further attempt would repeat that I/O.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from rayrdma.framework.core.coroutines.blame import Steps, Verdict
from rayrdma.framework.core.coroutines.callbacks import Callback
from rayrdma.framework.core.coroutines.event_loop.loop import ROUNDING_NS, ReplicatedLoop
from rayrdma.framework.core.coroutines.protocol import Tick
from rayrdma.framework.core.coroutines.waiting import awaited_future

MIN_RETRY_DELAY_NS, MAX_RETRY_DELAY_NS = 5_000_000_000, 600_000_000_000
"""The bounds of the time after which a delayed task is tried even without room. It doubles with each refusal, because
an attempt costs a rollback, and repeats the task's blocking steps.
"""
READY = -1
"""Stands for the tasks that are parked or keep yielding. They need no timer, and every tick runs them."""


class Refusal(NamedTuple):
    """Why the leader has refused a tick, or another command that resumes accepted work.

    Attributes:
        reason: a clause that follows "because".
        duration_ns: how long the tick and its rollback have taken.
        is_fault: whether the code that ran is at fault, so that waiting would not help.
        growth_bytes: how much the tick would have added, if it was refused at the size limit.
        acting: the numbers of the tasks whose timers have led to I/O in it, or `READY`.
    """

    reason: str
    duration_ns: int
    is_fault: bool = False
    growth_bytes: float = math.inf
    acting: tuple[int, ...] = ()
    steps: Steps = Steps()

    @property
    def blames_callback(self) -> bool:
        """Whether a callback is at fault that belongs to no call. It is skipped next time, and no task is cancelled."""
        return isinstance(self.steps.culprit, Callback)

    def at_fault(self, suspects: Iterable[int]) -> frozenset[int]:
        """Return the culprit if it is known, and otherwise those of some tasks that have run."""
        if not (culprit := self.steps.culprit):
            return frozenset(suspects).intersection(self.steps.stepped)
        return frozenset(() if isinstance(culprit, Callback) else [culprit])


class Delay(NamedTuple):
    """The latest refusal of a task's timers, the log time of the next attempt, and the time between the two."""

    refusal: Refusal
    retry_ns: int
    length_ns: int


class TimerTriage:
    """What one term of one leader knows about refused timers.

    Attributes:
        delayed: the tasks that wait, by number. One stays here until a tick of it has passed.
    """

    def __init__(self) -> None:
        self.delayed: dict[int, Delay] = {}
        self._batch: int | None = None  # how many tasks' timers the next tick may fire; None if there is no limit
        self._is_last_batch = False
        self._paused_until_ns = 0

    @property
    def is_active(self) -> bool:
        """Whether some timers may not fire although they are due."""
        return self._batch is not None or bool(self.delayed)

    def next_due_ns(self, loop: ReplicatedLoop) -> float:
        """Return the log time at which some timer may fire."""
        deadlines = _deadlines_ns(loop)
        for owner, delay in self.delayed.items():
            if owner in deadlines:
                deadlines[owner] = max(deadlines[owner], delay.retry_ns)
        return max(min(deadlines.values(), default=math.inf) + ROUNDING_NS, self._paused_until_ns)

    def waiting(self, now_ns: int) -> set[int]:
        """Return the numbers of the delayed tasks whose next attempt is not due."""
        return {owner for owner, delay in self.delayed.items() if now_ns < delay.retry_ns}

    def review(self, loop: ReplicatedLoop, now_ns: int, room_bytes: float) -> None:
        """Forget the delayed tasks that have ended or moved on, and let those continue for which there is room."""
        due = _due(loop, now_ns)
        self.delayed = {owner: delay for owner, delay in self.delayed.items() if owner in due}
        for owner, delay in self.delayed.items():
            if delay.refusal.growth_bytes <= room_bytes:
                room_bytes -= delay.refusal.growth_bytes
                self.delayed[owner] = delay._replace(retry_ns=0)

    def restrict(self, tick: Tick, loop: ReplicatedLoop, now_ns: int) -> Tick | None:
        """Return the part of a tick for the timers that may run now, if any."""
        skipped = self.waiting(now_ns).union(tick.skip)
        due = {owner: due_ns for owner, due_ns in _due(loop, now_ns).items() if owner not in skipped}
        if not due or now_ns < self._paused_until_ns:
            return None
        due_ns = int(min(due.values()))
        if self._batch is None and self.delayed.keys().isdisjoint(due):
            return replace(tick, due_ns=due_ns, skip=sorted(skipped - {READY}))
        if self._batch is None or (self._batch == 0 and READY not in due):
            self._batch = 1
        owners = [owner for owner in due if owner != READY]
        self._is_last_batch = self._batch >= len(owners)
        return Tick(due_ns, only=[READY] * (READY in due) + owners[: self._batch])

    def on_pass(self, tick: Tick) -> None:
        """Record that the leader has executed a tick."""
        for owner in (*tick.only, *tick.abort):
            self.delayed.pop(owner, None)
        if tick.only and self._batch is not None:
            self._batch = None if self._is_last_batch else max(1, 2 * self._batch)

    def on_refusal(self, tick: Tick, refusal: Refusal, loop: ReplicatedLoop, now_ns: int) -> list[Verdict]:
        """Record that a tick for the timers was rolled back. Return the tasks to cancel, if they are known by now."""
        self._paused_until_ns = now_ns + 2 * refusal.duration_ns  # callers get as much time as the tick has taken
        due = _due(loop, now_ns)
        fired = (due.keys() & tick.only if tick.only else due.keys() - tick.skip) - {READY}
        # The tasks that need no timer are tried first, and are then taken to be innocent.
        may_be_ready_tasks = READY in due and not tick.only
        if refusal.acting:  # a search among them would repeat their I/O
            fired = {*refusal.acting} - {READY}
        elif len(fired) > 1 or (fired and may_be_ready_tasks):
            self._batch = 0 if may_be_ready_tasks else 1
            return []
        self._batch = 1
        self.delay(fired or [READY], refusal, now_ns)  # also if it is at fault, because its cancellation may be refused
        if not refusal.is_fault or refusal.blames_callback:
            return []
        guilty = refusal.at_fault(()) or fired or _ready_tasks(loop)
        # Their ``finally`` blocks may have done that I/O.
        muted = refusal.at_fault(guilty) if refusal.acting else frozenset()
        return [Verdict(number, refusal.reason, muted=muted) for number in guilty]

    def delay(self, owners: Iterable[int], refusal: Refusal, now_ns: int) -> None:
        """Keep the timers of some tasks from firing for a while."""
        for owner in owners:
            earlier_ns = self.delayed[owner].length_ns if owner in self.delayed else 0
            length_ns = min(max(2 * earlier_ns, MIN_RETRY_DELAY_NS), MAX_RETRY_DELAY_NS)
            self.delayed[owner] = Delay(refusal, now_ns + length_ns, length_ns)


def _deadlines_ns(loop: ReplicatedLoop) -> dict[int, float]:
    """Return the log time of each task's first timer."""
    deadlines = {READY: 1.0} if loop.ready or loop.parked else {}
    for timer in loop.timers.values():
        deadlines[timer.owner] = min(deadlines.get(timer.owner, math.inf), timer.when() * 1e9)
    return {owner: max(1.0, due_ns) for owner, due_ns in deadlines.items()}


def _due(loop: ReplicatedLoop, now_ns: int) -> dict[int, float]:
    """Return those of `_deadlines_ns` that have come, the earliest first."""
    # A float of nanoseconds is rounded, so include all that the loop may regard as due.
    due = ((due_ns, owner) for owner, due_ns in _deadlines_ns(loop).items() if due_ns <= now_ns + ROUNDING_NS)
    return {owner: due_ns for due_ns, owner in sorted(due)}


def _ready_tasks(loop: ReplicatedLoop) -> list[int]:
    waits = {number: awaited_future(task) for number, task in loop.tasks.items()}
    return [number for number, future in waits.items() if number in loop.parked or future is None or future.done()]
