"""Handles of replicated actors, and their methods. A handle follows its object if that leaves its pool."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import inspect
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import lru_cache, partial
from typing import Any, TypeVar

import ray
from ray.exceptions import GetTimeoutError, RayError, RayTaskError

from rayrdma.actors.objects.changes import Changes
from rayrdma.actors.objects.class_code import code_of, read_code
from rayrdma.actors.objects.gateway import gateways_of
from rayrdma.actors.objects.joined import Joined
from rayrdma.actors.objects.local_replica import LocalReplica
from rayrdma.actors.objects.log_client import NOTHING, packed, result
from rayrdma.actors.objects.log_folder import ObjectStopped
from rayrdma.actors.objects.member_info import MemberCalls, MemberInfo, pool_of, remote_calls_of
from rayrdma.actors.objects.object_info import ObjectInfo
from rayrdma.actors.objects.pooling import leave_for_modules, leave_pool
from rayrdma.actors.objects.remote_calls import RemoteCalls, answer_of, references
from rayrdma.actors.objects.restoring import GONE, PAUSE, can_restore, restored, unknown
from rayrdma.actors.objects.status import Status
from rayrdma.actors.objects.upgrading import expect_upgrade, renew
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.epochs import Moved
from rayrdma.replication.machine import (
    CLASS_VERSION,
    READS,
    UPGRADE,
    call_inside,
    expect_no_step,
    expect_outside,
    is_command,
    is_inside,
)
from rayrdma.replication.member_record import PooledClass
from rayrdma.replication.packing import LACKING, pack, unpack
from rayrdma.replication.pool import LIST, MOST, read_list
from rayrdma.replication.rehearsal import POOL_LACKS
from rayrdma.replication.roster import NotHere
from rayrdma.replication.waits import WaitCall

T = TypeVar("T")
LOOKED = 2.0
"""Seconds that an object has to say which methods it has by now."""
ELSEWHERE = NotHere, *LACKING
"""After these a call may have to be made at another place."""


class Handle:
    """A replicated actor. It can be sent to any process, and then calls for itself."""

    _called = 0.0  # when it last looked whether its stored object is there, or called that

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

    def _call_directly(
        self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], timeout: float | None, stale: bool
    ) -> Any:
        """Call a method, wherever the object is."""
        if is_inside():
            info = self._info
            return unpack(call_inside(info.name, info.address[1:], method, pack(args, kwargs)))
        if (spec := self._info.spec).storage is not None and self._has_paused() and not spec.only_reads(method):
            self._look_for_object(timeout)
        try:
            return self._call_here(method, args, kwargs, timeout, stale)
        except ELSEWHERE as error:
            home = self._follow(error, timeout)
        except GONE as error:
            home = self._restore(error, again=spec.only_reads(method))
        return home._anywhere(
            lambda at: at._call_here(method, args, kwargs, timeout, stale, isinstance(at._info, MemberInfo))
        )

    def _has_paused(self) -> bool:
        before, self._called = self._called, time.monotonic()
        return self._called > before + PAUSE

    def _look_for_object(self, timeout: float | None = None) -> None:
        """Restore the object if it was lost during a pause. Of a command nobody could tell that it came too late."""
        try:
            if (callers := self._info.callers) is not None:
                callers.call(CLASS_VERSION + self._info.address, NOTHING, True, timeout)
        except GONE as error:
            self._restore(error)

    def _find_processes(self) -> None:
        """Restore the object if its actors are known to be dead."""
        try:
            self._info.gateways.expect()
        except GONE as error:
            self._restore(error)

    def _restore(self, error: Exception, again: bool = True) -> Handle:
        """Go on with the object from its storage, after an error of `GONE`; or raise that.

        Args:
            again: whether the call that raised it can be made again. Else this raises an error all the same.
        """
        self._go_to(restored(self._info, error))
        if not again:
            raise unknown(self._info) from None
        return self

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
        if callers is None or references(args, kwargs) or self._remote_calls.any_under_way:
            return answer_of(self._remote_calls.call(method, args, kwargs), timeout)
        reads = (stale or spec.skips_log(method)) and not logged
        return result(callers.call(method + info.address, spec.pack(args, kwargs), reads, timeout, stale))

    def _anywhere(self, call: Callable[[Handle], T]) -> T:
        """What a function returns that is given the handle by which the object takes calls now."""
        home = self
        while True:
            try:
                return call(home)
            except ELSEWHERE as error:
                home = home._follow(error)
            except GONE as error:
                home._restore(error, again=False)

    def _follow(self, error: Exception, timeout: float | None = None) -> Handle:
        """The handle to repeat a call by that has raised an error. That is raised again unless it came of a pool."""
        info = self._info
        if not isinstance(info, MemberInfo):
            if isinstance(error, NotHere):  # another thread has followed the object
                return self
            raise error
        if isinstance(error, NotHere):
            found: ObjectInfo | None = info.follow(timeout)
        else:
            found = leave_for_modules(info) if vars(error).pop(POOL_LACKS, False) else None
        if found is None:
            raise error
        if found is not info and (info.awaited or self._remote_calls.any_under_way):  # later calls would overtake them
            return vars(self).setdefault("_moved", Handle(found))  # type: ignore[no-any-return]
        self._go_to(found)
        return self

    def _go_to(self, info: ObjectInfo) -> None:
        if info is not self._info:
            self._remote_calls, self._info = remote_calls_of(info), info

    def _call_remotely(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> ray.ObjectRef:
        expect_outside()
        if isinstance(calls := self._remote_calls, MemberCalls) and calls.has_moved():
            self._follow(NotHere())
        if can_restore(self._info):
            self._find_processes()
        try:
            return self._remote_calls.call(method, args, kwargs)
        except GONE as error:  # nothing was sent
            return self._restore(error)._remote_calls.call(method, args, kwargs)

    def _settle(self) -> None:
        """Wait for the calls of a member that are under way through Ray."""
        if isinstance(calls := self._remote_calls, MemberCalls):
            calls.settle()

    async def _call_in_loop(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], stale: bool) -> Any:
        async def call(home: Handle, logged: bool) -> Any:
            info = home._info
            if info.callers is None or references(args, kwargs) or home._remote_calls.any_under_way:
                try:
                    return await home._remote_calls.call(method, args, kwargs)
                except RayTaskError as error:
                    raise error.cause from error
            reads = (stale or info.spec.skips_log(method)) and not logged
            arguments = info.spec.pack(args, kwargs)
            return result(await info.callers.in_loop().call(method + info.address, arguments, reads, stale))

        try:
            return await self._anywhere_in_loop(call)
        except GONE as error:
            await asyncio.to_thread(self._restore, error, self._info.spec.only_reads(method))
        return await self._anywhere_in_loop(call)

    async def _anywhere_in_loop(self, call: Callable[[Handle, bool], Awaitable[T]], again: bool = False) -> T:
        """`_anywhere` for an event loop. Calls that follow the object keep their order.

        Args:
            call: is also told whether the pool has not answered it before, though the object is there.
        """
        if not isinstance(info := self._info, MemberInfo):
            return await call(self, False)
        info.awaited += 1
        try:
            return await call(self, again)
        except ELSEWHERE as error:
            if not (isinstance(error, NotHere) or hasattr(error, POOL_LACKS)):
                raise
            async with info.turns.setdefault(asyncio.get_running_loop(), asyncio.Lock()):
                home = await asyncio.to_thread(self._follow, error)
        finally:
            info.awaited -= 1
        if not (info.awaited or self._remote_calls.any_under_way):
            self._go_to(home._info)
        return await home._anywhere_in_loop(call, again=True)

    def join(self, leads: bool = False) -> Joined:
        """Hold a replica in this process, too: then reads take microseconds, and so do all calls where it leads.

        An object that shares a pool gets processes of its own first.

        Args:
            leads: whether this process is to lead. Everybody waits when it is busy, so it had better not be.
        Raises:
            OtherCode: this process has another version of the class.
            EnvironmentProblem: the object is on another machine, or 16 processes hold it already.
        """
        if isinstance(self._info, MemberInfo):
            self._settle()
            self._go_to(leave_pool(self._info, "a process has joined it"))
        spec = self._info.spec_to_begin().upgraded(self._look_at_version())
        folder = self._info.folder()
        return Joined(self._info.name, folder, spec, LocalReplica(folder, spec, partial(folder.claim_id, leads)))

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
            UsageError: not all machines make the same of the state.
        """
        if isinstance(self._info, MemberInfo):
            self._follow(NotHere())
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
        code = code_of(kind, methods, others=before.modules)
        if code.version != before.version and isinstance(info, MemberInfo):  # whose leader tries it on a twin
            try:
                self._call_here(UPGRADE, (ENCODE(PooledClass(ENCODE(code), code.version, methods)),), {}, None, False)
            except ELSEWHERE as error:
                return Handle.upgrade(self._follow(error), kind, timeout)
        elif code.version != before.version:
            version, gateways = ENCODE(code), gateways_of(info.name)
            state = next(filter(None, (ray.get(gateway.snapshot.remote()) for gateway in gateways.values())))
            expect_upgrade(gateways, state, version, timeout)
            self._call_directly(UPGRADE, (version,), {}, None, False)
        self._look_at_version()

    def status(self) -> Status:
        """How it is: who leads, how far each replica is, and with which machine it is lost."""
        try:
            return self._info.status()
        except GONE as error:
            return self._restore(error)._info.status()

    def stop(self) -> None:
        """End it, with its state. Calls through any handle fail from now on."""
        expect_no_step("stop an object")
        with contextlib.suppress(*GONE, Moved):  # it was stopped before, or is not this Ray's any more
            if can_restore(self._info):
                self._find_processes()
        self._info.stop()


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
                out all the same, but not after this thread's next one. After `remote`, `ray.get` has one of its own.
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

        Raises:
            UsageError: the method is not one that only reads.
        """
        info = self._handle._info
        if not info.spec.only_reads(self._name):
            raise UsageError(f"{self._name} may change the object; on_change takes a method with @rayrdma.read")
        return Changes(info, WaitCall(self._name, packed(args, kwargs), seen=b"")).tell(callback)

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
