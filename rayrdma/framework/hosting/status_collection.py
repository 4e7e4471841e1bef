"""Collects an actor's status from all its Ray actors, and decides whether the actor is healthy."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

import ray
from ray.exceptions import ActorUnschedulableError, GetTimeoutError, RayActorError

from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.core.inspection.records import CallInfo
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.port_check import probe_port
from rayrdma.framework.node.transport import VERBS
from rayrdma.framework.replica.call_settler import SETTLE_JOB
from rayrdma.framework.replica.journaler import JOURNAL_JOB
from rayrdma.framework.replica.status_stuck import STUCK_JOB
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.limits import LARGE_STATE_BYTES, LARGE_STATE_REPLICAS
from rayrdma.framework.spec.status import (
    ALL_MEMBERS,
    MAX_LISTED_LEADERS,
    NOT_PARTICIPATING,
    Failure,
    NodeStatus,
    ReplicaStatus,
    Status,
    tolerated_node_losses,
)
from rayrdma.system.process.omega import is_process_dead
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import actor_names, actors_of, addresses, draining
from rayrdma.transports.verbs.here import RDMA_JOB

STATUS_RESPONSE_TIMEOUT_S = 1.0
"""How long each of the other Ray actors, and each node's TCP port, has to respond while a status is collected."""
VITAL_JOBS = JOURNAL_JOB, SETTLE_JOB, STUCK_JOB
"""While one of these jobs fails, accepted work is not stored or does not continue, so the actor is not healthy."""


def collect_status(
    name: str, spec: ActorSpec, log_directory: LogDirectory, members: str, listed: Collection[str] | None = None
) -> Status:
    """Return an actor's status, collected from those of its Ray actors that respond in time.

    Args:
        members: which of a pool's members to include: an actor id, `ALL_MEMBERS`, or empty for none.
        listed: the names of the actor's Ray actors, if the caller has just listed them.
    """
    listed = actor_names() if listed is None else listed
    node_addresses = addresses()
    responses = query_replicas(name, spec, members, listed)
    replicas = [replica for reported in responses.values() for replica in reported or ()]
    pids = {log_directory.membership.pid(process) or 0 for process in log_directory.membership.registered()}
    pids -= {replica.pid for replica in replicas}
    joined = tuple(sorted(pid for pid in pids if not is_process_dead(pid)))
    processes = {actor: reported[0].process for actor, reported in responses.items() if reported}
    nodes = tuple(
        NodeStatus(
            id=share.machine,
            address=node_addresses.get(share.machine, ""),
            memories=len(share.memories),
            reachable=not probe_port(share, STATUS_RESPONSE_TIMEOUT_S),
            replicas=tuple(actor for actor, process in processes.items() if process in range(*share.ids)),
        )
        for share in log_directory.segments.shares
    )
    reachable_memories = [node.memories for node in nodes if node.reachable]
    usable_nodes = {share.machine for share in log_directory.segments.shares} & node_addresses.keys() - draining()
    all_hosting = None not in responses.values() and all(replica.process != NOT_PARTICIPATING for replica in replicas)
    has_leader = not spec.replicas or bool(joined) or any(replica.leads for replica in replicas)
    responsive = [actor for actor, reported in responses.items() if reported is not None]
    failures = _failures_of(name, spec, responsive, listed)
    if log_directory.segments.transport != VERBS:  # after a fallback, a broken device no longer affects the actor
        failures = tuple(failure for failure in failures if not failure.job.startswith(RDMA_JOB))
    is_healthy = (
        all_hosting
        and has_leader
        and len(reachable_memories) == len(usable_nodes) == len(spec.machines)
        and _has_enough_replicas(spec, replicas, log_directory)
        and not any(replica.has_diverged for replica in replicas)
        and not any(failure.job in VITAL_JOBS or failure.job.startswith(RDMA_JOB) for failure in failures)
    )
    return Status(
        name=name,
        kind=spec.kind,
        machines=tuple(
            node_addresses.get(share.machine, "one that is lost") for share in log_directory.segments.shares
        ),
        memories=spec.memories,
        silent=spec.memories - sum(reachable_memories),
        applied=max((replica.applied for replica in replicas), default=0),
        replicas={actor: reported[0] if reported else None for actor, reported in responses.items() if reported != []},
        joined=joined,
        leaders=_recent_leaders([replica.leaders for replica in replicas]),
        storage="" if spec.storage is None else spec.storage.display_path,
        moved=spec.moved or ("" if spec.storage is None else spec.storage.moved),
        may_lose=tolerated_node_losses(reachable_memories, spec.memories),
        lacks=_describe_missing_nodes(spec, len(usable_nodes)),
        whole=is_healthy,
        failures=failures,
        transport=log_directory.segments.transport,
        transport_reason=log_directory.segments.shares[0].transport_reason or "the actor runs on one node",
        nodes=nodes,
    )


