"""Collects the status of the replica in this process, even while a slow method holds the replica's lock.

The reporter runs on the thread that requests the status. It waits only briefly for `ReplicaSupervisor.lock`, to measure
the state, and reads everything else without that lock.
"""

from __future__ import annotations

import math
import os
import struct
import time
import weakref
from typing import NamedTuple

from rayrdma.framework.common import background_failures
from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.framework.core.consensus.sessions import Sessions
from rayrdma.framework.core.executor.follower import Follower
from rayrdma.framework.core.inspection.records import CallInfo
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.replica.status_parts import (
    DeliveryErrorLookup,
    code_version,
    describe_running_method,
    outbox_status,
    pool_status,
    task_status,
    with_older_calls,
)
from rayrdma.framework.replica.status_stuck import STUCK_JOB, blocked_calls, describe_stuck_work
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.framework.spec.status import ALL_MEMBERS, NOT_PARTICIPATING, Failure, ReplicaStatus, local_failures
from rayrdma.system.steady_clock import monotonic

MAX_LEADER_MEASURED_BYTES = 1 << 20
"""A leader measures its state only if it is smaller than this, because callers wait while the state is pickled."""
MEASUREMENT_PAUSE_FACTOR = 100
"""After measuring its state, a replica waits this many times as long as that took before it measures again."""
SLOW_METHOD_S = 0.3
"""How long a status request waits for the replica's lock before it reports the method that is running."""
BACKGROUND_WAIT_S, BACKGROUND_POLL_S = 0.4, 0.01
"""How long after its start a request waits for a background measurement, and how often it checks. If that is too short,
a later request collects the result.
"""
_RESULT = struct.Struct("Qd")


class _Measurement(NamedTuple):
    """A background measurement, with the `Sessions.size_mark` and the monotonic time at its start."""

    call: BackgroundCall
    sessions: weakref.ref[Sessions]
    mark: tuple[int, int]
    began: float


