"""One incarnation of a replica: a process of the actor's replicated log, from its start until it fails or stops.

An `Incarnation` attaches the memories (the copies of the log), opens a Unix socket for clients, and runs
`ObjectProtocol`. That protocol consists of a `Replica`, which follows or leads the log, and a `Server`, which handles
client requests.

Threads and locks: an incarnation starts a heartbeat thread (`CalmOmega`) and, if the actor is stored, a storage thread
(`StoredLog`). The protocol has no thread of its own. It runs on whichever thread holds the replica's lock,
`ReplicaSupervisor.lock`: the supervisor's thread, or a caller's thread in this process.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, ClassVar, cast

import msgspec

from rayrdma.actors.objects.code.importer import Modules, ObjectModules
from rayrdma.actors.objects.common.subprocess_call import elsewhere
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.membership import ReplicaId
from rayrdma.actors.objects.replica.clock import log_clock
from rayrdma.actors.objects.replica.idle_heartbeats import CalmOmega
from rayrdma.actors.objects.replica.machine_factory import build_machine
from rayrdma.actors.objects.replica.memory_connections import connect, connect_pulses
from rayrdma.actors.objects.replica.wal_writer import StoredLog
from rayrdma.actors.objects.replica.watchdog import SharedNotes
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.actors.objects.spec.limits import room
from rayrdma.actors.process.live_process import TOGETHER, Clockwork, LiveProcess, kill_this_process
from rayrdma.actors.process.omega import MemoryBoard, goes_on
from rayrdma.model.errors import ProtocolError, RayrdmaError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import UNREADABLE, Record, Region, Value
from rayrdma.model.signatures import Identity, Signer, Verifier
from rayrdma.model.tasks import Completion
from rayrdma.model.waits import Change, Watch
from rayrdma.replication.consensus.entries import LOG, Command, LogShape, MemorySet
from rayrdma.replication.consensus.interface import NO_STATE, Call, OtherCode, StateMachine
from rayrdma.replication.consensus.log import Replica
from rayrdma.replication.consensus.log_clock import LogClock
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Redirect, Response, Server
from rayrdma.replication.consensus.state import NOT_KEPT
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.pools.sessions import sessions_of
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.divergence import blame, retrace
from rayrdma.transports.local_socket import LocalSocket
from rayrdma.transports.shm import ShmConnection, ShmFan

NAP = 0.01
"""The shortest interval at which a follower polls the log for decided slots.

No caller waits for this polling, and applying many slots at once costs little more than applying one. A request or a
leader change wakes the follower at once.
"""
LONG_NAP = 0.08
"""The interval at which an active follower of a multi-node log polls the memories."""
LONGEST_NAP = 1.0
"""The longest interval at which an active follower of a single-node log polls. It also caps the supervisor's sleep."""
CALM_NAP = 5.0
"""The interval at which an idle follower polls the memories, local or remote. A write to a local one ends the wait."""
GLANCE = 0.2
"""The interval at which a sleeping replica checks whether the log's local memories have been written to."""
PERIOD = 0.2
"""The heartbeat interval of a single-node actor. It can be long, because the kernel reports a local process's death, so
heartbeats only have to detect a hang.
"""
FAR_PERIOD = 0.02
"""The heartbeat interval of a multi-node actor, where only missing heartbeats reveal a remote process's death."""
PATIENCE = 3
"""The initial number of missed heartbeats after which a replica of a single-node actor is suspected. A higher number
makes failovers slower, and a lower one causes needless failovers.
"""
FAR_PATIENCE = 5
"""The initial number of missed heartbeats after which a replica of a multi-node actor is suspected."""
LONGEST_WAIT = 1_500.0
"""How long the server holds a request that waits for a change before it makes the client send the request again. This
is shorter than the client's timeout, so that the client does not take the replica for dead.
"""
_read_request = msgspec.msgpack.Decoder(ClientRequest).decode


class Diverged(RayrdmaError):
    """This replica's state differs from the leader's, which means that a method of the actor is not deterministic."""


class Interrupted(RayrdmaError):
    """A caller's thread was interrupted, as by Ctrl-C, while it ran this replica."""


class ObjectProcess(LiveProcess):
    """The runtime of a replica's protocol. It polls the memories only rarely while the actor is idle."""

    stored: StoredLog | None = None
    _omega: CalmOmega

    def _take_message(self, sender: int, payload: msgspec.Raw, depth: int) -> None:
        if self._omega.calm:
            self.look_now()
        self._omega.wake()
        super()._take_message(sender, payload, depth)

    def _send(self, to: int, message: Record, depth: int) -> None:
        if type(message) is Redirect:
            self._omega.expect(message.leader)
        super()._send(to, message, depth)

    def _await_change(self, watch: Watch, change: Change) -> None:
        if self._omega.calm:
            self._lookers.append((time.monotonic() + CALM_NAP, change, self.current.depth))
        else:
            super()._await_change(watch, change)


