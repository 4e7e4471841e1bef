"""One incarnation of a replica: a process of the actor's replicated log, from its start until it fails or stops.

An `Incarnation` attaches the memories (the copies of the log), opens a Unix socket for clients, and runs
`ReplicaProtocol`. That protocol consists of a `Replica`, which follows or leads the log, and a `Server`, which handles
client requests.

Threads and locks: an incarnation starts a heartbeat thread (`IdleAwareOmega`) and, if the actor is stored, a storage
thread (`WalWriter`). The protocol has no thread of its own. It runs on whichever thread holds the replica's lock,
`ReplicaSupervisor.lock`: the supervisor's thread, or a caller's thread in this process.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar, cast

import msgspec

from rayrdma.actors.objects.code.importer import USER_PROCESS_MODULES, Modules
from rayrdma.actors.objects.common.forked_call import fork_call
from rayrdma.actors.objects.determinism.written_bytes import start_measuring
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.membership import ReplicaId
from rayrdma.actors.objects.node.segments import VERBS_LOG, Segments
from rayrdma.actors.objects.node.transport import VERBS
from rayrdma.actors.objects.replica.clock import log_clock
from rayrdma.actors.objects.replica.idle_heartbeats import IdleAwareOmega
from rayrdma.actors.objects.replica.machine_factory import build_machine
from rayrdma.actors.objects.replica.markers import is_executing
from rayrdma.actors.objects.replica.memory_connections import MemoryConnections
from rayrdma.actors.objects.replica.reachability import MultiNodeBoard, MultiNodeOmega, VerbsBoard
from rayrdma.actors.objects.replica.wal_writer import WalWriter
from rayrdma.actors.objects.replica.watchdog import SharedMarkers
from rayrdma.actors.objects.spec.actor_spec import ActorSpec
from rayrdma.actors.objects.spec.limits import state_capacity_bytes
from rayrdma.actors.process.live_process import MAX_MESSAGES_PER_STEP, CrashCountdown, LiveProcess, kill_this_process
from rayrdma.actors.process.omega import MemoryBoard, is_process_running
from rayrdma.model.errors import EnvironmentProblem, ProtocolError, RayrdmaError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import MALFORMED_DATA_ERRORS, Record, Region, Value
from rayrdma.model.signatures import Identity, Signer, Verifier
from rayrdma.model.waits import Change, Watch
from rayrdma.replication.consensus.entries import LOG, Command, snapshot_region
from rayrdma.replication.consensus.interface import NO_STATE, CodeUnavailable, StateMachine
from rayrdma.replication.consensus.log import Replica
from rayrdma.replication.consensus.log_clock import LogClock
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Redirect, Response, Server
from rayrdma.replication.executor.auditor import Host
from rayrdma.replication.executor.executor import Executor
from rayrdma.replication.executor.factory import create_sessions
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.interruption import find_interruption
from rayrdma.replication.state_machine.verifier import Difference
from rayrdma.steady_clock import monotonic, monotonic_ns
from rayrdma.transports.connection import Connection
from rayrdma.transports.local_socket import LocalSocket
from rayrdma.transports.message_stream import decode_message
from rayrdma.transports.shm import ShmConnection, ShmFan
from rayrdma.transports.shm.files import stored_bytes
from rayrdma.transports.verbs.files import WriteWatch

MIN_FOLLOWER_POLL_S = 0.01
"""The shortest interval at which a follower polls the log for decided slots.

