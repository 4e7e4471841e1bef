"""The Ray actors that host a replicated actor's replicas, apart from the replica in its manager.

Each is also a `Gateway`, so on several nodes it serves the calls made on its own node. Besides the gateway's threads
and the replica's, one background thread restarts a missing replica. One lock serializes starting and removing the
replica.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import threading
import time
from collections.abc import Mapping

import ray

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.hosting.gateway import CALLS, SHORT_LIFE, TAKES_CALLS, Gateway, method
from rayrdma.actors.objects.node.errors import explain_full_shared_memory
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.replica.directory_protocol import Directory
from rayrdma.actors.objects.replica.supervisor import RESTART_DELAY_S, RESTART_JOB
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec, Unavailable, expect_spec
from rayrdma.actors.ray_support.nodes import NAMESPACE, on, this_machine
from rayrdma.actors.ray_support.ray_private import pickle_by_name
from rayrdma.version import FORMAT

MMAP_THRESHOLD, THRESHOLD = -3, 1 << 20
"""glibc's ``mallopt`` parameter, and its value: an allocation of this size returns to the OS as soon as it is freed."""


def give_back_memory() -> None:
    """Release free heap memory to the OS from now on, so that old copies of a large state do not stay resident."""
    gc.collect()
    gc.freeze()  # otherwise every collection scans all of Ray's Python objects while callers wait
    with contextlib.suppress(AttributeError):  # a C library other than glibc lacks these functions
        ctypes.CDLL(None).mallopt(MMAP_THRESHOLD, THRESHOLD)
        ctypes.CDLL(None).malloc_trim(0)


class ReplicaHost(Gateway):
    """The implementation of the Ray actor `ReplicaActor`. If it dies, Ray restarts it and it rejoins the log.

    Args:
        name: the replicated actor's full name.
        directory: starts the background services that find and create other actors.
    """

    def __init__(self, name: str, directory: Directory) -> None:
        spec = _fetch_spec(name)
        log_directory = LogDirectory(spec.folder(name, this_machine()))
        super().__init__(name, spec, log_directory, directory)
        give_back_memory()
        self._changes = threading.Lock()
        self._wanted = True
        with background_failures.attempt(spec.origin, RESTART_JOB), explain_full_shared_memory():
            if self._may_hold():
                self._hold(log_directory.membership.claim_id)
        threading.Thread(target=self._keep_replica, name="replica start", daemon=True).start()

    def _keep_replica(self) -> None:
        """Start the replica whenever it is wanted but missing.

        The constructor must not raise to get a retry, because Ray never restarts a Ray actor whose constructor raised.
        """
        while True:
            time.sleep(SHORT_LIFE)  # this also spaces out the crashes of a crash loop
            with self._changes:
                self._start_if_wanted()

    def _start_if_wanted(self) -> None:
        if self._replica is None and not self._excluded:
            with background_failures.attempt(self._spec.origin, RESTART_JOB):
                if self._wanted and not self._folder.vacated and not self._folder.removed:
                    self._hold(self._folder.reload().membership.claim_id)

    @method(concurrency_group=CALLS)  # type: ignore[untyped-decorator]
    def hold(self, wanted: bool) -> None:
        """Start hosting a replica if ``wanted`` is true. Otherwise remove the replica and act only as a gateway."""
        with self._changes:
            replica, self._wanted = self._replica, wanted
            if replica is not None and not wanted:
                self._replica = None
                replica.leave()
                del replica
                give_back_memory()
            else:
                self._start_if_wanted()


def _fetch_spec(name: str) -> ObjectSpec:
    """Return an actor's spec, with its initial state, from its manager, which responds once the memories exist."""
    manager = ray.get_actor(name, namespace=NAMESPACE)
    while True:
        description, *_ = ray.get(manager.describe.remote(FORMAT, True))
        # If the manager cannot restart yet, it reports that itself; keep retrying.
        if not isinstance(description, Unavailable):
            return expect_spec(name, description)
        time.sleep(RESTART_DELAY_S)


ReplicaActor = ray.remote(**TAKES_CALLS)(ReplicaHost)
"""`ReplicaHost` as a Ray actor."""
pickle_by_name(ReplicaActor, "ReplicaActor")


def replica_places(name: str, spec: ObjectSpec, nodes: Mapping[int, str], manager_node: str) -> dict[str, str]:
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


def make_replicas(name: str, assignment: Mapping[str, str], directory: Directory) -> None:
    """Create the Ray actors in a result of `replica_places`, skipping those that already exist."""
    for actor, node in assignment.items():
        ReplicaActor.options(name=actor, **on(node)).remote(name, directory)
