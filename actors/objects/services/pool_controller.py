"""The pool controller: removes a pool's expired members, moves members out, and stops the pool once it is empty.

A member becomes a stand-alone actor in these steps (rule N2 in ``pool_machine.py``):
1. The leader commits `START_MOVE` in place of one of the member's calls. From then on, its callers poll the pool for
   its new location.
2. The controller waits until that command is stored, and converts the member's record into an initial state in a
   subprocess.
3. It creates a stand-alone actor with the member's name and actor id, and commits `FINISH_MOVE`, which deletes the
   record.

Every step is idempotent, so a restarted controller or the next cluster can repeat it.

The controller is a background job in the pool's manager. A second job runs the moves, one at a time, so that each move
sees how much RAM the previous one has left. There are no locks: the two jobs share only the retry schedule.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import cloudpickle
import msgspec
from ray.exceptions import ActorDiedError, RayError

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.common.scheduler import Job
from rayrdma.actors.objects.common.subprocess_call import call_in_subprocess
from rayrdma.actors.objects.node.errors import ActorStopped, MajorityLost
from rayrdma.actors.objects.persistence.pool_replay import export_as_stand_alone, is_stored, read_export
from rayrdma.actors.objects.persistence.records import Description, Snapshot
from rayrdma.actors.objects.refs.actor_ref import ActorRef, create_actor
from rayrdma.actors.objects.refs.gateway_selector import find_gateways
from rayrdma.actors.objects.refs.pooled_ref import PoolRef, pool_of
from rayrdma.actors.objects.replica.directory_protocol import Directory
from rayrdma.actors.objects.spec.actor_spec import ActorSpec, OwnedElsewhere
from rayrdma.actors.objects.spec.limits import free_memory_bytes
from rayrdma.actors.objects.spec.names import NAMESPACE_SEPARATOR
from rayrdma.actors.ray_support.nodes import actor_names
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import (
    CLOSE_POOL,
    EXPORT_MEMBER,
    FINISH_MOVE,
    GET_MAINTENANCE,
    LOCATE_MEMBER,
    MAX_EXPIRED_PER_COMMAND,
    REMOVE_EXPIRED,
    REPORT_MOVE_ERROR,
    START_MOVE,
    Chores,
)
from rayrdma.storage.journal import Moved

MAINTENANCE_INTERVAL_S = 0.25
"""The interval between the controller's maintenance rounds."""
EMPTY_POOL_LINGER_S, NEW_POOL_LINGER_S = 1.0, 5.0
"""How long an empty pool keeps running: after its last member has gone, and if it has never had a member."""
MIN_FREE_RAM_BYTES = 1 << 29
"""The free RAM that a node must have before a member is moved out into processes of its own."""
MIN_MOVE_BACKOFF_S, MAX_MOVE_BACKOFF_S = 1.0, 60.0
"""The first and the maximum delay before a failed move is retried. The delay doubles after each failure."""
MOVE_RETRIES = 2
"""How often a move that a crash has interrupted is repeated before the member's callers get an error."""
MEMBER_LOAD_TIMEOUT_S = 30.0
"""How long the subprocess has to load an exported member."""
MISSING_MODULE_REASON = "its pool's processes lack a module that another job has"
"""The reason recorded when a caller moves a member out itself. Pools store this text, so it must not change."""
CALLER_MOVE_GRACE_S = 5.0
"""How long the controller leaves a move with the reason `MISSING_MODULE_REASON` to the caller that began it."""
MOVED_CHECK_INTERVAL_S = 1.0
"""The interval between checks of whether the actors that have moved out are still running."""
MOVE_JOB = "move out of the pool"
POOL_ENDED_ERRORS = ActorStopped, MajorityLost, Moved
"""The errors raised by a pool that is being stopped or was lost. The controller ignores them; the manager handles them.
"""