No caller waits for this polling, and applying many slots at once costs little more than applying one. A request or a
leader change wakes the follower at once.
"""
MULTI_NODE_FOLLOWER_POLL_S = 0.08
"""The interval at which an active follower of a multi-node log polls the memories."""
MAX_FOLLOWER_POLL_S = 1.0
"""The longest interval at which an active follower of a single-node log polls. It also caps the supervisor's sleep."""
IDLE_FOLLOWER_POLL_S = 5.0
"""The interval at which an idle follower polls the memories, local or remote. A write to a local memory wakes it
sooner.
"""
LOG_CHANGE_POLL_S = 0.2
"""The interval at which a sleeping replica checks whether the log's local memories have been written to."""
SINGLE_NODE_HEARTBEAT_INTERVAL_S = 0.2
"""The heartbeat interval of a single-node actor. It can be long, because the kernel reports a local process's death, so
heartbeats only have to detect a hang.
"""
MULTI_NODE_HEARTBEAT_INTERVAL_S = 0.02
"""The heartbeat interval of a multi-node actor, where only missing heartbeats reveal a remote process's death."""
SINGLE_NODE_MAX_MISSED_HEARTBEATS = 3
"""The initial number of missed heartbeats after which a replica of a single-node actor is suspected. A higher number
makes failovers slower, and a lower one causes needless failovers.
"""
MULTI_NODE_MAX_MISSED_HEARTBEATS = 5
"""The initial number of missed heartbeats after which a replica of a multi-node actor is suspected."""
LONG_POLL_TIMEOUT_MS = 1_500.0
"""How long the server holds a request that waits for a change before it makes the client send the request again. This
is shorter than the client's timeout, so that the client does not take the replica for dead.
"""
KEY_BYTES = 16
"""The size of the secret from which the random numbers of the commands that this replica leads derive."""
_decode_request = msgspec.msgpack.Decoder(ClientRequest).decode

logger = logging.getLogger(__name__)


class Diverged(RayrdmaError):
    """This replica has not reproduced an acknowledged call, and restarts so that one that has can lead."""


class Interrupted(RayrdmaError):
    """A caller's thread was interrupted, as by Ctrl-C, while it ran this replica."""


class ReplicaProcess(LiveProcess):
    """The runtime of a replica's protocol. It polls the memories only rarely while the actor is idle."""

    wal_writer: WalWriter | None = None
    memory_connections: MemoryConnections
    _omega: IdleAwareOmega
    _has_device_news = False

    @property
    def has_local_memories(self) -> bool:
        return self.memory_connections.verbs is None

    def step(self) -> bool:
        happened = super().step()
        if (verbs := self.memory_connections.verbs) is not None:
            self._has_device_news = not verbs.prepare_to_sleep()
        return happened

    def _must_poll(self, connection: Connection) -> bool:
        return self._has_device_news

    def _take_message(self, sender: int, payload: msgspec.Raw, depth: int) -> None:
        if self._omega.idle:
            self.poll_now()
        self._omega.wake()
        super()._take_message(sender, payload, depth)

    def _decode(self, payload: Any) -> Record | None:
        try:
            return decode_message(_decode_request, payload)
        except MALFORMED_DATA_ERRORS:
            return None

    def _send(self, to: int, message: Record, depth: int) -> None:
        if type(message) is Redirect:
            self._omega.expect_fast_heartbeats(message.leader)
        self._outgoing.send(to, 0, depth, message)  # a replica sends only to clients, and has no trace

    def _await_change(self, watch: Watch, change: Change) -> None:
        if self._omega.idle:
            self._pollers.append((monotonic() + IDLE_FOLLOWER_POLL_S, change, self.current.depth))
        else:
            super()._await_change(watch, change)


