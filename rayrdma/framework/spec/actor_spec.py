"""The specification of a replicated actor: its class, initial state, size, placement and storage."""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from rayrdma.framework.code.bundle import NO_CODE, ClassCode, read_code
from rayrdma.framework.code.class_inspection import GENERATOR, PROPERTY, Returns
from rayrdma.framework.core.consensus.entries import LogShape
from rayrdma.framework.core.consensus.interface import (
    ACCEPT_STATE,
    CLASS_VERSION,
    SHOW_CALLS,
    SHOW_STATE,
    TICK,
    UPGRADE,
)
from rayrdma.framework.core.pools.pool_machine import POOL_READS, MemberFacts
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS
from rayrdma.framework.core.serde.references import noting_pending
from rayrdma.framework.core.serde.values import MSGPACK_TYPES, dump
from rayrdma.framework.core.state_machine.context import forbid_call_in_method
from rayrdma.framework.core.state_machine.methods import RAY_METHODS
from rayrdma.framework.core.state_machine.outbox_records import OUTBOX_PREFIX, Receiver
from rayrdma.framework.earlier.added_fields import hashed_without
from rayrdma.framework.node.transport import AUTO, VERBS
from rayrdma.framework.spec.arguments import pack_checked_arguments
from rayrdma.framework.spec.job_environment import NO_ENVIRONMENT, JobEnvironment
from rayrdma.framework.spec.settings import NO_RAY_SETTINGS, POOL_KIND, RaySettings, Settings, is_primitive_kind
from rayrdma.framework.storage.paths import display_path, sibling_actor_path, storage_path_of
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import Region
from rayrdma.system.needs import ANY, Needs
from rayrdma.transports.blobs.blob import NewBlob, blob_in_heap
from rayrdma.version import FORMAT, VERSION

BUILT_IN_READS = CLASS_VERSION, SHOW_STATE, SHOW_CALLS
BUILT_IN_METHODS = UPGRADE, ACCEPT_STATE, TICK, *BUILT_IN_READS, *RAY_METHODS


class NotRestored(EnvironmentProblem):
    """The actor was not created: its stored state cannot be restored, or there is not enough shared memory for it."""


class VerbsUnavailable(NotRestored):
    """An actor requires RDMA, but one of its nodes cannot use it."""


class OwnedElsewhere(NotRestored):
    """The actor was not restored because another cluster owns it. A takeover overrides that owner."""


class ManagerUnavailable(EnvironmentProblem):
    """The actor's manager cannot restart or finish stopping yet, and is retrying. The name stays reserved meanwhile."""


@dataclass(frozen=True)
class Storage:
    """Where and how an actor is stored, so that another cluster can restore it.

    Attributes:
        name: the actor's full name.
        place: the path or URI of the actor's own directory below the storage path.
        settings: the options that the actor was created with; None if it cannot be recreated from its name alone.
        flush_seconds: how long an acknowledged call may remain unstored.
        keep: for how many seconds every earlier state remains restorable.
        take_over: whether to take the actor from another cluster that is still running it.
        epoch: the number of this cluster's period of ownership in the storage; 0 until the cluster has claimed one.
        began: the log's timestamp at the start of the epoch, in nanoseconds.
        stuck: whether a message from the actor to itself was pending throughout the previous epoch, which suggests that
            executing it kills the process.
        moved: why the actor was moved out of its pool, in this epoch or an earlier one; empty if it never was.
    """

    name: str
    place: str
    settings: Settings | None = None
    flush_seconds: float = 0.0
    keep: float = 0.0
    take_over: bool = False
    epoch: int = 0
    began: int = 0
    stuck: bool = False
    moved: str = ""

    @property
    def display_path(self) -> str:
        """The path of the actor's directory for display, without credentials and URI options."""
        return display_path(self.place)

    def for_sibling(self, name: str, settings: Settings | None) -> Storage:
        """Return the storage of another actor in this storage path, with the same ``flush_seconds`` and ``keep``."""
        return Storage(name, sibling_actor_path(self.place, name), settings, self.flush_seconds, self.keep)