logger = logging.getLogger(__name__)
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
        self._is_active, self._close_at = is_active, time.monotonic() + NEW_POOL_LINGER_S
        # By actor id: the time of the next attempt to move it, and the backoff after that.
        self._move_retries: dict[str, tuple[float, float]] = {}
        self._moved_checked_at = 0.0  # the monotonic time of the last check that moved actors are still running
        self._maintenance: Chores | None = None
        self._maintenance_due_at = 0.0
        self._mover = Job(spec.origin, MOVE_JOB, self._move_next)
        self._job = Job(spec.origin, "pool maintenance", self._run_round, MAINTENANCE_INTERVAL_S)
        self._job.run_in(0)

    def _run_round(self) -> float:
        """Run one maintenance round, and return the seconds until the next."""
        with contextlib.suppress(*POOL_ENDED_ERRORS):
            maintenance, is_due = self._maintenance, time.monotonic() >= self._maintenance_due_at
            if self._is_active() or maintenance is None or maintenance.asked or is_due:
                self._maintenance = None  # if the read below fails, None makes the next round repeat it
                self._maintenance = maintenance = _decode_maintenance(self._pool.call(GET_MAINTENANCE))
                self._maintenance_due_at = time.monotonic() + maintenance.seconds
            if self._maintain(maintenance):
                return 0
        return MAINTENANCE_INTERVAL_S

    def _maintain(self, maintenance: Chores) -> bool:
        """Do the maintenance that the pool has listed. Return True if the next round should start immediately."""
        pool, now, ended = self._pool, time.monotonic(), []
        if maintenance.moved and now > self._moved_checked_at + MOVED_CHECK_INTERVAL_S:
            self._moved_checked_at, running = now, actor_names()
            ended = [actor_id for actor_id, name in maintenance.moved.items() if name not in running]
        removed = pool.call(REMOVE_EXPIRED, maintenance.expired, ended) if maintenance.expired or ended else 0
        for actor_id in maintenance.asked:
            with contextlib.suppress(NotHere):
                pool.call(LOCATE_MEMBER, actor_id)
        for actor_id in self._move_retries.keys() - set(maintenance.leaving):
            background_failures.resolve(actor_id, MOVE_JOB)
        self._move_retries = {
            actor_id: self._move_retries.get(actor_id, (now, MIN_MOVE_BACKOFF_S)) for actor_id in maintenance.leaving
        }
        if self._due_move() is not None:
            self._mover.run_in(0)
        if maintenance.members or maintenance.moved:
            self._close_at = now + EMPTY_POOL_LINGER_S
        elif now > self._close_at and pool.call(CLOSE_POOL):
            self._stop_pool()
            self._job.cancel()
        # Each round scans all members, so only a full batch of expiries justifies another one now.
        return removed == MAX_EXPIRED_PER_COMMAND

    def _due_move(self) -> str | None:
        retries, now = self._move_retries.copy(), time.monotonic()
        return next((actor_id for actor_id, (retry_at, _) in retries.items() if retry_at <= now), None)

    def _move_next(self) -> None:
        if (actor_id := self._due_move()) is None:
            return
        _, backoff = self._move_retries.get(actor_id, (0.0, MIN_MOVE_BACKOFF_S))
        try:
            export = self._pool.call(EXPORT_MEMBER, actor_id)
            if export is None:
                return
            if read_export(export)[0].leaves == MISSING_MODULE_REASON and backoff == MIN_MOVE_BACKOFF_S:
                backoff = CALLER_MOVE_GRACE_S
            elif free_memory_bytes(shared=False) < MIN_FREE_RAM_BYTES:
                raise EnvironmentProblem(f"its node has less than {MIN_FREE_RAM_BYTES >> 20} MB of free memory")
            else:
                move_out(self._directory, self._pool, actor_id, "")
        except Exception as error:  # after any error the member's record stays in the pool, and the move is retried
            background_failures.report(actor_id, MOVE_JOB, error)
            reason = str(error).strip().rpartition("\n")[2] or type(error).__name__
            # Record the error in the pool, where the member's callers see it. If that fails, the next attempt repeats
            # it.
            with contextlib.suppress(RayError, RayrdmaError):
                self._pool.call(
                    REPORT_MOVE_ERROR, actor_id, f"it must leave its pool, but the move has failed so far: {reason}"
                )
        self._move_retries[actor_id] = time.monotonic() + backoff, min(2 * backoff, MAX_MOVE_BACKOFF_S)


