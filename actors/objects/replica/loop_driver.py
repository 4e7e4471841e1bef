"""Logs the ticks of an actor's event loop while the local replica is the leader.

``replication/coroutines/planner.py`` decides which tick is due. This module's background job submits it. The job takes
the replica's lock to plan, and releases it before it submits.
"""

from __future__ import annotations

import logging
import math

from rayrdma.actors.objects.client.blocking import result
from rayrdma.actors.objects.client.session_pool import SessionPool
from rayrdma.actors.objects.common.scheduler import NEVER, Job
from rayrdma.actors.objects.node.dialing import LocalDialer
from rayrdma.actors.objects.node.errors import ActorStopped
from rayrdma.actors.objects.replica.incarnation import Incarnation
from rayrdma.actors.objects.replica.local_calls import LocalCalls
from rayrdma.actors.objects.replica.supervisor import ReplicaSupervisor
from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.interface import TICK
from rayrdma.replication.coroutines.planner import Planner
from rayrdma.replication.coroutines.protocol import Tick

TICK_TIMEOUT_S = 5.0
MIN_TICK_INTERVAL_S = 0.001
"""The pause between two ticks, in which calls get their turn even if a task never stops yielding."""
MAX_SLEEP_S = 1.0
"""The longest time between two plans while any is due later. Log time need not run at the pace of this clock."""
RETRY_DELAY_S = 0.2

logger = logging.getLogger(__name__)


class LoopDriver:
    """The driver of one replica. It is idle unless the replica is the leader."""

    def __init__(self, supervisor: ReplicaSupervisor, calls: LocalCalls) -> None:
        self._supervisor = supervisor
        self._sessions = SessionPool(supervisor.spec.kind, LocalDialer(supervisor.log_dir), calls)
        self._job = Job(supervisor.spec.origin, "running the event loop", self._step, RETRY_DELAY_S)

    def schedule(self, incarnation: Incarnation, planner: Planner) -> None:
        """Make the job run when its next plan is due. The caller holds the replica's lock."""
        if (delay_s := _delay_s(incarnation, planner)) < NEVER:
            self._job.run_in(delay_s)

    def close(self) -> None:
        """Stop the job, and close its connections."""
        self._job.cancel()
        self._sessions.close()

    def _step(self) -> float:
        with self._supervisor.lock:
            incarnation = self._supervisor.running_incarnation()
            if incarnation is None or (planner := leading_planner(incarnation)) is None:
                return NEVER
            if incarnation.executor.has_diverged:  # the status reports that, and every tick would be refused
                return RETRY_DELAY_S
            failures = planner.take_failures()
            with incarnation.executor.working("a snapshot"):
                tick = planner.plan(incarnation.replica.state.now())
            delay_s = _delay_s(incarnation, planner)
        for failure in failures:
            logger.warning("%s: %s", self._supervisor.spec.kind, failure)
        if tick is None:
            return delay_s
        try:
            self._submit(tick)
        except UsageError as error:
            with self._supervisor.lock:
                abort = planner.after_refusal(tick, error, incarnation.replica.state.now())
            if abort is None:
                raise
            self._submit(abort)
        except ActorStopped:
            return NEVER
        return MIN_TICK_INTERVAL_S

    def _submit(self, tick: Tick) -> None:
        result(self._sessions.call(TICK, tick.arguments, False, TICK_TIMEOUT_S))


def leading_planner(incarnation: Incarnation) -> Planner | None:
    """Return the planner of an actor that has an event loop, if this replica is its leader and is up to date."""
    leader, planner = incarnation.replica.leader, incarnation.executor.planner
    if planner is None or leader is None or not leader.prepared.done or incarnation.replica.state.applied < leader.tail:
        return None
    return planner


def _delay_s(incarnation: Incarnation, planner: Planner) -> float:
    if (due_ns := planner.next_plan_ns) == math.inf:
        return NEVER
    return min(max((due_ns - incarnation.replica.state.clock.peek()) / 1e9, MIN_TICK_INTERVAL_S / 10), MAX_SLEEP_S)
