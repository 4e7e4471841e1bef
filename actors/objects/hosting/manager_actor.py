"""The actor that an object is found by: it makes the memories and the replicas, leads them, and ends them.

What happens when an object is made, `Inventory.remote()`:
1. `ReplicatedClass` makes the first state, and says in an `ObjectSpec` what the object consists of.
2. `make` has Ray start the `ObjectManager` under the object's name; whoever comes second gets the one that is there.
3. The manager makes the memories: here in a `LogDirectory`, or on several machines by a `MemoryPlacement`.
4. It has Ray start the other replicas (`ReplicaHost`), and holds one itself, which leads.
5. `make` asks the actors what they are, and gives the caller an `ObjectInfo`, on which its `Handle` stands.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.hosting.activity import News
from rayrdma.actors.objects.hosting.gateway import ENOUGH, LARGE, TAKES_CALLS, Gateway, gateways_of
from rayrdma.actors.objects.hosting.placement import MemoryPlacement, end
from rayrdma.actors.objects.hosting.replica_actor import give_back_memory, make_replicas, replica_places
from rayrdma.actors.objects.hosting.spec_store import SpecKey, drop, take_out
from rayrdma.actors.objects.hosting.ttl import end_after_ttl
from rayrdma.actors.objects.node.errors import MajorityLost, ObjectStopped, SharedMemoryFull, explain_full_shared_memory
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.segments import MachineShare
from rayrdma.actors.objects.persistence.ownership import begin_epoch, end_epoch, show_life
from rayrdma.actors.objects.persistence.storage_config import note_taken
from rayrdma.actors.objects.replica.directory_protocol import Directory
from rayrdma.actors.objects.replica.status import NO_PART, Metrics, Status
from rayrdma.actors.objects.replica.supervisor import RESTART_DELAY_S, RESTART_JOB
from rayrdma.actors.objects.spec.actor_spec import NotRestored, ObjectSpec, Unavailable
from rayrdma.actors.process.omega import is_ending
from rayrdma.actors.ray_support.nodes import NAMESPACE, addresses, draining, raylet, this_machine, was_here
from rayrdma.actors.ray_support.ray_private import pickle_by_name
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.model.quorums import majority
from rayrdma.replication.consensus.entries import MemorySet
from rayrdma.transports.shm import NoRoom

TENDED, SELDOM = 5.0, 30.0
"""Seconds between two looks at the object's health; the second number while it is whole and nothing happens."""
GLANCE = 0.5
"""Seconds between two looks at its size, which may grow by 100 MB a second."""
REFUSAL_LINGER_S = 5.0
"""How long a manager that could not create its actor keeps the name after it has reported why."""
MANAGER_RESTART_JOB = "manager restart"

logger = logging.getLogger(__name__)


