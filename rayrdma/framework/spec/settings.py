"""The options that are stored with an actor. This module does not import Ray, because replay processes load it."""

from __future__ import annotations

import json

from msgspec.structs import replace

from rayrdma.framework.earlier.added_fields import hashed_without
from rayrdma.model.regions import Record

POOL_KIND = "pool"
"""The class label (`ActorSpec.kind`) of a pool. It is part of the storage format."""


@hashed_without("ends_with_job")
class RaySettings(Record, frozen=True):
    """The options of a Ray actor that affect the processes of a replicated actor.

    Attributes:
        num_cpus: the CPUs that the actor reserves once, on the node of its manager.
        num_gpus, memory: the GPUs, and the bytes of memory, that each replica reserves.
        runtime_env: the runtime environment of the replicas as JSON; empty if there is none.
        is_detached: whether ``ray.get_actor`` finds the actor.
        concurrency: ``max_concurrency`` under the empty name, and the size of each of the ``concurrency_groups``.
        ends_with_job: whether the actor ends with the job that has created or restored it.
    """

    num_cpus: float = 0.0
    num_gpus: float = 0.0
    memory: float = 0.0
    runtime_env: str = ""
    is_detached: bool = False
    concurrency: tuple[tuple[str, int], ...] = ()
    ends_with_job: bool = False

    @property
    def has_lifetime(self) -> bool:
        """Whether the user has said if the actor outlives its job."""
        return self.is_detached or self.ends_with_job

    @property
    def resources(self) -> dict[str, float]:
        """The reserved amounts that are not 0, by Ray's resource names."""
        amounts = {"CPU": self.num_cpus, "GPU": self.num_gpus, "memory": self.memory}
        return {name: amount for name, amount in amounts.items() if amount}

    @property
    def env_vars(self) -> dict[str, str]:
        """The environment variables in the runtime environment."""
        return dict(json.loads(self.runtime_env or "{}").get("env_vars") or {})

    def with_env_vars(self, env_vars: dict[str, str]) -> RaySettings:
        """Return these settings with other environment variables."""
        environment = json.loads(self.runtime_env or "{}") | {"env_vars": env_vars}
        if not env_vars:
            del environment["env_vars"]
        return replace(self, runtime_env=json.dumps(environment, sort_keys=True) if environment else "")


NO_RAY_SETTINGS = RaySettings()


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
        ray: the options that come from Ray.
        transport: how replicas reach the copies of the log: "auto", "verbs" or "tcp".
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
    ray: RaySettings = NO_RAY_SETTINGS
    transport: str = "auto"


def is_primitive_kind(kind: str) -> bool:
    """Return whether a class label is a primitive's, which has the form of a call, such as ``Dict()``."""
    return kind.endswith(")")
