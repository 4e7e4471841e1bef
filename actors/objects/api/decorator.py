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

import copy
import logging
import math
import secrets
import uuid
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar, cast, overload

import cloudpickle
import msgspec
from ray.actor import ActorClass

# Stored pickles refer to `Handle` and `Method` by the name of this module.
from rayrdma.actors.objects.api.handle import Handle as Handle
from rayrdma.actors.objects.api.handle import Method as Method
from rayrdma.actors.objects.code.bundle import code_of, modules_in
from rayrdma.actors.objects.code.class_inspection import methods_of
from rayrdma.actors.objects.code.reference_check import expect_lasting
from rayrdma.actors.objects.directory.create import (
    NewMember,
    as_found,
    check_pool_name,
    expect_free,
    known_member,
    make_alone,
    make_member,
)
from rayrdma.actors.objects.directory.lookup import NamedObject, find_or_restore, spec_of
from rayrdma.actors.objects.directory.namespaces import split
from rayrdma.actors.objects.directory.ray_client import inside
from rayrdma.actors.objects.node.shared_credentials import hide_credentials, share_credentials
from rayrdma.actors.objects.persistence.pool_replay import USUAL
from rayrdma.actors.objects.persistence.storage_config import expect_folder, expect_seconds, storage_of
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.objects.refs.pooled_ref import ORIGIN
from rayrdma.actors.objects.spec.actor_spec import Storage
from rayrdma.actors.objects.spec.limits import NO_LIMIT, room, shape_for
from rayrdma.actors.objects.spec.names import SEPARATOR, expect_name, full_name
from rayrdma.actors.objects.spec.settings import Settings
from rayrdma.actors.ray_support.ray_private import is_called_by_ray_remote
from rayrdma.model.errors import UsageError, whole
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import StateTooLarge
from rayrdma.replication.pools.dry_run import LARGE
from rayrdma.replication.pools.member_record import MemberRecord, PooledClass, key_of
from rayrdma.replication.pools.members import first_state
from rayrdma.replication.serde import pickling
from rayrdma.replication.serde.values import expect_copies
from rayrdma.replication.state_machine.context import expect_outside, is_inside
from rayrdma.replication.state_machine.methods import READS

logger = logging.getLogger(__name__)