class ReplicaProtocol(Protocol):
    """The protocol that each replica of an actor runs: the replicated log, and a server for client requests.

    Each incarnation creates a subclass that sets the following class attributes.

    Attributes:
        modules: where this process imports the actor's class from.
        segments: has the log's dimensions, and the memory set that it lives on.
        life: the incarnation number.
        clock: supplies the timestamps of log entries.
        socket: the Unix socket on which clients send requests.
        notes: where this process records which call it is running.
        capacity: as in `Incarnation`.
        loaded_machines: holds the state machine with the initial state until it is used, if one is already loaded.
        on_diverged_leader: called before this replica, as the leader, fails a call because it has diverged.
    """

    name = "replicated object"
    messages = (ClientRequest, Response, Redirect)
    goes_on = True
    spec: ClassVar[ActorSpec]
    modules: ClassVar[Modules]
    segments: ClassVar[Segments]
    life: ClassVar[int]
    clock: ClassVar[LogClock]
    socket: ClassVar[LocalSocket]
    notes: ClassVar[SharedMarkers]
    capacity: ClassVar[Callable[[int], int]]
    loaded_machines: ClassVar[list[ActorMachine]]
    on_diverged_leader: ClassVar[Callable[[Difference], None]]

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return cls.segments.shape.regions(n)

    async def propose(self, value: Value) -> None:
        process = self.process
        loaded = self.loaded_machines
        self.machine = loaded.pop() if loaded else build_machine(self.spec, self.modules, on_main_thread, self.notes)
        host = Host(
            os.urandom(KEY_BYTES),
            monotonic_ns,
            self.notes,
            self.spec.verify,
            self._diverged,
            logger.warning,
            None if self.modules is USER_PROCESS_MODULES else fork_call,  # a user's program may not survive a fork
            self.spec.first,
            start_measuring,
        )
        self.replica = Replica(
            process,
            cast(StateMachine, self.machine),
            self.segments.shape,
            self.segments.active_set,
            self.clock,
            self._fail_upgrade,
            lambda memories: None,
            life=self.life,
            room=type(self).capacity,
            from_snapshot=self.machine.version == NO_STATE,
            new_sessions=partial(create_sessions, host=host),
        )
        storage = self.spec.storage
        self.replica.state.sessions.time = self.spec.first_time_ns if storage is None else storage.began
        stored = cast(ReplicaProcess, process).wal_writer
        if stored is not None:
            # Attach before the replica runs, because a first leader applies the existing log at once.
            stored.attach(self.replica)
        self.server = Server(process, self.replica, LONG_POLL_TIMEOUT_MS, self.is_client_alive)
        await self.server.run()

    def is_client_alive(self, client: int) -> bool:
        """Return whether a client is still running and can receive a response.

        An open connection does not prove that, because a killed process stays connected for a few more milliseconds.
        """
        pid = self.socket.pid(client)
        return pid == 0 or (pid is not None and is_process_running(pid))

    def _diverged(self, difference: Difference) -> None:
        if self.replica.leader is not None:
            type(self).on_diverged_leader(difference)

    def _fail_upgrade(self, slot: int) -> None:
        """Raise CodeUnavailable, which ends this incarnation, because an upgrade differs from the leader's.

        If this replica runs the new version and only its state differs, the leader repairs it as after any other call.
        The state may well have differed before the upgrade.
        """
        error = self.machine.upgrade_error if isinstance(self.machine, ActorMachine) else ""
        if not error and self.replica.state.sessions.has_diverged:
            return
        reason = error or "the upgrade produced a different state here than on the leader"
        raise CodeUnavailable(f"process {os.getpid()} cannot run a replica of the new version: {reason}")


def _heartbeat_board(log_dir: LogDirectory, process: int, memories: MemoryConnections) -> MemoryBoard:
    segments, connections = log_dir.segments, memories.open_heartbeats()
    if segments.single_node:
        return MemoryBoard(process, connections)
    ids = [range(*log_dir.locate_memory(memory).ids) for memory in segments.active_set.memories]
    if segments.transport == VERBS:
        return VerbsBoard(
            process, connections, ids, log_dir.membership.is_server_running, memories.open_verbs_heartbeats()
        )
    return MultiNodeBoard(process, connections, ids, log_dir.membership.is_server_running)


def on_main_thread() -> bool:
    """Return whether the caller is on the main thread, the only one that Python's signal handlers interrupt."""
    return threading.current_thread() is threading.main_thread()


