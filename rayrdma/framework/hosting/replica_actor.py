"""The Ray actors that host a replicated actor's replicas, apart from the replica in its manager.

Each is also a `Gateway`, so on several nodes it serves the calls made on its own node. A background job restarts a
missing replica. One lock serializes starting and removing the replica.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import threading
import time
from collections.abc import Mapping
from typing import Any

import ray
from ray.exceptions import ActorDiedError

from rayrdma.framework.common import background_failures
from rayrdma.framework.common.ray_tasks import ray_method
from rayrdma.framework.common.scheduler import Job
from rayrdma.framework.hosting.gateway import (
    CALLS_GROUP,
    CRASH_LOOP_WINDOW_S,
    GATEWAY_RAY_OPTIONS,
    Gateway,
)
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.replica.supervisor import RESTART_DELAY_S, RESTART_JOB
from rayrdma.framework.spec.actor_spec import ActorSpec, ManagerUnavailable, spec_from_response
from rayrdma.system.ray_support.nodes import NAMESPACE, pinned_actor_options, this_node_id
from rayrdma.system.ray_support.ray_private import actor_class_by_name
from rayrdma.version import FORMAT

KILL_WAIT_S = 10.0
"""How long a Ray actor that has asked Ray to kill it waits for that."""
MEASUREMENT_WAIT_S = 4.0
"""How long `ReplicaHost.leave_if_larger` waits for a measurement. The manager's next health check repeats the call."""
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3
MMAP_THRESHOLD_BYTES, TRIM_THRESHOLD_BYTES = 8 << 20, 32 << 20
"""The size from which glibc returns an allocation to the OS as soon as it is freed, and the free space that it keeps.

Memory that is returned must be faulted in again, which costs several times as much as copying a large argument.
"""


def release_free_heap() -> None:
    """Release free heap memory to the OS from now on, so that old copies of a large state do not stay resident."""
    gc.collect()
    gc.freeze()  # otherwise every collection scans all of Ray's Python objects while callers wait
    with contextlib.suppress(AttributeError):  # a C library other than glibc lacks these functions
        ctypes.CDLL(None).mallopt(M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES)
        ctypes.CDLL(None).mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
        ctypes.CDLL(None).malloc_trim(0)


class ReplicaHost(Gateway):
    """The implementation of the Ray actor `ReplicaActor`. If it dies, Ray restarts it and it rejoins the log.

    Args:
        name: the replicated actor's full name.
        directory: starts the background services that find and create other actors.
    """

    def __init__(self, name: str, directory: Directory) -> None:
        release_free_heap()  # while the manager starts, so that the second call has little to scan
        try:
            spec = _fetch_spec(name)
        except ActorDiedError:  # the actor has ended. A worker whose constructor raises aborts with a stack dump.
            ray.kill(ray.get_runtime_context().current_actor)
            time.sleep(KILL_WAIT_S)
            raise
        log_directory = LogDirectory(spec.shared_memory_name(name, this_node_id()))
        super().__init__(name, spec, log_directory, directory)
        release_free_heap()
        self._replica_lock = threading.Lock()
        self._wanted = True
        with background_failures.attempt(spec.origin, RESTART_JOB), log_directory.explain_errors():
            if log_directory.has_share and self._may_start_replica():
                self._start_replica(log_directory.membership.claim_id)
        # The constructor must not raise to get a retry, because Ray would then never restart this Ray actor. The
        # interval also spaces out the crashes of a crash loop.
        Job(spec.origin, "replica check", self._check_replica, CRASH_LOOP_WINDOW_S).run_in(CRASH_LOOP_WINDOW_S)

    def _check_replica(self) -> None:
        with self._replica_lock:
            self._start_if_wanted()

    def _start_if_wanted(self) -> None:
        if self._replica is not None and self._replica.has_lost_share:
            self._replica = None
        if self._replica is None and not self._exclusion_reason:
            with background_failures.attempt(self._spec.origin, RESTART_JOB):
                if self._wanted and self._log_directory.has_share:
                    self._start_replica(self._log_directory.membership.claim_id)

    @ray_method(concurrency_group=CALLS_GROUP)  # type: ignore[untyped-decorator]
    def node(self) -> str:
        """Return the id of this Ray actor's node."""
        return this_node_id()

    @ray_method(concurrency_group=CALLS_GROUP)  # type: ignore[untyped-decorator]
    def hold(self, wanted: bool) -> None:
        """Start hosting a replica if ``wanted`` is true. Otherwise remove the replica and act only as a gateway."""
        with self._replica_lock:
            replica = self._replica
            self._wanted = wanted
            if replica is not None and not wanted:
                self._replica = None
                replica.leave()
                del replica
                release_free_heap()
            else:
                self._start_if_wanted()

    @ray_method(concurrency_group=CALLS_GROUP)  # type: ignore[untyped-decorator]
    def leave_if_larger(self, size: int) -> None:
        """Remove the replica if a measurement confirms that its state has more than ``size`` bytes."""
        if self._is_measured_above(size):
            self.hold(False)

    def _is_measured_above(self, size: int) -> bool:
        replica = self._replica  # no such reference may be left when `hold` releases the replica's memory
        return replica is not None and replica.reporter.is_measured_above(size, MEASUREMENT_WAIT_S)


def _fetch_spec(name: str) -> ActorSpec:
    """Return an actor's spec, with its initial state, from its manager, which responds once the memories exist."""
    try:
        manager = ray.get_actor(name, namespace=NAMESPACE)
    except ValueError:
        raise ActorStopped from None
    while True:
        description, *_ = ray.get(manager.describe.remote(FORMAT, True))
        # If the manager cannot restart yet, it reports that itself; keep retrying.
        if not isinstance(description, ManagerUnavailable):
            return spec_from_response(name, description)
        time.sleep(RESTART_DELAY_S)


ReplicaActor = actor_class_by_name(ReplicaHost, "ReplicaActor", **GATEWAY_RAY_OPTIONS)
"""`ReplicaHost` as a Ray actor."""


def assign_replicas(name: str, spec: ActorSpec, nodes: Mapping[int, str], manager_node: str) -> dict[str, str]:
    """Return the node for each Ray actor that should host a replica, by Ray actor name.

    Replicas are assigned to nodes round-robin. Those of a lost node are omitted until the node has been replaced.

    Args:
        nodes: the ids of the nodes that host part of the log, by `MachineShare.host` number.
        manager_node: the id of the manager's node. If it hosts part of the log, the manager counts as one of its
            replicas.
    """
    hosts = sorted(nodes, key=lambda host: nodes[host] != manager_node)
    return {
        f"{name}/replica-{host * spec.replicas + index}": nodes[host]
        for position, host in enumerate(hosts)
        for index in range(len(range(position, spec.replicas, len(spec.machines))) - (nodes[host] == manager_node))
    }


def start_replica_actors(name: str, assignment: Mapping[str, str], directory: Directory, **options: Any) -> None:
    """Create the Ray actors in a result of `assign_replicas` with extra Ray options, skipping those that exist."""
    for actor, node in assignment.items():
        ReplicaActor.options(name=actor, **pinned_actor_options(node), **options).remote(name, directory)
