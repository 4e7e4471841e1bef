"""The pool controller: removes a pool's expired members, moves members out, and stops the pool once it is empty.

The controller is a background job in the pool's manager. A second job runs the moves, one at a time, so that each move
sees how much RAM the previous one has left. A large member takes calls until its turn, and for as long as its node
lacks that RAM. A third job deletes the children of expired members. There are no locks: the jobs share only the retry
schedule and a queue.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable

import msgspec
from ray.exceptions import RayError

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import pool_of
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.executor.member_checks import TOO_LARGE_REASON
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.pools.pool_machine import (
    CLOSE_POOL,
    EXPORT_MEMBER,
    FIND_MEMBER,
    GET_MAINTENANCE,
    LOCATE_MEMBER,
    MAX_EXPIRED_PER_COMMAND,
    REMOVE_EXPIRED,
    REPORT_MOVE_ERROR,
    Chores,
)
from rayrdma.framework.node.errors import ActorStopped, MajorityLost
from rayrdma.framework.persistence.pool_replay import read_export
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.services.member_move import move_out
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.lost_names import forget_name
from rayrdma.framework.storage.journal import Moved
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.system.ray_support.memory_monitor import free_ram_bytes
from rayrdma.system.ray_support.nodes import actor_names
from rayrdma.system.steady_clock import monotonic

MAINTENANCE_INTERVAL_S = 0.25
"""The interval between the controller's maintenance rounds."""
EMPTY_POOL_LINGER_S, NEW_POOL_LINGER_S = 1.0, 5.0
"""How long an empty pool keeps running: after its last member has gone, and if it has never had a member."""
MIN_FREE_RAM_BYTES = 1 << 29
"""The free RAM that a node must have before a member is moved out into processes of its own."""
MIN_MOVE_BACKOFF_S, MAX_MOVE_BACKOFF_S = 1.0, 60.0
"""The first and the maximum delay before a failed move is retried. The delay doubles after each failure."""
MISSING_MODULE_REASON = "its pool's processes lack a module that another job has"
"""The reason recorded when a caller moves a member out itself. Pools store this text, so it must not change."""
MOVED_CHECK_INTERVAL_S = 1.0
"""The interval between checks of whether the actors that have moved out are still running."""
MOVE_JOB = "move out of the pool"
POOL_ENDED_ERRORS = ActorStopped, MajorityLost, Moved
"""The errors raised by a pool that is being stopped or was lost. The controller ignores them; the manager handles them.
"""

_decode_maintenance = msgspec.msgpack.Decoder(Chores).decode