@hashed_without("leader_node", "environment", "missing", "name")
@dataclass(frozen=True)
class ActorSpec:
    """Everything that is needed to create a replicated actor and to connect to it.

    Attributes:
        kind: the name of the actor's class.
        reads: maps each method's name to whether the method is read-only.
        first: the actor's initial state, pickled with cloudpickle.
        replicas: the number of replicas that run in their own Ray actors.
        memories: the number of copies of the log.
        shape: the log's dimensions, including the maximum size of the state.
        machines: the ids of the Ray nodes that host the actor initially, or to which it has spread. The first is
            the node on which it is created.
        processes: the maximum number of processes that can run a replica at the same time.
        regions: additional regions of registers in each memory (log copy), besides those of the log.
        needs: the resources and labels that a node must have to replace a lost node.
        code: the version of the class with which replicas start.
        present: the version of the class that replicas run now, after any upgrades.
        storage: where the actor is stored; None if it ends with its Ray cluster.
        atomic: whether a method that raises leaves the state unchanged.
        namespace: the Ray namespace whose jobs find the actor by its name. Empty means the jobs without a namespace,
            and None means all jobs.
        format: the format number of the rayrdma version that created the actor.
        birth: the unique instance id, which keeps a later actor of the same name from finding this one's log copies.
        origin: the unique actor id. Unlike the instance id, a stored actor keeps it from one cluster to the next.
        ttl: the seconds after its last call at which the actor stops; 0 means never.
        job: the Ray job that created the actor, and whose modules the actor's processes can import.
        moved: why the actor was moved out of its pool, if that move created this instance; otherwise empty.
        first_time_ns: the log time of the initial state if a move created this instance; otherwise 0.
        verify: whether a call is acknowledged only after a follower has reproduced it.
        hash_seed: the PYTHONHASHSEED of the actor's Ray processes; empty if each has its own.
        returns: the members of the class that handles treat specially.
        ray: the options of the actor's Ray processes.
        waits: the names of the async methods.
        transport: the option of that name.
        may_spread: whether the actor moves from one node to several when the cluster grows.
        leader_node: the node that the user has named in ``scheduling_strategy``; empty if there is none.
        environment: that of the job which first created the actor.
        missing: the part of ``environment`` that the actor's processes lack, because another job has restored it.
        name: the actor's full name; empty until it is created.
    """

    kind: str
    reads: Mapping[str, bool]
    first: bytes
    replicas: int
    memories: int
    shape: LogShape
    machines: tuple[str, ...]
    processes: int = 16
    regions: tuple[Region, ...] = ()
    needs: Needs = ANY
    code: ClassCode = NO_CODE
    present: ClassCode = NO_CODE
    storage: Storage | None = None
    atomic: bool = False
    namespace: str | None = None
    format: int = FORMAT
    birth: str = field(default_factory=lambda: uuid.uuid4().hex)
    origin: str = field(default_factory=lambda: uuid.uuid4().hex)
    ttl: float = 0.0
    job: str = ""
    moved: str = ""
    first_time_ns: int = 0
    verify: bool = False
    hash_seed: str = ""
    returns: Returns = ()
    ray: RaySettings = NO_RAY_SETTINGS
    waits: tuple[str, ...] = ()
    transport: str = AUTO
    may_spread: bool = False
    leader_node: str = ""
    environment: JobEnvironment = NO_ENVIRONMENT
    missing: JobEnvironment = NO_ENVIRONMENT
    name: str = ""

    @property
    def has_memory_actors(self) -> bool:
        """Whether Ray actors host the memories. Otherwise the manager creates them, in its node's shared memory."""
        return len(self.machines) > 1 or self.transport == VERBS

    @property
    def is_pool(self) -> bool:
        """Whether the actor is a pool, whose state holds many pooled actors."""
        return self.kind == POOL_KIND

    @property
    def is_primitive(self) -> bool:
        """Whether the actor is a primitive, such as a Dict or a Queue.

        Stored specs have no flag for this, so ``kind`` decides: a primitive's ends with its arguments, as in
        ``Queue(0)``, whereas that of a user's class is a dotted name.
        """
        return is_primitive_kind(self.kind)

    def for_pooled_actor(self, facts: MemberFacts) -> ActorSpec:
        """Return the spec of one actor in this pool, given the ``facts`` that the pool reports about that actor.

        Only the fields that its callers and its outbox dispatcher need are replaced. The others describe the pool.
        """
        storage = None if self.storage is None else self.storage.for_sibling(facts.name, self.storage.settings)
        return replace(
            self,
            kind=facts.kind,
            reads=facts.methods,
            returns=facts.returns,
            shape=msgspec.structs.replace(self.shape, state_bytes=facts.state_bytes),
            present=msgspec.structs.replace(NO_CODE, version=facts.version),
            storage=storage,
            namespace=facts.namespace,
            origin=facts.origin,
            ttl=facts.ttl,
        )

    def shared_memory_name(self, name: str, machine: str) -> str:
        """Return the name of the shared-memory directory of the actor ``name`` on the node with the id ``machine``."""
        return f"rayrdma-{hashlib.blake2b(f'{machine}/{name}/{self.birth}'.encode(), digest_size=8).hexdigest()}"

    def upgraded(self, version: bytes) -> ActorSpec:
        """Return the spec after an upgrade. ``code`` is unchanged, so replicas still start with the original version.

        Args:
            version: the encoded `ClassCode` of the new version; empty if there was no upgrade.
        """
        if not version:
            return self
        code = read_code(version)
        return replace(self, reads=code.methods, returns=code.returns, waits=code.waits, present=code)

    def pack(self, args: Sequence[Any], kwargs: Mapping[str, Any], new_blob: NewBlob = blob_in_heap) -> bytes:
        """Return the arguments of a call, serialized for the log.

        Their size is checked here, on the client, because a call that the log rejected would delay the client's next
        call.

        Raises:
            UsageError: the arguments cannot be serialized, or exceed the actor's size limit.
        """
        arguments = pack_checked_arguments(args, kwargs, new_blob)
        if arguments is not NO_ARGUMENTS and len(arguments) > self.shape.limit:
            raise self._too_large(arguments)
        return arguments

    def pack_call(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], new_blob: NewBlob
    ) -> tuple[bytes, dict[str, Any]]:
        """Return what `pack` does, and the ObjectRefs inside the arguments whose values that still lacks, by name."""
        if kwargs or not MSGPACK_TYPES.issuperset(map(type, args)):
            return noting_pending(self.pack, args, kwargs, new_blob)
        forbid_call_in_method()
        arguments = dump((tuple(args), {}), "the arguments", True, None, new_blob) if args else NO_ARGUMENTS
        if arguments is not NO_ARGUMENTS and len(arguments) > self.shape.limit:
            raise self._too_large(arguments)
        return arguments, {}

    def _too_large(self, arguments: bytes) -> UsageError:
        return UsageError(
            f"arguments of {len(arguments)} bytes are too large for this actor, whose limit is {self.shape.limit} "
            "bytes; create it with a larger state_bytes"
        )

    def address(self, name: str) -> Receiver:
        """Return what identifies the actor of this spec and full name in a message, even in another cluster."""
        return Receiver(name, self.origin, "" if self.storage is None else storage_path_of(self.storage.place))

    def is_read_only(self, method: str) -> bool:
        """Return whether a method is read-only.

        Raises:
            AttributeError: the actor has no such method.
        """
        if method not in self.reads:
            if method in BUILT_IN_METHODS or method.startswith(OUTBOX_PREFIX):
                return method in BUILT_IN_READS
            if self.is_primitive and not method.startswith("_"):
                return False  # an older release may have stored the primitive before it had this method
            if (method, GENERATOR) in self.returns:
                raise AttributeError(
                    f"{self.kind}.{method} is a generator, which a handle cannot call; return a list instead of "
                    "using yield"
                )
            public = (name for name in self.reads if not name.startswith("_"))
            raise AttributeError(f"{self.kind} has no method {method!r}; it has {', '.join(public)}")
        return self.reads[method]

    def is_property(self, name: str) -> bool:
        """Return whether a member of the class is a property, which a handle evaluates when it is accessed."""
        return (name, PROPERTY) in self.returns

    def skips_log(self, method: str) -> bool:
        """Return whether a call to a method is served as a read, without an entry in the log.

        If the actor has a ttl, even read-only methods go through the log, because each call postpones the expiry.
        """
        if self.kind == POOL_KIND:
            return method in POOL_READS or method.startswith(CLASS_VERSION)
        return self.is_read_only(method) and (not self.ttl or method in BUILT_IN_READS)


def spec_from_response(name: str, response: ActorSpec | EnvironmentProblem | str) -> ActorSpec:
    """Return the spec in a response of `Gateway.describe`, or raise the error that the response stands for.

    Args:
        response: the actor's spec, an error, or the version of rayrdma that the actor runs on if that is incompatible.
    Raises:
        EnvironmentProblem: the actor was created by an incompatible version of rayrdma.
        NotRestored: the actor's stored state could not be restored.
        Unavailable: the actor's manager cannot restart yet.
        ActorStopped: the actor's log copies are gone, and its name is about to be released.
    """
    if isinstance(response, EnvironmentProblem):
        raise response
    if isinstance(response, str):
        raise EnvironmentProblem(
            f"{name!r} runs on rayrdma {response}, but this process has {VERSION} (format {FORMAT}); install the same "
            "version for both"
        )
    return response
