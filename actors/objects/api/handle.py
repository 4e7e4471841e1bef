"""Handles of replicated actors, and their methods. Each handle's `CallRouter` sends its calls and recovers them."""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import Callable
from typing import Any

import ray
from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.api.joined import Joined, join_actor
from rayrdma.actors.objects.api.subscriptions import read_now, watch
from rayrdma.actors.objects.api.upgrade import upgrade_actor
from rayrdma.actors.objects.directory.call_router import CallRouter
from rayrdma.actors.objects.directory.recovery import GONE, can_restore
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.objects.refs.pooled_ref import MoveFailed
from rayrdma.actors.objects.replica.status import Status
from rayrdma.actors.objects.spec.arguments import packed
from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.state_machine.context import expect_no_step, is_inside
from rayrdma.storage.journal import Moved

LOCATE_BEFORE_STOP_TIMEOUT_S = 2.0
"""How long `Handle.stop` waits to find a stored actor that is leaving its pool or being restored."""


class Handle:
    """A reference to a replicated actor, with the actor's methods as attributes. It can be sent to any process."""

    # Each public attribute of this class is a name that users' classes cannot have: see `RESERVED_NAMES`.

    def __init__(self, info: ObjectInfo) -> None:
        self._router = CallRouter(info)
        if "upgrade" in info.spec.reads:  # the actor's own method wins; Handle.upgrade(handle, cls) still upgrades
            vars(self)["upgrade"] = Method(self, "upgrade")

    @property
    def _info(self) -> ObjectInfo:
        """The actor's last known location."""
        return self._router.info

    def __getattr__(self, method: str) -> Method:
        if method not in self._info.spec.reads and not method.startswith("_"):
            if is_inside():  # an upgrade may have added the method, but a replicated method cannot check that
                return Method(self, method)
            self._router.refresh_version()
        self._info.spec.only_reads(method)  # raises an AttributeError that lists the methods
        found = vars(self)[method] = Method(self, method)  # cached, so the next lookup skips __getattr__
        return found

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *self._info.spec.reads})

    def __setattr__(self, name: str, value: Any) -> None:
        if not name.startswith("_"):
            raise AttributeError(f"{name} can not be set through a handle, only by a method of the object")
        super().__setattr__(name, value)

    def __reduce__(self) -> Any:
        return Handle, (self._info,)

    def __repr__(self) -> str:
        return f"<replicated {self._info.spec.kind} {self._info.name!r}>"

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
        return join_actor(self._router, leads)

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
        upgrade_actor(self._router, kind, timeout)

    def status(self) -> Status:
        """How it is: who leads, how far each replica is, and with which machine it is lost."""
        status = self._router.with_recovery(lambda router: router.info.status(), repeatable=True)
        return status.with_local_failures(self._info.spec.origin)

    def stop(self) -> None:
        """End it, with its state. Calls through any handle fail from now on."""
        expect_no_step("stop an object")
        router = self._router
        if can_restore(self._info):  # only its processes delete what is stored
            # It was stopped before, belongs to another cluster, or can be stopped where it is.
            with contextlib.suppress(*GONE, Moved, MoveFailed, GetTimeoutError):
                router = router.locate(LOCATE_BEFORE_STOP_TIMEOUT_S)
        router.info.stop()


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
        return self._handle._router.call(self._name, args, kwargs, self._timeout, self._stale)

    async def call_async(self, *args: Any, **kwargs: Any) -> Any:
        """Call it from an event loop, which goes on meanwhile: ``n = await inventory.add.call_async("apple", 3)``."""
        try:
            async with asyncio.timeout(self._timeout) as limit:
                return await self._handle._router.call_async(self._name, args, kwargs, self._stale)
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

        def read(router: CallRouter) -> tuple[ObjectInfo, bytes]:
            if (info := router.info) in tried:  # its pool cannot load it; a command loads it, or raises the reason
                router.call_once(self._name, args, kwargs, None, False, logged=True)
            tried.add(info)
            return info, read_now(info, call)

        info, present = self._handle._router.with_recovery(read, repeatable=True)
        return watch(info, call, present, callback)

    def remote(self, *args: Any, **kwargs: Any) -> ray.ObjectRef:
        """Call it through Ray: an ObjectRef of what it returns."""
        return self._handle._router.submit(self._name, args, kwargs)
