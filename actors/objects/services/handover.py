"""The second half of a move out of a pool, in which the new actor catches up with the member and replaces it.

This code runs in the constructor of the new actor's manager, so no caller can reach that actor before it is up to date.
``member_move.py`` lists the steps. There are no locks.
"""

from __future__ import annotations

import contextlib
import math
import time
from typing import Any, NamedTuple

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
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import (
    DIVERT_SESSION,
    EXPORT_BASE,
    EXPORT_CALLS,
    EXPORT_MEMBER,
    EXPORT_STATE,
    FINISH_MOVE,
    START_MOVE,
)
from rayrdma.steady_clock import monotonic

REQUEST_TIMEOUT_S, ANNOUNCE_TIMEOUT_S = 20.0, 1.0
"""The timeout of a request to the pool or to the new actor, and that of reporting the new location to the pool."""
CATCH_UP_TIMEOUT_S = 20.0
"""How long the new actor tries to catch up before it freezes the member regardless."""
SHORT_ROUND_S = 0.003
"""The member is frozen once repeating its latest calls takes less than this, or no longer gets faster."""
PICKLE_POLL_S = 0.005


class Base(NamedTuple):
    """A copy of a member, its class, and the token of the pool's recording of its later calls."""

    record: MemberRecord
    pooled: PooledClass
    token: bytes


def fetch_base(pool: PoolRef, actor_id: str, used_token: bytes = b"", diverted: list[str] | None = None) -> Base | None:
    """Copy a member while its pool keeps serving. Return None if it is gone, or is frozen and no longer loaded.

    Args:
        used_token: the token of a base that is too old.
        diverted: as for `Recorder.export_base`.
    """
    while found := pool.call(EXPORT_BASE, actor_id, used_token, diverted, timeout=REQUEST_TIMEOUT_S):
        token, (record, pooled), state = found[0], read_export(found[1]), bytearray()
        while exported := pool.call(EXPORT_STATE, actor_id, token, len(state), timeout=REQUEST_TIMEOUT_S):
            part, is_last = exported
            state += part
            if is_last:
                record.state = bytes(state)
                return Base(record, pooled, token)
            if not part:
                time.sleep(PICKLE_POLL_S)
    return None


class PoolHandover:
    """The `Handover` of a member that takes calls in its pool until the last moment.

    Args:
        base: the record from which the new actor starts.
        token: identifies the pool's recording of the calls after ``base``.
        reason: why the member is moved.
    """

    def __init__(self, pool: PoolRef, base: MemberRecord, token: bytes, reason: str) -> None:
        self._pool_ref, self._actor_id, self._class_key = pool.ref, base.origin, base.key
        self._token, self._reason, self._position = token, reason, 0
        self._is_verified = base.verify
        self._different: set[str] = set()  # the methods that have behaved differently in the new actor

    @cached_property
    def _pool(self) -> PoolRef:
        return pool_of(self._pool_ref)

    def _call(self, method: str, *args: Any, timeout: float = REQUEST_TIMEOUT_S) -> Any:
        return self._pool.call(method, self._actor_id, *args, timeout=timeout)

    def catch_up(self, log: LogClient) -> None:
        """Freeze the member, and give the new actor's log its final state. Raise an error if that is impossible."""
        if not (is_repeated := self._approach(log)):
            # The cause may not recur, so copy the member once more while it takes calls.
            is_repeated = self._copy_state(log) or self._approach(log)
        if not (is_repeated or self._is_verified):  # it does recur, so the calls that cause it have to wait
            with contextlib.suppress(NotHere):  # the normal result
                self._call(DIVERT_SESSION)
            self._copy_state(log, sorted(self._different))
            is_repeated = self._approach(log)
        with contextlib.suppress(NotHere):  # the normal result
            self._call(START_MOVE, self._reason)
        # Fetch again after the freeze, because the member has served calls until then (rule N2).
        is_repeated = is_repeated and self._repeat_calls(log, math.inf)
        while not is_repeated:
            is_repeated = self._copy_state(log)

    def _approach(self, log: LogClient) -> bool:
        """Repeat the member's calls until few are left. Return False if that fails."""
        deadline, previous_s = monotonic() + CATCH_UP_TIMEOUT_S, math.inf
        while True:
            began = monotonic()
            is_repeated = self._repeat_calls(log, deadline)
            if not (is_repeated and SHORT_ROUND_S < (took_s := monotonic() - began) < previous_s):
                return is_repeated
            previous_s = took_s

    def _repeat_calls(self, log: LogClient, deadline: float) -> bool:
        """Repeat the member's calls until none is left or the deadline has passed. Return False if that fails."""
        calls = bytearray()
        while exported := self._call(EXPORT_CALLS, self._token, self._position, len(calls)):
            part, is_last, end, remaining = exported
            calls += part
            if not is_last:
                continue
            if (verdict := _submit(log, bytes(calls))) is not True:
                self._different.update(verdict or ())
                break
            self._position, calls = end, bytearray()
            if not remaining or monotonic() > deadline:
                return True
        return False

    def _copy_state(self, log: LogClient, diverted: list[str] | None = None) -> bool:
        """Replace the new actor's state by a newer copy of the member. Return whether that copy is from its freeze."""
        if (base := fetch_base(self._pool, self._actor_id, self._token, diverted)) is not None:
            record, self._token, self._position = base.record, base.token, 0
        elif (export := self._call(EXPORT_MEMBER)) is not None:
            record, self._token = read_export(export)[0], b""
        else:
            raise NotHere
        if record.key != self._class_key:
            raise EnvironmentProblem("its class was upgraded during the move")
        if record.since or record.deferred:
            raise EnvironmentProblem("its pool cannot pickle its state")
        if not _submit(log, ENCODE(CatchUp(record.used, (), record.state, record.mail))):
            raise EnvironmentProblem("its new process cannot load its state")
        return bool(record.leaves)

    def announce(self, name: str, spec: ActorSpec, directory_name: str) -> None:
        """Report the new actor's location to the pool, where the member's callers are waiting for it."""
        self._call(FINISH_MOVE, cloudpickle.dumps(ActorRef(name, spec, directory_name)), timeout=ANNOUNCE_TIMEOUT_S)


def _submit(log: LogClient, catch_up: bytes) -> list[str] | bool | None:
    """Execute a `CATCH_UP` command. Return True, the methods that behave differently, or None if it has failed."""
    verdict: list[str] | bool | None = result(log.command(CATCH_UP, catch_up, REQUEST_TIMEOUT_S))
    return verdict
