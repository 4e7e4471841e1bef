"""Handles of replicated actors, and their methods. A handle follows its actor through moves and restores."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import inspect
import math
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import lru_cache, partial
from typing import Any, TypeVar
from weakref import WeakValueDictionary

import ray
from ray.exceptions import GetTimeoutError, RayError, RayTaskError

from rayrdma.actors.objects.api.joined import Joined
from rayrdma.actors.objects.api.subscriptions import read_now, watch
from rayrdma.actors.objects.api.upgrade import expect_upgrade, renew
from rayrdma.actors.objects.client.abandoned_calls import ray_calls
from rayrdma.actors.objects.client.blocking import packed, result
from rayrdma.actors.objects.code.bundle import read_code, upgraded_code
from rayrdma.actors.objects.common.threads import in_new_thread
from rayrdma.actors.objects.directory.create import leave_pool
from rayrdma.actors.objects.directory.recovery import (
    ELSEWHERE,
    GONE,
    RECOVERABLE,
    can_restore,
    probe,
    relocate,
    unknown,
)
from rayrdma.actors.objects.hosting.gateway import gateways_of
from rayrdma.actors.objects.node.log_directory import ObjectStopped
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.objects.refs.pooled_ref import MemberCalls, MemberInfo, MoveFailed, pool_of, remote_calls_of
from rayrdma.actors.objects.refs.ray_calls import RemoteCalls, answer_of, references
from rayrdma.actors.objects.replica.runner import LocalReplica
from rayrdma.actors.objects.replica.status import Status
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.pools.dry_run import POOL_LACKS
from rayrdma.replication.pools.member_record import PooledClass
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import LIST, MOST, read_list
from rayrdma.replication.serde.calls import LACKING, pack, unpack
from rayrdma.replication.state_machine.actor_machine import (
    CLASS_VERSION,
    READS,
    UPGRADE,
    call_inside,
    expect_no_step,
    expect_outside,
    is_command,
    is_inside,
)
from rayrdma.storage.journal import Moved

T = TypeVar("T")
LOOKED = 2.0
"""Seconds that an object has to say which methods it has by now."""
PAUSE = 2.0
"""Seconds without a call after which a handle probes its stored actor before it sends a command."""


class LoopOrder:
    """Keeps the order of a handle's calls from event loops while they wait for a probe or a recovery.

    Attributes:
        probing: how many calls wait for a probe. Later calls queue behind them.
    """

    def __init__(self) -> None:
        self.probing = 0
        self._locks: WeakValueDictionary[asyncio.AbstractEventLoop, asyncio.Lock] = WeakValueDictionary()

    def lock(self) -> asyncio.Lock:
        """Return the lock of the running loop."""
        return self._locks.setdefault(asyncio.get_running_loop(), asyncio.Lock())


class Handle:
    """A replicated actor. It can be sent to any process, and then calls for itself."""

    _called = -math.inf  # when it last probed its stored actor, or sent it a command

    def __init__(self, info: ObjectInfo) -> None:
        self._info = info
        if "upgrade" in info.spec.reads:  # the object's own; Handle.upgrade(handle, kind) is the other one
            vars(self)["upgrade"] = Method(self, "upgrade")

    def __getattr__(self, method: str) -> Method:
        if method not in self._info.spec.reads and not method.startswith("_"):
            if is_inside():  # it may have been upgraded since, and nobody can ask it from here
                return Method(self, method)
            self._look_at_version()
        self._info.spec.only_reads(method)  # which says what methods there are
        found = vars(self)[method] = Method(self, method)  # the next time it is found at once
        return found

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *self._info.spec.reads})

    def __setattr__(self, name: str, value: Any) -> None:
        if not name.startswith("_"):
            raise AttributeError(f"{name} can not be set through a handle, only by a method of the object")
        super().__setattr__(name, value)

    def _look_at_version(self) -> bytes:
        """Learn of the methods that the object has since it was upgraded, if it answers."""
        with contextlib.suppress(EnvironmentProblem, GetTimeoutError, RayError):
            version: bytes = self._call_directly(CLASS_VERSION, (), {}, LOOKED, False)
            self._info.spec = self._info.spec.upgraded(version)
            return version
        return b""

    def __reduce__(self) -> Any:
        return Handle, (self._info,)

    def __repr__(self) -> str:
        return f"<replicated {self._info.spec.kind} {self._info.name!r}>"

    @cached_property
    def _remote_calls(self) -> RemoteCalls | MemberCalls:
        return remote_calls_of(self._info)

    @cached_property
    def _order(self) -> LoopOrder:
        return LoopOrder()

    def _call_directly(
        self,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: float | None,
        stale: bool,
        repeatable: bool = False,
    ) -> Any:
        """Call a method, wherever the actor is. This is `_anywhere` with the first attempt inlined, for speed."""
        info = self._info
        if is_inside():
            return unpack(call_inside(info.name, info.address[1:], method, pack(args, kwargs)))
        if info.spec.storage is not None and not (repeatable or info.spec.only_reads(method)):
            self._probe_after_pause(timeout)
            info = self._info
        try:
            return self._call_here(method, args, kwargs, timeout, stale)
        except RECOVERABLE as error:
            repeatable = repeatable or info.spec.only_reads(method)
            home = self._recover(info, error, repeatable, timeout)

        def call(at: Handle) -> Any:
            return at._call_here(method, args, kwargs, timeout, stale, isinstance(at._info, MemberInfo))

        return home._anywhere(call, repeatable, timeout)

    def _anywhere(self, call: Callable[[Handle], T], repeatable: bool = False, timeout: float | None = None) -> T:
        """Apply a function to the handle by which the actor takes calls now, following moves and restores.

        Args:
            repeatable: whether the function may run again if the actor was lost meanwhile. Otherwise the actor is
                restored, and this raises ObjectStopped because the outcome is unknown.
            timeout: for each step of the recovery that waits for the actor.
        """
        home = self
        if ray_calls.pending and not repeatable:
            ray_calls.wait(self._info.spec.origin, timeout)
        while True:
            if not repeatable:
                home._probe_after_pause(timeout)
            info = home._info
            try:
                return call(home)
            except RECOVERABLE as error:
                home = home._recover(info, error, repeatable, timeout)

    async def _anywhere_in_loop(
        self, call: Callable[[Handle, bool], Awaitable[T]], repeatable: bool = False, again: bool = False
    ) -> T:
        """`_anywhere` for an event loop. Calls keep their order through a recovery.

        Args:
            call: is also told whether the pool has not answered it before, though the object is there.
        """
        if self._info.spec.storage is not None:
            await self._probe_in_loop(repeatable)
        info = self._info
        info.awaited += 1
        try:
            return await call(self, again)
        except RECOVERABLE as error:
            if isinstance(error, LACKING) and not hasattr(error, POOL_LACKS):  # the method raised it
                raise
            async with self._order.lock():
                home = await in_new_thread(self._recover, info, error, repeatable)
        finally:
            info.awaited -= 1
        if home is not self and not (info.awaited or self._remote_calls.any_under_way):
            self._go_to(home._info)
        return await home._anywhere_in_loop(call, repeatable, isinstance(home._info, MemberInfo))

    def _recover(self, info: ObjectInfo, error: Exception, repeatable: bool, timeout: float | None = None) -> Handle:
        """Return the handle with which to repeat a call by ``info`` that has raised one of `RECOVERABLE`."""
        home = self
        if self._info is info:
            found = relocate(info, error, timeout)
            if found is not info and isinstance(error, ELSEWHERE) and self._is_busy():
                home = Handle(found)  # this handle stays behind, or its next calls would overtake those in flight
                home._order = self._order
                home = vars(self).setdefault("_moved", home)
            elif self._info is info:
                self._go_to(found)
        elif not isinstance(error, (NotHere, *GONE)) and not vars(error).pop(POOL_LACKS, False):
            raise error  # the method raised it, while another thread recovered
        if isinstance(error, GONE) and not repeatable:
            raise unknown(info.name) from None
        return home

    def _is_busy(self) -> bool:
        return bool(self._info.awaited) or self._remote_calls.any_under_way

    def _go_to(self, info: ObjectInfo) -> None:
        if info is not self._info:
            self._remote_calls, self._info = remote_calls_of(info), info
            self._called = -math.inf  # a pool may name a home that is lost by now

    def _probe_after_pause(self, timeout: float | None = None) -> None:
        """Restore the actor if it was lost while this handle was idle.

        A read finds that out. If a command failed instead, we could not know whether it had been applied.
        """
        if self._info.spec.storage is None:
            return
        if time.monotonic() > self._called + PAUSE and not self._remote_calls.any_under_way:
            self._anywhere(lambda home: probe(home._info, timeout), True, timeout)
        self._called = time.monotonic()

    async def _probe_in_loop(self, repeatable: bool) -> None:
        """`_probe_after_pause` for an event loop. Later calls wait for the probe, so that they keep their order."""
        order = self._order
        if not order.probing:
            if repeatable:
                return
            if time.monotonic() <= self._called + PAUSE:
                self._called = time.monotonic()
                return
        order.probing += 1
        try:
            async with order.lock():
                while not repeatable and time.monotonic() > self._called + PAUSE:
                    with contextlib.suppress(GetTimeoutError):  # short attempts, because the exit waits for them
                        await in_new_thread(self._probe_after_pause, LOOKED)
                        break
        finally:
            order.probing -= 1

    def _locate(self, timeout: float | None = None) -> Handle:
        """Return the handle by which the actor takes calls now, even if this one has not noticed a move or a loss."""

        def check(home: Handle) -> Handle:
            if not isinstance(info := home._info, MemberInfo):
                info.expect_alive()
            elif info.follow(timeout) is not info:
                raise NotHere
            return home

        return self._anywhere(check, True, timeout)

    def _call_here(
        self,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: float | None,
        stale: bool,
        logged: bool = False,
    ) -> Any:
        """Call a method without Ray, unless only Ray reaches the object, or has to resolve an argument.

        What is under way through Ray comes first, as this call comes after it.

        Args:
            logged: whether even a read is made by a command, so that the leader of a pool rehearses it.
        """
        info = self._info
        callers, spec = info.callers, info.spec
        if ray_calls.pending and not stale:
            timeout = ray_calls.wait(spec.origin, timeout, self)
        if callers is None or references(args, kwargs) or self._remote_calls.any_under_way:
            if callers is not None:
                timeout = callers.settle(timeout)
            call = self._remote_calls.call(method, args, kwargs)
            try:
                return answer_of(call, timeout)
            except BaseException:
                self._abandon(method, call)
                raise
        reads = (stale or spec.skips_log(method)) and not logged
        return result(callers.call(method + info.address, spec.pack(args, kwargs), reads, timeout, stale))

    def _abandon(self, method: str, call: ray.ObjectRef) -> None:
        """Keep this thread's later calls, by any handle, behind a call through Ray that may still be in flight."""
        if not self._info.spec.only_reads(method) and self._remote_calls.any_under_way:
            ray_calls.add(self._info.spec.origin, call, self)

    def _call_remotely(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> ray.ObjectRef:
        expect_outside()
        if ray_calls.pending:
            ray_calls.wait(self._info.spec.origin, sender=self)

        def submit(home: Handle) -> ray.ObjectRef:
            if isinstance(calls := home._remote_calls, MemberCalls) and calls.has_moved():
                home._recover(home._info, NotHere(), repeatable=True)  # if the handle stays, the pool forwards the call
            if can_restore(home._info):
                home._probe_after_pause()
                home._info.gateways.expect()
            return home._remote_calls.call(method, args, kwargs)

        return self._anywhere(submit, repeatable=True)  # if it raises, nothing was sent

    def _settle(self) -> None:
        """Wait for the calls of a member that are under way through Ray."""
        if ray_calls.pending:
            ray_calls.wait(self._info.spec.origin)
        if isinstance(calls := self._remote_calls, MemberCalls):
            calls.settle()

    async def _call_in_loop(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], stale: bool) -> Any:
        async def call(home: Handle, logged: bool) -> Any:
            info = home._info
            if ray_calls.pending and not stale:
                await ray_calls.wait_in_loop(info.spec.origin, home)
            if info.callers is None or references(args, kwargs) or home._remote_calls.any_under_way:
                submitted = home._remote_calls.call(method, args, kwargs)
                try:
                    return await submitted
                except RayTaskError as error:
                    raise error.cause from error
                except BaseException:
                    home._abandon(method, submitted)
                    raise
            reads = (stale or info.spec.skips_log(method)) and not logged
            caller = info.callers.in_loop()
            answer = caller.call(method + info.address, info.spec.pack(args, kwargs), reads, stale)
            try:
                await answer
            except asyncio.CancelledError:
                caller.abandon(answer)
                raise
            return result(answer.result())

        return await self._anywhere_in_loop(call, self._info.spec.only_reads(method))

    def join(self, leads: bool = False) -> Joined:
        """Hold a replica in this process, too: then reads take microseconds, and so do all calls where it leads.

        An object that shares a pool gets processes of its own first. If a stored actor is lost, the next call restores
        it and joins it again.

        Args:
            leads: whether this process is to lead. Everybody waits when it is busy, so it had better not be.
        Raises:
            OtherCode: this process has another version of the class.
            EnvironmentProblem: the object is on another machine, or 16 processes hold it already.
        """

        def join(home: Handle) -> Joined:
            if isinstance(home._info, MemberInfo):
                home._settle()
                home._go_to(leave_pool(home._info, "a process has joined it"))
            version = home._look_at_version()  # which may restore the actor
            spec, folder = home._info.spec_to_begin().upgraded(version), home._info.folder()
            replica = LocalReplica(folder, spec, partial(folder.claim_id, leads))
            rejoin = None if spec.storage is None else partial(Handle.join, home, leads)
            return Joined(home._info.name, folder, spec, replica, rejoin)

        return self._anywhere(join, repeatable=True)

    def upgrade(self, kind: Any = None, timeout: float = 60.0) -> None:
        """Have the object run this version of its class from now on, at all replicas, with the state that it has.

        The state is made anew as pickle does it: by ``__setstate__`` if there is one, else the attributes stay. Or the
        class method ``migrate`` gets the old attributes, and returns the object. If anything raises an exception, so
        does this, and nothing has changed.

        A pool upgrades each of its objects that has a class of this name, one after the other.

        Without a class its processes begin anew, one after the other, with the version of rayrdma that this one has.

        Args:
            timeout: the most seconds that this may take. It is tried on a copy of the state before, on each machine.
        Raises:
            EnvironmentProblem: a machine can not run it, or not in that time.
            UsageError: a waiting message, timer or callback does not fit the new version, or the nodes convert the
                state differently.
        """
        if (home := self._locate()) is not self:
            Handle.upgrade(home, kind, timeout)
            self._look_at_version()
            return None
        if isinstance(info := self._info, MemberInfo) and kind is None:
            return renew(gateways_of(info.pool.info.name), timeout)
        if not isinstance(info, MemberInfo):
            info.expect()
        if kind is None:
            return renew(gateways_of(info.name), timeout)
        kind = kind if isinstance(kind, type) else getattr(kind, "_kind", kind)
        if not isinstance(kind, type):
            raise UsageError(f"upgrade takes the new version of the class, not {kind!r}")
        if not (methods := methods_of(kind)):
            raise UsageError(f"{kind.__name__} has no public method, so nobody could call {self._info.name!r} any more")
        if info.spec.is_pool:
            return _upgrade_members(info, kind, timeout)
        present = self._look_at_version()
        before = read_code(present) if present else self._info.gateways.spec.code
        code = upgraded_code(kind, methods, before)
        if code is not None and isinstance(info, MemberInfo):  # whose leader tries it on a twin
            try:
                self._call_here(UPGRADE, (ENCODE(PooledClass(ENCODE(code), code.version, methods)),), {}, None, False)
            except RECOVERABLE as error:  # repeating is safe, because the versions are compared first
                return Handle.upgrade(self._recover(info, error, repeatable=True), kind, timeout)
        elif code is not None:
            version, gateways = ENCODE(code), gateways_of(info.name)
            state = next(filter(None, (ray.get(gateway.snapshot.remote()) for gateway in gateways.values())))
            expect_upgrade(gateways, state, version, timeout)
            self._call_directly(UPGRADE, (version,), {}, None, False)
        self._look_at_version()

    def status(self) -> Status:
        """How it is: who leads, how far each replica is, and with which machine it is lost."""
        status = self._anywhere(lambda home: home._info.status(), repeatable=True)
        return status.with_local_failures(self._info.spec.origin)

    def stop(self) -> None:
        """End it, with its state. Calls through any handle fail from now on."""
        expect_no_step("stop an object")
        home = self
        if can_restore(self._info):  # only its processes delete what is stored
            # It was stopped before, belongs to another cluster, or can be stopped where it is.
            with contextlib.suppress(*GONE, Moved, MoveFailed, GetTimeoutError):
                home = self._locate(LOOKED)
        home._info.stop()


