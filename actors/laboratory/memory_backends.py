"""Choose the transport for a memory: RDMA verbs, shared memory, or Ray channels."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.transports import SHARED_MEMORY


class ActorLocation(Protocol):
    """The facts about an actor's location that the choice of transport depends on.

    Attributes:
        host: the identity of the host that the actor runs on.
        no_device: the reason why that host has no usable RDMA device, or an empty string if it has one.
    """

    host: str
    no_device: str


def choose_memory_transport(
    wanted: str,
    memory: ActorLocation,
    processes: Sequence[ActorLocation],
    host: str,
    counts: bool,
    is_checked: bool = False,
) -> str:
    """Return the transport to use for a memory, and check that the cluster supports it.

    "auto" selects verbs if the memory and at least one process have an RDMA device. Otherwise it selects shm if all
    actors are on the coordinator's host, and ray-channel if they are not.

    Args:
        wanted: the requested transport, or "auto".
        memory: the location of the memory's actor.
        processes: the locations of the process actors.
        host: the identity of the coordinator's host.
        counts: whether the memory must count its operations, because it is planned to crash at one of them.
        is_checked: whether the protocol's own checks need a trace. "auto" then avoids verbs, which cannot give one.
    Raises:
        EnvironmentProblem: verbs was requested, but an actor's host has no RDMA device.
        UsageError: shm was requested across hosts, or the transport cannot count operations.
    """
    same_host = all(other.host == host for other in (memory, *processes))
    carrier = wanted
    if wanted == "auto":
        devices = not (is_checked or memory.no_device) and not all(other.no_device for other in processes)
        carrier = "verbs" if devices else "shm" if same_host and SHARED_MEMORY.is_dir() else "ray-channel"
    if carrier == "shm" and not same_host:
        raise UsageError("the shm transport needs all actors on one host; use --transport auto or ray-channel")
    if wanted == "verbs":
        for other in (memory, *processes):
            if other.no_device:
                raise EnvironmentProblem(f"the verbs transport needs an RDMA device on every node: {other.no_device}")
    if counts and carrier != "ray-channel":
        raise UsageError(
            f"over {carrier} a memory cannot count its operations, so it cannot crash at one; "
            "give a time (m0@0.5) or use --transport ray-channel"
        )
    return carrier
