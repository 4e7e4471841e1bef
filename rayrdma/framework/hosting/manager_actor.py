"""The manager: the Ray actor that holds a replicated actor's name, and creates, repairs and stops its other parts.

Creating an actor with `Inventory.remote()` takes these steps:
1. `ReplicatedClass` builds the initial state and describes the actor in an `ActorSpec`.
2. `create_actor` starts an `ActorManager` under the actor's name. A concurrent creator gets the existing one.
3. The manager creates the memories, which are the log's copies: in a local `LogDirectory`, or on several nodes through
   a `MemoryPlacement`.
4. The manager hosts the first leader. `create_actor` starts the other replicas (`ReplicaHost`) in parallel with the
   manager, unless a restore or an RDMA device may fail. Then the manager starts them.
5. `create_actor` fetches the spec from the gateways and returns an `ActorRef`, which the caller's `Handle` wraps.

A pool has a manager like any other actor.

The manager's background jobs check the actor's health, replace nodes or spread to more, enforce the ttl (if set), and
retry a failed restart or shutdown. One lock keeps two jobs from both starting its replica, and another keeps
them from creating Ray actors during the shutdown.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import ray

from rayrdma.framework.caller.refs.ray_actors import stop_helper_actors
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.ray_tasks import ray_method
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.consensus.entries import MemorySet
from rayrdma.framework.hosting.activity import ActivityMonitor
from rayrdma.framework.hosting.gateway import CALLS_GROUP, GATEWAY_RAY_OPTIONS, Gateway
from rayrdma.framework.hosting.health import (
    HEALTH_CHECK_INTERVAL_S,
    SIZE_CHECK_INTERVAL_S,
    HealthChecks,
    has_redundant_leader,
    rebalance_replicas,
    scale_replicas_to_state,
)
from rayrdma.framework.hosting.last_snapshot import store_snapshot
from rayrdma.framework.hosting.manager_jobs import ManagerJobs, is_orphaned
from rayrdma.framework.hosting.placement import MemoryPlacement
from rayrdma.framework.hosting.replica_actor import assign_replicas, release_free_heap, start_replica_actors
from rayrdma.framework.hosting.reservation import replica_resources
from rayrdma.framework.hosting.spare_nodes import SpareNodes
from rayrdma.framework.hosting.spreading import MIN_SPREAD_NODES, SPREAD_CHECK_INTERVAL_S, SpreadPlanner
from rayrdma.framework.hosting.ttl import CREATION_GRACE_S, TTL_RETRY_DELAY_S, check_ttl, run_finalizers
from rayrdma.framework.node.errors import (
    ActorStopped,
    DirectoryGone,
    MajorityLost,
    SharedMemoryFull,
    explain_full_shared_memory,
)
from rayrdma.framework.node.heartbeats import Priority
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import MachineShare
from rayrdma.framework.persistence.ownership import begin_epoch, end_epoch, write_first_heartbeat
from rayrdma.framework.persistence.storage_config import publish_takeover
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.replica.supervisor import RESTART_DELAY_S, RESTART_JOB
from rayrdma.framework.spec.actor_spec import (
    ActorSpec,
    ManagerUnavailable,
    NotRestored,
    OwnedElsewhere,
    VerbsUnavailable,
)
from rayrdma.framework.spec.lost_names import forget_log, forget_storage, record_log
from rayrdma.framework.spec.spec_store import SpecKey, delete_spec, load_spec
from rayrdma.framework.spec.status import Status
from rayrdma.framework.storage.journal import Moved
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.model.quorums import majority
from rayrdma.system.ray_support.autoscaler import NodeRequest
from rayrdma.system.ray_support.nodes import (
    actors_of,
    addresses,
    draining,
    raylet,
    this_node_id,
    was_restarted,
)
from rayrdma.system.ray_support.ray_private import actor_class_by_name, has_job_ended
from rayrdma.system.ray_support.spread_record import forget_spread, record_spread, spread_nodes
from rayrdma.transports.shm import NoRoom

REFUSAL_LINGER_S = 5.0
"""How long a manager that could not create its actor keeps the name after it has reported the error."""
JOB_CHECK_INTERVAL_S = 1.0
MANAGER_RESTART_JOB, SHUTDOWN_JOB = "manager restart", "shutdown"

logger = logging.getLogger(__name__)


class ActorManager(Gateway):
    """The implementation of the Ray actor `ObjectManagerActor`. After a restart by Ray, it reuses whatever exists.

    Args:
        name: the replicated actor's full name.
        spec_or_key: the actor's spec as `store_spec` returned it.
        directory: starts the background services that find and create other actors.
    """

    def __init__(self, name: str, spec_or_key: ActorSpec | SpecKey, directory: Directory) -> None:
        spec = load_spec(spec_or_key)
        if spec.may_spread and was_restarted():
            spec = replace(spec, machines=spread_nodes(spec.birth) or spec.machines)
        super().__init__(name, spec, LogDirectory(spec.shared_memory_name(name, this_node_id())), directory)
        self._restarted = was_restarted()
        self._has_epoch = False
        self._has_stand_in = False  # whether the replica that this manager's would replace is the leader
        self._jobs = ManagerJobs(lambda: self._spec.origin, lambda: self._log_directory.removed)
        self._replica_lock = threading.Lock()
        if not self._restarted:
            self._create()
        # Retry in the background, because Ray never restarts a Ray actor whose constructor raised.
        elif self._try_restart() != NEVER:
            self._jobs.start("retry of the manager's restart", self._try_restart, RESTART_DELAY_S, RESTART_DELAY_S)

    def _create(self) -> None:
        """Create the actor, or restore it from storage.

        An expected error is saved for `describe` to return. If it were raised, the user would get a page of Ray's
        tracebacks instead of one line.
        """
        try:
            with explain_full_shared_memory():
                self._open_storage()
        except (RayrdmaError, OSError) as error:
            names_actor = isinstance(error, RayrdmaError) and not isinstance(error, SharedMemoryFull)
            refusal = OwnedElsewhere if isinstance(error, OwnedElsewhere | Moved) else NotRestored
            self._lookup_error = refusal(str(error) if names_actor else f"{self._name!r} cannot be restored: {error}")
            return
        try:
            with self._log_directory.explain_errors():
                self._create_memories()
                self._start_replica_actors()
                self._start_own_replica()
        except DirectoryGone:  # a restart finds out whether the other nodes have the log
            self._exit(restart=True)
            return
        except MajorityLost:  # clean up here, because the creator may have been on the lost node
            self._release_lost_actor()
            return
        except VerbsUnavailable as error:
            self._lookup_error = VerbsUnavailable(str(error))
            self._log_directory.remove()
            return
        except SharedMemoryFull as error:
            cause = error.__cause__
            self._lookup_error = NotRestored(
                f"{self._name!r} has no room on {cause.host}: {cause.lack}, or request less memory or other nodes"
                if isinstance(cause, NoRoom)
                else f"{self._name!r} has no room: {error}"
            )
            self._log_directory.remove()
            return
        record_log(self._name, self._spec)
        self._start_background_jobs()

    def _try_restart(self, is_repeated: bool = False) -> float:
        """Resume managing the actor after Ray has restarted this process. Return the seconds until a retry."""
        if self._is_lost():
            self._release_lost_actor()
            return NEVER
        try:
            # Check this before the storage, which has no epoch to reopen if the creation was interrupted early.
            is_spreading = self._spec.may_spread and self._log_directory.has_share
            if self._spec.has_memory_actors and not (is_spreading or actors_of(self._name, r"/memory-\d+")):
                raise MajorityLost("no node has the actor's memories")
            with explain_full_shared_memory():
                self._open_storage()
                self._create_memories()
            record_log(self._name, self._spec)  # the first process may have died before it did that
            self._start_replica_actors()
            if self._spec.may_spread and self._spec.has_memory_actors:
                for gateway in actors_of(self._name, r"/replica-\d+").values():
                    gateway.spread.remote(self._spec.birth, self._spec.machines)
        except MajorityLost:
            self._release_lost_actor()
            return NEVER
        except Exception as error:
            if not is_repeated:  # /dev/shm may have been emptied during the attempt, which the next one handles
                return self._try_restart(True)
            background_failures.report(self._spec.origin, MANAGER_RESTART_JOB, error)
            cause = background_failures.describe(error)
            self._lookup_error = ManagerUnavailable(
                f"the manager of {self._name!r} cannot restart yet, and keeps trying: {cause}"
            )
            return RESTART_DELAY_S
        background_failures.resolve(self._spec.origin, MANAGER_RESTART_JOB)
        self._try_start_own_replica()
        self._start_background_jobs()
        self._lookup_error = None
        return NEVER

    def _open_storage(self) -> None:
        """Begin this cluster's epoch in the actor's storage or, after a restart, reopen that epoch.

        An *epoch* is a period in which one cluster owns the actor. Reopening only reads, so a manager can
        restart while the disk is full.
        """
        spec = self._spec
        if spec.storage is not None and not self._has_epoch:
            reopen = self._restarted and (spec.has_memory_actors or self._log_directory.segments.has_active_set)
            self._spec = begin_epoch(spec, spec.storage, reopen)
            self._has_epoch = True
            background_failures.forget(spec.origin)  # from here on, a restored actor reports under its stored actor id
            if not self._restarted:
                write_first_heartbeat(self._spec)

    def _start_background_jobs(self) -> None:
        """Start the background jobs that monitor and repair the actor."""
        # The latest memory set whose nodes have been given replicas.
        self._staffed_memories = self._placement and self._placement.memories
        self._node_request = NodeRequest(self._spec.needs)
        self._spare_nodes = SpareNodes()
        self._health = HealthChecks(
            self._jobs,
            self._activity_monitor(),
            fetch_status=self.status,
            adjust_replicas=self._adjust_replicas,
            state_bytes=lambda: 0 if (replica := self._replica) is None else replica.size,
        )
        self._jobs.start("monitoring", self._monitor, SIZE_CHECK_INTERVAL_S, SIZE_CHECK_INTERVAL_S)
        if self._placement is not None:
            self._jobs.start(
                "node replacement", partial(self._repair_placement, self._placement), HEALTH_CHECK_INTERVAL_S
            )
        elif self._spec.may_spread:
            spread = partial(self._spread, SpreadPlanner(self._name, self._spec))
            self._jobs.start("spreading to more nodes", spread, SPREAD_CHECK_INTERVAL_S, SPREAD_CHECK_INTERVAL_S)
        if self._spec.ttl:
            step = partial(check_ttl, self._spec.ttl, self._client, partial(self._clean_up_and_exit, self._expire))
            delay_s = 0 if self._placement is None or self._restarted else CREATION_GRACE_S
            self._jobs.start("ttl check", step, TTL_RETRY_DELAY_S, delay_s)
        if self._spec.ray.ends_with_job:
            self._jobs.start("job check", self._end_with_job, JOB_CHECK_INTERVAL_S)
        if self._spec.is_pool:
            directory_name = self._log_directory.path.name
            self._directory.start_pool_controller(
                self._name, self._spec, directory_name, self._stop_and_exit, self._activity_monitor().is_active
            )

    def _current_directory(self) -> LogDirectory:
        # The manager records each placement in its directory, even on a node that has no share.
        if self._jobs.stopped:
            raise ActorStopped
        return self._log_directory.reload()

    def _check_lookup(self) -> EnvironmentProblem | None:
        # After a failed creation, the creator normally kills this process to free the name. A job does so if the
        # creator has died.
        if isinstance(self._lookup_error, NotRestored):
            self._clean_up_and_exit(self._release_resources, REFUSAL_LINGER_S)
        return super()._check_lookup()

    def _create_memories(self) -> None:
        """Create the log's memories, on this node or on several. After a restart, find the existing ones."""
        name = self._name
        spec = self._spec
        log_directory = self._log_directory
        self._placement = (
            MemoryPlacement(name, spec, not self._restarted, self._jobs.creating) if spec.has_memory_actors else None
        )
        if self._placement is None and self._restarted:
            # The manager has restarted, so the memories must exist. Raise if they are lost, because recreating them
            # empty would silently lose the state.
            log_directory.check_available()
        log_directory.create(spec.shape, spec.processes, owner_pid=raylet())
        if self._placement is not None:
            self._record_placement(self._placement)
        elif not log_directory.segments.has_active_set:
            memories = tuple(range(spec.memories))
            share = MachineShare(this_node_id(), 0, memories, (0, spec.processes), "")
            log_directory.add_memory_set((share,), share, spec.regions)
            log_directory.segments.activate(MemorySet(0, memories))
        release_free_heap()

    def _record_placement(self, placement: MemoryPlacement) -> None:
        """Record the log's placement in the local shared-memory directory, even if this node hosts no memories."""
        self._log_directory.add_memory_set(placement.shares, None)
        self._log_directory.segments.activate(placement.memories)
        self._log_directory = self._log_directory.reload()

    def _start_own_replica(self) -> None:
        """Start the manager's replica if it is missing and this node hosts the log."""
        with self._replica_lock:
            log_directory = self._log_directory
            spec = self._spec
            if (
                self._replica is None
                and not self._has_stand_in
                and not self._exclusion_reason
                and spec.replicas
                and log_directory.membership.ids
                and self._may_start_replica()
            ):
                is_preferred = self._is_preferred()
                claim_id = partial(log_directory.membership.claim_id, leads=True)
                self._start_replica(claim_id, Priority.PREFERRED if is_preferred else Priority.HOSTED)

    def _is_preferred(self) -> bool:
        # On a single node, every replica satisfies the affinity.
        return self._spec.leader_node == this_node_id() and len(self._spec.machines) > 1

    def _remove_own_replica(self) -> None:
        with self._replica_lock:
            replica = self._replica
            self._replica = None
            if replica is not None:
                replica.leave()

    def _start_replica_actors(self) -> None:
        """Start replica actors on the usable nodes that host the log's memories, so each node has a local gateway."""
        usable_nodes = addresses().keys() - draining()
        nodes = {
            share.host: share.machine for share in self._log_directory.segments.shares if share.machine in usable_nodes
        }
        self._replica_assignment = assign_replicas(self._name, self._spec, nodes, this_node_id())
        with self._jobs.creating():
            start_replica_actors(self._name, self._replica_assignment, self._directory, **replica_resources(self._spec))

    def _monitor(self) -> None:
        """Release the actor if it is lost. Check its health if a check is due, or if the state has become large."""
        with self._jobs.attempt("shared memory check"):
            if self._is_lost():
                return self._release_lost_actor()
        if self._health.is_due():
            self._try_start_own_replica()
            self._health.check()

    def _adjust_replicas(self, status: Status) -> None:
        if self._placement is None:
            scale_replicas_to_state(self._name, status)
        else:
            planned = self._replica_assignment.keys()
            rebalance_replicas(self._name, status, planned, has_own_replica=self._replica is not None)
            self._has_stand_in = has_redundant_leader(self._name, status, planned) and not self._is_preferred()
            if self._has_stand_in:
                self._remove_own_replica()

    def _try_start_own_replica(self) -> None:
        # An existing replica restarts itself, and reports its failures under the same job name.
        if self._replica is None:
            with self._jobs.attempt(RESTART_JOB), self._log_directory.explain_errors():
                self._start_own_replica()

    def _activity_monitor(self) -> ActivityMonitor:
        return ActivityMonitor(lambda: None if (replica := self._replica) is None else replica.change_token)

    def _repair_placement(self, placement: MemoryPlacement) -> None:
        """Run one round of repairs after lost or draining nodes: move the log, or give the actor up as lost."""
        # Ray's exit on this node also removes the directory. Reading this flag before `is_orphaned` ensures that such
        # a removal is not mistaken for an emptied /dev/shm.
        removed = self._log_directory.removed
        if is_orphaned():
            return
        placement.find_emptied()
        if self._jobs.stopped:  # the memories may be missing only because the actor was stopped
            return
        if placement.live_memory_count() < majority(self._spec.memories):
            if not removed:
                self._log_directory.mark_majority_lost()
            placement.mark_majority_lost()
            # Free the name, so that the next caller can restore a stored actor.
            if removed or self._spec.storage is not None:
                self._release_lost_actor()
            return
        if removed:  # the other nodes still have the log, and restarting the manager recreates the local directory
            self._exit(restart=True)
            return
        if not self._spec.replicas:  # a Group has no replicas of its own, and its registers cannot move
            return
        if this_node_id() in (draining_nodes := draining()):
            if any(share.machine not in draining_nodes for share in placement.shares):
                self._exit(restart=True)  # Ray restarts the manager on a node that is not draining
        elif draining_nodes:
            self._start_replica_actors()  # a replica on a remaining node has to commit the move
        self._spare_nodes.prepare_one(placement)
        with self._jobs.attempt("request to the autoscaler"):
            self._node_request.update(len(self._spec.machines), placement.usable_nodes())
        placement.repair(self._client())
        # Start replicas on the new nodes if the log has moved, or if the previous round failed to start them.
        if self._staffed_memories != placement.memories:
            self._record_placement(placement)
            self._start_replica_actors()
            self._staffed_memories = placement.memories
            self._start_own_replica()

    def _spread(self, planner: SpreadPlanner) -> None:
        """Start to spread a single-node actor if there are enough nodes. Otherwise ask the autoscaler for them."""
        # Spreading restarts the leader, whose state may be the only correct one while the actor is not healthy.
        if (nodes := planner.plan()) and self.status().whole:
            with self._jobs.creating():
                record_spread(self._spec.birth, nodes)
            self._exit(restart=True)
        else:
            self._node_request.update(MIN_SPREAD_NODES * planner.is_possible, nodes or [this_node_id()])

    def _is_lost(self) -> bool:
        """Return whether another cluster has taken the actor over, or its memories were removed from /dev/shm."""
        return (self._has_lost_memories() and not is_orphaned()) or self._log_directory.taken_over

    def _release_lost_actor(self) -> None:
        """Stop a lost actor's processes and free its name. Its storage stays, so the next caller can restore it."""
        # If Ray has restarted the manager elsewhere, the node itself was lost.
        if not self._jobs.stopped and self._has_lost_memories() and this_node_id() == self._spec.machines[0]:
            outcome = "its state is lost" if self._spec.storage is None else "its next caller restores it from storage"
            logger.error(
                "%s of %r was removed, so %s. If systemd removes it at logout, set RemoveIPC=no in logind.conf.",
                self._log_directory.path,
                self._name,
                outcome,
            )
        self._lookup_error = ActorStopped()
        self._clean_up_and_exit(self._release_resources)

    def _release_resources(self) -> None:
        """Stop the actor's other Ray actors and remove its memories. `ActorRef.stop` calls this method by name."""
        self._jobs.stopped = True
        if not self._log_directory.removed and self._log_directory.taken_over:
            publish_takeover(self._spec.birth)
        self._log_directory.mark_stopping()
        with self._jobs.creation_lock:
            stop_helper_actors(self._name)
        self._log_directory.remove()
        delete_spec(self._spec)
        forget_spread(self._spec.birth)

    def _end_with_job(self) -> None:
        if not has_job_ended():
            return
        if self._spec.storage is not None and self._spec.storage.flush_seconds:  # acknowledged calls may be unstored
            store_snapshot(self._name, self._spec.storage.flush_seconds, self.status)
        forget_log(self._name, self._spec)
        self._lookup_error = ActorStopped()
        self._clean_up_and_exit(self._release_resources)

    def _stop_and_exit(self) -> None:
        """Stop the actor permanently, including its storage, and then exit this process."""
        self._clean_up_and_exit(self._delete)

    def _clean_up_and_exit(self, step: Callable[[], None], delay_s: float = 0) -> None:
        """End the other jobs, retry a cleanup step in the background until it succeeds, and then exit this process."""

        def clean_up() -> float:
            try:
                step()
                self._exit()
            except Exception as error:
                self._report_shutdown(error)
                raise
            return NEVER

        self._jobs.stopped = True
        Job(self._spec.origin, SHUTDOWN_JOB, clean_up, RESTART_DELAY_S).run_in(delay_s)

    def _report_shutdown(self, error: Exception) -> ManagerUnavailable:
        background_failures.report(self._spec.origin, SHUTDOWN_JOB, error)
        cause = background_failures.describe(error)
        refusal = ManagerUnavailable(
            f"{self._name!r} no longer accepts calls, and will finish stopping when it can: {cause}"
        )
        self._lookup_error = refusal
        return refusal

    def _exit(self, restart: bool = False) -> None:
        if restart:
            self.hand_over()
        ray.kill(ray.get_runtime_context().current_actor, no_restart=not restart)

    def _expire(self) -> None:
        self._delete()
        self._directory.delete_children(self._spec, {self._spec.origin: self._name})

    def _delete(self) -> None:
        forget_log(self._name, self._spec)
        self._release_resources()
        if self._spec.storage is not None:
            end_epoch(self._spec.storage, self._spec.origin)
            forget_storage(self._spec.storage.name)

    @ray_method(concurrency_group=CALLS_GROUP)  # type: ignore[untyped-decorator]
    def may_have_finalizers(self) -> bool:
        """Return whether a graceful stop needs `finalize`. It responds even while that runs for another caller."""
        return bool(self._spec.replicas) and (self._replica is None or self._replica.has_finalizers)

    def finalize(self) -> str:
        """Run the actor's finalizers, and return their failures. It takes no more calls, so the caller must stop it."""
        failures = run_finalizers(self._client)
        # The caller may have been interrupted meanwhile.
        self._clean_up_and_exit(self._delete, REFUSAL_LINGER_S)
        return failures

    def stop(self) -> None:
        """Permanently stop the actor's other Ray actors, remove its memories and end its epoch in storage.

        The caller then kills the manager itself.

        Raises:
            ManagerUnavailable: the storage is failing. If the actor has already stopped accepting calls, the manager
                finishes the shutdown once the storage works.
        """
        if self._lookup_error is not None and self._spec.storage is not None and not self._has_epoch:
            raise self._lookup_error
        self._jobs.stopped = True
        try:
            self._delete()
        except Exception as error:
            refusal = self._report_shutdown(error)
            self._stop_and_exit()
            raise refusal from None


ObjectManagerActor = actor_class_by_name(ActorManager, "ObjectManagerActor", **GATEWAY_RAY_OPTIONS)
"""`ActorManager` as a Ray actor."""
