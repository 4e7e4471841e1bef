"""Skipping the virtual time in which an idle cluster only polls.

A *jump* moves the clocks forward, so that each of the framework's polling loops runs once instead of many times.
Failure detectors count their own steps, and so do not notice. Log clocks are told that their replica was responsive.

A jump begins only while the test waits and nothing is in flight. It ends no later than the next instant that matters: a
kernel timer that is not a poll, an actor's timer, a lease renewal, a ttl, or a caller's deadline. If in doubt, the
simulation steps through the time, which is slower but never wrong.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from rayrdma.framework.caller.remote import waiting
from rayrdma.framework.caller.remote.sender import Sender
from rayrdma.framework.core.consensus.log_clock import MAX_DELAY_NS
from rayrdma.framework.core.consensus.outages import downtime_ns
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.primitives.lease_renewer import RENEWALS_PER_LEASE, LeaseRenewer
from rayrdma.framework.replica import step_workers
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.testing.deadlock import LIVE_PACKAGES, DeadlockDetector, Wait, fiber_stack, wait_of
from rayrdma.testing.replicas import Replicas, is_checking
from rayrdma.testing.user_locks import USER_LOCK
from rayrdma.testing.world.clock import START_OF_TIME_NS
from rayrdma.testing.world.event_loop import LOOP_EVENT
from rayrdma.testing.world.kernel import END_OF_SLEEP, Process, Timer
from rayrdma.testing.world.ray_objects import ResultWait
from rayrdma.testing.world.world import World

MIN_POLL_S, MAX_POLL_S = 0.017, 5.0
"""A wait whose timeout is in this range counts as a poll. A shorter one belongs to an operation in flight."""
SETTLE_S = 0.5
"""How long the processes, the leaders and the test's waits must be unchanged before the first jump."""
RESTART_S = 10.0
"""How long a log that has lost its last replica may get a new one. In a crash loop, that awaits a health check."""
MAX_GROWTH = 8
"""The maximum ratio of a jump to the time since the last change, so that a job with many steps can run them all."""
MIN_JUMP_S = 0.1
STEPPING_S = 0.03
"""The time between two attempts to jump. It lets every poll finish, including its round trips to other nodes."""
MARGIN_S = 0.1
"""A jump ends this long before a kernel timer, so that overdue background work finishes before the test resumes."""
WATCH_THREAD = "changes"
"""The thread of ``on_change``. Unlike the test's event loops, its loop has no timers but those of long polls."""


