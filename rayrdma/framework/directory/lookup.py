"""Looks up actors by name, and restores them from storage if they are not running.

`rayrdma.get_actor` and the outbox dispatcher both use these lookups. The order is: the running pools, the running
stand-alone actors, the stored stand-alone actors, and the stored pools.

Everything runs on the calling thread, without locks. Concurrent restores of one actor are safe, because Ray gives its
name to only one manager.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgspec
from ray.exceptions import RayActorError

from rayrdma.framework.caller.refs.actor_ref import ActorRef, find_global_actor, find_running_actor
from rayrdma.framework.caller.refs.pooled_ref import POOLED_ACTOR_ID_DIGITS, PooledRef, PoolRef, pool_of
from rayrdma.framework.code.bundle import NO_CODE, ClassCode
from rayrdma.framework.core.pools.pool_machine import EMPTY_POOL_SNAPSHOT
from rayrdma.framework.core.state_machine.context import forbid_call_in_method, in_replicated_method
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall, Receiver
from rayrdma.framework.directory.deletion import delete_children_of_expired
from rayrdma.framework.directory.durability import (
    DurabilityMismatch,
    check_found,
    hides_stored_actor,
    other_storage_error,
)
from rayrdma.framework.directory.name_lock import MoveLock
from rayrdma.framework.directory.namespaces import resolve_namespace
from rayrdma.framework.directory.pool_registry import (
    LOOKUP_RETRY_TIMEOUT_S,
    POOL_GONE_ERRORS,
    RETRY_DELAY_S,
    cache_pool,
    cached_pool,
    describe_running_actors,
    evict_pool,
    filter_pool_names,
    find_cached_member,
    find_in_pool,
    find_member,
    pool_ray_name,
    prepare_retry,
)
from rayrdma.framework.directory.ray_client import run_in_cluster
from rayrdma.framework.hosting.creation import create_actor
from rayrdma.framework.hosting.placement import choose_nodes
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.transport import AUTO
from rayrdma.framework.outside.calls import add_call
from rayrdma.framework.persistence.interrupted_moves import delete_stored_copy
from rayrdma.framework.persistence.pool_replay import (
    DEFAULT_SETTINGS,
    POOL_NAME_PREFIX,
    cached_member_classes,
    is_stored,
    stored_pools,
)
from rayrdma.framework.persistence.records import read_description, similar_stored_names
from rayrdma.framework.persistence.storage_config import STORAGE_PATH_VARIABLE, resolve_storage
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.replica.local_calls import LocalCalls
from rayrdma.framework.replica.outbox_view import OutboxView
from rayrdma.framework.services.outbox_dispatcher import OutboxDispatcher
from rayrdma.framework.services.pool_controller import PoolController
from rayrdma.framework.spec.actor_spec import ActorSpec, OwnedElsewhere, Storage
from rayrdma.framework.spec.limits import POOL_SHAPE, shape_for
from rayrdma.framework.spec.lost_names import NameRecord, unended_actor
from rayrdma.framework.spec.names import NAMESPACE_SEPARATOR, full_name
from rayrdma.framework.spec.own_variables import recognize_variables
from rayrdma.framework.spec.settings import POOL_KIND, Settings
from rayrdma.framework.storage.files import open_storage_files
from rayrdma.framework.storage.operations import Epochs
from rayrdma.framework.storage.paths import actor_path_of, display_path, storage_path_of
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.system.needs import NODE_ID_LABEL, Needs
from rayrdma.system.ray_support.nodes import actor_names, this_job
from rayrdma.system.steady_clock import monotonic


def find_or_restore(
    name: str,
    namespace: str | None,
    storage_path: str | Path | None,
    take_over: bool = False,
    is_stored_pool: bool = False,
) -> ActorRef:
    """Return the actor of this name, and restore it if it is stored but not running. This backs `rayrdma.get_actor`.

    Args:
        is_stored_pool: whether the name comes from a pool's files. A pool with that Ray name is an unstored one.
    Raises:
        UsageError: the name is invalid, or `check_found` refuses the actor that runs under it.
        ValueError: no such actor exists. `ray.get_actor` raises the same type.
        EnvironmentProblem: the result depends on a pool whose storage fails.
    """
    actor_namespace, short_name = resolve_namespace(name, namespace)
    name = full_name(actor_namespace, short_name)
    deadline = monotonic() + LOOKUP_RETRY_TIMEOUT_S
    while True:
        try:
            ref = None if is_stored_pool else find_running(name, short_name)
            storage = resolve_storage(name, storage_path)
            if storage is not None and (ref is None or (take_over and ref.is_moving_to_storage())):
                ref = run_in_cluster(_restore, short_name, actor_namespace, storage_path, storage, take_over) or ref
            break
        # Either a concurrent restore without take_over was refused, or another cluster claimed the actor meanwhile.
        except OwnedElsewhere:
            if not take_over or monotonic() > deadline:
                raise
            time.sleep(RETRY_DELAY_S)
    if ref is not None:
        if storage is not None and not ref.spec.is_pool:  # each storage path has its own pools
            run_in_cluster(check_found, ref, storage)
        return ref
    if storage is None:
        stored = f"; if it is stored, pass storage_path or set {STORAGE_PATH_VARIABLE}"
    else:
        similar = [each for each in similar_stored_names(storage.place) if not each.startswith(POOL_NAME_PREFIX)]
        stored = f"; similar stored names: {', '.join(similar)}" if similar else ""
    raise ValueError(f"there is no replicated actor {name!r}; there are {describe_running_actors()}{stored}")


def find_lost(name: str) -> NameRecord | None:
    """Return the actor without storage that had a full name and was lost by accident. No lookup must have found it."""
    if (record := unended_actor(name)) is None:
        return None
    with contextlib.suppress(ValueError, *POOL_GONE_ERRORS):
        log = find_running_actor(record.log_name)
        if log.spec.birth == record.instance_id:
            if log.spec.is_pool:  # if it still responds, a process without Ray has stopped the actor
                find_in_pool(pool_of(log), name, name)
            return None
    return unended_actor(name)  # read again, because the log may have been ended on purpose meanwhile


def check_not_lost(name: str) -> None:
    """Raise EnvironmentProblem if a new actor of this full name would replace one that `find_lost` returns."""
    if find_lost(name) is not None:
        raise EnvironmentProblem(
            f"{name!r} was lost with its node or its shared memory, and had no storage; "
            f"to start it again empty, first run `rayrdma stop {name}` or rayrdma.stop_actor({name!r})"
        )


def find_unstored(name: str) -> ActorRef | None:
    """Return the running actor of this full name that has no storage, even if a stored pool has the name too."""
    running = actor_names()
    for log in [name] * (name in running) + filter_pool_names(running):
        with contextlib.suppress(ValueError, *POOL_GONE_ERRORS):
            if (ref := find_running_actor(log)).spec.storage is None:
                found = ref if log == name else find_in_pool(pool_of(ref), name, name)
                if found is not None:
                    return found
    return None


def find_running(name: str, short_name: str) -> ActorRef | None:
    """Return the running actor of this full name, pooled or stand-alone, or None if there is none.

    An actor that is visible from every namespace also matches by ``short_name``, the name without a namespace.
    """
    deadline = monotonic() + LOOKUP_RETRY_TIMEOUT_S
    while True:
        running_names = actor_names()
        # Search the pools first. An actor that is moving out may already have stand-alone processes, but it belongs to
        # its pool until the move is complete (rule P5 in ``pool_machine.py``).
        if (member := find_member(name, short_name, running_names)) is not None:
            return member
        try:
            return find_running_actor(name) if name in running_names else find_global_actor(short_name, running_names)
        except ValueError:  # the actor has just been stopped
            return None
        except RayActorError as error:  # the actor is shutting down, but still holds its name
            prepare_retry(name, error, deadline)


def _restore(
    name: str,
    actor_namespace: str,
    storage_path: str | Path | None,
    storage: Storage,
    take_over: bool,
    env_vars: dict[str, str] | None = None,
) -> ActorRef | None:
    """Restore the actor that is stored under this name and return its reference, or None if none is stored.

    Args:
        env_vars: the actor's own variables according to a handle, which may predate the rotation of a key.
    """
    storage = replace(storage, take_over=take_over)
    if (stored := read_description(storage.place)) is None:
        member = _restore_member(storage.name, name, storage)
        # Check again, because the actor may have left its pool during the search.
        if member is not None or (stored := read_description(storage.place)) is None:
            return member
    if stored.name != storage.name:
        raise EnvironmentProblem(
            f"{storage.display_path} has the files of {stored.name!r}; to copy an actor, use rayrdma backup and restore"
        )
    if stored.settings is None:
        raise ValueError(f"{name!r} is stored but not running; to restore it, create the {stored.kind} again")
    settings = stored.settings
    if env_vars:
        own = settings.ray.env_vars | recognize_variables(stored.variables, env_vars)
        settings = msgspec.structs.replace(settings, ray=settings.ray.with_env_vars(own))
    # Clear ``keep``, so that the stored retention stays in force unless `rayrdma.init` has set a new one.
    stored_settings = msgspec.structs.replace(settings, keep=None)
    configured = resolve_storage(stored.name, storage_path, stored_settings)
    assert configured is not None
    storage = replace(configured, take_over=take_over)
    if stored.kind == POOL_KIND:
        evict_pool(pool_ray_name(stored.name.removeprefix(POOL_NAME_PREFIX), storage))
        return open_pool(stored.name.removeprefix(POOL_NAME_PREFIX), storage).ref
    spec = build_actor_spec(stored.kind, b"", NO_CODE, settings, storage, actor_namespace, name)
    return create_actor(name, spec, DIRECTORY, True)


def _restore_member(
    name: str, short_name: str, storage: Storage, pool: str = "", already_searched: Collection[str] = ()
) -> PooledRef | None:
    """Find an actor in the stored pools, restore its pool and return its reference. Return None if no pool has it.

    A pool that is not running is restored only if its files list the name, or if it is the one named ``pool``.

    Args:
        already_searched: the running pools that have already reported that they do not have the actor.
    """
    deadline = monotonic() + LOOKUP_RETRY_TIMEOUT_S
    while True:
        try:
            for stored, location in stored_pools(storage_path_of(storage.place), ended=True).items():
                stored_pool = stored.removeprefix(POOL_NAME_PREFIX)
                if (running := pool_ray_name(stored_pool, storage)) in already_searched or not is_stored(location):
                    continue
                if stored_pool == pool or running in actor_names() or name in cached_member_classes(location):
                    found = find_in_pool(open_pool(stored_pool, storage), name, short_name)
                    if found is not None:
                        return found
            return None
        except POOL_GONE_ERRORS as error:
            prepare_retry(running, error, deadline)


def stop_stand_alone_copy(ref: ActorRef) -> None:
    """Stop what a failed move has created of a pooled actor that was stopped. A lookup would otherwise restore it."""
    running = None
    with contextlib.suppress(ValueError, *POOL_GONE_ERRORS):  # the move is retried, and may just have succeeded
        running = find_running_actor(ref.name)
    if running is not None and running.spec.origin == ref.spec.origin:
        running.stop()
    elif ref.spec.storage is not None:
        run_in_cluster(delete_stored_copy, ref.name, ref.spec.storage.place, ref.spec.origin)


def find_pooled(name: str, short_name: str, storage: Storage | None, pool: str = "") -> tuple[PooledRef | None, bool]:
    """Return the pooled actor of this full name, running or stored, or None, and whether a stand-alone one has it.

    Args:
        short_name: the name without its namespace.
        storage: where an actor of this name would be stored; None to search only running actors.
        pool: the name of the pool that the actor would be created in, or empty.
    """
    running_names, searched = actor_names(), list[str]()
    if (member := find_member(name, short_name, running_names, searched=searched)) is not None:
        return member, False
    if name in running_names or find_global_actor(short_name, running_names) is not None:
        return None, True
    if storage is None or is_stored(storage.place):
        return None, storage is not None
    member = _restore_member(name, short_name, storage, pool, searched)
    return member, member is None and is_stored(storage.place)  # it may have left its pool during the search


def open_pool(pool: str, beside: Storage | None, transport: str = AUTO) -> PoolRef:
    """Return the pool of this name, and create or restore it if it is not running.

    Args:
        pool: the pool's name, as the user passed it in ``pool=``.
        beside: the storage of an actor that belongs in the pool. The pool is stored under the same storage path.
        transport: the option for a pool that is not running. With `AUTO`, a stored pool keeps the one that it had.
    """
    name = pool_ray_name(pool, beside)
    if (known := cached_pool(name)) is not None:
        return known
    stored = None
    if beside is not None and name not in actor_names():
        with contextlib.suppress(EnvironmentProblem):  # the restore reports it
            description = read_description(beside.for_sibling(POOL_NAME_PREFIX + pool, None).place)
            stored = None if description is None else description.settings
    if stored is not None and transport == AUTO:
        transport = stored.transport
    storage, settings = None, msgspec.structs.replace(DEFAULT_SETTINGS, transport=transport)
    if beside is not None:
        member_settings = beside.settings or DEFAULT_SETTINGS
        settings = msgspec.structs.replace(
            settings, flush_seconds=member_settings.flush_seconds, keep=member_settings.keep
        )
        storage = replace(beside.for_sibling(POOL_NAME_PREFIX + pool, settings), take_over=beside.take_over)
        if stored is not None:
            storage = _as_durable_as_stored(storage, settings, stored)
    spec = build_actor_spec(POOL_KIND, EMPTY_POOL_SNAPSHOT, NO_CODE, settings, storage, None, name)
    return cache_pool(pool_of(create_actor(name, spec, DIRECTORY, True)))


def _as_durable_as_stored(storage: Storage, settings: Settings, stored: Settings) -> Storage:
    """Return a pool's storage with the lower ``flush_seconds`` of its restorer's class and of its stored settings.

    Otherwise the class that happens to be used first would let the pool lose the calls of all its other actors.
    """
    own = resolve_storage(storage.name, storage_path_of(storage.place), stored)
    if own is None or own.flush_seconds >= storage.flush_seconds:
        return storage
    settings = msgspec.structs.replace(settings, flush_seconds=stored.flush_seconds)
    return replace(storage, settings=settings, flush_seconds=own.flush_seconds)


def build_actor_spec(
    kind: str,
    first: bytes,
    code: ClassCode,
    settings: Settings,
    storage: Storage | None,
    namespace: str | None,
    name: str,
) -> ActorSpec:
    """Choose nodes for a new actor, and return its spec. ``name`` lacks the namespace, and only selects the nodes."""
    needs = Needs(settings.ray.resources | settings.resources, settings.labels)
    return ActorSpec(
        kind,
        code.methods,
        first,
        settings.replicas,
        settings.memories,
        POOL_SHAPE if kind == POOL_KIND else shape_for(settings.state_bytes),
        run_in_cluster(choose_nodes, full_name(namespace or "", name), settings.memories, settings.machines, needs),
        needs=needs,
        code=code,
        present=code,
        storage=storage,
        atomic=settings.atomic,
        namespace=namespace,
        ttl=settings.ttl,
        job=this_job(),
        verify=settings.verify,
        returns=code.returns,
        waits=code.waits,
        ray=settings.ray,
        transport=settings.transport,
        # Replicas that reserve resources could stay pending on a busy node. A single replica has no follower that has
        # verified its state, which the restart could therefore lose.
        may_spread=settings.machines is None
        and settings.replicas > 1
        and settings.memories >= 3
        and not settings.ray.resources
        and NODE_ID_LABEL not in settings.labels,
    )


@dataclass(frozen=True)
class NamedActor:
    """The result of `rayrdma.get_actor` inside a replicated method: a name that is resolved when a message is sent.

    The name refers to whichever actor has it when the message is delivered.

    Attributes:
        _name: the actor's name with its namespace, which may be empty. A name without one is in the sender's namespace.
    """

    _name: str

    def __getattr__(self, method: str) -> NamedMethod:
        if method.startswith("_"):
            raise AttributeError(method)
        return NamedMethod(self._name, method)


@dataclass(frozen=True)
class NamedMethod:
    """A method of a `NamedActor`. It can be the target of `rayrdma.send` and of ``.remote()``."""

    object: str
    name: str
    num_returns: int = 1

    def __call__(self, *args: Any, **kwargs: Any) -> None:
        forbid_call_in_method()
        raise UsageError(f"this is only the name {self.object!r}, not a handle; get a handle with rayrdma.get_actor")

    def remote(self, *args: Any, **kwargs: Any) -> Any:
        """Call the method from a replicated method, and return a durable reference."""
        if not in_replicated_method():
            return self()
        return add_call(OutsideCall(Receiver(self.object), self.name), args, kwargs, self.num_returns)

    def options(self, *, num_returns: int = 1, **others: Any) -> NamedMethod:
        """Return this method with another number of results. A name does not reveal the number that it declares."""
        if not in_replicated_method():
            self()
        if others:
            raise UsageError(f"a call by name has no option {min(others)}; remove it")
        return NamedMethod(self.object, self.name, num_returns)

    call_async = __call__


def receiver_of(ref: ActorRef) -> Receiver:
    """Return the `Receiver` that identifies an actor in messages. It stays valid after a restore in another cluster."""
    return ref.spec.address(ref.name)


def _storage_path(spec: ActorSpec) -> str:
    return "" if spec.storage is None else storage_path_of(spec.storage.place)


def find_receiver(receiver: Receiver, sender: ActorSpec) -> ActorRef | None:
    """Return the actor that a message is addressed to, and restore it if necessary.

    Return None if the actor is gone for good: it was stopped, or it had no storage and ended with its Ray cluster.

    Raises:
        ValueError, EnvironmentProblem: the actor cannot be found now, but a later attempt may succeed.
    """
    actor_namespace, has_namespace, name = receiver.name.rpartition(NAMESPACE_SEPARATOR)
    if not receiver.origin:
        try:
            return find_or_restore(
                name, actor_namespace if has_namespace else _namespace(sender), _storage_path(sender) or None
            )
        except DurabilityMismatch as error:  # the message stays pending until the name is free again
            raise EnvironmentProblem(str(error)) from None
    ref = find_cached_member(receiver.name, receiver.origin) or find_running(receiver.name, receiver.name)
    if ref is None and receiver.storage_path:
        # Try the sender's storage path first, because both actors may have been copied to another path since.
        paths = [path for path in dict.fromkeys((_storage_path(sender), receiver.storage_path)) if path]
        for path in paths:
            if ref is None and (storage := resolve_storage(receiver.name, path)) is not None:
                is_own_handle = sender.origin == receiver.origin
                ref = _restore(
                    name, actor_namespace, path, storage, False, sender.ray.env_vars if is_own_handle else None
                )
        if ref is None and not _has_storage_traces(receiver, paths):
            raise EnvironmentProblem(
                f"{receiver.name!r} is neither running nor stored in {display_path(receiver.storage_path)}; "
                "make that storage available, or restore a backup if the files were deleted"
            )
    elif ref is not None and ref.spec.origin != receiver.origin and receiver.storage_path:
        # The receiver is not gone if a job without its storage path has merely taken its name.
        storage = resolve_storage(receiver.name, receiver.storage_path)
        if storage is not None and hides_stored_actor(ref, storage):
            raise EnvironmentProblem(str(other_storage_error(ref, storage)))
    # A newer actor with the same name but another actor id is a different receiver (rule M2 in ``outbox.py``).
    return ref if ref is not None and ref.spec.origin == receiver.origin else None


def _has_storage_traces(receiver: Receiver, paths: list[str]) -> bool:
    """Return whether the storage has traces of a receiver that cannot be restored, which shows that it was stopped.

    Without traces, the storage may merely be unavailable, for example unmounted.
    """
    # An id of this length belongs to an actor created in a pool. It has no files of its own, so any stored pool counts
    # as a trace.
    if len(receiver.origin) == POOLED_ACTOR_ID_DIGITS and stored_pools(receiver.storage_path, ended=True):
        return True
    return any(open_storage_files(actor_path_of(path, receiver.name)).execute(Epochs()) for path in paths)


def _namespace(spec: ActorSpec) -> str | None:
    """Return an actor's namespace, even if it was restored by its full name. None means that of the current job."""
    return spec.namespace if spec.storage is None else spec.storage.name.rpartition(NAMESPACE_SEPARATOR)[0]


