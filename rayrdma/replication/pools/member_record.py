"""A member of a pool and its class, as commands, snapshots and storages have them."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b

import msgspec

from rayrdma.model.regions import Record
from rayrdma.replication.consensus.interface import Moment


class PooledClass(Record, frozen=True):
    """One version of a class. A pool has it once, however many objects it has.

    Attributes:
        code: as `Load` takes it.
        version: equal for equal code.
        methods: its public methods, and whether they only read.
        ready_made: whether it is of this package, so that its methods are known to be quick.
    """

    code: bytes
    version: str
    methods: dict[str, bool]
    ready_made: bool = False


class MemberRecord(msgspec.Struct, array_like=True, gc=False):
    """All of a member, as snapshots have it.

    Attributes:
        name: its full name.
        origin: what no other object has, also no later one of this name. Calls are addressed to it.
        kind: the name of its class.
        namespace, atomic, state_bytes: as `rayrdma.replicated` has them.
        ttl: seconds after its last call at which it is gone; 0: never.
        key: of its `PooledClass`.
        watched: whether code of the user's may run when it is called.
        state: its value, by `pack_state`.
        social: whether it may have the handle of another member. Only then its commands may reach others.
        mail: a snapshot of its `Mail`.
        since: the calls that ``state`` lacks and ``mail`` has, pickled; there are some only if the value can not be.
        deferred: commands that both lack, for they could not be carried out in this process.
        used: the time of its last command, in nanoseconds.
        changes: how many commands it has had.
        leaves: why it is being moved to processes of its own; from then on it takes no calls here.
        trouble: why that has not worked so far.
        outcomes: the stored outcomes of the first ``deferred`` commands, which they must reproduce: see `outcomes`.
    """

    name: str
    origin: str
    kind: str
    namespace: str | None
    atomic: bool
    state_bytes: int
    ttl: float
    key: str
    watched: bool
    state: bytes
    social: bool = False
    mail: bytes = b""
    since: bytes = b""
    deferred: tuple[tuple[str, bytes, Moment], ...] = ()
    used: int = 0
    changes: int = 0
    leaves: str = ""
    trouble: str = ""
    outcomes: bytes = b""

    @property
    def size(self) -> int:
        """Its bytes, as it was last pickled."""
        return len(self.state) + len(self.mail)


read_class: Callable[[bytes], PooledClass] = msgspec.msgpack.Decoder(PooledClass).decode
read_record: Callable[[bytes], MemberRecord] = msgspec.msgpack.Decoder(MemberRecord).decode


def key_of(pooled: bytes) -> str:
    """What a pool knows an encoded `PooledClass` by."""
    return blake2b(pooled, digest_size=8).hexdigest()