class IdleTimeSkipper:
    """Jumps over idle time, from a kernel timer of its own."""

    def __init__(self, world: World, deadlocks: DeadlockDetector, replicas: Replicas) -> None:
        self._kernel, self._deadlocks, self._replicas = world.kernel, deadlocks, replicas
        self._renewers: list[tuple[Process, LeaseRenewer]] = []
        self._state: object = None
        self._changed_at = 0.0
        initialize = LeaseRenewer.__init__

        def record(renewer: LeaseRenewer, *args: Any, **kwargs: Any) -> None:
            initialize(renewer, *args, **kwargs)
            self._renewers.append((self._kernel.process, renewer))

        world.linker.patch(LeaseRenewer, "__init__", record)
        self._kernel.call_later(SETTLE_S, self._check)

    def _check(self) -> None:
        kernel, waits = self._kernel, self._deadlocks.waits()
        # A new leader counts as a change, because its callers need a poll to find it.
        state = waits, list(kernel.processes), [replica.is_leader for _, replica in self._replicas]
        if state != self._state:
            self._state, self._changed_at = state, kernel.now
            kernel.call_later(SETTLE_S, self._check)
            return
        seconds = math.inf
        for limit_s in self._limits(waits):
            if (seconds := min(seconds, limit_s)) < MIN_JUMP_S:
                break
        else:
            self._jump(math.ceil(seconds * 1e9))
        kernel.call_later(STEPPING_S, self._check)

    def _jump(self, jump_ns: int) -> None:
        for process, replica in self._replicas:
            clock = replica.incarnation.clock
            alive_at = max(clock._alive_at, clock._sampled_at)
            if self._kernel.now_ns - process.node.boot_ns - alive_at <= MAX_DELAY_NS:
                clock._alive_at = alive_at + jump_ns
        self._kernel.trace(f"skip {jump_ns} ns")
        self._kernel.now_ns += jump_ns

    def _limits(self, waits: list[Wait]) -> Iterator[float]:
        """Yield upper limits on a jump, in seconds. Zero forbids it."""
        kernel = self._kernel
        if kernel.ready or any(process.paused for process in kernel.processes.values()):
            yield 0
        yield MAX_GROWTH * (kernel.now - self._changed_at)
        may_deadlock = not any(wait.has_timeout for wait in waits)
        for due_ns, timer in kernel.pending_timers():
            if not (_is_poll(timer) or (timer.fiber is self._deadlocks.fiber and not may_deadlock)):
                yield (due_ns - kernel.now_ns) / 1e9 - MARGIN_S
        yield from self._caller_limits()
        for process, renewer in self._renewers:
            for renewal in renewer._held.values() if process.alive else ():
                yield 0 if renewer._in_round else renewal.seconds / RENEWALS_PER_LEASE
        leaders = [(process, replica) for process, replica in self._replicas if replica.is_leader]
        logs = {replica.spec.birth for _, replica in self._replicas}
        if sorted(replica.spec.birth for _, replica in leaders) != sorted(logs | self._logs_that_may_return()):
            yield 0
        if any(replica.lock.locked() or not replica.incarnation.running for _, replica in self._replicas):
            yield 0
        for process, replica in leaders:
            yield from self._actor_limits(process, replica)
            yield from self._step_limits(process, replica)

    def _logs_that_may_return(self) -> set[str]:
        return {log for log, killed_at in self._replicas.killed_at.items() if self._kernel.now < killed_at + RESTART_S}

    def _caller_limits(self) -> Iterator[float]:
        """Yield the deadlines of the test's blocking calls. Those of coroutines are timers of their event loop."""
        process = self._kernel.main.process
        now = (self._kernel.now_ns - process.node.boot_ns) / 1e9
        for fiber in process.fibers:
            stack = fiber_stack(fiber)
            if (wait := wait_of(stack)) is None and fiber.name != "asyncio":  # `to_thread` leaves no frame of the test
                continue
            # A lock or queue waits in repeated requests, so its deadline is no timer, but the local variable `until`.
            frames = (frame for frame in stack if frame.f_globals.get("__name__", "").startswith(LIVE_PACKAGES))
            deadlines = [until for frame in frames if isinstance(until := frame.f_locals.get("until"), float)]
            # So do `ray.get` and `ray.wait`, in short slices.
            hooks = (frame for frame in stack if frame.f_globals is vars(waiting))
            deadlines += [frame.f_locals["deadline"] for frame in hooks if "deadline" in frame.f_locals]
            if deadlines:
                yield min(deadlines) - now
            elif wait is None or (wait.has_timeout and not wait.is_sleep and fiber.waits_for != USER_LOCK):
                yield 0

    def _step_limits(self, process: Process, leader: ReplicaSupervisor) -> Iterator[float]:
        """Yield the times at which a leader replaces its step workers, because cancelled steps do not end."""
        launcher: Any = leader.incarnation.machine.execution.launcher
        now = (self._kernel.now_ns - process.node.boot_ns) / 1e9
        for worker in () if launcher is None else launcher._step_workers._workers:
            yield worker.deadline - now
            for run in () if worker.is_retired else worker.runs:
                yield run.cancelled_at + step_workers.ABANDONED_TIMEOUT_S - now

    def _actor_limits(self, process: Process, leader: ReplicaSupervisor) -> Iterator[float]:
        """Yield the limits of a leader's audits, messages, timers, coroutines and ttls."""
        incarnation, node = leader.incarnation, process.node
        clock, machine, sessions = incarnation.clock, incarnation.machine, incarnation.replica.state.sessions
        if clock._waiting_since is not None or clock._storing_since is not None or is_checking(leader):
            yield 0
        # Log time may be catching up with the wall clock.
        now_ns = self._kernel.now_ns + max(clock._offset - node.boot_ns, START_OF_TIME_NS + node.wall_offset_ns)
        for outbox in machine.outboxes.values():
            if outbox.due:
                yield 0
            if (due_ns := outbox.next_due_ns) is not None:
                yield (due_ns - now_ns) / 1e9
        if isinstance(machine, CoroutineMachine):
            yield 0 if machine.tail.is_full else (machine.next_due_ns - now_ns) / 1e9
            if (scheduler := machine.scheduler) is not None:
                # The leader counts its checks until it reports a failure as uncollected, so none may be skipped.
                yield 0 if scheduler.table.unfetched else (scheduler.table.named.next_expiry_ns - now_ns) / 1e9
        if isinstance(machine, Pool):
            ttls = [(record.ttl, record.used) for record in machine.records.values() if record.ttl]
        else:
            ttls = [(leader.spec.ttl, sessions.time)] if leader.spec.ttl else []
        for ttl_s, used_ns in ttls:
            left_s = ttl_s - (now_ns - used_ns - downtime_ns(sessions.outages, used_ns)) / 1e9
            yield left_s if left_s > -SETTLE_S else ttl_s  # an overdue actor is kept alive by a timer or a lease


def _is_poll(timer: Timer) -> bool:
    """Return whether a timer may fire late, because it only makes a loop check its condition again."""
    if (fiber := timer.fiber) is None or not fiber.process.alive:
        return timer.is_poll or fiber is not None
    is_exact = fiber.waits_for in (END_OF_SLEEP, USER_LOCK) or isinstance(fiber.waits_for, ResultWait)
    is_exact |= fiber.waits_for == LOOP_EVENT and fiber.name not in (WATCH_THREAD, Sender.name)
    return not is_exact and MIN_POLL_S <= timer.delay_s <= MAX_POLL_S