T = TypeVar("T")
OWN_PROCESSES = "replicas", "memories", "machines", "resources", "labels"
"""Options that say what the processes of an object are to be like."""
SMALL = 1 << 16
"""Bytes of a first state for which nobody looks how much memory is free."""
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
    shares: str | None = None,
    ttl: float | None = None,
    *,
    pool: str | None = None,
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
    shares: str | None = None,
    ttl: float | None = None,
    *,
    pool: str | None = None,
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
        shares: the former name of ``pool``.
        ttl: seconds after its last call at which an object is gone, as if it were stopped. None: never.
        pool: the name of a pool. All actors in a pool run in the same processes, so each one costs almost nothing.
            None: each actor is stand-alone, with its own processes.
    Raises:
        UsageError: it has a method that can not be replicated; or there is to be no replica, or no memory; or it
            shares a pool, and says what its own processes are to be like.
    """
    if isinstance(replicas, type | ActorClass):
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
        _ttl(ttl),
    )
    pool = _pool_argument(pool, shares)
    _check_pool(pool, settings)
    return lambda kind: ReplicatedClass(kind, settings, storage_path, pool=pool)


def _ttl(ttl: float | None) -> float:
    if ttl is not None and (isinstance(ttl, bool) or not (isinstance(ttl, int | float) and 0 < ttl < math.inf)):
        raise UsageError(f"ttl is a number of seconds above 0, not {ttl!r}; leave it out to keep the object")
    return float(ttl or 0)


def _pool_argument(pool: str | None, shares: str | None) -> str | None:
    """Return the pool name that was passed as ``pool=`` or as its former name ``shares=``, or None if neither was."""
    if pool is not None and shares is not None:
        check_same_pool(pool, shares)
    return shares if pool is None else pool


def check_same_pool(pool: str | None, shares: str | None) -> None:
    """Raise UsageError if ``pool=`` and its former name ``shares=``, which were both passed, have different values."""
    if pool != shares:
        raise UsageError(f"pool={pool!r:.80} conflicts with shares={shares!r:.80}, its former name. Remove shares=.")


def _check_pool(pool: str | None, settings: Settings) -> None:
    """Raise UsageError if the pool name is invalid, or if the settings require a stand-alone actor."""
    check_pool_name(pool)
    for option in OWN_PROCESSES:
        if pool is not None and getattr(settings, option) != getattr(USUAL, option):
            raise either_or(option)


def either_or(option: str) -> UsageError:
    """Return the error for an actor that is given both a pool and one of the options in `OWN_PROCESSES`."""
    return UsageError(f"{option}= applies only to a stand-alone actor and cannot be used with pool=. Remove {option}=.")


def _also_ray_remote(class_name: str) -> UsageError:
    """Return the error for a class that has both decorators, in either order."""
    return UsageError(f"{class_name} has both @rayrdma.replicated and @ray.remote. Remove @ray.remote.")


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
    share_credentials(storage_path)  # a running actor may need a rotated key
    return Handle(find_or_restore(name, namespace, storage_path, take_over))


class ReplicatedClass:
    """What `replicated` makes of a class. ``remote`` makes an object of it, as with Ray's own actors.

    Attributes:
        label: what kind of object it is; only one of the same kind is found by its name.
        ready_made: whether the class is of this package.
    """

    def __init__(
        self,
        kind: type,
        settings: Settings,
        storage_path: str | Path | None,
        shares: str | None = None,
        *,
        pool: str | None = None,
    ) -> None:
        if isinstance(kind, ActorClass):
            raise _also_ray_remote(type(kind).__name__.removeprefix("ActorClass(").removesuffix(")"))
        self._kind, self._settings = kind, settings
        self._shares = _pool_argument(pool, shares)  # the pool name; stored pickles fix the attribute's name
        self._storage_path = hide_credentials(storage_path)
        self.ready_made = False
        self._name, self._get_if_exists = "", False
        self._namespace: str | None = None
        self._reads = methods_of(kind)
        self.label = f"{kind.__module__}.{kind.__qualname__}"

    def __repr__(self) -> str:
        return f"ReplicatedClass({self._kind.__qualname__})"

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise TypeError(f"{self._kind.__name__} is a replicated actor: say {self._kind.__name__}.remote(...)")

    def __mro_entries__(self, bases: tuple[Any, ...]) -> NoReturn:
        """Raise TypeError. Python calls this method when a class statement lists this object as a base."""
        raise TypeError(
            f"cannot inherit from {self._kind.__name__}, which is decorated with @rayrdma.replicated. "
            "Move its methods to an undecorated base class, and inherit from that."
        )

    if not TYPE_CHECKING:  # type checkers would otherwise accept any attribute

        def __getattr__(self, name: str) -> NoReturn:
            # `ray.remote` has no hook, but it looks for `__func__` before it rejects an argument that is not a class.
            if name == "__func__" and is_called_by_ray_remote():
                raise _also_ray_remote(self._kind.__name__)
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")

    def options(
        self,
        *,
        name: str | None = None,
        get_if_exists: bool = False,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        flush_seconds: float | None = None,
        keep: float | None = None,
        pool: str | None = None,
        ttl: float | None = None,
        shares: str | None = None,
    ) -> ReplicatedClass:
        """The same with a name, by which any job of the namespace finds the object; None: of that of this job.

        Args:
            storage_path, flush_seconds, keep, pool, ttl: as `replicated` takes them; None: as it was told there.
            shares: the former name of ``pool``.
        """
        expect_seconds(flush_seconds=flush_seconds, keep=keep)
        named = copy.copy(self)
        if name is not None:
            expect_name(name, namespace)
            expect_free(name)
            named._name, named._get_if_exists, named._namespace = name, get_if_exists, namespace
        if (pool := _pool_argument(pool, shares)) is not None:
            _check_pool(pool, self._settings)
            named._shares = pool
        if storage_path is not None:
            named._storage_path = hide_credentials(storage_path)
        given = {"flush_seconds": flush_seconds, "keep": keep, "ttl": _ttl(ttl) or None}
        given = {option: value for option, value in given.items() if value is not None}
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
        if self._shares and name and (known := known_member(self._shares, full_name(space or "", name), storage)):
            info = as_found(known, self.label, storage, self._get_if_exists)
            return self._handle(info, _as_pooled(self._kind, b"", self.ready_made)[2])
        value = self._kind(*args, **kwargs)
        if self._shares and (handle := self._make_member(self._shares, value, space, name, storage)) is not None:
            return handle
        expect_copies(value)
        name = name or f"{self._kind.__name__}-{uuid.uuid4().hex[:8]}"
        first = self._checked(value, pickling.dumps(value), storage)
        code = code_of(self._kind, self._reads, value)
        spec = spec_of(self.label, first, code, self._settings, storage, space)
        return self._handle(inside(make_alone, name, spec, self._get_if_exists, self._storage_path == ""), code.version)

    def _checked(self, value: Any, first: bytes, storage: Storage | None) -> bytes:
        """The first state, if it can be kept."""
        expect_lasting(value, first, "the first state", storage is not None)
        most = shape_for(self._settings.state_bytes).limit
        if len(first) > (most := most if len(first) < SMALL else min(most, room())):
            raise StateTooLarge(len(first), most)
        return first

    def _make_member(
        self, pool: str, value: Any, space: str | None, name: str, storage: Storage | None
    ) -> Handle | None:
        """The object in a pool; None: it is one for processes of its own."""
        state = self._checked(value, first_state(value), storage)
        if len(state) > LARGE:
            return None
        origin, settings = secrets.token_hex(ORIGIN // 2), self._settings
        name = name or f"{self._kind.__name__}-{origin}"
        key, pooled, version = _as_pooled(self._kind, state, self.ready_made)
        record = MemberRecord(
            name=full_name(space or "", name),
            origin=origin,
            kind=self.label,
            namespace=space,
            atomic=settings.atomic,
            state_bytes=shape_for(settings.state_bytes).limit,
            ttl=settings.ttl,
            key=key,
            watched=not self.ready_made,
            state=state,
        )
        new = NewMember(pool, record, pooled, storage)
        info = inside(make_member, name, new, self._get_if_exists, self._storage_path == "")
        return None if info is None else self._handle(info, version)

    def _handle(self, info: ObjectInfo, version: str) -> Handle:
        """A handle of an object that was made or found, by a program that has this version of the class."""
        if info.spec.present.version == version:  # an earlier release may have stored a ready-made one
            if info.spec.reads != self._reads:
                info.spec = replace(info.spec, reads=self._reads)
        elif info.spec.present.version and self._kind not in _told:
            _told.add(self._kind)
            logger.warning(
                "%r runs another version of %s, or of its module, than this program; to change that, call upgrade(%s)",
                info.name, self._kind.__name__, self._kind.__name__,
            )  # fmt: skip
        return Handle(info)


def _as_pooled(kind: type, state: bytes, ready_made: bool) -> tuple[str, bytes, str]:
    """The key of a class, its encoded `PooledClass` with the modules that a state of it needs, and its version."""
    if ready_made:
        return _pooled_class(kind, b"", (), True)
    return _pooled_class(kind, cloudpickle.dumps(kind), modules_in(state, kind), False)


@lru_cache(maxsize=256)
def _pooled_class(kind: type, packed: bytes, others: tuple[str, ...], ready_made: bool) -> tuple[str, bytes, str]:
    """``packed`` changes with the globals that the class of a script uses."""
    code = code_of(kind, methods_of(kind), others=others)
    encoded = ENCODE(PooledClass(ENCODE(code), code.version, code.methods, ready_made))
    return key_of(encoded), encoded, code.version