class PoolController:
    """The controller of one pool. It starts itself.

    Args:
        directory: creates the stand-alone actors that members become.
        name: the pool's full name.
        spec: the pool's spec.
        directory_name: the name of the pool's shared-memory directory on this node.
        stop_pool: stops the pool's processes.
        is_active: returns whether the pool's state or membership has changed recently.
    """

    def __init__(
        self,
        directory: Directory,
        name: str,
        spec: ActorSpec,
        directory_name: str,
        stop_pool: Callable[[], None],
        is_active: Callable[[], bool],
    ) -> None:
        self._directory, self._stop_pool = directory, stop_pool
        self._pool = pool_of(ActorRef(name, spec, directory_name))
        self._is_active, self._close_at = is_active, monotonic() + NEW_POOL_LINGER_S
        # By actor id: the time of the next attempt to move it, and the backoff after that.
        self._move_retries: dict[str, tuple[float, float]] = {}
        self._outgrown: set[str] = set()  # the members that were to be moved, but took calls, in the last round
        self._moved_checked_at = 0.0  # the monotonic time of the last check that moved actors are still running
        self._maintenance: Chores | None = None
        self._maintenance_due_at = 0.0
        self._mover = Job(spec.origin, MOVE_JOB, self._move_next)
        self._expired: deque[dict[str, str]] = deque()  # the members whose children have yet to be deleted
        self._deleter = Job(spec.origin, "deleting children", self._delete_children, MIN_MOVE_BACKOFF_S)
        self._job = Job(spec.origin, "pool maintenance", self._run_round, MAINTENANCE_INTERVAL_S)
        self._job.run_in(0)

    def _run_round(self) -> float:
        """Run one maintenance round, and return the seconds until the next."""
        with contextlib.suppress(*POOL_ENDED_ERRORS):
            maintenance, is_due = self._maintenance, monotonic() >= self._maintenance_due_at
            if self._is_active() or maintenance is None or maintenance.asked or is_due:
                self._maintenance = None  # if the read below fails, None makes the next round repeat it
                self._maintenance = maintenance = _decode_maintenance(self._pool.call(GET_MAINTENANCE))
                self._maintenance_due_at = monotonic() + maintenance.seconds
            if self._maintain(maintenance):
                return 0
        return MAINTENANCE_INTERVAL_S

    def _maintain(self, maintenance: Chores) -> bool:
        """Do the maintenance that the pool has listed. Return True if the next round should start immediately."""
        pool, now, ended = self._pool, monotonic(), []
        if maintenance.moved and now > self._moved_checked_at + MOVED_CHECK_INTERVAL_S:
            self._moved_checked_at, running = now, actor_names()
            ended = [actor_id for actor_id, name in maintenance.moved.items() if name not in running]
        removed = pool.call(REMOVE_EXPIRED, [*maintenance.expired], ended) if maintenance.expired or ended else 0
        if removed and pool.ref.spec.storage is None:
            self._free_names(maintenance.expired, are_all_removed=removed == len(maintenance.expired))
        elif maintenance.expired and pool.ref.spec.storage is not None:
            self._expired.append(maintenance.expired)
            self._deleter.run_in(0)
        for actor_id in maintenance.asked:
            with contextlib.suppress(NotHere):
                pool.call(LOCATE_MEMBER, actor_id)
        for actor_id in self._outgrown & {*maintenance.leaving}:  # its callers are waiting now, so end any backoff
            self._move_retries.pop(actor_id, None)
        self._outgrown = {*maintenance.outgrown}
        moving = [*maintenance.leaving, *maintenance.outgrown]
        for actor_id in self._move_retries.keys() - set(moving):
            background_failures.resolve(actor_id, MOVE_JOB)
        self._move_retries = {
            actor_id: self._move_retries.get(actor_id, (now, MIN_MOVE_BACKOFF_S)) for actor_id in moving
        }
        if self._due_move() is not None:
            self._mover.run_in(0)
        if maintenance.members or maintenance.moved or self._expired:
            self._close_at = now + EMPTY_POOL_LINGER_S
        elif now > self._close_at and pool.call(CLOSE_POOL):
            self._stop_pool()
            self._job.cancel()
        # Each round scans all members, so only a full batch of expiries justifies another one now.
        return removed == MAX_EXPIRED_PER_COMMAND

    def _free_names(self, expired: dict[str, str], are_all_removed: bool) -> None:
        """Record that members have ended on purpose. A call may have renewed some of them just in time."""
        for actor_id, name in expired.items():
            if are_all_removed or isinstance(self._pool.call(FIND_MEMBER, name, ""), bool):
                forget_name(name, actor_id)

    def _delete_children(self) -> float:
        while self._expired:
            self._directory.delete_children(self._pool.ref.spec, self._expired[0])
            self._expired.popleft()
        return NEVER

    def _due_move(self) -> str | None:
        retries, now = self._move_retries.copy(), monotonic()
        return next((actor_id for actor_id, (retry_at, _) in retries.items() if retry_at <= now), None)

    def _move_next(self) -> None:
        if (actor_id := self._due_move()) is None:
            return
        _, backoff = self._move_retries.get(actor_id, (0.0, MIN_MOVE_BACKOFF_S))
        try:
            if (outline := self._pool.call(EXPORT_MEMBER, actor_id, False)) is None:
                return
            reason = read_export(outline)[0].leaves
            if reason == MISSING_MODULE_REASON:  # processes that the controller starts would lack the module too
                self._directory.wait_for_moving_caller(actor_id)
            if free_ram_bytes() < MIN_FREE_RAM_BYTES:
                raise EnvironmentProblem(f"its node has less than {MIN_FREE_RAM_BYTES >> 20} MB of free memory")
            move_out(self._directory, self._pool, actor_id, reason or TOO_LARGE_REASON)
        except Exception as error:  # after any error the member's record stays in the pool, and the move is retried
            self._on_move_failed(actor_id, error)
        self._move_retries[actor_id] = monotonic() + backoff, min(2 * backoff, MAX_MOVE_BACKOFF_S)

    def _on_move_failed(self, actor_id: str, error: Exception) -> None:
        """Report an error in the status and, if the member is frozen, to its callers."""
        background_failures.report(actor_id, MOVE_JOB, error)
        cause = str(error).strip().rpartition("\n")[2] or type(error).__name__
        message = f"it must leave its pool, but the move has failed so far: {cause}"
        with contextlib.suppress(RayError, RayrdmaError):  # the next attempt repeats this
            self._pool.call(REPORT_MOVE_ERROR, actor_id, message)
