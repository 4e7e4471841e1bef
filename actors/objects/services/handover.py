"""The second half of a move out of a pool, in which the new actor catches up with the member and replaces it.

This code runs in the constructor of the new actor's manager, so no caller can reach that actor before it is up to date.
``member_move.py`` lists the steps. There are no locks.
"""

from __future__ import annotations

import contextlib
import math
import time
from typing import Any

import cloudpickle

from rayrdma.actors.objects.client.blocking import LogClient, result
from rayrdma.actors.objects.persistence.pool_replay import read_export
from rayrdma.actors.objects.refs.actor_ref import ActorRef
from rayrdma.actors.objects.refs.pooled_ref import PoolRef, pool_of
from rayrdma.actors.objects.spec.actor_spec import ActorSpec
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import CATCH_UP
from rayrdma.replication.executor.catch_up import CatchUp
from rayrdma.replication.pools.member_record import MemberRecord
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import EXPORT_CALLS, EXPORT_DIGEST, EXPORT_MEMBER, FINISH_MOVE, START_MOVE

REQUEST_TIMEOUT_S, ANNOUNCE_TIMEOUT_S = 20.0, 1.0
"""The timeout of a request to the pool or to the new actor, and that of reporting the new location to the pool."""
CATCH_UP_TIMEOUT_S = 20.0
"""How long the new actor tries to catch up before it freezes the member regardless."""
SHORT_ROUND_S = 0.003
"""The member is frozen once repeating its latest calls takes less than this, or no longer gets faster."""


class PoolHandover:
    """The `Handover` of a member that takes calls in its pool until the last moment.

    Args:
        base: the record from which the new actor starts.
        token: identifies the pool's recording of the calls after ``base``.
        reason: why the member is moved.
    """

    def __init__(self, pool: PoolRef, base: MemberRecord, token: str, reason: str) -> None:
        self._pool_ref, self._actor_id, self._class_key = pool.ref, base.origin, base.key
        self._token, self._reason, self._position, self._has_same_results = token, reason, 0, True

    @cached_property
    def _pool(self) -> PoolRef:
        return pool_of(self._pool_ref)

    def _call(self, method: str, *args: Any, timeout: float = REQUEST_TIMEOUT_S) -> Any:
        return self._pool.call(method, self._actor_id, *args, timeout=timeout)

    def catch_up(self, log: LogClient) -> None:
        """Freeze the member, and give the new actor's log its final state. Raise an error if that is impossible."""
        deadline, previous_s = time.monotonic() + CATCH_UP_TIMEOUT_S, math.inf
        while True:
            began = time.monotonic()
            is_repeated = self._repeat_calls(log, deadline)
            if not (is_repeated and SHORT_ROUND_S < (took_s := time.monotonic() - began) < previous_s):
                break
            previous_s = took_s
        if not is_repeated:
            self._export(with_state=False)  # if another attempt is needed, the member should keep taking calls
        with contextlib.suppress(NotHere):  # the normal result
            self._call(START_MOVE, self._reason)
        # Fetch again after the freeze, because the member has served calls until then (rule N2).
        is_repeated = is_repeated and self._repeat_calls(log, math.inf)
        if not (is_repeated and (self._has_same_results or self._has_same_digest(log))):
            record = self._export(with_state=True)
            if not _submit(log, ENCODE(CatchUp(record.used, (), record.state, record.mail))):
                raise EnvironmentProblem("its new process cannot load its state")

    def _repeat_calls(self, log: LogClient, deadline: float) -> bool:
        """Repeat the member's calls until none is left or the deadline has passed. Return False if that fails."""
        while exported := self._call(EXPORT_CALLS, self._token, self._position):
            calls, self._position, remaining, has_all_results = exported
            if (is_equal := _submit(log, calls)) is None:
                break
            self._has_same_results &= is_equal and has_all_results
            if not remaining or time.monotonic() > deadline:
                return True
        return False

    def _has_same_digest(self, log: LogClient) -> bool:
        digest = self._call(EXPORT_DIGEST)
        return bool(digest and _submit(log, ENCODE(CatchUp(0, digest=digest))))

    def _export(self, with_state: bool) -> MemberRecord:
        if (export := self._call(EXPORT_MEMBER, with_state)) is None:
            raise NotHere
        record, _ = read_export(export)
        if record.key != self._class_key:
            raise EnvironmentProblem("its class was upgraded during the move")
        if record.since or record.deferred:
            raise EnvironmentProblem("its pool cannot pickle its state")
        return record

    def announce(self, name: str, spec: ActorSpec, directory_name: str) -> None:
        """Report the new actor's location to the pool, where the member's callers are waiting for it."""
        self._call(FINISH_MOVE, cloudpickle.dumps(ActorRef(name, spec, directory_name)), timeout=ANNOUNCE_TIMEOUT_S)


def _submit(log: LogClient, catch_up: bytes) -> bool | None:
    """Execute a `CATCH_UP` command. Return whether the new actor has matched the member, or None if it has failed."""
    is_equal: bool | None = result(log.command(CATCH_UP, catch_up, REQUEST_TIMEOUT_S))
    return is_equal