def convert_to_stand_alone(pool: PoolRef, export: bytes) -> tuple[Description, Snapshot]:
    """Convert an exported member into the description and initial snapshot of a stand-alone actor, in a subprocess.

    Raises:
        EnvironmentProblem: a subprocess of this process cannot load the member's state, or takes too long.
    """
    storage, hash_seed = pool.ref.spec.storage, pool.ref.spec.hash_seed
    convert = partial(export_as_stand_alone, export, None if storage is None else storage.settings)
    try:
        if not isinstance(outcome := call_in_subprocess(convert, MEMBER_LOAD_TIMEOUT_S, hash_seed), tuple):
            outcome = call_in_subprocess(convert, MEMBER_LOAD_TIMEOUT_S, hash_seed)  # the first may have been killed
    except TimeoutError:
        outcome = f"loading it timed out after {MEMBER_LOAD_TIMEOUT_S:g} s"
    if not isinstance(outcome, tuple):
        raise EnvironmentProblem(f"its state cannot be copied: {outcome}")
    return outcome


def move_out(directory: Directory, pool: PoolRef, actor_id: str, reason: str, retries: int = MOVE_RETRIES) -> None:
    """Move a member out of its pool into a stand-alone actor, whose processes belong to the current Ray job.

    Args:
        actor_id: the member's actor id.
        reason: why the member is moved. It is ignored if the pool has already recorded a reason.
        retries: how often to start again if the new actor's processes die before they respond, or lose a takeover.
    """
    with contextlib.suppress(NotHere):
        # This call returns only once the move is stored, regardless of flush_seconds.
        pool.call(START_MOVE, actor_id, reason)
    if (export := pool.call(EXPORT_MEMBER, actor_id)) is None:
        return
    record, _ = read_export(export)
    description, snapshot = convert_to_stand_alone(pool, export)
    if not isinstance(pool.call(LOCATE_MEMBER, actor_id), str):  # another process has finished the move
        return
    assert description.settings is not None  # only a Group has no settings, and it is never pooled
    storage = pool.ref.spec.storage
    if storage is not None:  # a takeover of the pool includes a member that the previous owner was moving out
        storage = replace(storage.for_sibling(record.name, description.settings), take_over=storage.take_over)
    spec = directory.build_spec(
        record.kind, snapshot.first, snapshot.code, description.settings, storage, record.namespace
    )
    name = record.name.removeprefix(f"{record.namespace}{NAMESPACE_SEPARATOR}") if record.namespace else record.name
    spec = replace(
        spec, origin=actor_id, moved=record.leaves, first_time_ns=snapshot.time, hash_seed=pool.ref.spec.hash_seed
    )
    moved_before = storage is not None and is_stored(storage.place)
    try:
        ref = create_actor(name, spec, directory, True, meant_to_end=True)
    except (ActorDiedError, EnvironmentProblem) as error:
        died = error if isinstance(error, ActorDiedError) else error.__cause__  # the error may name a lost node
        overrides = isinstance(error, OwnedElsewhere) and storage is not None and storage.take_over
        if not (retries and (overrides or (isinstance(died, ActorDiedError) and not died.actor_init_failed))):
            raise
        time.sleep(MIN_MOVE_BACKOFF_S)
        # Start again from the pool's record, because another process may have finished the move meanwhile.
        move_out(directory, pool, actor_id, reason, retries - 1)
        return
    if ref.spec.origin != actor_id:
        raise EnvironmentProblem("another actor has the same name; stop one of the two")
    pool.call(FINISH_MOVE, actor_id, cloudpickle.dumps(ref))
    home = pool.call(LOCATE_MEMBER, actor_id)
    if isinstance(home, bytes) and cloudpickle.loads(home).spec.birth == ref.spec.birth:
        logger.warning("%r has left its pool and is now a stand-alone actor: %s", record.name, record.leaves)
    elif not moved_before and ref.spec.birth == spec.birth:
        # The member was stopped during this move, or after another process had moved it. So stop the actor that this
        # call has created. The pool also forgets an actor that has moved out and was then lost. That actor must remain
        # restorable, so stop only a running one.
        with contextlib.suppress(ActorStopped):
            find_gateways(ref.name, spec.birth)
            ref.stop()