class ObjectProtocol(Protocol):
    """The protocol that each replica of an actor runs: the replicated log, and a server for client requests.

    Each incarnation creates a subclass that sets the following class attributes.

    Attributes:
        spec: the actor's spec.
        modules: where this process imports the actor's class from.
        shape: the dimensions of the log.
        memories: the memory set that the log lives on.
        life: the incarnation number.
        clock: supplies the timestamps of log entries.
        socket: the Unix socket on which clients send requests.
        notes: where this process records which pooled actor is running; None if the actor is not a pool.
    """

    name = "replicated object"
    messages = (ClientRequest, Response, Redirect)
    goes_on = True
    spec: ClassVar[ObjectSpec]
    modules: ClassVar[Modules]
    shape: ClassVar[LogShape]
    memories: ClassVar[MemorySet]
    life: ClassVar[int]
    clock: ClassVar[LogClock]
    socket: ClassVar[LocalSocket]
    notes: ClassVar[SharedNotes | None]

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return cls.shape.regions(n)

    async def propose(self, value: Value) -> None:
        process = self.process
        self.machine = build_machine(self.spec, self.modules, on_main_thread, self.notes)
        self.replica = Replica(
            process,
            cast(StateMachine, self.machine),
            self.shape,
            self.memories,
            self.clock,
            self.diverged,
            lambda memories: None,
            life=self.life,
            room=room,
            from_snapshot=self.machine.version == NO_STATE,
            new_sessions=sessions_of,
        )
        if self.spec.storage is not None:
            self.replica.state.sessions.time = self.spec.storage.began
        stored = cast(ObjectProcess, process).stored
        if stored is not None:
            # Attach before the replica runs, because a first leader applies the existing log at once.
            stored.attach(self.replica)
        self.server = Server(process, self.replica, LONGEST_WAIT, self.listens)
        await self.server.run()

    def listens(self, client: int) -> bool:
        """Return whether a client is still running and can receive a response.

        An open connection does not prove that, because a killed process stays connected for a few more milliseconds.
        """
        pid = self.socket.pid(client)
        return pid == 0 or (pid is not None and goes_on(pid))

    def diverged(self, slot: int, before: bytes, calls: Sequence[Call]) -> None:
        """Handle a state that differs from the leader's. Except in a pool, raise an error that ends this incarnation.

        Args:
            slot: the slot at which the difference was detected.
            before: an earlier snapshot of the state; `NOT_KEPT` if the state is too large to keep a copy; empty if an
                upgrade in this slot failed here or produced a different state.
            calls: the calls that were applied since ``before``. They are replayed to find the method at fault.
        Raises:
            Diverged: a method is not deterministic. The message names it if possible.
            OtherCode: this process cannot run the upgraded class.
        """
        if isinstance(self.machine, Pool):  # the other members still need this replica, so only evict the one at fault
            return self.machine.notes.accuse(self.machine.last, "its replicas differ, so a method is not deterministic")
        if before == NOT_KEPT:
            raise Diverged(
                "a method is not deterministic, but the state is too large to keep the copy that would identify it"
            )
        if not before:
            reason = self.machine.failure or "the upgrade produced a different state here than on the leader"
            raise OtherCode(f"process {os.getpid()} cannot run a replica of the new version: {reason}")
        subprocess_trace = elsewhere(partial(retrace_here, self.spec, before, list(calls)))
        raise Diverged(
            blame(self.machine, before, calls, None if isinstance(subprocess_trace, str) else subprocess_trace)
        )


def on_main_thread() -> bool:
    """Return whether the caller is on the main thread, the only one that Python's signal handlers interrupt."""
    return threading.current_thread() is threading.main_thread()


def retrace_here(spec: ObjectSpec, before: bytes, calls: Sequence[Call]) -> Sequence[int]:
    """Replay ``calls`` on the snapshot ``before`` in this process, and return a digest of each call's effect."""
    return retrace(cast(ObjectMachine, build_machine(spec, ObjectModules())), before, calls)


class Awaited(threading.Event):
    """An event that lets a thread, instead of a protocol task, wait for a memory operation or a task to complete."""

    def wake(self, completion: Completion[Any]) -> None:
        """Wake the waiting thread, because the operation has completed."""
        self.set()


