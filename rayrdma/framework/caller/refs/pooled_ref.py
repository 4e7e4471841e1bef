"""References to a pool and to the pooled actors (*members*) in it.

All members of a pool share the pool's gateways and sessions. A call selects its member by the suffix ``@actor_id`` on
the method name. A member may leave its pool to become a stand-alone actor; `PooledRef.follow` finds it then.

Everything runs on the calling thread.
"""

from __future__ import annotations

import contextlib
import math
import pickle
import time
from typing import Any

import cloudpickle
import msgspec
from ray.exceptions import GetTimeoutError

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.gateway_selector import GatewaySelector
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.pools.pool_machine import FIND_MEMBER, LIST_MEMBERS, LOCATE_MEMBER, STOP_MEMBER, MemberFacts
from rayrdma.framework.core.serde.calls import pack, raised_in
from rayrdma.framework.core.state_machine.context import forbid_call_in_method
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.persistence.pool_replay import is_stored
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.lost_names import forget_name
from rayrdma.framework.spec.status import Status
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.process_state import per_process_cache
from rayrdma.system.ray_support.head import head
from rayrdma.system.steady_clock import monotonic

POOLED_ACTOR_ID_DIGITS = 16
"""The number of hexadecimal digits in the id of an actor that was created in a pool."""
FIRST_MOVE_POLL_S, MOVE_POLL_INTERVAL_S = 0.002, 0.02
"""The bounds of the growing interval between requests for the new location of a member that is being moved."""

_decode_facts = msgspec.msgpack.Decoder(MemberFacts).decode
_decode_member_list = msgspec.msgpack.Decoder(list[MemberFacts]).decode


class MoveFailed(EnvironmentProblem):
    """A pooled actor has to leave its pool, but creating its stand-alone processes has failed so far."""


class PoolRef:
    """This process's reference to a pool. It sends the pool's own commands.

    Attributes:
        packed: the pickled reference to the pool, from which any process can build a `PoolRef`.
        ref: the reference to the pool as a replicated actor in its own right.
    """

    def __init__(self, packed: bytes) -> None:
        self.packed = packed
        self.ref: ActorRef = pickle.loads(packed)

    def call(self, method: str, *args: Any, timeout: float | None = None) -> Any:
        """Execute one of the pool's own commands or reads, such as `FIND_MEMBER`, and return its result."""
        forbid_call_in_method()
        is_read = self.ref.spec.skips_log(method)
        return result(self.ref.callers.call(method, pack(args), is_read, timeout))

    def find(self, name: str, short_name: str = "", *, timeout: float) -> tuple[PooledRef | None, bool]:
        """Return the member with this name, or None, and whether an actor of this name has left the pool instead.

        Args:
            name: the actor's full name.
            short_name: the name without its namespace, which matches a member that is visible from every namespace.
        """
        found = self.call(FIND_MEMBER, name, short_name, timeout=timeout)
        return (None, found) if isinstance(found, bool) else (self.member(found), False)

    def member(self, facts: bytes) -> PooledRef:
        """Return a reference to the member that these encoded `MemberFacts` describe."""
        return PooledRef(_decode_facts(facts), self.packed)

    def members(self, limit: int, timeout: float | None = None) -> list[PooledRef]:
        """Return references to at most ``limit`` of the pool's members."""
        listed = _decode_member_list(self.call(LIST_MEMBERS, limit, timeout=timeout))
        return [PooledRef(facts, self.packed) for facts in listed]


_pool_of = per_process_cache(256)(PoolRef)


def pool_of(ref: ActorRef) -> PoolRef:
    """Return this process's cached `PoolRef` for a replicated actor that is a pool."""
    return _pool_of(cloudpickle.dumps(ref))


