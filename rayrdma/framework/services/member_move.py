"""Moves a member out of its pool, into a stand-alone actor (rule P5 in ``pool_machine.py``).

1. Freeze: `START_MOVE` is committed. From then on, the member's callers poll the pool for its new location.
2. Copy: once that command is stored, the member's record is converted into an initial state, in another process.
3. Start: a stand-alone actor is created with the member's name and actor id, and `FINISH_MOVE` deletes the record.

If a call would harm the pool, the leader has already committed `START_MOVE` in its place.

Every step is idempotent, so a restarted pool controller or the next cluster can repeat it. If the stand-alone actor has
been stopped by then, only `FINISH_MOVE` is repeated (``persistence/interrupted_moves.py``).
"""

from __future__ import annotations

import contextlib
import logging
import time
from dataclasses import replace
from functools import partial

import cloudpickle
import msgspec
from ray.exceptions import ActorDiedError

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.gateway_selector import find_gateways
from rayrdma.framework.caller.refs.pooled_ref import PoolRef
from rayrdma.framework.code.bundle import read_code
from rayrdma.framework.common.subprocess_call import call_in_subprocess
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.pools.pool_machine import (
    EXPORT_MEMBER,
    FINISH_MOVE,
    LOCATE_MEMBER,
    START_MOVE,
)
from rayrdma.framework.hosting.creation import create_actor
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.persistence.interrupted_moves import was_stopped
from rayrdma.framework.persistence.pool_replay import (
    export_as_stand_alone,
    is_stored,
    read_export,
    stand_alone_settings,
)
from rayrdma.framework.persistence.records import Description, Snapshot
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.spec.actor_spec import ActorSpec, OwnedElsewhere
from rayrdma.framework.spec.names import NAMESPACE_SEPARATOR, full_name
from rayrdma.model.errors import EnvironmentProblem

MOVE_RETRIES, RETRY_DELAY_S = 2, 1.0
"""How often, and after what delay, a move that a crash has interrupted is repeated before callers get an error."""
MEMBER_LOAD_TIMEOUT_S = 30.0
"""How long a subprocess has to load an exported member."""

logger = logging.getLogger(__name__)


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


def _build_spec(directory: Directory, pool: PoolRef, export: bytes, first: bytes) -> ActorSpec:
    (record, pooled), storage = read_export(export), pool.ref.spec.storage
    settings = stand_alone_settings(record, None if storage is None else storage.settings)
    settings = msgspec.structs.replace(settings, transport=pool.ref.spec.transport)
    if storage is not None:  # a takeover of the pool includes a member that the previous owner was moving out
        storage = replace(storage.for_sibling(record.name, settings), take_over=storage.take_over)
    name = record.name.removeprefix(full_name(record.namespace or "", ""))
    spec = directory.build_spec(record.kind, first, read_code(pooled.code), settings, storage, record.namespace, name)
    return replace(
        spec,
        origin=record.origin,
        moved=record.leaves,
        first_time_ns=record.used,
        hash_seed=pool.ref.spec.hash_seed,
        environment=pool.ref.spec.environment,
    )


def _freeze(directory: Directory, pool: PoolRef, actor_id: str, reason: str) -> ActorSpec:
    """Stop a member from taking calls, and return the spec of its stand-alone actor.

    Raises:
        NotHere: the member has been stopped, or another process has finished the move.
    """
    with contextlib.suppress(NotHere):
        # This call returns only once the move is stored, regardless of flush_seconds.
        pool.call(START_MOVE, actor_id, reason)
    if (export := pool.call(EXPORT_MEMBER, actor_id)) is None:
        raise NotHere
    first = convert_to_stand_alone(pool, export)[1].first
    if not isinstance(pool.call(LOCATE_MEMBER, actor_id), str):
        raise NotHere
    return _build_spec(directory, pool, export, first)


def _has_own_storage(pool: PoolRef, name: str) -> bool:
    return (storage := pool.ref.spec.storage) is not None and is_stored(storage.for_sibling(name, None).place)


def move_out(directory: Directory, pool: PoolRef, actor_id: str, reason: str, retries: int = MOVE_RETRIES) -> None:
    """Move a member out of its pool into a stand-alone actor, whose processes belong to the current Ray job.

    Args:
        actor_id: the member's actor id.
        reason: why the member is moved. It is ignored if the pool has already recorded a reason.
        retries: how often to start again if the new actor's processes die before they respond, or lose a takeover.
    """
    if (outline := pool.call(EXPORT_MEMBER, actor_id, False)) is None:
        return
    record, _ = read_export(outline)
    name = record.name.removeprefix(f"{record.namespace}{NAMESPACE_SEPARATOR}") if record.namespace else record.name
    try:
        spec = _freeze(directory, pool, actor_id, reason)
    except NotHere:
        return
    storage = spec.storage
    moved_before = _has_own_storage(pool, record.name)
    try:
        ref = create_actor(name, spec, directory, get_if_exists=True, meant_to_end=True)
    except (ActorDiedError, EnvironmentProblem) as error:
        if storage is not None and was_stopped(storage.place, actor_id):
            # Callers follow this reference, and find that the actor was stopped.
            gone = ActorRef(record.name, spec, spec.shared_memory_name(record.name, spec.machines[0]))
            pool.call(FINISH_MOVE, actor_id, cloudpickle.dumps(gone))
            return
        died = error if isinstance(error, ActorDiedError) else error.__cause__  # the error may name a lost node
        overrides = isinstance(error, OwnedElsewhere) and storage is not None and storage.take_over
        if not (retries and (overrides or (isinstance(died, ActorDiedError) and not died.actor_init_failed))):
            raise
        time.sleep(RETRY_DELAY_S)
        # Start again from the pool's record, because another process may have finished the move meanwhile.
        move_out(directory, pool, actor_id, reason, retries - 1)
        return
    if ref.spec.origin != actor_id:
        raise EnvironmentProblem("another actor has the same name; stop one of the two")
    pool.call(FINISH_MOVE, actor_id, cloudpickle.dumps(ref))
    home = pool.call(LOCATE_MEMBER, actor_id)
    if isinstance(home, bytes) and cloudpickle.loads(home).spec.birth == ref.spec.birth:
        logger.warning(
            "%r has left its pool and is now a stand-alone actor: %s", record.name, ref.spec.moved or record.leaves
        )
    elif not moved_before and ref.spec.birth == spec.birth:
        # The member was stopped during this move, or after another process had moved it. So stop the actor that this
        # call has created. The pool also forgets an actor that has moved out and was then lost. That actor must remain
        # restorable, so stop only a running one.
        with contextlib.suppress(ActorStopped):
            find_gateways(ref.name, spec.birth)
            ref.stop()
