"""One incarnation of a replica: a process of the actor's replicated log, from its start until it fails or stops.

An `Incarnation` attaches the memories (the copies of the log), opens a Unix socket for clients, and runs
`ReplicaProtocol`.

Threads and locks: an incarnation starts a heartbeat thread (`StableOmega`) and, if the actor is stored, a storage
thread (`Journaler`). The protocol has no thread of its own. It runs on whichever thread holds the replica's lock,
`ReplicaSupervisor.lock`: the supervisor's thread, or a caller's thread in this process.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from typing import Any, cast

from rayrdma.framework.code.importer import USER_PROCESS_MODULES, Modules
from rayrdma.framework.core.consensus.entries import LOG, Command, snapshot_region
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.serving import ReadCall
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.interruption import find_interruption
from rayrdma.framework.core.state_machine.verifier import Difference
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.membership import ReplicaId
from rayrdma.framework.node.segments import VERBS_LOG
from rayrdma.framework.node.transport import VERBS
from rayrdma.framework.replica.blob_carrier import BlobCarrier
from rayrdma.framework.replica.clock import log_clock
from rayrdma.framework.replica.election import Candidacy, StableOmega
from rayrdma.framework.replica.journaler import Journaler
from rayrdma.framework.replica.memory_connections import MemoryConnections
from rayrdma.framework.replica.poll_interval import BUSY_FOLLOWER_POLL_S, MAX_FOLLOWER_POLL_S
from rayrdma.framework.replica.protocol import ReplicaProcess, ReplicaProtocol, decode_request, on_main_thread
from rayrdma.framework.replica.reachability import MultiNodeBoard, heartbeat_board
from rayrdma.framework.replica.watchdog import SharedMarkers
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.limits import state_capacity_bytes
from rayrdma.model.errors import EnvironmentProblem, ProtocolError, RayrdmaError
from rayrdma.model.regions import MALFORMED_DATA_ERRORS
from rayrdma.model.signatures import Identity, Signer, Verifier
from rayrdma.system.process.live_process import MAX_MESSAGES_PER_STEP, CrashCountdown, kill_this_process
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.local_socket import LocalSocket
from rayrdma.transports.message_stream import decode_message
from rayrdma.transports.shm import ShmConnection, ShmFan
from rayrdma.transports.shm.files import stored_bytes
from rayrdma.transports.verbs.files import WriteWatch

LOG_CHANGE_POLL_S = 0.2
"""The interval at which a sleeping replica checks whether the log's local memories have been written to."""

logger = logging.getLogger(__name__)


class Diverged(RayrdmaError):
    """This replica has not reproduced an acknowledged call, and restarts so that one that has can lead."""


class Interrupted(RayrdmaError):
    """A caller's thread was interrupted, as by Ctrl-C, while it ran this replica."""