class ClusterDirectory:
    """The implementation of `Directory`, which connects the background services to this module's lookups.

    It is defined here because the dependency is mutual: a lookup may restore an actor, which needs a `Directory`.
    """

    build_spec = staticmethod(build_actor_spec)
    find_receiver = staticmethod(find_receiver)

    def start_dispatcher(
        self, outboxes: OutboxView, calls: LocalCalls, log_directory: LogDirectory, spec: ActorSpec
    ) -> OutboxDispatcher:
        """Start the outbox dispatcher of a replica."""
        return OutboxDispatcher(find_receiver, outboxes, calls, log_directory, spec)

    def delete_children(self, spec: ActorSpec, names: dict[str, str]) -> None:
        """Delete the unnamed children of those among some actors that have expired."""
        delete_children_of_expired(find_receiver, spec, names)

    def wait_for_moving_caller(self, actor_id: str) -> None:
        """Return once no live caller is moving this member out of its pool."""
        with MoveLock(actor_id):
            pass

    def start_pool_controller(
        self,
        name: str,
        spec: ActorSpec,
        directory_name: str,
        stop_pool: Callable[[], None],
        is_active: Callable[[], bool],
    ) -> None:
        """Start the controller of a pool."""
        PoolController(self, name, spec, directory_name, stop_pool, is_active)


DIRECTORY: Directory = ClusterDirectory()
"""The `Directory` to pass to every new manager, replica actor and joined replica."""
