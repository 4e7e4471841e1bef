"""What a process knows of a pool, and of an object in it. All members of a pool are called by the same sessions."""

from __future__ import annotations

import contextlib
import math
import pickle
import time
from functools import lru_cache
from typing import Any

import cloudpickle
import msgspec
import ray
from ray.exceptions import ActorDiedError, GetTimeoutError

from rayrdma.actors.objects.client.blocking import result
from rayrdma.actors.objects.client.session_pool import Callers
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.objects.refs.gateway_selector import Gateways
from rayrdma.actors.objects.refs.ray_calls import RemoteCalls, answer_of, references
from rayrdma.actors.objects.replica.status import Status
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.actors.ray_support.head import get
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import FIND, STOP, WHERE, MemberFacts
from rayrdma.replication.serde.calls import pack, raised_in
from rayrdma.replication.state_machine.context import expect_outside

ORIGIN = 16
"""Hexadecimal digits of the origin of an object that is made in a pool."""
TICK = 0.05
"""Seconds between two questions whether a member that is being moved has arrived."""
FRESH = 1.0
"""Seconds between two checks of the session that handles share, and for which they rely on where a member is."""

_read_facts = msgspec.msgpack.Decoder(MemberFacts).decode


class MoveFailed(EnvironmentProblem):
    """A member has to leave its pool, but has no processes of its own yet."""


class PoolInfo:
    """A pool, as this process calls it.

    Attributes:
        packed: what `pool_of` takes in any process.
        info: of the pool as an object.
    """

    def __init__(self, packed: bytes) -> None:
        self.packed = packed
        self.info: ObjectInfo = pickle.loads(packed)
        self._own = RemoteCalls(self.info)  # for the pool's own commands, which are not forwarded
        self._shared: RemoteCalls | None = None
        self._since = -math.inf

    def ask(self, method: str, *args: Any, timeout: float | None = None) -> Any:
        """What one of the pool's own commands or reads returns."""
        expect_outside()
        if (callers := self.info.callers) is None:
            return answer_of(self._own.call(method, args, {}), timeout)
        return result(callers.call(method, pack(args), self.info.spec.skips_log(method), timeout))

    def find(self, name: str, short: str = "", *, timeout: float) -> MemberInfo | bool:
        """The member of a name, or else whether one of that name was moved: see `Pool`."""
        found = self.ask(FIND, name, short, timeout=timeout)
        return found if isinstance(found, bool) else self.member(found)

    def member(self, facts: bytes) -> MemberInfo:
        """The member of which the pool has told these `MemberFacts`."""
        return MemberInfo(_read_facts(facts), self.packed)

    def remote_calls(self) -> RemoteCalls:
        """Those that a handle shares with others, for the log keeps only so many sessions."""
        shared = self._shared
        if shared is not None and time.monotonic() > self._since + FRESH:
            self._since = time.monotonic()
            # Without a direct connection, the calls of a moved member are forwarded in a session that nothing renews.
            if shared.has_slow_call or self.info.callers is None:
                shared = None
        if shared is None:
            shared = self._shared = RemoteCalls(self.info)
            self._since = time.monotonic()
        return shared

    def retire(self, calls: RemoteCalls) -> None:
        """Have no more handles share these: they may have to wait for an argument."""
        if calls is self._shared:
            self._shared = None


_pool_of = lru_cache(maxsize=256)(PoolInfo)


def pool_of(info: ObjectInfo) -> PoolInfo:
    """The pool that this object is."""
    return _pool_of(cloudpickle.dumps(info))


