"""What a replicated object is made of, as whoever makes it says it."""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from rayrdma.actors.objects.code.bundle import NO_CODE, ClassCode, read_code
from rayrdma.actors.objects.spec.arguments import packed
from rayrdma.actors.objects.spec.settings import POOL, Settings
from rayrdma.clusters.needs import ANY, Needs
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import Region
from rayrdma.replication.consensus.entries import LogShape
from rayrdma.replication.consensus.interface import CLASS_VERSION, UPGRADE
from rayrdma.replication.pools.pool_machine import OWN_READS, MemberFacts
from rayrdma.replication.state_machine.outbox_records import MAIL
from rayrdma.storage.paths import beside, without_keys
from rayrdma.version import FORMAT, VERSION


class NotRestored(EnvironmentProblem):
    """What is stored of an object can not be had, or it has no room, so there is none."""


class Unavailable(EnvironmentProblem):
    """A manager cannot restart or finish stopping yet, and keeps trying. The actor keeps its name meanwhile."""


@dataclass(frozen=True)
class Storage:
    """Where an object is kept, so that another cluster can go on with it.

    Attributes:
        name: of the object.
        place: of its files.
        settings: that it was made with; None: its name alone is not enough to make it.
        flush_seconds: so long what was answered may not be stored yet.
        keep: so many seconds every state stays there.
        take_over: whether another cluster loses it that still lives.
        epoch: that this cluster is there.
        began: the time of the log at the beginning of that, in nanoseconds.
        stuck: as the first `Snapshot` of that says.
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

    @property
    def where(self) -> str:
        """The place for people to read."""
        return without_keys(self.place)

    def of(self, name: str, settings: Settings | None) -> Storage:
        """That of another object beside this one, which is kept as long, and loses as little."""
        return Storage(name, beside(self.place, name), settings, self.flush_seconds, self.keep)


@dataclass(frozen=True)
class ObjectSpec:
    """An object to be.

    Attributes:
        kind: the name of its class.
        reads: its methods, and whether they only read.
        first: the object in its first state, by cloudpickle.
        replicas: that live in actors of their own.
        shape: of the log; it says how large the state may be.
        machines: that have a part of it at first, by Ray's names; where it is made is the first.
        processes: that may hold it at a time.
        regions: of its memories, beside those of the log.
        needs: of the machines that take the place of lost ones.
        code: of its class, with which replicas begin.
        present: of its class, which they run by now.
        storage: where it is kept, if it outlives its Ray.
        atomic: whether a method that raises changes nothing.
        namespace: of the jobs that find it by its name; empty: of those without one; None: of all.
        format: of the version of this package that made it.
        birth: what no other object has: the next one of this name does not find the memories of this one.
        origin: the same, but a stored object keeps it from cluster to cluster.
        ttl: seconds after its last call at which it ends; 0: never.
        job: that has made it, and whose modules its processes have.
        moved: why it has left its pool, if it was in one.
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

    @property
    def is_pool(self) -> bool:
        """Whether its state is many objects."""
        return self.kind == POOL

    @property
    def is_primitive(self) -> bool:
        """Whether the actor is a primitive, such as a Dict or a Queue.

        Stored specs have no flag for this. A primitive's label includes its arguments, as in ``Queue(0)``, whereas that
        of a user's class is a dotted name.
        """
        return self.kind.endswith(")")

    def of_member(self, facts: MemberFacts) -> ObjectSpec:
        """What a member of this pool is made of, as far as its callers and its courier have to know."""
        storage = None if self.storage is None else self.storage.of(facts.name, self.storage.settings)
        return replace(
            self,
            kind=facts.kind,
            reads=facts.methods,
            shape=msgspec.structs.replace(self.shape, state_bytes=facts.state_bytes),
            present=msgspec.structs.replace(NO_CODE, version=facts.version),
            storage=storage,
            namespace=facts.namespace,
            origin=facts.origin,
            ttl=facts.ttl,
        )

    def folder(self, name: str, machine: str) -> str:
        """The name of the folder that the object ``name`` has on a machine."""
        return f"rayrdma-{hashlib.blake2b(f'{machine}/{name}/{self.birth}'.encode(), digest_size=8).hexdigest()}"

    def upgraded(self, version: bytes) -> ObjectSpec:
        """The same after an upgrade to this version, as `UPGRADE` takes it. Replicas begin as before."""
        if not version:
            return self
        code = read_code(version)
        return replace(self, reads=code.methods, present=code)

    def pack(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """The arguments of a call as they go into the log.

        Raises:
            UsageError: they can not go there, or there is no room for them. If the log had to say that, the next call
                would have to wait.
        """
        arguments, most = packed(args, kwargs, self.storage is not None), self.shape.limit
        if len(arguments) > most:
            raise UsageError(
                f"arguments of {len(arguments)} bytes are too large for this object, which takes {most}: make it with "
                "more state_bytes"
            )
        return arguments

    def only_reads(self, method: str) -> bool:
        """Whether a method changes nothing.

        Raises:
            AttributeError: there is no such method.
        """
        if method not in self.reads:
            if method in (UPGRADE, CLASS_VERSION) or method.startswith(MAIL):
                return method == CLASS_VERSION
            if self.is_primitive and not method.startswith("_"):
                return False  # a stored primitive's method table may predate the method
            raise AttributeError(f"{self.kind} has no method {method!r}; it has {', '.join(self.reads)}")
        return self.reads[method]

    def skips_log(self, method: str) -> bool:
        """Whether a call is made as a read. Where there is a ttl the log has to know of reads, too."""
        if self.kind == POOL:
            return method in OWN_READS or method.startswith(CLASS_VERSION)
        return self.only_reads(method) and (not self.ttl or method == CLASS_VERSION)


def expect_spec(name: str, told: ObjectSpec | EnvironmentProblem | str) -> ObjectSpec:
    """That of the object ``name``, as `Gateway.describe` told it.

    Raises:
        EnvironmentProblem: it was made by another version of this package.
        NotRestored: it could not go on with what is stored.
        Unavailable: its manager cannot restart yet.
        ObjectStopped: its memories are gone, and its name is about to be released.
    """
    if isinstance(told, EnvironmentProblem):
        raise told
    if isinstance(told, str):
        raise EnvironmentProblem(
            f"{name!r} runs on rayrdma {told}, but this process has {VERSION} (format {FORMAT}); install the same "
            "version for both"
        )
    return told