class PooledRef(ActorRef):
    """A reference to a pooled actor. Like every `ActorRef`, it can be pickled and sent to any process."""

    def __init__(self, facts: MemberFacts, pool: bytes) -> None:
        self.name = facts.name
        self.facts = facts
        self._pool = pool
        self.method_suffix = f"@{facts.origin}"

    def __reduce__(self) -> Any:
        return PooledRef, (self.facts, self._pool)

    @cached_property
    def pool(self) -> PoolRef:
        """The pool that contains the actor, or contained it before the actor moved out."""
        return _pool_of(self._pool)

    @property
    def log(self) -> ActorRef:
        return self.pool.ref

    @cached_property
    def spec(self) -> ActorSpec:  # type: ignore[override]
        """The actor's spec, derived from its pool's spec."""
        return self.log.spec.for_pooled_actor(self.facts)

    @cached_property
    def callers(self) -> SessionPool:
        """The pool's sessions."""
        return self.log.callers

    @property
    def gateways(self) -> GatewaySelector:
        """The selector for the pool's gateways."""
        return self.log.gateways

    def follow(self, timeout: float | None = None) -> ActorRef:
        """Return ``self`` if the actor is still in its pool. Otherwise wait for its move and return the new reference.

        Raises:
            ActorStopped: the actor was stopped, or its ttl has expired.
            MoveFailed: the actor has to leave its pool, but the move has failed so far.
            GetTimeoutError: the actor is still being moved after ``timeout`` seconds.
        """
        deadline = (began := monotonic()) + (math.inf if timeout is None else timeout)
        while "_moved" not in vars(self):
            location: bool | str | bytes = ""
            # NotHere means that the leader has moved or expired the actor instead of executing this request. Retry.
            with contextlib.suppress(NotHere):
                location = self.pool.call(LOCATE_MEMBER, self.facts.origin, timeout=timeout)
            if location is True:
                return self
            if location is False:
                ttl_hint = f", or has had no call for its ttl of {self.facts.ttl:g} s" if self.facts.ttl else ""
                raise ActorStopped(f"{self.name!r} was stopped{ttl_hint}")
            if isinstance(location, bytes):
                self._moved: ActorRef = pickle.loads(location)
            elif location:
                raise MoveFailed(f"{self.name!r} cannot accept calls: {location}")
            elif monotonic() > deadline:
                raise GetTimeoutError(f"{self.name!r} is still moving out of its pool, so the call was not executed")
            else:
                time.sleep(min(FIRST_MOVE_POLL_S + (monotonic() - began) / 8, MOVE_POLL_INTERVAL_S))
        return self._moved

    def transaction_obstacle(self, first: ActorRef) -> str:
        if self.spec.birth == first.spec.birth:
            return ""
        fix = "Create both with the same pool= and storage path (unnamed actors have none)"
        return f"{first.name!r} is in another pool. {fix}"

    def is_moving_to_storage(self) -> bool:
        return self.spec.storage is not None and is_stored(self.spec.storage.place)

    def status(self) -> Status:
        """Return the actor's status, which includes its pool's health. Follow the actor if it has left the pool."""
        while not (members := super().status().members()):
            if (current := self.follow()) is not self:
                return current.status()
        return members[0]

    def stop(self, keeps_storage: bool = False, is_graceful: bool = False) -> None:
        """Stop the actor permanently, for all of its callers, whether it is in its pool or has moved out."""
        assert not keeps_storage
        is_recorded = self.spec.storage is None and self.spec.namespace is not None
        if is_recorded and forks.has_ray() and head().is_reachable():  # the stop itself needs neither
            forget_name(self.name, self.facts.origin)
        with contextlib.suppress(ActorStopped):
            try:
                self.pool.call(STOP_MEMBER, self.facts.origin, is_graceful)
            except NotHere:
                try:
                    self.follow().stop(is_graceful=is_graceful)
                except ActorStopped:
                    return
                except EnvironmentProblem:  # the move has failed, so the actor is still in the pool
                    self.pool.call(STOP_MEMBER, self.facts.origin, is_graceful)


def require_here(response: bytes) -> bytes:
    """Return an encoded response without decoding it, or raise NotHere if the response is that exception."""
    if raised_in(response, NotHere):
        raise NotHere
    return response