class Incarnation:
    """One process of the log, from its start until it fails or stops. A failed replica restarts as a new incarnation.

    The constructor starts the incarnation. It takes ownership of ``replica_id``, and releases that id and all other
    resources if the start fails.

    Args:
        modules: where this process imports the actor's class from.
        replica_id: the process id and incarnation number that the caller has claimed.
        on_leader_change: called on the heartbeat thread with the new leader's process id, and with whether this
            incarnation has seen a heartbeat of the previous leader.
        create_wal_writer: creates the writer that holds responses back until they are stored; None if the actor is not
            stored.
        on_diverged_leader: called before this replica, as the leader, fails a call because it has diverged.
        machine: an unused result of `build_machine`, which saves loading the initial state again.
    Attributes:
        running: whether the incarnation may be used. After a failure, its state may contain a partly applied call.
        error: the error that ended the incarnation, or None if it has not failed.
        wal_writer: the writer of the write-ahead log, or None if the actor is not stored.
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
        on_leader_change: Callable[[int, bool], None],
        create_wal_writer: Callable[[LocalSocket], WalWriter] | None = None,
        on_diverged_leader: Callable[[Difference], None] = lambda difference: None,
        machine: ActorMachine | None = None,
    ) -> None:
        self._loaded_machines = [] if machine is None else [machine]
        self.running, self._on_diverged_leader = True, on_diverged_leader
        self.error: Exception | None = None
        with contextlib.ExitStack() as self._resources:
            self._resources.callback(os.close, replica_id.lock)
            self._resources.callback(log_dir.membership.unregister, replica_id.process)
            self._start(log_dir, spec, modules, replica_id, on_leader_change, create_wal_writer)
            self._resources = self._resources.pop_all()

    def _start(
        self,
        log_dir: LogDirectory,
        spec: ActorSpec,
        modules: Modules,
        replica_id: ReplicaId,
        on_leader_change: Callable[[int, bool], None],
        create_wal_writer: Callable[[LocalSocket], WalWriter] | None,
    ) -> None:
        on_close = self._resources.callback
        segments = log_dir.segments
        id, n, shape = replica_id.process, segments.max_processes, segments.shape
        if not segments.single_node and id not in log_dir.reload().membership.ids:
            raise EnvironmentProblem(f"process id {id} no longer belongs to this node, because the actor has spread")
        regions = [*shape.regions(n), *spec.regions]
        local, uses_verbs = segments.local(segments.active_set.memories), segments.transport == VERBS
        local_segments = [] if uses_verbs else [segments.attach(memory, id) for memory in local]
        direct_segments = local_segments if segments.single_node else []
        fans: dict[str, Any] = (
            {region.name: ShmFan(direct_segments, region, id, 0) for region in regions} if direct_segments else {}
        )
        self._single_node_log: ShmFan | None = fans.get(LOG)
        self._count_local_changes: Callable[[], int] = (
            int  # a group's participant on a node without a memory only polls
        )
        if local and uses_verbs:
            self._count_local_changes = WriteWatch(
                segments.verbs_prefix(f"{VERBS_LOG}{local[0]}"), regions, LOG
            ).changes
        elif local:
            log = next(region for region in regions if region.name == LOG)
            self._count_local_changes = (self._single_node_log or ShmFan(local_segments, log, id, 0)).changes
        self._on_leader_change, self._closed = on_leader_change, False
        self._changes_at_last_wait = 0  # the log's change counter at the end of the last `wait_for_work`
        # The log's change counter when this replica was last fully caught up.
        self._changes_when_caught_up: int | None = 0
        self.replica_id = replica_id
        socket: Any = LocalSocket(log_dir.membership.socket_path(id), n)
        self.socket = socket
        on_close(socket.close)
        self.wal_writer = None if create_wal_writer is None else create_wal_writer(socket)
        if self.wal_writer is not None:
            on_close(self.wal_writer.close)
        outbox: Any = socket if self.wal_writer is None else self.wal_writer
        self.memories = memories = MemoryConnections(log_dir, replica_id, regions, socket.watch)
        on_close(memories.close)
        connections: list[Any] = [ShmConnection(memory, regions, id, 0) for memory in direct_segments]
        for connection in connections:
            on_close(connection.close)
        if uses_verbs:
            fans[LOG] = memories
        board = _heartbeat_board(log_dir, id, memories)
        self.omega = (IdleAwareOmega if segments.single_node else MultiNodeOmega)(
            id,
            n,
            board,
            SINGLE_NODE_HEARTBEAT_INTERVAL_S if segments.single_node else MULTI_NODE_HEARTBEAT_INTERVAL_S,
            log_dir.membership.pid,
            steps=lambda: self.process.steps,
            life=replica_id.life,
            changed=self._handle_leader_change,
            timeout_steps=SINGLE_NODE_MAX_MISSED_HEARTBEATS
            if segments.single_node
            else MULTI_NODE_MAX_MISSED_HEARTBEATS,
            mutex=log_dir.membership.mutex,
            is_executing=lambda process: is_executing(log_dir.path, log_dir.membership.pid(process)),
            can_idle=bool(spec.replicas),
        )
        snapshot_regions = [snapshot_region(process) for process in range(n)]
        self.capacity = partial(
            state_capacity_bytes,
            locked_copies=len(local) * uses_verbs,
            snapshot_bytes=partial(stored_bytes, log_dir.path, snapshot_regions) if local_segments else None,
        )
        signer, notes = Signer(id), SharedMarkers(log_dir.path)
        self.clock = log_clock(log_dir.path, spec.origin)
        if isinstance(board, MultiNodeBoard):
            self.clock.is_reachable = partial(getattr, board, "was_reachable")
        attributes = {"spec": spec, "modules": modules, "segments": segments, "socket": socket}
        attributes |= {"life": replica_id.life, "notes": notes, "clock": self.clock, "capacity": self.capacity}
        attributes |= {"on_diverged_leader": self._on_diverged_leader, "loaded_machines": self._loaded_machines}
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
            pause=MAX_FOLLOWER_POLL_S if segments.single_node else MULTI_NODE_FOLLOWER_POLL_S,
        )
        self.process.wal_writer, self.process.memory_connections = self.wal_writer, memories
        self.process.begin(None)
        self._protocol = cast(ReplicaProtocol, self.process.protocol)
        if self.wal_writer is not None:
            self.wal_writer.thread.start()
        # Register the pid before the first heartbeat. Otherwise other replicas would check the pid of an earlier
        # incarnation, and conclude that this one is dead.
        log_dir.membership.register(id)
        self.omega.start()
        on_close(self.omega.thread.join)
        on_close(self.omega.stop)

    def fail(self, error: BaseException) -> None:
        """Mark this incarnation as failed after an exception in its code, and wake the supervisor's thread.

        Raises:
            BaseException: ``error`` is an interruption, such as Ctrl-C, or wraps one. The interruption is re-raised
                because it is meant for the caller's own code.
        """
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

    @property
    def replica(self) -> Replica:
        """The consensus replica, which holds the applied state and the table of client sessions."""
        return self._protocol.replica

    @property
    def machine(self) -> ActorMachine | Pool:
        """The state machine: the actor itself, or the pool with its members."""
        return self._protocol.machine

    @property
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
        server, last = self._protocol.server, None
        for _ in range(MAX_MESSAGES_PER_STEP):
            if (message := self.socket.take()) is None:
                break
            try:
                request = decode_message(_decode_request, message[1])
            except MALFORMED_DATA_ERRORS:
                continue
            if last is not None:
                server.handle_request(last[0], last[1], True)
            is_first, last = last is None, (message[0], request)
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
        deadline, seen = monotonic() + seconds, self._changes_at_last_wait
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
        return self.execute_read(request) if self.replica.state.is_readable else None

    def execute_read(self, read: ReadCall) -> bytes:
        """Execute a read on this replica's current state, and return the serialized result."""
        return self.replica.state.sessions.read(read.method, read.arguments)

    def forked(self) -> None:
        """Close the socket and the process-id lock in a forked child.

        If they stayed open, they would hide the parent's death from its clients and from other replicas.
        """
        if not self._closed:
            self.socket.close()
            os.close(self.replica_id.lock)

    def close(self) -> None:
        """Stop the incarnation's threads, close its connections, and release its process id."""
        self.running, self._closed = False, True
        self._resources.close()
