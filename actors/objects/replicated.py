"""Replicated actors: any class of one's own, whose state outlives the processes that hold it.

    @rayrdma.replicated(replicas=3)
    class Inventory:
        def __init__(self):
            self.stock = {}

        def add(self, item, n):
            self.stock[item] = self.stock.get(item, 0) + n
            return self.stock[item]

        @rayrdma.read
        def count(self, item):
            return self.stock.get(item, 0)

    inventory = Inventory.options(name="inventory", get_if_exists=True).remote()
    inventory.add("apple", 3)

Each call is carried out exactly once, and those of one handle in their order, whichever replica dies meanwhile.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import inspect
import logging
import uuid
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NoReturn, TypeVar, cast, overload

import cloudpickle
import msgspec
import ray
from ray.exceptions import GetTimeoutError, RayError, RayTaskError

from rayrdma.actors.objects.changes import Changes
from rayrdma.actors.objects.class_code import code_of, read_code
from rayrdma.actors.objects.finding import NamedObject, find_or_restore, spec_of
from rayrdma.actors.objects.gateway import gateways_of
from rayrdma.actors.objects.inside import inside
from rayrdma.actors.objects.joined import Joined
from rayrdma.actors.objects.lasting import expect_lasting
from rayrdma.actors.objects.limits import NO_LIMIT, room, shape_for
from rayrdma.actors.objects.local_replica import LocalReplica
from rayrdma.actors.objects.log_client import packed, result
from rayrdma.actors.objects.names import SEPARATOR, expect_name, full_name, split
from rayrdma.actors.objects.object_info import ObjectInfo, make
from rayrdma.actors.objects.remote_calls import RemoteCalls, references
from rayrdma.actors.objects.status import Status
from rayrdma.actors.objects.storage_options import expect_folder, expect_seconds, storage_of
from rayrdma.actors.objects.stored_object import Settings
from rayrdma.actors.objects.upgrading import expect_upgrade, renew
from rayrdma.model.errors import EnvironmentProblem, UsageError, whole
from rayrdma.model.regions import ENCODE
from rayrdma.replication.machine import (
    CLASS_VERSION,
    READS,
    UPGRADE,
    ObjectMachine,
    StateTooLarge,
    expect_outside,
    is_command,
    is_inside,
)
from rayrdma.replication.waits import WaitCall

logger = logging.getLogger(__name__)

T = TypeVar("T")
LOOKED = 2.0
"""Seconds that an object has to say which methods it has by now."""
_told: set[type] = set()
"""Classes of which the user knows that objects have another version."""


@overload
def replicated(replicas: type) -> ReplicatedClass: ...
@overload
def replicated(
    replicas: int = 3,
    memories: int = 3,
    machines: int | None = None,
    state_bytes: int = NO_LIMIT,
    resources: Mapping[str, float] | None = None,
    labels: Mapping[str, str] | None = None,
    storage_path: str | Path | None = None,
    atomic: bool = False,
    flush_seconds: float | None = None,
    keep: float | None = None,
) -> Callable[[type], ReplicatedClass]: ...
def replicated(
    replicas: int | type = 3,
    memories: int = 3,
    machines: int | None = None,
    state_bytes: int = NO_LIMIT,
    resources: Mapping[str, float] | None = None,
    labels: Mapping[str, str] | None = None,
    storage_path: str | Path | None = None,
    atomic: bool = False,
    flush_seconds: float | None = None,
    keep: float | None = None,
) -> Callable[[type], ReplicatedClass] | ReplicatedClass:
    """Make a class replicated: ``@replicated`` before it, or ``@replicated(replicas=5)``.

    Args:
        replicas: processes that have a copy of the object; it goes on while one of them lives.
        memories: that hold its log; it goes on while more than half of them live.
        machines: that share them; None: as many as Ray has, up to ``memories``, if then any one of them may be lost,
            else the one where the object is made. On one machine it is fastest.
        state_bytes: the most that its state may take, pickled. The default sets no limit: then it may take a sixth of
            the memory that its machine has free.
        resources, labels: of Ray's nodes. Only machines that have these get a part of it, also in place of a lost one.
        storage_path: a folder that all of its machines have, or a bucket as ``s3://bucket/folder``. What the object has
            answered is kept there, and the next cluster goes on with it; that needs a name. None: as `rayrdma.init`
            says, or RAYRDMA_STORAGE_PATH in the environment. Empty: nowhere.
        atomic: whether a method that raises changes nothing. Else what it has changed until then stays, as in plain
            Python.
        flush_seconds: how much of what was answered last may be lost with the cluster: then calls need not wait for the
            storage. None: nothing, and in a bucket one second.
        keep: seconds for which `rayrdma backup --at` can have each state of the object again.
    Raises:
        UsageError: it has a method that can not be replicated; or there is to be no replica, or no memory.
    """
    if isinstance(replicas, type):
        return replicated()(replicas)
    if not (isinstance(replicas, int) and isinstance(memories, int) and min(replicas, memories) > 0):
        raise UsageError(
            f"an object needs a replica and a memory, not {replicas!r} and {memories!r}; three of each are usual"
        )

    expect_seconds(flush_seconds=flush_seconds, keep=keep)
    if machines is not None:
        whole(machines, "the number of machines", least=1)
    shape_for(whole(state_bytes, "state_bytes"))  # which says what can not be
    settings = Settings(
        replicas,
        memories,
        machines,
        state_bytes,
        dict(resources or {}),
        dict(labels or {}),
        atomic,
        flush_seconds,
        keep,
    )
    return lambda kind: ReplicatedClass(kind, settings, storage_path)


def read(method: T) -> T:
    """Say that a method changes nothing: then it is not written to the log, and takes less time."""
    setattr(method, READS, True)
    return method


def get_actor(
    name: str, namespace: str | None = None, storage_path: str | Path | None = None, take_over: bool = False
) -> Handle:
    """The replicated actor of this name, whichever job made it, also in an earlier cluster.

    Inside a replicated method it is good for `send` alone, and there need be no such object yet.

    Args:
        namespace: of the name; None: that of this job, if it has one.
        storage_path: where it is stored if it is not alive, as `replicated` takes it.
        take_over: whether to take it from another cluster that still lives, as one that nobody can reach any more.
    Raises:
        ValueError: there is none, as `ray.get_actor` says it.
    """
    if is_inside():
        expect_name(name, namespace)
        return cast(Handle, NamedObject(name if namespace is None else f"{namespace}{SEPARATOR}{name}"))
    return Handle(find_or_restore(name, namespace, storage_path, take_over))


class ReplicatedClass:
    """What `replicated` makes of a class. ``remote`` makes an object of it, as with Ray's own actors.

    Attributes:
        label: what kind of object it is; only one of the same kind is found by its name.
    """

    def __init__(self, kind: type, settings: Settings, storage_path: str | Path | None) -> None:
        self._kind, self._settings, self._storage_path = kind, settings, storage_path
        self._name, self._get_if_exists = "", False
        self._namespace: str | None = None
        self._reads = dict(_methods(kind))
        self.label = f"{kind.__module__}.{kind.__qualname__}"

    def __repr__(self) -> str:
        return f"ReplicatedClass({self._kind.__qualname__})"

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise TypeError(f"{self._kind.__name__} is a replicated actor: say {self._kind.__name__}.remote(...)")

    def options(
        self,
        *,
        name: str,
        get_if_exists: bool = False,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        flush_seconds: float | None = None,
        keep: float | None = None,
    ) -> ReplicatedClass:
        """The same with a name, by which any job of the namespace finds the object; None: of that of this job.

        Args:
            storage_path, flush_seconds, keep: as `replicated` takes them; None: as it was told there.
        """
        expect_name(name, namespace)
        expect_seconds(flush_seconds=flush_seconds, keep=keep)
        named = copy.copy(self)
        named._name, named._get_if_exists, named._namespace = name, get_if_exists, namespace
        if storage_path is not None:
            named._storage_path = storage_path
        given = {name: value for name, value in (("flush_seconds", flush_seconds), ("keep", keep)) if value is not None}
        named._settings = msgspec.structs.replace(self._settings, **given)
        return named

    def remote(self, *args: Any, **kwargs: Any) -> Handle:
        """Make an object, which lives until it is stopped.

        Raises:
            UsageError: its first state can not be copied or kept, or is too large; an object of another class has that
                name; or there are too few machines.
            ValueError: the name is taken, as Ray's own actors say it.
        """
        expect_outside()
        expect_folder(self._storage_path)
        space, name = split(self._name, self._namespace) if self._name else (None, "")
        if self._storage_path and not name:
            raise UsageError("an object that is stored is found again by its name: say .options(name=...)")
        storage = storage_of(full_name(space or "", name), self._storage_path, self._settings)
        value = self._kind(*args, **kwargs)
        ObjectMachine(value)  # which says what can not be copied
        name = name or f"{self._kind.__name__}-{uuid.uuid4().hex[:8]}"
        first = cloudpickle.dumps(value)
        expect_lasting(value, first, "the first state", storage is not None)
        if len(first) > (most := min(shape_for(self._settings.state_bytes).limit, room())):
            raise StateTooLarge(len(first), most)
        code = code_of(self._kind, self._reads, value)
        spec = spec_of(self.label, first, code, self._settings, storage, space)
        info = inside(make, name, spec, self._get_if_exists, self._storage_path == "")
        if info.spec.present.version == code.version:  # an earlier release may have stored a ready-made one
            info.spec = replace(info.spec, reads=code.methods)
        elif info.spec.present.version and self._kind not in _told:
            _told.add(self._kind)
            logger.warning(
                "%r runs another version of %s, or of its module, than this program; to change that, call upgrade(%s)",
                name, self._kind.__name__, self._kind.__name__,
            )  # fmt: skip
        return Handle(info)


class Handle:
    """A replicated actor. It can be sent to any process, and then calls for itself."""

    def __init__(self, info: ObjectInfo) -> None:
        self._info = info
        self._remote_calls = RemoteCalls(info)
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

    def _call_directly(
        self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], timeout: float | None, stale: bool
    ) -> Any:
        """Call a method without Ray, unless only Ray reaches the object, or has to resolve an argument.

        What is under way through Ray comes first, as this call comes after it.
        """
        callers, remote = self._info.callers, self._remote_calls
        if callers is None or references(args, kwargs) or remote.any_under_way:
            try:
                return ray.get(remote.call(method, args, kwargs), timeout=timeout)
            except RayTaskError as error:
                raise error.cause from error  # which the method raised
        reads = self._info.spec.only_reads(method)
        return result(callers.call(method, self._info.spec.pack(args, kwargs), reads, timeout, stale))

    async def _call_in_loop(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], stale: bool) -> Any:
        callers, remote = self._info.callers, self._remote_calls
        if callers is None or references(args, kwargs) or remote.any_under_way:
            try:
                return await remote.call(method, args, kwargs)
            except RayTaskError as error:
                raise error.cause from error
        reads = self._info.spec.only_reads(method)
        return result(await callers.in_loop().call(method, self._info.spec.pack(args, kwargs), reads, stale))

    def join(self, leads: bool = False) -> Joined:
        """Hold a replica in this process, too: then reads take microseconds, and so do all calls where it leads.

        Args:
            leads: whether this process is to lead. Everybody waits when it is busy, so it had better not be.
        Raises:
            OtherCode: this process has another version of the class.
            EnvironmentProblem: the object is on another machine, or 16 processes hold it already.
        """
        spec = self._info.spec_to_begin().upgraded(self._look_at_version())
        folder = self._info.folder()
        return Joined(self._info.name, folder, spec, LocalReplica(folder, spec, partial(folder.claim_id, leads)))

    def upgrade(self, kind: type | ReplicatedClass | None = None, timeout: float = 60.0) -> None:
        """Have the object run this version of its class from now on, at all replicas, with the state that it has.

        The state is made anew as pickle does it: by ``__setstate__`` if there is one, else the attributes stay. Or the
        class method ``migrate`` gets the old attributes, and returns the object. If anything raises an exception, so
        does this, and nothing has changed.

        Without a class its processes begin anew, one after the other, with the version of rayrdma that this one has.

        Args:
            timeout: the most seconds that this may take. It is tried on a copy of the state before, on each machine.
        Raises:
            EnvironmentProblem: a machine can not run it, or not in that time.
            UsageError: not all machines make the same of the state.
        """
        self._info.expect()
        gateways = gateways_of(self._info.name)
        if kind is None:
            return renew(gateways, timeout)
        kind = kind._kind if isinstance(kind, ReplicatedClass) else kind
        if not isinstance(kind, type):
            raise UsageError(f"upgrade takes the new version of the class, not {kind!r}")
        if not (methods := dict(_methods(kind))):
            raise UsageError(f"{kind.__name__} has no public method, so nobody could call {self._info.name!r} any more")
        present = self._look_at_version()
        before = read_code(present) if present else self._info.gateways.spec.code
        code = code_of(kind, methods, others=before.modules)
        if code.version != before.version:
            version = ENCODE(code)
            state = next(filter(None, (ray.get(gateway.snapshot.remote()) for gateway in gateways.values())))
            expect_upgrade(gateways, state, version, timeout)
            self._call_directly(UPGRADE, (version,), {}, None, False)
        self._look_at_version()

    def status(self) -> Status:
        """How it is: who leads, how far each replica is, and with which machine it is lost."""
        return self._info.status()

    def stop(self) -> None:
        """End it, with its state. Calls through any handle fail from now on."""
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
        return self._handle._remote_calls.call(self._name, args, kwargs)


def _methods(kind: type) -> Any:
    """The public methods of a class, and whether they only read."""
    for name, replica in inspect.getmembers_static(kind):
        if name.startswith("_") or isinstance(replica, type):
            continue
        if isinstance(replica, property) or (callable(replica) and not is_command(replica)):
            raise UsageError(
                f"{kind.__name__}.{name} can not be replicated: it is a property, async or a generator; "
                "make it a plain method, or let its name begin with _"
            )
        if hasattr(Handle, name) and name != "upgrade":  # that was no method of handles once
            raise UsageError(f"{kind.__name__}.{name} has a name that every handle uses for itself; take another one")
        if callable(replica):
            yield name, getattr(replica, READS, False)
