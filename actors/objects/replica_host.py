"""The actors that hold the other replicas of an object. On several machines, each takes the calls of its own one."""

from __future__ import annotations

import contextlib
import ctypes
import gc
import threading
from collections.abc import Mapping

import ray

from rayrdma.actors.machines import NAMESPACE, on, this_machine
from rayrdma.actors.objects.gateway import CALLS, SHORT_LIFE, TAKES_CALLS, Gateway, method
from rayrdma.actors.objects.log_folder import LogFolder
from rayrdma.actors.objects.object_spec import ObjectSpec, expect_spec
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
    """

    def __init__(self, name: str) -> None:
        manager = ray.get_actor(name, namespace=NAMESPACE)
        told, *_ = ray.get(manager.describe.remote(FORMAT, True))  # by then there are memories
        spec = expect_spec(name, told)
        folder = LogFolder(spec.folder(name, this_machine()))
        super().__init__(name, spec, folder)
        give_back_memory()
        self._changes = threading.Lock()
        if self._may_hold():
            self._hold(folder.claim_id)
        else:
            threading.Timer(SHORT_LIFE, self.hold, (True,)).start()

    @method(concurrency_group=CALLS)  # type: ignore[untyped-decorator]
    def hold(self, holds: bool) -> None:
        """Hold a replica from now on, or none. Then this only takes calls."""
        with self._changes:
            replica = self._replica
            if replica is not None and not holds:
                self._replica = None
                replica.leave()
                del replica
                give_back_memory()
            elif replica is None and holds and not self._excluded and not self._folder.vacated:
                self._hold(self._folder.anew().claim_id)


ReplicaActor = ray.remote(**TAKES_CALLS)(ReplicaHost)
"""`ReplicaHost` as a Ray actor."""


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


def make_replicas(name: str, places: Mapping[str, str]) -> None:
    """Make the actors of these `replica_places`, unless they are there."""
    for actor, machine in places.items():
        ReplicaActor.options(name=actor, **on(machine)).remote(name)