class Incarnation:
    """One process of the log, from its start until it fails or stops. A failed replica restarts as a new incarnation.

    The constructor starts the incarnation. It takes ownership of ``replica_id``, and releases that id and all other
    resources if the start fails.

    Args:
        log_dir: the actor's shared-memory directory on this node.
        spec: the actor's spec.
        modules: where this process imports the actor's class from.
        extra_regions: regions that the memories have in addition to those of the log.
        replica_id: the process id and incarnation number that the caller has claimed.
        on_leader_change: called on the heartbeat thread with the new leader's process id, and with whether this
            incarnation has seen a heartbeat of the previous leader.
        create_wal_writer: creates the writer that holds responses back until they are stored; None if the actor is not
            stored.
    Attributes:
        running: whether the incarnation may be used. After a failure, its state may contain a partly applied call.
        error: the error that ended the incarnation, or None if it has not failed.
        stored: the writer of the write-ahead log, or None if the actor is not stored.
        omega: the failure detector, which elects the leader.
    """

    def __init__(
        self,
        log_dir: LogDirectory,
        spec: ObjectSpec,
        modules: Modules,
        extra_regions: Sequence[Region],
        replica_id: ReplicaId,
        on_leader_change: Callable[[int, bool], None],
        create_wal_writer: Callable[[LocalSocket], StoredLog] | None = None,
    ) -> None:
        self.running = True
        self.error: Exception | None = None
        with contextlib.ExitStack() as self._resources:
            self._resources.callback(os.close, replica_id.lock)
            self._resources.callback(log_dir.membership.unregister, replica_id.process)
            self._start(log_dir, spec, modules, extra_regions, replica_id, on_leader_change, create_wal_writer)
            self._resources = self._resources.pop_all()

    def _start(
        self,
        log_dir: LogDirectory,
        spec: ObjectSpec,
        modules: Modules,
        extra_regions: Sequence[Region],
        replica_id: ReplicaId,
        on_leader_change: Callable[[int, bool], None],
        create_wal_writer: Callable[[LocalSocket], StoredLog] | None,
    ) -> None:
        on_close = self._resources.callback
        segments = log_dir.segments
        id, n, shape = replica_id.process, segments.max_processes, segments.shape
        regions = [*shape.regions(n), *extra_regions]
        local_segments = [segments.attach(memory, id) for memory in segments.local(segments.active_set.memories)]
        direct_segments = local_segments if segments.single_node else []
        fans = {region.name: ShmFan(direct_segments, region, id, 0) for region in regions} if direct_segments else {}
        self._log = fans.get(LOG)
        log = next(region for region in regions if region.name == LOG)
        self._log_here = self._log or ShmFan(local_segments, log, id, 0)
        self._elected, self._ended = on_leader_change, False
        self._seen = 0  # the log's change counter at the end of the last `rest`
        self._looked: int | None = 0  # the log's change counter when this replica was last fully caught up
        self.replica_id = replica_id
        socket: Any = LocalSocket(log_dir.membership.socket_path(id), n)
        self.socket = socket
        on_close(socket.close)
        self.stored = None if create_wal_writer is None else create_wal_writer(socket)
        if self.stored is not None:
            on_close(self.stored.close)
        outbox: Any = socket if self.stored is None else self.stored
        self._connections: list[Any] = [ShmConnection(memory, regions, id, 0) for memory in direct_segments]
        if not direct_segments:
            self._connections = connect(log_dir, replica_id, regions, socket.watch)
        self._pulses = connect_pulses(log_dir, replica_id)
        for connection in (*self._connections, *self._pulses):
            on_close(connection.close)
        self.omega = CalmOmega(
            id,
            n,
            MemoryBoard(id, self._pulses),
            PERIOD if segments.single_node else FAR_PERIOD,
            log_dir.membership.pid,
            steps=lambda: self.process.steps,
            life=replica_id.life,
            changed=self._changed,
            patience=PATIENCE if segments.single_node else FAR_PATIENCE,
            mutex=log_dir.membership.mutex,
            can_idle=bool(spec.replicas),
        )
        signer, notes = Signer(id), SharedNotes(log_dir.path) if spec.is_pool else None
        self.clock = log_clock(log_dir.path, spec.origin)
        attributes = {
            "spec": spec,
            "modules": modules,
            "shape": shape,
            "memories": segments.active_set,
            "socket": socket,
        }
        attributes |= {"life": replica_id.life, "notes": notes, "clock": self.clock}
        self.process: ObjectProcess = ObjectProcess(
            id,
            n,
            {region.name: region for region in regions},
            self._connections,
            str(id),
            instance=0,
            epoch_ns=0,
            protocol=type("Served", (ObjectProtocol,), attributes),
            inbox=socket,
            outbox=outbox,
            omega=self.omega,
            fans=fans,
            clockwork=Clockwork(None, kill_this_process),
            identity=Identity(signer, Verifier({id: signer.public})),
            trace=False,
            pause=LONGEST_NAP if segments.single_node else LONG_NAP,
        )
        if self.stored is not None:
            self.process.stored = self.stored
        self.process.begin(None)
        self._served = cast(ObjectProtocol, self.process.protocol)
        if self.stored is not None:
            self.stored.start()
        # Register the pid before the first heartbeat. Otherwise other replicas would check the pid of an earlier
        # incarnation, and conclude that this one is dead.
        log_dir.membership.register(id)
        self.omega.start()
        on_close(self.omega.join)
        on_close(self.omega.stop)

    def fail(self, error: BaseException) -> None:
        """Mark this incarnation as failed after an exception has escaped from its code, and wake the supervisor's
        thread.

        Raises:
            KeyboardInterrupt, SystemExit: ``error`` is one of these. It is re-raised because it is meant for the
                caller's own code.
        """
        # A protocol task wraps SystemExit in ProtocolError. On the main thread, a signal handler may have raised it, so
        # unwrap it.
        if isinstance(error, ProtocolError) and isinstance(error.__cause__, SystemExit) and on_main_thread():
            error = error.__cause__
        if self.running:
            self.running = False
            interrupted = Interrupted(f"the replica restarted because {type(error).__name__} interrupted a call")
            self.error = error if isinstance(error, Exception) else interrupted
            self.socket.ring()
        if not isinstance(error, Exception):
            raise error from None

    def _changed(self, had_leader: bool) -> None:
        """Wake the supervisor's thread and report the new leader. This runs on the heartbeat thread."""
        self.omega.wake()
        self.socket.ring()
        self._elected(self.omega.leader, had_leader)

    @property
    def replica(self) -> Replica:
        """The consensus replica, which holds the applied state and the table of client sessions."""
        return self._served.replica

    @property
    def machine(self) -> ObjectMachine | Pool:
        """The state machine: the actor itself, or the pool with its members."""
        return self._served.machine

    @property
    def fresh(self) -> bool:
        """Whether the log is unchanged since this replica last caught up with it. Always False for a multi-node log."""
        # Every acknowledged command was written to a majority of the memories. So if nothing has been written since,
        # this replica's state includes all of them and a read from it is linearizable.
        return self._log is not None and self._log.changes() == self._looked

    def serve(self) -> bool:
        """Pass the requests that are waiting on the socket to the server. The caller must hold the replica's lock.

        This is the fast path. A full step of the process also serves requests, but checks timers and memories first.

        Returns:
            True if there was a request and the client of the last one is waiting for a response.
        """
        server, last = self._served.server, None
        for _ in range(TOGETHER):
            if (message := self.socket.take()) is None:
                break
            try:
                request = _read_request(message[1])
            except UNREADABLE:
                continue
            if last is not None:
                server.take(last[0], last[1], True)
            last = message[0], request
        if last is None:
            return False
        self.omega.wake()
        server.take(last[0], last[1], False)
        self.process.run_ready()
        return last[1].number > 0

    def rest(self, seconds: float) -> bool:
        """Sleep until a request arrives, the leader changes, a local memory is written to, or ``seconds`` have passed.

        Returns:
            Whether the log's local memories have been written to since the previous call.
        """
        deadline, seen = time.monotonic() + seconds, self._seen
        while (remaining_s := deadline - time.monotonic()) > 0:
            self.clock.alive()
            if self.socket.is_ready(min(remaining_s, GLANCE)) or self._log_here.changes() != seen:
                break
        self._seen = self._log_here.changes()
        if self._seen != seen:
            self.omega.wake()
        return self._seen != seen

    async def refresh(self, request: Command | ReadCall) -> bytes | None:
        """Catch up with the log, then return the response to a read or to a command that is already in the log.

        Returns:
            The response, or None if the command is not in the log or if this replica was deposed as leader meanwhile.
        """
        changes = self._log.changes() if self._log is not None else None
        if isinstance(request, Command):  # stop as soon as the command is applied; later slots do not matter
            await self.replica.read(lambda: self.answer(request) is not None)
        elif await self.replica.read():
            self._looked = changes
        else:
            return None
        return self.answer(request)

    def answer(self, request: Command | ReadCall) -> bytes | None:
        """Return the response from this replica's current state, or None for a command that it has not applied."""
        return self.replica.state.sessions.answer(request) if isinstance(request, Command) else self.call(request)

    def call(self, read: ReadCall) -> bytes:
        """Execute a read on this replica's current state, and return the serialized result."""
        return self.replica.state.sessions.read(read.method, read.arguments)

    def forked(self) -> None:
        """Close the socket and the process-id lock in a forked child. If they stayed open, they would hide the parent's
        death from its clients and from other replicas.
        """
        if not self._ended:
            self.socket.close()
            os.close(self.replica_id.lock)

    def end(self) -> None:
        """Stop the incarnation's threads, close its connections, and release its process id."""
        self.running, self._ended = False, True
        self._resources.close()
