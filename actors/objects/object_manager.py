"""The actor that an object is found by: it makes the memories and the replicas, leads them, and ends them.

What happens when an object is made, `Inventory.remote()`:
1. `ReplicatedClass` makes the first state, and says in an `ObjectSpec` what the object consists of.
2. `make` has Ray start the `ObjectManager` under the object's name; whoever comes second gets the one that is there.
3. The manager makes the memories: here in a `LogFolder`, or on several machines by a `MemoryPlacement`.
4. It has Ray start the other replicas (`ReplicaHost`), and holds one itself, which leads.
5. `make` asks the actors what they are, and gives the caller an `ObjectInfo`, on which its `Handle` stands.
"""

from __future__ import annotations

import contextlib
import threading
import time
from functools import partial

import ray
from ray.exceptions import RayError

from rayrdma.actors.machines import raylet, this_machine, was_here
from rayrdma.actors.objects.gateway import ENOUGH, LARGE, TAKES_CALLS, Gateway, gateways_of
from rayrdma.actors.objects.large_specs import drop, take_out
from rayrdma.actors.objects.log_folder import LogFolder, MachineShare
from rayrdma.actors.objects.memory_placement import MemoryPlacement, end
from rayrdma.actors.objects.object_spec import NotRestored, ObjectSpec
from rayrdma.actors.objects.replica_host import give_back_memory, make_replicas
from rayrdma.actors.objects.status import NO_PART, Metrics, Status
from rayrdma.actors.objects.storing import begin_epoch, end_epoch, show_life
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.model.quorums import majority
from rayrdma.replication.entries import MemorySet

TENDED = 5.0
"""Seconds between two looks at the object's health."""
GLANCE = 0.5
"""Seconds between two looks at its size, which may grow by 100 MB a second."""
PATIENCE = 1.0
"""Seconds that actors on other machines have to answer, once one of them has."""


class ObjectManager(Gateway):
    """Made into an actor by `ObjectManagerActor`. Ray may start it again: what is there already stays as it is.

    Args:
        name: of the object.
        given: what it is made of, by `hand_in`.
    """

    def __init__(self, name: str, given: ObjectSpec | str) -> None:
        spec = take_out(given)
        folder = LogFolder(spec.folder(name, this_machine()))
        if spec.storage is not None:
            try:
                spec = begin_epoch(spec, spec.storage, len(spec.machines) > 1 and was_here())
                show_life(spec)
            except RayrdmaError as error:  # raised here it would come as a page of Ray's
                super().__init__(name, spec, folder)
                self._refusal = NotRestored(str(error))
                return
        super().__init__(name, spec, folder)
        self._placement = MemoryPlacement(name, spec) if len(spec.machines) > 1 else None
        if self._placement is None and was_here():
            folder.expect()  # memories that are lost do not come back empty
        folder.make(spec.shape, spec.processes, until=raylet())
        if self._placement is not None:
            self._follow(self._placement)
        elif not folder.settled:
            memories = tuple(range(spec.memories))
            whole = MachineShare(this_machine(), 0, memories, (0, spec.processes), "")
            try:
                folder.take((whole,), whole, spec.regions)
            except EnvironmentProblem:  # there is no room for all of them
                folder.remove()
                raise
            folder.settle(MemorySet(0, memories))
        give_back_memory()
        self._fill()
        self._join()
        self._stopped, self._began = threading.Event(), time.time()
        threading.Thread(target=self._tend, name="object manager", daemon=True).start()
        if spec.keeper is not None:
            spec.keeper(name, spec, self._folder.path.name, self._end)

    def _follow(self, placement: MemoryPlacement) -> None:
        """Note where the log is, also if none of its memories is on this machine."""
        self._folder.take(placement.shares, None)
        self._folder.settle(placement.memories)
        self._folder = self._folder.anew()

    def _join(self) -> None:
        """Hold a replica here, which leads, if this machine has a part of the log."""
        folder, spec = self._folder, self._spec
        if self._replica is None and not self._excluded and spec.replicas and folder.ids and self._may_hold():
            self._hold(partial(folder.claim_id, leads=True))

    def _fill(self) -> None:
        """Have a replica on every machine that has memories of the log: it takes the calls of that machine."""
        machines = {share.host: share.machine for share in self._folder.shares}
        make_replicas(self._name, self._spec.replicas, machines, this_machine())

    def _tend(self) -> None:
        """Every few seconds, report the metrics and replace what is lost."""
        metrics = Metrics()
        while True:
            if self._placement is not None:
                with contextlib.suppress(RayError, EnvironmentProblem):  # more is being lost; the next time it is known
                    self._mend(self._placement)
            if self._rest():
                return
            if self._folder.left:
                self._give_way()
                return
            self._join()
            with contextlib.suppress(FileNotFoundError):  # the object has just been stopped
                status = self.status()
                metrics.take(status)
                if self._placement is None:
                    self._spare(status)

    def _rest(self) -> bool:
        """Wait for the next look, or until the state has become large. Return whether the object was stopped."""
        until, small = time.monotonic() + TENDED, self._size() <= 1.25 * LARGE  # by then followers know it, too
        while time.monotonic() < until and not (small and self._size() > 1.25 * LARGE):
            if self._stopped.wait(GLANCE):
                return True
            if self._spec.ttl and self._replica is not None and self._replica.is_over(self._began):
                self._end()
        return False

    def _size(self) -> int:
        return 0 if self._replica is None else self._replica.size

    def _spare(self, status: Status) -> None:
        """Have no more replicas hold a large state than it takes to go on at once when one is gone."""
        there = {name: replica for name, replica in status.replicas.items() if replica and replica.process != NO_PART}
        hosts = {name: host for name, host in gateways_of(self._name).items() if name != self._name}
        if status.size > LARGE and len(there) > ENOUGH:
            *_, last = (name for name in hosts if name in there and not there[name].leads)
            hosts[last].hold.remote(False)
        elif status.size < LARGE // 2:
            for name in hosts.keys() - status.replicas.keys():
                hosts[name].hold.remote(True)

    def _mend(self, placement: MemoryPlacement) -> None:
        if placement.left() < majority(self._spec.memories):
            self._folder.lose()
            placement.lose()
        elif self._spec.replicas and placement.mend(self._client()):  # a group stays where its registers are
            self._follow(placement)
            self._fill()

    def _give_way(self) -> None:
        """End it here, for another cluster has it. Who asks for it by its name gets it from the storage again."""
        end(self._name)
        self._folder.remove()
        drop(self._spec)
        ray.kill(ray.get_runtime_context().current_actor)

    def _end(self) -> None:
        """End the object, and this actor."""
        self.stop()
        ray.kill(ray.get_runtime_context().current_actor)

    def stop(self) -> None:
        """End the object's other actors and its memories, for ever."""
        self._stopped.set()
        end(self._name)
        self._folder.remove()
        drop(self._spec)
        if self._spec.storage is not None:
            end_epoch(self._spec.storage)


ObjectManagerActor = ray.remote(**TAKES_CALLS)(ObjectManager)
"""`ObjectManager` as a Ray actor."""