class Incarnation:
    """One process of the log, from its start until it fails or stops. A failed replica restarts as a new incarnation.

    The constructor starts the incarnation. It takes ownership of ``replica_id``, and releases that id and all other
    resources if the start fails.

    Args:
        modules: where this process imports the actor's class from.
        replica_id: the process id and incarnation number that the caller has claimed.
        candidacy: as in `StableOmega`.
        on_leader_change: called on the heartbeat thread with the new leader's process id, and with whether this
            incarnation has seen a heartbeat of the previous leader.
        create_journaler: creates the writer that holds responses back until they are stored; None if the actor is not
            stored.
        on_diverged_leader: called before this replica, as the leader, fails a call because it has diverged.
        machine: an unused result of `build_machine`, which saves loading the initial state again.
        checked_methods: as in `Host`. The set outlives the incarnation.
    Attributes:
        running: whether the incarnation may be used. After a failure, its state may contain a partly applied call.
        error: the error that ended the incarnation, or None if it has not failed.
        journaler: what stores the batches, or None if the actor is not stored.
        omega: the failure detector, which elects the leader.
        memories: the connections to the memories.
        capacity: takes the state's size, and returns the largest size that fits on this node.
    """

    def __init__(
        self,
        log_dir: LogDirectory,
        spec: ActorSpec,
        modules: Modules,
        replica_id: ReplicaId,
        candidacy: Candidacy | None,
        on_leader_change: Callable[[int, bool], None],
        create_journaler: Callable[[LocalSocket], Journaler] | None = None,
        on_diverged_leader: Callable[[Difference], None] = lambda difference: None,
        machine: ActorMachine | None = None,
        checked_methods: set[str] | None = None,
    ) -> None:
        self._checked_methods = set() if checked_methods is None else checked_methods
        self._loaded_machines = [] if machine is None else [machine]
        self.running = True
        self._actor_name = spec.name or spec.kind
        self._log_dir = log_dir
        self._on_diverged_leader = on_diverged_leader
        self.error: Exception | None = None
        with contextlib.ExitStack() as self._resources:
            self._resources.callback(os.close, replica_id.lock)
            self._resources.callback(log_dir.membership.unregister, replica_id.process)
            self._start(log_dir, spec, modules, replica_id, candidacy, on_leader_change, create_journaler)
            self._resources = self._resources.pop_all()

    def _start(
        self,
        log_dir: LogDirectory,
        spec: ActorSpec,
        modules: Modules,
        replica_id: ReplicaId,
        candidacy: Candidacy | None,
        on_leader_change: Callable[[int, bool], None],
        create_journaler: Callable[[LocalSocket], Journaler] | None,
    ) -> None:
        on_close = self._resources.callback
        segments = log_dir.segments
        id = replica_id.process
        n = segments.max_processes
        shape = segments.shape
        if not segments.single_node and id not in log_dir.reload().membership.ids:
            raise EnvironmentProblem(f"process id {id} no longer belongs to this node, because the actor has spread")
        regions = [*shape.regions(n), *spec.regions]
        local = segments.local(segments.active_set.memories)
        uses_verbs = segments.transport == VERBS
        local_segments = [] if uses_verbs else [segments.attach(memory, id) for memory in local]
        direct_segments = local_segments if segments.single_node else []
        fans: dict[str, Any] = (
            {region.name: ShmFan(direct_segments, region, id, 0) for region in regions} if direct_segments else {}
        )
        self._single_node_log: ShmFan | None = fans.get(LOG)
        # A group's participant on a node without a memory sees no changes, and only polls.
        self._count_local_changes: Callable[[], int] = int
        if local and uses_verbs:
            self._count_local_changes = WriteWatch(
                segments.verbs_prefix(f"{VERBS_LOG}{local[0]}"), regions, LOG
            ).changes
        elif local:
            log = next(region for region in regions if region.name == LOG)
            self._count_local_changes = (self._single_node_log or ShmFan(local_segments, log, id, 0)).changes
        self._on_leader_change = on_leader_change
        self._closed = False
        self._changes_at_last_wait = 0  # the log's change counter at the end of the last `wait_for_work`
        # The log's change counter when this replica was last fully caught up.
        self._changes_when_caught_up: int | None = 0
        self.replica_id = replica_id
        socket: Any = LocalSocket(log_dir.membership.socket_path(id), n, log_dir.blobs)
        self.socket = socket
        on_close(socket.close)
        self.journaler = None if create_journaler is None else create_journaler(socket)
        if self.journaler is not None:
            self.journaler.fail_replica = self.fail
            on_close(self.journaler.close)
        outbox: Any = socket if self.journaler is None else self.journaler
        self.memories = memories = MemoryConnections(log_dir, replica_id, regions, socket.watch)
        on_close(memories.close)
        connections: list[Any] = [ShmConnection(memory, regions, id, 0) for memory in direct_segments]
        for connection in connections:
            on_close(connection.close)
        if uses_verbs:
            fans[LOG] = memories
        board = heartbeat_board(log_dir, id, memories)
        self.omega = StableOmega(
            log_dir,
            replica_id,
            board,
            count_steps=lambda: self.process.steps,
            on_leader_change=self._handle_leader_change,
            candidacy=candidacy and candidacy._replace(is_behind=lambda: self.replica.is_behind),
        )
        snapshot_regions = [snapshot_region(process) for process in range(n)]
        self.capacity = partial(
            state_capacity_bytes,
            locked_copies=len(local) * uses_verbs,
            snapshot_bytes=partial(_snapshot_bytes, log_dir, snapshot_regions) if local_segments else None,
            owns_process=modules is not USER_PROCESS_MODULES,
        )
        signer = Signer(id)
        markers = SharedMarkers(log_dir.path, is_hosted=modules is not USER_PROCESS_MODULES)
        self.clock = log_clock(log_dir.path, spec.origin)
        if isinstance(board, MultiNodeBoard):
            self.clock.is_reachable = partial(getattr, board, "was_reachable")
        attributes = {"spec": spec, "modules": modules, "segments": segments, "socket": socket, "blobs": log_dir.blobs}
        attributes |= {"life": replica_id.life, "markers": markers, "clock": self.clock, "capacity": self.capacity}
        attributes |= {"on_diverged_leader": self._on_diverged_leader, "loaded_machines": self._loaded_machines}
        attributes |= {"checked_methods": self._checked_methods, "fail": self.fail, "membership": log_dir.membership}
        self.process: ReplicaProcess = ReplicaProcess(
            id,
            n,
            {region.name: region for region in regions},
            connections or memories.log,
            str(id),
            instance=0,
            epoch_ns=0,
            protocol=type("Served", (ReplicaProtocol,), attributes),
            inbox=socket,
            outbox=outbox,
            omega=self.omega,
            fans=fans,
            clockwork=CrashCountdown(None, kill_this_process),
            identity=Identity(signer, Verifier({id: signer.public})),
            trace=False,
            pause=MAX_FOLLOWER_POLL_S if segments.single_node else BUSY_FOLLOWER_POLL_S,
        )
        self.process.journaler = self.journaler
        self.process.memory_connections = memories
        self.process.carrier = BlobCarrier(self.process, log_dir, replica_id.life, spec.origin)
        on_close(self.process.carrier.close)
        try:
            self.process.begin(None)
        except InvariantBroken as broken:  # the first step may already apply slots
            raise _as_failure(broken) from broken
        self._protocol = cast(ReplicaProtocol, self.process.protocol)
        if self.journaler is not None:
            self.journaler.thread.start()
        # Register the pid before the first heartbeat. Otherwise other replicas would check the pid of an earlier
        # incarnation, and conclude that this one is dead.
        log_dir.membership.register(id)
        self.omega.thread.start()
        on_close(self.omega.thread.join)
        on_close(self.omega.stop)

    def fail(self, error: BaseException) -> None:
        """Mark this incarnation as failed after an exception in its code, and wake the supervisor's thread.

        Raises:
            BaseException: ``error`` is an interruption, such as Ctrl-C, or wraps one. The interruption is re-raised
                because it is meant for the caller's own code.
        """
        if isinstance(error, InvariantBroken):  # it is no interruption, although it is not an `Exception`
            error = _as_failure(error)
        # A protocol task wraps SystemExit in ProtocolError. On the main thread, a signal handler may have raised it, so
        # unwrap it.
        if isinstance(error, ProtocolError) and isinstance(error.__cause__, SystemExit) and on_main_thread():
            error = error.__cause__
        interruption = find_interruption(error) if on_main_thread() or not isinstance(error, Exception) else None
        error = interruption or error
        if self.running:
            self.running = False
            interrupted = Interrupted(f"the replica restarted because {type(error).__name__} interrupted a call")
            self.error = error if interruption is None and isinstance(error, Exception) else interrupted
            self.socket.ring()
        if interruption is not None:
            raise error from None

    def _handle_leader_change(self, had_leader: bool) -> None:
        """Wake the supervisor's thread and report the new leader. This runs on the heartbeat thread."""
        self.omega.wake()
        self.socket.ring()
        self._on_leader_change(self.omega.leader, had_leader)
        if had_leader and self.omega.leader == self.replica_id.process and not self._log_dir.is_stopping:
            logger.warning("failover of %r: the replica with pid %d leads it now", self._actor_name, os.getpid())

    @cached_property
    def replica(self) -> Replica:
        """The consensus replica, which holds the applied state and the table of client sessions."""
        return self._protocol.replica

    @property
    def machine(self) -> ActorMachine | Pool:
        """The state machine: the actor itself, or the pool with its members."""
        return self._protocol.machine

    @cached_property
    def executor(self) -> Executor:
        """The client sessions, which execute and verify the commands."""
        return cast(Executor, self._protocol.replica.state.sessions)

    @property
    def is_caught_up(self) -> bool:
        """Whether the log is unchanged since this replica last caught up with it. Always False for a multi-node log."""
        # Every acknowledged command was written to a majority of the memories. So if nothing has been written since,
        # this replica's state includes all of them and a read from it is linearizable.
        return self._single_node_log is not None and self._single_node_log.changes() == self._changes_when_caught_up

    def serve(self) -> bool:
        """Pass the requests that are waiting on the socket to the server. The caller must hold the replica's lock.

        This is the fast path. A full step of the process also serves requests, but checks timers and memories first.

        Returns:
            True if there was a request and the client of the last one is waiting for a response.
        """
        server = self._protocol.server
        last = None
        for _ in range(MAX_MESSAGES_PER_STEP):
            if (message := self.socket.take()) is None:
                break
            try:
                request = decode_message(decode_request, message[1])
            except MALFORMED_DATA_ERRORS:
                continue
            if last is not None:
                server.handle_request(last[0], last[1], True)
            is_first = last is None
            last = (message[0], request)
            # A lone blocking caller sends nothing more, so do not delay its response with another poll.
            command = request.request
            if is_first and type(command) is Command and command.done_below == command.number and self.socket.is_quiet:
                break
        if last is None:
            return False
        self.omega.wake()
        server.handle_request(last[0], last[1], False)
        self.process.run_ready()
        return last[1].number > 0

    def wait_for_work(self, seconds: float) -> bool:
        """Sleep until a request arrives, the leader changes, a local memory is written to, or ``seconds`` have passed.

        Returns:
            Whether the log's local memories have been written to since the previous call.
        """
        deadline = monotonic() + seconds
        seen = self._changes_at_last_wait
        while (remaining_s := deadline - monotonic()) > 0:
            self.clock.alive()
            if self.socket.is_ready(min(remaining_s, LOG_CHANGE_POLL_S)) or self._count_local_changes() != seen:
                break
        self._changes_at_last_wait = self._count_local_changes()
        if self._changes_at_last_wait != seen:
            self.omega.wake()
        return self._changes_at_last_wait != seen

    async def catch_up_and_respond(self, request: ReadCall) -> bytes | None:
        """Catch up with the log, and return the response to a read, or None if this leader was deposed meanwhile."""
        changes = self._single_node_log.changes() if self._single_node_log is not None else None
        if not await self.replica.read():
            return None
        self._changes_when_caught_up = changes
        return self.current_response(request)

    def current_response(self, request: ReadCall) -> bytes | None:
        """Return the response from this replica's current state, or None if it cannot give one."""
        return self.execute_read(request) if self.may_serve_reads else None

    @property
    def may_serve_reads(self) -> bool:
        """Whether the state is committed, and is not the result of a replay that no digest has confirmed (E9)."""
        return self.replica.state.is_readable and not self.executor.has_unconfirmed_replay

    def execute_read(self, read: ReadCall) -> bytes:
        """Execute a read on this replica's current state, and return the serialized result."""
        return self.executor.read(read.method, read.arguments)

    def forked(self) -> None:
        """Close the socket and the process-id lock in a forked child.

        If they stayed open, they would hide the parent's death from its clients and from other replicas.
        """
        if not self._closed:
            self.socket.close()
            os.close(self.replica_id.lock)

    def close(self) -> None:
        """Stop the incarnation's threads, close its connections, and release its process id."""
        self.running = False
        self._closed = True
        self._resources.close()


def _as_failure(broken: InvariantBroken) -> Exception:
    """Return the ordinary exception that the supervisor reports, with its traceback, before it restarts the replica."""
    failure = AssertionError(f"the replica restarted, because it broke rule {broken}; report this as a bug")
    failure.__cause__ = broken
    return failure


def _snapshot_bytes(log_dir: LogDirectory, regions: Sequence[str]) -> int:
    return stored_bytes(log_dir.path, regions) + log_dir.blobs.total_bytes