def _recent_leaders(histories: list[tuple[tuple[float, int], ...]]) -> tuple[tuple[float, int], ...]:
    """Return the last leader changes from the longest history that ends with the latest leader.

    Each replica notes its own time of a change, so the latest time can be that of one which has just restarted.
    """
    histories = [history for history in histories if history]
    if not histories:
        return ()
    _, leader = max(history[-1] for history in histories)
    current = (history[-MAX_LISTED_LEADERS:] for history in histories if history[-1][1] == leader)
    return max(current, key=lambda history: (len(history), history[-1]))


def _failures_of(
    name: str, spec: ActorSpec, responsive: Collection[str], listed: Collection[str]
) -> tuple[Failure, ...]:
    """Return the background jobs that are failing in the named gateways and in the actor's memory actors."""
    actors = [*gateways_of(name, responsive).values()]
    if spec.has_memory_actors:  # they run the TCP servers and a pool's watchdogs
        actors += actors_of(name, r"/memory-\d+", listed).values()
    return collect_failures(actors)


def _describe_missing_nodes(spec: ActorSpec, usable_nodes: int) -> str:
    """Describe the nodes that the actor still needs, given how many usable ones it has. Empty if it needs none."""
    missing = len(spec.machines) - usable_nodes
    if not missing:
        return ""
    if len(spec.machines) == 1 or not spec.replicas:
        return "a node that is not lost or draining, but this actor cannot move to another node"
    needs = spec.needs.words
    return f"{missing} more node{'s' * (missing > 1)}{needs and f' with {needs}'} and enough free shared memory"


def _has_enough_replicas(spec: ActorSpec, replicas: list[ReplicaStatus], log_directory: LogDirectory) -> bool:
    """Return whether the actor has enough replicas, on enough different nodes. A large state needs fewer."""
    shares = log_directory.segments.shares
    nodes_with_replica = sum(any(replica.process in range(*share.ids) for replica in replicas) for share in shares)
    if nodes_with_replica < min(spec.replicas, len(shares)):
        return False
    large = not spec.has_memory_actors and any(replica.size > LARGE_STATE_BYTES // 2 for replica in replicas)
    return len(replicas) >= (min(LARGE_STATE_REPLICAS, spec.replicas) if large else spec.replicas)


def query_replicas(
    name: str, spec: ActorSpec, members: str = "", listed: Collection[str] | None = None
) -> dict[str, list[ReplicaStatus] | None]:
    """Return each gateway's result of `replicas`, by Ray actor name. None means that it did not respond in time."""
    calls = {actor: gateway.replicas.remote(members) for actor, gateway in gateways_of(name, listed).items()}
    ray.wait(
        list(calls.values()),
        num_returns=len(calls),
        timeout=STATUS_RESPONSE_TIMEOUT_S * (5 if members == ALL_MEMBERS and spec.is_pool else 1),
    )
    return {actor: _response_if_ready(call) for actor, call in calls.items()}


def collect_failures(actors: Iterable[Any]) -> tuple[Failure, ...]:
    """Return the background jobs that are failing in these Ray actors, skipping those that do not respond."""
    return tuple(_concatenated([actor.failures.options(max_task_retries=0).remote() for actor in actors]))


def collect_blocked_calls(name: str, retained: int) -> list[CallInfo]:
    """Return an actor's calls and tasks if one of them blocks its leader; otherwise an empty list."""
    gateways = gateways_of(name).values() if head().is_reachable() else ()
    calls = _concatenated([gateway.blocked_calls.remote(retained) for gateway in gateways])
    return [*{call.id: call for call in calls}.values()]  # a deposed leader may be blocked too


def _concatenated(calls: list[ray.ObjectRef]) -> list[Any]:
    """Return the items of the lists that these calls return in time."""
    ray.wait(calls, num_returns=len(calls), timeout=STATUS_RESPONSE_TIMEOUT_S)
    return [item for call in calls for item in _response_if_ready(call) or ()]


def _response_if_ready(call: ray.ObjectRef) -> list[Any] | None:
    """Return a Ray actor's response, or None if there is none, as while the actor restarts."""
    try:
        return ray.get(call, timeout=0)  # type: ignore[no-any-return]
    except (RayActorError, ActorUnschedulableError, GetTimeoutError):
        return None
