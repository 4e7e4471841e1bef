"""Objects by their names, alive or stored: for programs, and for the couriers of messages."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgspec
from ray.exceptions import RayActorError

from rayrdma.actors.objects.code.bundle import NO_CODE, ClassCode
from rayrdma.actors.objects.directory.namespaces import split
from rayrdma.actors.objects.directory.pool_registry import (
    ENDED,
    ENDS,
    find_in_pool,
    find_member,
    forget,
    give_up,
    known_origin,
    known_pool,
    pool_name,
    pools_among,
    remember,
    some_names,
)
from rayrdma.actors.objects.directory.ray_client import inside
from rayrdma.actors.objects.hosting.placement import choose
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.persistence.pool_replay import PREFIX, USUAL, is_stored, stored_names, stored_pools
from rayrdma.actors.objects.persistence.records import read_description, similar_names
from rayrdma.actors.objects.persistence.storage_config import storage_of
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo, find, make, of_all
from rayrdma.actors.objects.refs.pooled_ref import ORIGIN, MemberInfo, PoolInfo, pool_of
from rayrdma.actors.objects.replica.directory_protocol import Directory
from rayrdma.actors.objects.replica.local_calls import LocalCalls
from rayrdma.actors.objects.replica.outbox_view import OutboxView
from rayrdma.actors.objects.services.outbox_dispatcher import Courier
from rayrdma.actors.objects.services.pool_controller import PoolKeeper
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec, Storage
from rayrdma.actors.objects.spec.limits import POOL_SHAPE, shape_for
from rayrdma.actors.objects.spec.names import SEPARATOR, full_name
from rayrdma.actors.objects.spec.settings import POOL, Settings
from rayrdma.actors.ray_support.nodes import named, this_job
from rayrdma.clusters.needs import Needs
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.pools.pool_machine import EMPTY
from rayrdma.replication.state_machine.context import expect_outside
from rayrdma.replication.state_machine.outbox_records import Receiver
from rayrdma.storage.files import files_in
from rayrdma.storage.operations import Epochs
from rayrdma.storage.paths import place_of, storage_path_of, without_keys


def find_or_restore(
    name: str, namespace: str | None, storage_path: str | Path | None, take_over: bool = False
) -> ObjectInfo:
    """The object that `rayrdma.get_actor` gives a handle of.

    Raises:
        UsageError: no object can have that name.
        ValueError: there is none, as `ray.get_actor` says it.
        EnvironmentProblem: the result depends on a pool whose storage fails.
    """
    space, short = split(name, namespace)
    name = full_name(space, short)
    if (info := _alive(name, short)) is not None:
        return info
    storage = storage_of(name, storage_path)
    if storage is not None and (info := inside(_restore, short, space, storage_path, storage, take_over)) is not None:
        return info
    similar = [] if storage is None else [each for each in similar_names(storage.place) if not each.startswith(PREFIX)]
    stored = f"; similar ones that are stored: {', '.join(similar)}" if similar else ""
    raise ValueError(f"there is no replicated actor {name!r}; there are {some_names()}{stored}")


def _alive(name: str, short: str) -> ObjectInfo | None:
    """The object of this Ray that has a full name, or its ``short`` form in all namespaces."""
    deadline = time.monotonic() + ENDS
    while True:
        there = named()
        if (member := find_member(name, short, there)) is not None:  # N2: it is in its pool until it has arrived
            return member
        try:
            return find(name) if name in there else of_all(short, there)
        except ValueError:  # it has just been stopped
            return None
        except RayActorError as error:  # it is ending, and still has its name
            give_up(name, error, deadline)


def _restore(
    name: str, space: str, storage_path: str | Path | None, storage: Storage, take_over: bool
) -> ObjectInfo | None:
    """The object that is stored under a name, and does not run here; None: there is none."""
    storage = replace(storage, take_over=take_over)
    if (stored := read_description(storage.place)) is None:
        return _restore_member(storage.name, name, storage)
    if stored.name != storage.name:
        raise EnvironmentProblem(
            f"{storage.where} has the files of {stored.name!r}; to copy an object use rayrdma backup and restore"
        )
    if stored.settings is None:
        raise ValueError(f"{name!r} is stored, but not alive; to go on make the {stored.kind} again")
    said_here = msgspec.structs.replace(stored.settings, keep=None)  # if `init` says nothing, that stays as it was
    said = storage_of(stored.name, storage_path, said_here)
    assert said is not None
    storage = replace(said, take_over=take_over)
    if stored.kind == POOL:
        forget(pool_name(stored.name.removeprefix(PREFIX), storage))
        return open_pool(stored.name.removeprefix(PREFIX), storage).info
    return make(name, spec_of(stored.kind, b"", NO_CODE, stored.settings, storage, space), DIRECTORY, True)


def _restore_member(
    name: str, short: str, storage: Storage, pool: str = "", asked: Collection[str] = ()
) -> MemberInfo | None:
    """The member of a stored pool. Unless that runs here, or is named ``pool``, it is only read at first.

    Args:
        asked: pools of this Ray that have said that they have none.
    """
    until = time.monotonic() + ENDS
    while True:
        try:
            for stored, place in stored_pools(storage_path_of(storage.place), ended=True).items():
                its = stored.removeprefix(PREFIX)
                if (running := pool_name(its, storage)) in asked or not is_stored(place):
                    continue
                if its == pool or running in named() or name in stored_names(place):
                    found = find_in_pool(open_pool(its, storage), name, short)
                    if isinstance(found, MemberInfo):
                        return found
            return None
        except ENDED as error:
            give_up(running, error, until)


def pooled(name: str, short: str, storage: Storage | None, pool: str = "") -> MemberInfo | bool:
    """The member that has a full name, alive or stored; else whether an object with processes of its own has it.

    Args:
        short: the name without its namespace.
        storage: where an object of this name would be stored.
        pool: the name of the pool that the actor would be created in, or empty.
    """
    there = named()
    if (member := find_member(name, short, there)) is not None:
        return member
    asked = [running for running in pools_among(there) if known_pool(running)]
    if name in there or of_all(short, there) is not None:
        return True
    return storage is not None and (
        is_stored(storage.place) or _restore_member(name, short, storage, pool, asked) or False
    )


def open_pool(pool: str, beside: Storage | None) -> PoolInfo:
    """The pool of a name, which is made or restored if it does not run.

    Args:
        beside: the storage of an object that is to be in it.
    """
    name = pool_name(pool, beside)
    if (known := known_pool(name)) is not None:
        return known
    storage, settings = None, USUAL
    if beside is not None:
        said = beside.settings or USUAL
        settings = msgspec.structs.replace(USUAL, flush_seconds=said.flush_seconds, keep=said.keep)
        storage = replace(beside.of(PREFIX + pool, settings), take_over=beside.take_over)
    spec = spec_of(POOL, EMPTY, NO_CODE, settings, storage, None)
    return remember(pool_of(make(name, spec, DIRECTORY, True)))


def spec_of(
    kind: str, first: bytes, code: ClassCode, settings: Settings, storage: Storage | None, namespace: str | None
) -> ObjectSpec:
    """An object of these settings."""
    needs = Needs(settings.resources, settings.labels)
    return ObjectSpec(
        kind,
        code.methods,
        first,
        settings.replicas,
        settings.memories,
        POOL_SHAPE if kind == POOL else shape_for(settings.state_bytes),
        inside(choose, settings.memories, settings.machines, needs),
        needs=needs,
        code=code,
        present=code,
        storage=storage,
        atomic=settings.atomic,
        namespace=namespace,
        ttl=settings.ttl,
        job=this_job(),
    )


@dataclass(frozen=True)
class NamedObject:
    """What `rayrdma.get_actor` gives inside a replicated method: whichever object has a name, now or later.

    Attributes:
        _name: with its namespace, which may be empty; or without one, for that of the sender.
    """

    _name: str

    def __getattr__(self, method: str) -> NamedMethod:
        if method.startswith("_"):
            raise AttributeError(method)
        return NamedMethod(self._name, method)


@dataclass(frozen=True)
class NamedMethod:
    """A method of a `NamedObject`. It takes messages, and no calls."""

    object: str
    name: str

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        expect_outside()
        raise UsageError(f"this is only the name {self.object!r}; rayrdma.get_actor gives a handle that can be called")

    remote = options = call_async = __call__


def receiver_of(info: ObjectInfo) -> Receiver:
    """An object as messages name it, in this cluster and in later ones."""
    return Receiver(info.name, info.spec.origin, _storage_path(info.spec))


def _storage_path(spec: ObjectSpec) -> str:
    return "" if spec.storage is None else storage_path_of(spec.storage.place)


def find_receiver(receiver: Receiver, sender: ObjectSpec) -> ObjectInfo | None:
    """The object that gets a message, which is restored if need be; None: it was stopped, or has ended with its Ray.

    Raises:
        ValueError, EnvironmentProblem: it is not there now, and may be later.
    """
    space, said, name = receiver.name.rpartition(SEPARATOR)
    if not receiver.origin:
        return find_or_restore(name, space if said else _namespace(sender), _storage_path(sender) or None)
    info = known_origin(receiver.name, receiver.origin) or _alive(receiver.name, receiver.name)
    if info is None and receiver.storage_path:
        # Both may have been copied to another folder since.
        paths = [path for path in dict.fromkeys((_storage_path(sender), receiver.storage_path)) if path]
        for path in paths:
            if info is None and (storage := storage_of(receiver.name, path)) is not None:
                info = _restore(name, space, path, storage, False)
        if info is None and not _was_stored(receiver, paths):
            raise EnvironmentProblem(f"it is neither alive nor in {without_keys(receiver.storage_path)}")
    return info if info is not None and info.spec.origin == receiver.origin else None  # M2


def _was_stored(receiver: Receiver, paths: list[str]) -> bool:
    """Whether a receiver that is not stored was stopped. Else its storage may only be away."""
    if len(receiver.origin) == ORIGIN and stored_pools(receiver.storage_path, ended=True):  # it was made in a pool
        return True
    return any(files_in(place_of(path, receiver.name)).carry_out(Epochs()) for path in paths)


def _namespace(spec: ObjectSpec) -> str | None:
    """That of an object, also if it was restored by its full name; None: that of the job which made it."""
    return spec.namespace if spec.storage is None else spec.storage.name.rpartition(SEPARATOR)[0]


class ClusterDirectory:
    """The implementation of `Directory`: the one place that connects the background services to this module's lookups.

    It is defined here because the dependency is mutual: a lookup may restore an actor, which needs a directory.
    """

    build_spec = staticmethod(spec_of)

    def start_dispatcher(
        self, outboxes: OutboxView, calls: LocalCalls, folder: LogDirectory, spec: ObjectSpec
    ) -> Courier:
        """Start the outbox dispatcher of a replica."""
        return Courier(find_receiver, outboxes, calls, folder, spec)

    def start_pool_controller(
        self, name: str, spec: ObjectSpec, home: str, stop_pool: Callable[[], None], is_active: Callable[[], bool]
    ) -> None:
        """Start the controller of a pool."""
        PoolKeeper(self, name, spec, home, stop_pool, is_active)


DIRECTORY: Directory = ClusterDirectory()
"""The directory to pass to every new actor and joined replica."""