class ObjectManager(Gateway):
    """Made into an actor by `ObjectManagerActor`. Ray may start it again: what is there already stays as it is.

    Args:
        name: of the object.
        given: what it is made of, by `hand_in`.
        directory: starts the background services that find and create other actors.
    """

    def __init__(self, name: str, given: ObjectSpec | SpecKey, directory: Directory) -> None:
        spec = take_out(given)
        super().__init__(name, spec, LogDirectory(spec.folder(name, this_machine())), directory)
        self._restarted, self._has_epoch = was_here(), False
        self._stopped, self._joins = threading.Event(), threading.Lock()
        self._prepared: set[str] = set()  # machines that have the object's runtime_env
        if not self._restarted:
            self._create()
        elif self._is_lost() or not self._try_restart():  # Ray never restarts an actor whose constructor raised
            _spawn("manager restart", self._retry_restart)

    def _create(self) -> None:
        """Create or restore the actor. A foreseeable error becomes a refusal: raised, it would be a page of Ray's."""
        try:
            with explain_full_shared_memory():
                self._open_storage()
        except (RayrdmaError, OSError) as error:
            named = isinstance(error, RayrdmaError) and not isinstance(error, SharedMemoryFull)
            self._refusal = NotRestored(str(error) if named else f"{self._name!r} cannot be restored: {error}")
            return
        try:
            with explain_full_shared_memory():
                self._make_memories()
                self._fill()
                self._join()
        except SharedMemoryFull as error:
            cause = error.__cause__
            self._refusal = NotRestored(
                f"{self._name!r} has no room on {cause.host}: {cause.lack}, or ask for less, or for other machines"
                if isinstance(cause, NoRoom)
                else f"{self._name!r} has no room: {error}"
            )
            self._folder.remove()
            return
        self._supervise()

    def _try_restart(self) -> bool:
        """Take up the actor again after Ray has restarted this process. Return False if that must be retried."""
        try:
            with explain_full_shared_memory():
                self._open_storage()
                self._make_memories()
            self._fill()
        except MajorityLost:
            self._refusal = ObjectStopped()
            _spawn("shutdown", self._release)
            return True
        except Exception as error:
            background_failures.report(self._spec.origin, MANAGER_RESTART_JOB, error)
            why = background_failures.describe(error)
            self._refusal = Unavailable(f"the manager of {self._name!r} cannot restart yet, and keeps trying: {why}")
            return False
        background_failures.resolve(self._spec.origin, MANAGER_RESTART_JOB)
        self._try_join()
        self._supervise()
        self._refusal = None
        return True

    def _retry_restart(self) -> None:
        while not self._stopped.is_set():
            if self._is_lost():
                return self._release()
            if self._stopped.wait(RESTART_DELAY_S) or self._try_restart():
                return None

    def _open_storage(self) -> None:
        """Begin this cluster's epoch in the storage, or find it again. A restart only reads, so a full disk is fine."""
        spec = self._spec
        if spec.storage is not None and not self._has_epoch:
            again = self._restarted and (len(spec.machines) > 1 or self._folder.segments.has_active_set)
            self._spec, self._has_epoch = begin_epoch(spec, spec.storage, again), True
            background_failures.forget(spec.origin)  # a restored actor has its stored origin from here on
            if not self._restarted:
                show_life(self._spec)

    def _supervise(self) -> None:
        """Start the threads that look after the actor."""
        self._filled = self._folder.segments.active_set  # the memories whose machines have replicas
        _spawn("object manager", self._tend)
        if self._placement is not None:
            _spawn("placement", partial(self._keep_placed, self._placement))
        if self._spec.ttl:
            _spawn("ttl", partial(end_after_ttl, self._spec, self._client, self._stopped, self._end))
        if self._spec.is_pool:
            home = self._folder.path.name
            self._directory.start_pool_controller(self._name, self._spec, home, self._end, self._news().any)

    def _refuse(self) -> EnvironmentProblem | None:
        if isinstance(self._refusal, NotRestored):  # its creator kills this process, unless the creator has died
            threading.Timer(REFUSAL_LINGER_S, self._exit).start()
        return super()._refuse()

    @contextlib.contextmanager
    def _attempt(self, job: str) -> Iterator[None]:
        """Run one attempt of a repair job. Errors are reported, unless the actor or its node has just ended."""
        with background_failures.attempt(self._spec.origin, job):
            try:
                yield
            except Exception as error:
                is_removed = isinstance(error, FileNotFoundError) and self._folder.removed  # see `_rest` and `_mend`
                if not (self._stopped.is_set() or is_removed or _is_orphaned()):
                    raise

    def _make_memories(self) -> None:
        """Make those that are not there yet: here, or on several machines."""
        name, spec, folder = self._name, self._spec, self._folder
        self._placement = MemoryPlacement(name, spec) if len(spec.machines) > 1 else None
        if self._placement is None and self._restarted:
            folder.check_available()  # memories that are lost do not come back empty
        folder.create(spec.shape, spec.processes, owner_pid=raylet())
        if self._placement is not None:
            self._follow(self._placement)
        elif not folder.segments.has_active_set:
            memories = tuple(range(spec.memories))
            whole = MachineShare(this_machine(), 0, memories, (0, spec.processes), "")
            folder.add_memory_set((whole,), whole, spec.regions)
            folder.segments.activate(MemorySet(0, memories))
        give_back_memory()

    def _follow(self, placement: MemoryPlacement) -> None:
        """Note where the log is, also if none of its memories is on this machine."""
        self._folder.add_memory_set(placement.shares, None)
        self._folder.segments.activate(placement.memories)
        self._folder = self._folder.reload()

    def _join(self) -> None:
        """Hold a replica here, which leads, if this machine has a part of the log."""
        with self._joins:
            folder, spec = self._folder, self._spec
            if (
                self._replica is None
                and not self._excluded
                and spec.replicas
                and folder.membership.ids
                and self._may_hold()
            ):
                self._hold(partial(folder.membership.claim_id, leads=True))

    def _fill(self) -> None:
        """Have a replica on every machine that has memories of the log: it takes the calls of that machine."""
        staying = addresses().keys() - draining()
        machines = {share.host: share.machine for share in self._folder.segments.shares if share.machine in staying}
        self._places = replica_places(self._name, self._spec, machines, this_machine())
        make_replicas(self._name, self._places, self._directory)

    def _tend(self) -> None:
        """Every few seconds, check that the actor has the replicas that it should have, and export the metrics."""
        metrics, news = Metrics(), self._news()
        status, next_status = None, 0.0
        while not self._rest():
            self._try_join()
            with self._attempt("health check"):
                if news.any() or not status or not status.whole or status.failures or time.monotonic() > next_status:
                    next_status = 0.0  # until this check has succeeded
                    status = self.status()
                    if self._placement is None:
                        self._spare(status)
                    else:
                        self._level(status)
                    next_status = time.monotonic() + SELDOM
            if status is not None:
                with self._attempt("metrics export"):
                    metrics.take(status)  # also an unchanged one, for Ray may drop a gauge that is not set

    def _try_join(self) -> None:
        if self._replica is None:  # a replica that exists restarts by itself, and reports under the same job
            with self._attempt(RESTART_JOB), explain_full_shared_memory():
                self._join()

    def _news(self) -> News:
        return News(lambda: None if (replica := self._replica) is None else replica.news)

    def _keep_placed(self, placement: MemoryPlacement) -> None:
        """Replace machines that are lost or drained. That may take long, so the metrics have another thread."""
        while True:
            with self._attempt("node replacement"):
                self._mend(placement)
            if self._stopped.wait(TENDED):
                return

    def _rest(self) -> bool:
        """Wait for the next look, or until the state has become large. Return whether the object was stopped."""
        until, small = time.monotonic() + TENDED, self._size() <= 1.25 * LARGE  # by then followers know it, too
        while time.monotonic() < until and not (small and self._size() > 1.25 * LARGE):
            if self._stopped.wait(GLANCE):
                return True
            with self._attempt("shared memory check"):
                if self._is_lost():
                    self._release()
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

    def _level(self, status: Status) -> None:
        """Have an actor hold no replica while this one does so in its place, for Ray has started it on that machine."""
        holding = {name for name, replica in status.replicas.items() if replica and name != self._name}
        spare = holding - self._places.keys() if self._replica is not None and status.whole else set()
        for name in spare | self._places.keys() - status.replicas.keys():
            with contextlib.suppress(ValueError):  # its machine is lost
                ray.get_actor(name, namespace=NAMESPACE).hold.remote(name not in spare)

    def _mend(self, placement: MemoryPlacement) -> None:
        """Do what the loss or the drain of a machine asks for."""
        removed = self._folder.removed  # before the check below, because a node's end removes it too
        if _is_orphaned():
            return
        placement.find_emptied()
        if self._stopped.is_set():  # a stop removes the memories too
            return
        if placement.left() < majority(self._spec.memories):
            if not removed:
                self._folder.mark_majority_lost()
            placement.lose()
            if removed or self._spec.storage is not None:  # if it is stored, its next caller restores it
                self._release()
            return
        if removed:  # the other nodes have the log, and a restart recreates the directory
            self._exit(restart=True)
            return
        if not self._spec.replicas:  # a group stays where its registers are
            return
        if this_machine() in (leaving := draining()):
            if any(share.machine not in leaving for share in placement.shares):
                self._exit(restart=True)  # Ray starts it on one that stays
        elif leaving:
            self._fill()  # somebody has to decide the move
        self._prepare(placement)
        placement.mend(self._client())
        if self._filled != placement.memories:  # also if the last try has ended here
            self._follow(placement)
            self._fill()
            self._filled = placement.memories
            self._join()

    def _prepare(self, placement: MemoryPlacement) -> None:
        """Have Ray install the object's runtime_env on a spare machine now. After a loss that would take minutes."""
        if ray.get_runtime_context().runtime_env.keys() & {"pip", "uv", "conda"}:
            for machine in set(islice(placement.spare(), 1)) - self._prepared:
                self._prepared.add(machine)
                strategy = NodeAffinitySchedulingStrategy(machine, soft=False)
                ray.remote(num_cpus=0, scheduling_strategy=strategy)(lambda: None).remote()

    def _is_lost(self) -> bool:
        """Return whether another cluster has taken the actor over, or its memories were removed from /dev/shm."""
        return (self._has_lost_memories() and not _is_orphaned()) or self._folder.taken_over

    def _release(self) -> None:
        """End the processes of a lost actor and release its name. If it is stored, its next caller restores it."""
        if not self._stopped.is_set() and self._has_lost_memories():
            outcome = "its state is lost" if self._spec.storage is None else "its next caller restores it from storage"
            logger.error(
                "%s of %r was removed, so %s. If systemd removes it at logout, set RemoveIPC=no in logind.conf.",
                self._folder.path,
                self._name,
                outcome,
            )
        self._stopped.set()
        self._refusal = ObjectStopped()
        self._finish(self._release_resources)

    def _release_resources(self) -> None:
        if not self._folder.removed and self._folder.taken_over:
            note_taken(self._spec.birth)
        end(self._name)
        self._folder.remove()
        drop(self._spec)

    def _end(self) -> None:
        """End the actor for good, and then this process."""
        self._stopped.set()
        self._finish(self._delete)

    def _finish(self, step: Callable[[], None]) -> None:
        """Retry the actor's last step until it succeeds, and then end this process."""
        while True:
            try:
                step()
                return self._exit()
            except Exception as error:
                self._report_shutdown(error)
            time.sleep(RESTART_DELAY_S)

    def _report_shutdown(self, error: Exception) -> Unavailable:
        background_failures.report(self._spec.origin, "shutdown", error)
        why = background_failures.describe(error)
        refusal = Unavailable(f"{self._name!r} takes no calls, and will finish stopping when it can: {why}")
        self._refusal = refusal
        return refusal

    def _exit(self, restart: bool = False) -> None:
        ray.kill(ray.get_runtime_context().current_actor, no_restart=not restart)

    def _delete(self) -> None:
        self._release_resources()
        if self._spec.storage is not None:
            end_epoch(self._spec.storage)

    def stop(self) -> None:
        """End the actor's other processes, its memories and its storage, for good.

        Raises:
            Unavailable: the storage does not work. If the actor no longer takes calls, the rest follows once it does.
        """
        if self._refusal is not None and self._spec.storage is not None and not self._has_epoch:
            raise self._refusal
        self._stopped.set()
        try:
            self._delete()
        except Exception as error:
            refusal = self._report_shutdown(error)
            _spawn("shutdown", self._end)
            raise refusal from None


def _is_orphaned() -> bool:
    """Return whether Ray has ended on this node. This process may outlive it, and must leave its successor alone."""
    return is_ending(raylet())


def _spawn(name: str, job: Callable[[], None]) -> None:
    threading.Thread(target=job, name=name, daemon=True).start()


ObjectManagerActor = ray.remote(**TAKES_CALLS)(ObjectManager)
"""`ObjectManager` as a Ray actor."""
pickle_by_name(ObjectManagerActor, "ObjectManagerActor")