class Method:
    """A method of a replicated actor, as ``inventory.add``. Called, it returns what the method returns."""

    def __init__(self, handle: Handle, name: str) -> None:
        self._handle, self._name = handle, name
        self._timeout: float | None = None
        self._stale = False

    def __repr__(self) -> str:
        return f"<method {self._name} of {self._handle!r}>"

    def options(self, *, timeout: float | None = None, stale: bool = False) -> Method:
        """The same method, called in another way: ``inventory.count.options(stale=True)("apple")``.

        Args:
            timeout: seconds after which a call raises GetTimeoutError, or `call_async` TimeoutError. It may be carried
                out all the same, but not after the next call of this thread or task to the same actor. After `remote`,
                `ray.get` has a timeout of its own.
            stale: let the nearest replica answer by what it has heard of so far, which is milliseconds old, or older if
                the others are lost.
        Raises:
            UsageError: a method that changes the object has no stale answer.
        """
        if stale and not self._handle._info.spec.only_reads(self._name):
            raise UsageError(f"{self._name} may change the object; only methods that say @rayrdma.read can be stale")
        method = copy.copy(self)
        method._timeout, method._stale = timeout, stale
        return method

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call it, by the shortest way there is, and return what it returns."""
        return self._handle._call_directly(self._name, args, kwargs, self._timeout, self._stale)

    async def call_async(self, *args: Any, **kwargs: Any) -> Any:
        """Call it from an event loop, which goes on meanwhile: ``n = await inventory.add.call_async("apple", 3)``."""
        try:
            async with asyncio.timeout(self._timeout) as limit:
                return await self._handle._call_in_loop(self._name, args, kwargs, self._stale)
        except TimeoutError:
            if limit.expired():  # else the method raised it
                raise GetTimeoutError(f"there was no answer within {self._timeout} seconds") from None
            raise

    def on_change(self, callback: Callable[[Any], None], *args: Any, **kwargs: Any) -> Callable[[], None]:
        """Have ``callback`` called with each new answer to this call, until you call what this returns.

        That is on a thread that must not be kept long. Of changes that follow each other at once, it may hear the last.
        The watch continues when the actor is restored or leaves its pool. If the actor is stopped, for example to
        restore a backup, the watch ends with a warning on the ``rayrdma`` logger.

        Raises:
            UsageError: the method is not one that only reads.
        """
        info = self._handle._info
        if not info.spec.only_reads(self._name):
            raise UsageError(f"{self._name} may change the object; on_change takes a method with @rayrdma.read")
        call = WaitCall(self._name, packed(args, kwargs), seen=b"")
        tried: set[ObjectInfo] = set()

        def read(home: Handle) -> tuple[ObjectInfo, bytes]:
            if (info := home._info) in tried:  # its pool cannot load it; a command loads it, or raises the reason
                home._call_here(self._name, args, kwargs, None, False, logged=True)
            tried.add(info)
            return info, read_now(info, call)

        info, present = self._handle._anywhere(read, repeatable=True)
        return watch(info, call, present, callback)

    def remote(self, *args: Any, **kwargs: Any) -> ray.ObjectRef:
        """Call it through Ray: an ObjectRef of what it returns."""
        return self._handle._call_remotely(self._name, args, kwargs)


def _upgrade_members(info: ObjectInfo, kind: type, timeout: float) -> None:
    pool, label = pool_of(info), f"{kind.__module__}.{kind.__qualname__}"
    members = [facts for facts in read_list(pool.ask(LIST, MOST)) if facts.kind == label]
    if not members:
        raise UsageError(f"{info.name!r} has no object of the class {label}; its status().objects says which it has")
    for facts in members:
        with contextlib.suppress(ObjectStopped):
            Handle.upgrade(Handle(MemberInfo(facts, pool.packed)), kind, timeout)


@lru_cache(maxsize=256)
def methods_of(kind: type) -> dict[str, bool]:
    """The public methods of a class, and whether they only read."""
    return dict(_methods(kind))


def _methods(kind: type) -> Iterator[tuple[str, bool]]:
    for name, member in inspect.getmembers_static(kind):
        if name.startswith("_") or isinstance(member, type):
            continue
        if isinstance(member, property) or (callable(member) and not is_command(member)):
            raise UsageError(
                f"{kind.__name__}.{name} can not be replicated: it is a property, async or a generator; "
                "make it a plain method, or let its name begin with _"
            )
        if hasattr(Handle, name) and name != "upgrade":  # that was no method of handles once
            raise UsageError(f"{kind.__name__}.{name} has a name that every handle uses for itself; take another one")
        if callable(member):
            yield name, getattr(member, READS, False)
