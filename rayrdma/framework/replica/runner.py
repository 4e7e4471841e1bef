"""A replica of an actor in the current process, assembled from parts with one job each.

* `ReplicaSupervisor` drives the replica on a background thread and restarts it after a failure.
* `LocalCalls` executes calls on the caller's thread.
* `CallLauncher` starts the calls that methods make to Ray.
* `StatusReporter` collects the status.
* A `Dispatcher`, started when the first message is sent, delivers the messages that it finds in the `OutboxView`.

Threads: a replica has the supervisor's thread and a heartbeat thread. A stored actor adds a storage thread, and an
actor that sends messages adds the dispatcher's. One lock, `ReplicaSupervisor.lock`, protects the replica's state.
`LocalReplica` may be used from any thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayrdma.framework.code.importer import USER_PROCESS_MODULES, Modules
from rayrdma.framework.core.serde.finalizers import finalizers_of
from rayrdma.framework.core.state_machine.outbox_records import Receiver
from rayrdma.framework.node.heartbeats import Priority
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.membership import ReplicaId
from rayrdma.framework.replica.call_code import CallCode
from rayrdma.framework.replica.call_launcher import CallLauncher
from rayrdma.framework.replica.directory_protocol import Directory, Dispatcher
from rayrdma.framework.replica.election import HANDOVER_S
from rayrdma.framework.replica.incarnation import Incarnation, Interrupted
from rayrdma.framework.replica.local_calls import LocalCalls
from rayrdma.framework.replica.outbox_view import OutboxView
from rayrdma.framework.replica.status_reporter import StatusReporter
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.framework.spec.actor_spec import ActorSpec


class LocalReplica:
    """A replica in this process. It starts at once, and runs across restarts until `leave` or until the actor stops.

    Args:
        claim_id: claims the process id for each new incarnation.
        on_leader_change: called with the process id of each new leader, on a background thread.
        modules: where to import the actor's class from. The default, the user's own modules, must match its version.
        directory: starts the outbox dispatcher. If None, this replica delivers no messages and fires no timers.
        name: the full name of the actor or pool.
    Raises:
        CodeUnavailable: this process cannot load the actor's version of its class.
    Attributes:
        calls: executes calls on this replica.
        reporter: reports the status of this replica.
    """

    def __init__(
        self,
        log_dir: LogDirectory,
        spec: ActorSpec,
        claim_id: Callable[[], ReplicaId],
        on_leader_change: Callable[[int], None] = lambda leader: None,
        modules: Modules = USER_PROCESS_MODULES,
        directory: Directory | None = None,
        name: str = "",
        priority: Priority = Priority.HOSTED,
    ) -> None:
        self._name = name
        self._directory = directory
        self._dispatcher: Dispatcher | None = None
        # The leadership term and the outboxes' change counter when the dispatcher was last woken.
        self._woken_for: tuple[object, int] = None, 0
        self._supervisor = ReplicaSupervisor(
            log_dir, spec, claim_id, on_leader_change, modules, self._wake_dispatcher, priority
        )
        self.calls = LocalCalls(self._supervisor)
        self.reporter = StatusReporter(self._supervisor, self._delivery_error)
        code = CallCode(name, self._supervisor, modules)
        self._launcher = CallLauncher(name, self._supervisor, self.calls, directory, code)
        self._supervisor.start(self._launcher, lambda: bool(self._launcher.settler.flights))

    @property
    def leader(self) -> int:
        """The process id of the leader, as far as this replica knows."""
        return self.calls.leader

    @property
    def has_lost_share(self) -> bool:
        """Whether this replica has stopped because its node no longer hosts a part of the log."""
        return self._supervisor.has_lost_share

    @property
    def change_token(self) -> tuple[int, int, int]:
        """A value that changes with each applied slot, and whenever a replica joins, leaves or becomes the leader."""
        incarnation = self._supervisor.incarnation
        return incarnation.replica.state.applied, incarnation.omega.leader, incarnation.omega.trusted()

    @property
    def version(self) -> bytes:
        """The encoded `ClassCode` of the last upgrade that this replica has applied; empty if there was none."""
        return self._supervisor.incarnation.machine.version

    @property
    def size(self) -> int:
        """The estimated size of the state in bytes."""
        return self._supervisor.incarnation.replica.state.sessions.size

    @property
    def state(self) -> Any:
        """This replica's copy of the actor; None for a pool. Without the lock, read only what no method changes."""
        return getattr(self._supervisor.incarnation.machine, "value", None)

    @property
    def has_finalizers(self) -> bool:
        """Whether the actor is stand-alone, and its class has a method that runs at its end."""
        return bool(finalizers_of(type(self.state)))

    def snapshot(self) -> bytes | None:
        """Return this replica's serialized state, or None while the replica restarts or has diverged."""
        with self._supervisor.lock:
            if (incarnation := self._supervisor.running_incarnation()) is None or incarnation.executor.has_diverged:
                return None
        snapshot = self._supervisor.copy_committed(lambda state: state.sessions.machine.snapshot())
        return snapshot and bytes(snapshot)  # Ray would take a `Bundle` for plain bytes, and so drop its blobs

    def checkpoint(self) -> bool:
        """Store a snapshot now, if this replica leads a stored actor. Return whether that has succeeded."""
        journaler = self._supervisor.incarnation.journaler
        return journaler is not None and journaler.checkpoint()

    def leave(self) -> None:
        """Stop this replica permanently, and wait until its thread has exited. The actor's other replicas continue."""
        self._supervisor.stop()
        self._launcher.close()

    def hand_over(self) -> None:
        """Prepare for a planned exit of this process, which would lose the results of its calls to Ray."""
        # A method may block for as long as it likes, and the exit must not wait for it.
        if self._launcher.settler.flights and self._supervisor.lock.acquire(timeout=HANDOVER_S):
            self._supervisor.stopped.set()
            self._supervisor.incarnation.fail(Interrupted("the replica's process is restarting"))
            self._supervisor.lock.release()
            self.leave()

    def _wake_dispatcher(self, incarnation: Incarnation) -> None:
        """Start or wake the dispatcher if this replica leads and an outbox has changed. The caller holds the lock."""
        machine = incarnation.machine
        if not machine.outbox_changes:
            return
        term = incarnation.replica.leader
        self._launcher.on_progress()
        if term is not None and self._woken_for != (term, machine.outbox_changes) and self._directory:
            self._woken_for = term, machine.outbox_changes
            if machine.outboxes:
                supervisor = self._supervisor
                self._dispatcher = self._dispatcher or self._directory.start_dispatcher(
                    OutboxView(supervisor, self._name, self._launcher),
                    self.calls,
                    supervisor.log_dir,
                    supervisor.spec,
                )
                self._dispatcher.wake()

    def _delivery_error(self, sender: str, receiver: Receiver) -> str:
        return self._dispatcher.last_error((sender, receiver)) if self._dispatcher else ""
