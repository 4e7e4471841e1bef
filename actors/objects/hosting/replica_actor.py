"""The actors that hold the other replicas of an object. On several machines, each takes the calls of its own one."""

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
"""A setting of glibc, and its value: what is as large as this goes back to the system as soon as it is free."""


def give_back_memory() -> None:
    """Have this process keep no more memory than it needs. Else each copy of a large state would leave as much."""
    gc.collect()
    gc.freeze()  # else each collection goes through all of Ray, while callers wait
    with contextlib.suppress(AttributeError):  # another C library
        ctypes.CDLL(None).mallopt(MMAP_THRESHOLD, THRESHOLD)
        ctypes.CDLL(None).malloc_trim(0)


class ReplicaHost(Gateway):
    """Made into an actor by `ReplicaActor`. When it dies, Ray starts it again, and it joins the log anew.

    Args:
        name: of the object.
        directory: starts the background services that find and create other actors.
    """

    def __init__(self, name: str, directory: Directory) -> None:
        spec = _fetch_spec(name)
        folder = LogDirectory(spec.folder(name, this_machine()))
        super().__init__(name, spec, folder, directory)
        give_back_memory()
        self._changes = threading.Lock()
        self._wanted = True
        with background_failures.attempt(spec.origin, RESTART_JOB), explain_full_shared_memory():
            if self._may_hold():
                self._hold(folder.membership.claim_id)
        threading.Thread(target=self._keep_replica, name="replica start", daemon=True).start()

    def _keep_replica(self) -> None:
        """Start the replica whenever it is wanted and missing. Ray never restarts an actor whose constructor raised."""
        while True:
            time.sleep(SHORT_LIFE)
            with self._changes:
                self._start_if_wanted()

    def _start_if_wanted(self) -> None:
        if self._replica is None and not self._excluded:
            with background_failures.attempt(self._spec.origin, RESTART_JOB):
                if self._wanted and not self._folder.vacated and not self._folder.removed:
                    self._hold(self._folder.reload().membership.claim_id)

    @method(concurrency_group=CALLS)  # type: ignore[untyped-decorator]
    def hold(self, holds: bool) -> None:
        """Hold a replica from now on, or none. Then this only takes calls."""
        with self._changes:
            replica, self._wanted = self._replica, holds
            if replica is not None and not holds:
                self._replica = None
                replica.leave()
                del replica
                give_back_memory()
            else:
                self._start_if_wanted()


def _fetch_spec(name: str) -> ObjectSpec:
    """Get an actor's spec from its manager, which responds once the memories exist."""
    manager = ray.get_actor(name, namespace=NAMESPACE)
    while True:
        told, *_ = ray.get(manager.describe.remote(FORMAT, True))
        if not isinstance(told, Unavailable):  # the manager reports that itself
            return expect_spec(name, told)
        time.sleep(RESTART_DELAY_S)


ReplicaActor = ray.remote(**TAKES_CALLS)(ReplicaHost)
"""`ReplicaHost` as a Ray actor."""
pickle_by_name(ReplicaActor, "ReplicaActor")


def replica_places(name: str, spec: ObjectSpec, machines: Mapping[int, str], manager: str) -> dict[str, str]:
    """The actors that are to hold an object's replicas, by their names, each with its machine.

    The replicas go to the machines by turns. Those of a lost machine are left out until there is another one.

    Args:
        machines: that have a part of the object, by the numbers of their `MachineShare`.
        manager: the machine of the actor that the object is found by. That holds one, too, if a part is there.
    """
    hosts = sorted(machines, key=lambda host: machines[host] != manager)
    return {
        f"{name}/replica-{host * spec.replicas + turn}": machines[host]
        for place, host in enumerate(hosts)
        for turn in range(len(range(place, spec.replicas, len(spec.machines))) - (machines[host] == manager))
    }


def make_replicas(name: str, places: Mapping[str, str], directory: Directory) -> None:
    """Make the actors of these `replica_places`, unless they are there."""
    for actor, machine in places.items():
        ReplicaActor.options(name=actor, **on(machine)).remote(name, directory)
