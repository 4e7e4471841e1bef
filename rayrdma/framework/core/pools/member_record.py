"""The serialized forms of a pool's member and of its class, for commands, snapshots and storage."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b

import msgspec

from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.model.regions import Record


class PooledClass(Record, frozen=True):
    """One version of a class. A pool holds it once, however many members use it.

    Attributes:
        code: the encoded code bundle, from which a process loads the class.
        version: a fingerprint that is equal for equal code.
        methods: the method names, each mapped to whether the method is read-only.
        ready_made: whether the class is a built-in primitive, such as a Dict, whose methods are known to be fast.
        returns: the methods that handles treat specially. The pool only passes this on to them.
    """

    code: bytes
    version: str
    methods: dict[str, bool]
    ready_made: bool = False
    returns: tuple[tuple[str, int], ...] = ()


class MemberRecord(msgspec.Struct, array_like=True, gc=False):
    """Everything that a pool's snapshot holds about one member.

    Attributes:
        name: the actor's full name.
        origin: the actor id, to which calls are addressed. It is never reused, even by a later actor of the same name.
        kind: the name of the actor's class.
        namespace, atomic, state_bytes: the actor's `rayrdma.replicated` options of these names.
        ttl: the seconds after its last call at which the actor expires; 0 if it never does.
        key: the key of the actor's `PooledClass` in the pool.
        watched: whether calling the actor may run user code, so that its calls need checks and the watchdog.
        state: the actor's instance, pickled by `pack_state`.
        social: whether the actor may hold a handle to another member. Only then can its commands reach other members.
        mail: a snapshot of the actor's outbox.
        since: the pickled calls that ``mail`` reflects but ``state`` does not; empty unless the instance could not be
            pickled after them.
        deferred: the commands that neither ``state`` nor ``mail`` reflects, because this process could not execute
            them.
        used: the log time of the actor's last command, in nanoseconds.
        changes: the number of commands that the actor has received.
        leaves: why the actor is being moved out to become a stand-alone actor; empty if it is not. Once this is set,
            the pool executes no more of its calls.
        trouble: the last error of that move; empty if there was none.
        outcomes: the encoded original outcomes of the first ``deferred`` commands, which executing them must reproduce.
        verify, call_deadline: the actor's `rayrdma.replicated` options of these names. A deadline of 0 is the default.
        has_transacted: whether the actor has taken part in a transaction, which it could not do outside the pool.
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
    verify: bool = False
    call_deadline: float = 0.0
    has_transacted: bool = False

    @property
    def size(self) -> int:
        """The size of the state and the outbox in bytes, as of when they were last serialized."""
        return len(self.state) + len(self.mail)


read_class: Callable[[bytes], PooledClass] = msgspec.msgpack.Decoder(PooledClass).decode
read_record: Callable[[bytes], MemberRecord] = msgspec.msgpack.Decoder(MemberRecord).decode


def pooled_class_key(pooled: bytes) -> str:
    """Return the key under which a pool stores an encoded `PooledClass`: a hash of its bytes."""
    return blake2b(pooled, digest_size=8).hexdigest()