class MemberInfo(ObjectInfo):
    """An object in a pool. It can be sent to any process, as any `ObjectInfo`."""

    def __init__(self, facts: MemberFacts, pool: bytes) -> None:
        self.name, self.facts, self._pool = facts.name, facts, pool
        self.address = f"@{facts.origin}"

    def __reduce__(self) -> Any:
        return MemberInfo, (self.facts, self._pool)

    @cached_property
    def pool(self) -> PoolInfo:
        """The pool that it is in, or was."""
        return _pool_of(self._pool)

    @cached_property
    def spec(self) -> ObjectSpec:
        """What it is made of."""
        return self.pool.info.spec.of_member(self.facts)

    @cached_property
    def callers(self) -> Callers | None:
        """Those of its pool."""
        return self.pool.info.callers

    @property
    def gateways(self) -> Gateways:
        """Those of its pool."""
        return self.pool.info.gateways

    def addressed(self, call: WaitCall) -> WaitCall:
        return msgspec.structs.replace(call, method=call.method + self.address)

    def follow(self, timeout: float | None = None) -> ObjectInfo:
        """Where the object takes calls now: here, or in processes of its own, as soon as it has them.

        Raises:
            ObjectStopped: nowhere.
            MoveFailed: it could not be moved.
            GetTimeoutError: it is still being moved after so many seconds.
        """
        until = time.monotonic() + (math.inf if timeout is None else timeout)
        while "_moved" not in vars(self):
            where: bool | str | bytes = ""
            with contextlib.suppress(NotHere):  # the leader has moved or ended it in place of this question
                where = self.pool.ask(WHERE, self.facts.origin, timeout=timeout)
            if where is True:
                return self
            if where is False:
                ended = f", or has had no call for its ttl of {self.facts.ttl:g} s" if self.facts.ttl else ""
                raise ObjectStopped(f"{self.name!r} was stopped{ended}")
            if isinstance(where, bytes):
                self._moved: ObjectInfo = pickle.loads(where)
            elif where:
                raise MoveFailed(f"{self.name!r} takes no calls: {where}")
            elif time.monotonic() > until:
                raise GetTimeoutError(f"{self.name!r} is being moved to processes of its own, and was not called")
            else:
                time.sleep(TICK)
        return self._moved

    def status(self) -> Status:
        """How it is, and its pool."""
        while True:
            try:
                pool: Status = get(self.gateways.present().status.remote(self.facts.origin))
            except ActorDiedError:
                raise ObjectStopped from None
            if members := pool.members():
                return members[0]
            if (home := self.follow()) is not self:
                return home.status()

    def stop(self) -> None:
        """End it, for everybody."""
        with contextlib.suppress(ObjectStopped):
            try:
                self.pool.ask(STOP, self.facts.origin)
            except NotHere:
                try:
                    self.follow().stop()
                except ObjectStopped:
                    return
                except EnvironmentProblem:  # it could not be moved, so it is still there
                    self.pool.ask(STOP, self.facts.origin)


class MemberCalls:
    """The calls of one handle of a member that go through Ray. Those of all members of a pool share a few sessions."""

    def __init__(self, info: MemberInfo) -> None:
        self._info = info
        self.forked()
        forks.tell(self)

    def forked(self) -> None:
        """Nothing is under way."""
        self._last: tuple[RemoteCalls, ray.ObjectRef] | None = None
        self._looked = -math.inf

    def call(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> ray.ObjectRef:
        """Call a method, after those that are under way."""
        pool, last = self._info.pool, self._last
        resolves = references(args, kwargs)
        if last is not None and self.any_under_way:
            calls = last[0]
        else:
            calls = RemoteCalls(pool.info) if resolves else pool.remote_calls()
        if resolves:
            pool.retire(calls)
        answer = calls.call(method + self._info.address, args, kwargs)
        self._last = calls, answer
        return answer

    @property
    def any_under_way(self) -> bool:
        """Whether a call has not been answered yet."""
        if (last := self._last) is None:
            return False
        if last[0].is_answered(last[1]) and self._last is last:
            self._last = None
        return self._last is not None

    def settle(self) -> None:
        """Wait until no call is under way."""
        if self.any_under_way and (last := self._last) is not None:
            ray.wait([last[1]])

    def has_moved(self) -> bool:
        """Whether nothing is under way and the member has other processes by now. That is looked at once a second."""
        if time.monotonic() < self._looked + FRESH or self._info.callers is None or self.any_under_way:
            return False
        self._looked = time.monotonic()
        with contextlib.suppress(GetTimeoutError, EnvironmentProblem):  # the call will say what is wrong
            return self._info.pool.find(self._info.name, timeout=TICK) is True
        return False


def require_here(answer: bytes) -> bytes:
    """Return a response without loading it, or raise NotHere if that is what it says."""
    if raised_in(answer, NotHere):
        raise NotHere
    return answer


def remote_calls_of(info: ObjectInfo) -> RemoteCalls | MemberCalls:
    """The calls through Ray of one more handle."""
    return MemberCalls(info) if isinstance(info, MemberInfo) else RemoteCalls(info)