class StatusReporter:
    """The source of one replica's `ReplicaStatus`."""

    def __init__(self, supervisor: ReplicaSupervisor, delivery_error: DeliveryErrorLookup) -> None:
        self._supervisor, self._delivery_error = supervisor, delivery_error
        self._next_measurement = 0.0  # the monotonic time before which the state is not measured again
        self._may_fork = True
        self._pending: _Measurement | None = None

    def status(self, members: str = "") -> ReplicaStatus:
        """Return the replica's status.

        Args:
            members: for a pool, which members to describe: one actor id, `ALL_MEMBERS`, or empty for none.
        """
        supervisor = self._supervisor
        incarnation = supervisor.incarnation
        if incarnation.error is not None or not (incarnation.running or supervisor.stopped.is_set()):
            changes, cause = tuple(supervisor.leader_changes), supervisor.restart_cause()
            return ReplicaStatus(NOT_PARTICIPATING, os.getpid(), False, 0, 0.0, changes, cause, restarting=True)
        state, machine = incarnation.replica.state, incarnation.machine
        slow_method, applied = "", state.applied
        if supervisor.lock.acquire(timeout=SLOW_METHOD_S):
            try:
                self._measure(state.sessions, machine, members)
            finally:
                supervisor.lock.release()
            if (pending := self._pending) is not None:
                self._collect(pending, pending.began + BACKGROUND_WAIT_S)
        # If slots were applied meanwhile, or none ever was, the replica is only catching up. Otherwise a slow method
        # holds the lock.
        elif state.applied == applied > 0:
            slow_method = describe_running_method(supervisor.thread)
        # A replica that starts from a snapshot knows no memories until it has installed that snapshot.
        base, memories = state.sessions.memories.base, state.sessions.memories.memories
        # Compute the last slot that a snapshot covers. This replica may not have seen the latest snapshot yet. But the
        # log is a ring buffer whose slots are overwritten only once a snapshot covers them (invariant L7 in
        # ``consensus/log.py``), so that snapshot is at most one ring length behind the applied slot.
        covered = max(base, state.snapshots.covered(memories), applied - state.shape.ring) if memories else applied
        leader = incarnation.replica.leader
        divergence = _describe_divergence(incarnation.executor, members, leader is not None)
        version = code_version(machine, supervisor.spec.code)
        return ReplicaStatus(
            incarnation.replica_id.process,
            os.getpid(),
            # A new leader's state is out of date until it has applied the log that it found.
            incarnation.running and leader is not None and state.applied >= leader.tail,
            state.applied,
            max(0, applied - covered) / state.shape.ring,
            tuple(supervisor.leader_changes),
            slow_method
            or ("" if incarnation.journaler is None else incarnation.journaler.last_error)
            or divergence
            or supervisor.last_error,
            state.sessions.size,
            min(state.shape.limit, incarnation.capacity(state.sessions.size)),
            0 if incarnation.journaler is None else incarnation.journaler.unstored,
            # Read without the lock, which a slow method may be holding.
            outbox_status(machine.outboxes, self._delivery_error),
            pool_status(machine, members, self._delivery_error) if isinstance(machine, Pool) else None,
            nondeterministic=incarnation.executor.flagged | incarnation.executor.findings,
            has_diverged=bool(divergence),
            tasks=with_older_calls(task_status(machine), machine.outboxes.get(""), version),
            copied_bytes=incarnation.executor.copied_bytes.copy(),
            version=version,
        )

    def is_measured_above(self, size: int, timeout_s: float) -> bool:
        """Return whether a measurement shows a state of more than ``size`` bytes. Measure again if the last does not.

        The result is False if that takes longer than ``timeout_s``. A later request then collects the measurement.
        """
        supervisor, deadline = self._supervisor, monotonic() + timeout_s
        incarnation = supervisor.incarnation
        sessions = incarnation.replica.state.sessions
        if sessions.last_measured_size <= size and supervisor.lock.acquire(timeout=timeout_s):
            try:
                if incarnation.running and self._pending is None:
                    self._next_measurement = 0.0
                    self._measure(sessions, incarnation.machine, "")
            finally:
                supervisor.lock.release()
            if (pending := self._pending) is not None:
                self._collect(pending, deadline)
        return sessions.last_measured_size > size

    def stuck_work(self) -> list[Failure]:
        """Return one failure if this replica leads and its work is stuck; otherwise none."""
        cause = describe_stuck_work(self._supervisor)
        return [Failure(STUCK_JOB, cause, os.getpid())] if cause else []

    def blocked_calls(self, retained: int) -> list[CallInfo]:
        """Return what `status_stuck.blocked_calls` does."""
        return blocked_calls(self._supervisor, retained)

    def member_failures(self) -> list[Failure]:
        """Return the background jobs of a pool's members that are failing in this process."""
        machine = self._supervisor.incarnation.machine
        records = machine.records.copy() if isinstance(machine, Pool) else {}
        failures = [
            failure for actor_id, record in records.items() for failure in local_failures(actor_id, record.name)
        ]
        withheld = [record.name for record in records.values() if record.outcomes] if self._supervisor.is_leader else []
        cause = "its stored calls could not be replayed here, so it refuses calls; `rayrdma ls --check` shows why"
        return failures + [Failure("restore", cause, os.getpid(), name) for name in withheld]

    def _measure(self, sessions: Sessions, machine: ActorMachine | Pool, member: str) -> None:
        """Update the recorded size of the state, or of one member of a pool. The caller must hold the lock.

        A large state is measured in the background. A follower that stopped to measure it would take no snapshots
        meanwhile, and so stop the leader too.
        """
        supervisor, now = self._supervisor, monotonic()
        if isinstance(machine, Pool):  # a pool keeps track of its total size itself
            if member in machine.loaded:
                machine.pack_soon(machine.loaded[member])
        elif now > self._next_measurement and (sessions.size < MAX_LEADER_MEASURED_BYTES or not supervisor.is_leader):
            if self._may_fork and (call := sessions.in_background(lambda: _measure_and_time(sessions))):
                self._pending = _Measurement(call, weakref.ref(sessions), sessions.size_mark(), now)
                self._next_measurement = math.inf
                return
            self._may_fork = False  # until a measurement has succeeded, and has resolved any reported failure
            with background_failures.attempt(supervisor.spec.origin, "state measurement"):
                sessions.measure()  # fails if the state cannot be pickled
                self._may_fork = True
            self._next_measurement = monotonic() + MEASUREMENT_PAUSE_FACTOR * (monotonic() - now)

    def _collect(self, pending: _Measurement, deadline: float) -> None:
        while (length := pending.call.poll()) is None and monotonic() < deadline:
            time.sleep(BACKGROUND_POLL_S)
        if length is None or not self._supervisor.lock.acquire(timeout=SLOW_METHOD_S):
            return
        try:
            if self._pending is not pending:
                return
            # After a failure, the next request measures in this process, which shows the cause.
            self._pending, self._may_fork, self._next_measurement = None, bool(length), 0.0
            if length and (sessions := pending.sessions()) is not None:
                size, ended = _RESULT.unpack(pending.call.result())
                sessions.record_earlier_size(pending.mark, size)
                self._next_measurement = ended + MEASUREMENT_PAUSE_FACTOR * (ended - pending.began)
        finally:
            self._supervisor.lock.release()


def _measure_and_time(sessions: Sessions) -> bytes:
    return _RESULT.pack(len(sessions.measure()), monotonic())


def _describe_divergence(follower: Follower, members: str, is_leader: bool) -> str:
    """Return the first call of the actor, or of the selected members of a pool, that a replica has not reproduced."""
    differences = follower.verifier.differences.copy()
    found = (each.text for actor, each in differences.items() if members in ("", ALL_MEMBERS, actor))
    if not (text := next(found, "")):
        return ""
    return f"calls fail until rayrdma.accept_state is called: {text}" if is_leader else f"waiting for a repair: {text}"
