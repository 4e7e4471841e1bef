"""The options that are stored with an actor. This module does not import Ray, because replay processes load it."""

from __future__ import annotations

from rayrdma.model.regions import Record

POOL_KIND = "pool"
"""The class label (`ActorSpec.kind`) of a pool. It is part of the storage format."""


class Settings(Record, frozen=True):
    """The options of `rayrdma.replicated`. They are stored with an actor, so that its name is enough to restore it.

    Attributes:
        replicas: the number of replicas that run in Ray actors.
        memories: the number of copies of the log.
        machines: the number of nodes to spread the actor over; None lets the placement decide.
        state_bytes: the maximum size of the actor's state.
        resources: Ray resources that a node must have to host the actor.
        labels: Ray labels that a node must have to host the actor.
        atomic: whether a method that raises leaves the state unchanged.
        flush_seconds: how long an acknowledged call may remain unstored; None if the user did not specify it.
        keep: how many seconds earlier states remain in storage; None if the user did not specify it.
        ttl: seconds after its last call at which the actor stops; 0 means never.
        verify: whether a call is acknowledged only after a follower has reproduced it.
        call_deadline: the seconds for which a call may run while the actor is in a pool; 0 means the default.
    """

    replicas: int
    memories: int
    machines: int | None
    state_bytes: int
    resources: dict[str, float]
    labels: dict[str, str]
    atomic: bool
    flush_seconds: float | None = None
    keep: float | None = None
    ttl: float = 0.0
    verify: bool = False
    call_deadline: float = 0.0
