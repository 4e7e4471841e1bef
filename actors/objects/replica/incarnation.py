"""One life of a replica: a process of the object's log, from its first step to its end.

It attaches the memories, opens its socket, and runs `ObjectProtocol`, whose `Replica` reads the log.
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

NAP, LONG_NAP, LONGEST_NAP = 0.01, 0.08, 1.0
"""Pauses, in seconds, of a follower between two looks at what the leader has decided: the shortest one; the longest one
while the leader writes; and while it does not. Nobody waits for that, and many slots cost little more than one. A
request and a new leader wake it at once."""
CALM_NAP = 5.0
"""The same while the process is calm, for memories on other machines, too. A write to one here ends it."""
GLANCE = 0.2
"""Seconds after which it sees at the latest that the leader writes again."""
PERIOD, FAR_PERIOD = 0.2, 0.02
"""Seconds between two heartbeats. The second number is for objects on several machines: on one the kernel tells of a
death, and heartbeats only show who hangs."""
PATIENCE, FAR_PATIENCE = 3, 5
"""Missed heartbeats after which a process counts as dead, at first. More means slower take-overs, fewer means false
ones."""
LONGEST_WAIT = 1_500.0
"""Milliseconds after which who waits for a change has to ask again: before it takes a replica for dead."""
_read_request = msgspec.msgpack.Decoder(ClientRequest).decode


class Diverged(RayrdmaError):
    """The state of this replica is not that of the leader, so a method is not deterministic."""


class Interrupted(RayrdmaError):
    """A caller's thread was interrupted, as by Ctrl-C, while it ran this replica."""


class ObjectProcess(LiveProcess):
    """A process that does little while it gets no requests."""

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
    """The protocol that each replica of an object runs: the replicated log, and a server for whoever asks it.

    Attributes:
        spec: what the object is made of.
        modules: what this process imports.
        shape: how large the log is.
        memories: those that the log is on.
        life: the number of this incarnation.
        clock: gives the log its timestamps.
        socket: at which it is asked.
        notes: of this process, if the object is a pool.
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
            stored.attach(self.replica)  # before it runs: the first leader applies what the log holds at once
        self.server = Server(process, self.replica, LONGEST_WAIT, self.listens)
        await self.server.run()

    def listens(self, client: int) -> bool:
        """Whether a client would take an answer now. Who was killed is connected for some more milliseconds."""
        pid = self.socket.pid(client)
        return pid == 0 or (pid is not None and goes_on(pid))

    def diverged(self, slot: int, before: bytes, calls: Sequence[Call]) -> None:
        """End this incarnation, and name the method that is not deterministic, or what an upgrade lacks here."""
        if isinstance(self.machine, Pool):  # whose other members need this replica
            return self.machine.notes.accuse(self.machine.last, "its replicas differ, so a method is not deterministic")
        if before == NOT_KEPT:
            raise Diverged("a method is not deterministic; the state is too large to keep what it takes to name it")
        if not before:
            why = self.machine.failure or "its state would be another one than at the leader"
            raise OtherCode(f"process {os.getpid()} holds no replica of the new version: {why}")
        theirs = elsewhere(partial(retrace_here, self.spec, before, list(calls)))
        raise Diverged(blame(self.machine, before, calls, None if isinstance(theirs, str) else theirs))


def on_main_thread() -> bool:
    """Whether this is the thread that signals interrupt."""
    return threading.current_thread() is threading.main_thread()


def retrace_here(spec: ObjectSpec, before: bytes, calls: Sequence[Call]) -> Sequence[int]:
    """What `retrace` gives in this process."""
    return retrace(cast(ObjectMachine, build_machine(spec, ObjectModules())), before, calls)


class Awaited(threading.Event):
    """Lets a thread wait for the completion of an operation, as a task would."""

    def wake(self, completion: Completion[Any]) -> None:
        """The operation is complete."""
        self.set()


class Incarnation:
    """One process of the log, from its first step to its end. A replica that fails restarts as a new incarnation.

    It owns ``replica_id``, and releases that together with everything else if it cannot start.

    Attributes:
        running: whether it may be used. After a failure its state may hold half of a call.
        error: why it failed, if it did.
    """

    def __init__(
        self,
        folder: LogDirectory,
        spec: ObjectSpec,
        modules: Modules,
        own: Sequence[Region],
        replica_id: ReplicaId,
        elected: Callable[[int, bool], None],
        store: Callable[[LocalSocket], StoredLog] | None = None,
    ) -> None:
        self.running = True
        self.error: Exception | None = None
        with contextlib.ExitStack() as self._resources:
            self._resources.callback(os.close, replica_id.lock)
            self._resources.callback(folder.membership.unregister, replica_id.process)
            self._start(folder, spec, modules, own, replica_id, elected, store)
            self._resources = self._resources.pop_all()

    def _start(
        self,
        folder: LogDirectory,
        spec: ObjectSpec,
        modules: Modules,
        own: Sequence[Region],
        replica_id: ReplicaId,
        elected: Callable[[int, bool], None],
        store: Callable[[LocalSocket], StoredLog] | None,
    ) -> None:
        on_end = self._resources.callback
        segments = folder.segments
        id, n, shape = replica_id.process, segments.max_processes, segments.shape
        regions = [*shape.regions(n), *own]
        here = [segments.attach(memory, id) for memory in segments.local(segments.active_set.memories)]
        near = here if segments.single_node else []
        fans = {region.name: ShmFan(near, region, id, 0) for region in regions} if near else {}
        self._log = fans.get(LOG)
        log = next(region for region in regions if region.name == LOG)
        self._log_here = self._log or ShmFan(here, log, id, 0)
        self._elected, self._ended = elected, False
        self._seen = 0  # how often the log had changed at the end of the last rest
        self._looked: int | None = 0  # how often the log had changed when this replica last had all of it
        self.replica_id = replica_id
        socket: Any = LocalSocket(folder.membership.socket_path(id), n)
        self.socket = socket
        on_end(socket.close)
        self.stored = None if store is None else store(socket)
        if self.stored is not None:
            on_end(self.stored.close)
        outbox: Any = socket if self.stored is None else self.stored
        self._connections: list[Any] = [ShmConnection(memory, regions, id, 0) for memory in near]
        if not near:
            self._connections = connect(folder, replica_id, regions, socket.watch)
        self._pulses = connect_pulses(folder, replica_id)
        for connection in (*self._connections, *self._pulses):
            on_end(connection.close)
        self.omega = CalmOmega(
            id,
            n,
            MemoryBoard(id, self._pulses),
            PERIOD if segments.single_node else FAR_PERIOD,
            folder.membership.pid,
            steps=lambda: self.process.steps,
            life=replica_id.life,
            changed=self._changed,
            patience=PATIENCE if segments.single_node else FAR_PATIENCE,
            mutex=folder.membership.mutex,
            calms=bool(spec.replicas),
        )
        signer, notes = Signer(id), SharedNotes(folder.path) if spec.is_pool else None
        self.clock = log_clock(folder.path, spec.origin)
        served = {"spec": spec, "modules": modules, "shape": shape, "memories": segments.active_set, "socket": socket}
        served |= {"life": replica_id.life, "notes": notes, "clock": self.clock}
        self.process: ObjectProcess = ObjectProcess(
            id,
            n,
            {region.name: region for region in regions},
            self._connections,
            str(id),
            instance=0,
            epoch_ns=0,
            protocol=type("Served", (ObjectProtocol,), served),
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
        # Register before the first heartbeat, or other replicas would check the pid of an earlier incarnation.
        folder.membership.register(id)
        self.omega.start()
        on_end(self.omega.join)
        on_end(self.omega.stop)

    def fail(self, error: BaseException) -> None:
        """Take this incarnation out of use after an exception has escaped from its code, and wake its thread.

        Raises:
            KeyboardInterrupt, SystemExit: if that is the exception. It is meant for the thread's own code.
        """
        # A task reports SystemExit, which a signal handler may have raised, as a bug of its protocol.
        if isinstance(error, ProtocolError) and isinstance(error.__cause__, SystemExit) and on_main_thread():
            error = error.__cause__
        if self.running:
            self.running = False
            interrupted = Interrupted(f"it restarted after {type(error).__name__} had interrupted a call")
            self.error = error if isinstance(error, Exception) else interrupted
            self.socket.ring()
        if not isinstance(error, Exception):
            raise error from None

    def _changed(self, led: bool) -> None:
        self.omega.wake()
        self.socket.ring()
        self._elected(self.omega.leader, led)

    @property
    def replica(self) -> Replica:
        """The replica of the log, with the state and what it knows of sessions."""
        return self._served.replica

    @property
    def machine(self) -> ObjectMachine | Pool:
        """The object."""
        return self._served.machine

    @property
    def fresh(self) -> bool:
        """Whether nothing was written to the log since this replica had everything that was in it."""
        # Whatever anybody was told before now is on a majority of the memories.
        return self._log is not None and self._log.changes() == self._looked

    def serve(self) -> bool:
        """Hand the requests that have come to the server, and return whether the last one's client waits for it.

        A step of the process does so, too, but looks at timers and memories first.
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
        """Return when there is a request, another leader or something new in the log here, or after so many seconds.

        Returns:
            Whether anything was written to the log here since the last rest.
        """
        until, seen = time.monotonic() + seconds, self._seen
        while (left := until - time.monotonic()) > 0:
            self.clock.alive()
            if self.socket.is_ready(min(left, GLANCE)) or self._log_here.changes() != seen:
                break
        self._seen = self._log_here.changes()
        if self._seen != seen:
            self.omega.wake()
        return self._seen != seen

    async def refresh(self, request: Command | ReadCall) -> bytes | None:
        """Catch up with the log, and then answer; None if this process led and was deposed meanwhile."""
        changes = self._log.changes() if self._log is not None else None
        if isinstance(request, Command):  # what follows it in the log does not matter
            await self.replica.read(lambda: self.answer(request) is not None)
        elif await self.replica.read():
            self._looked = changes
        else:
            return None
        return self.answer(request)

    def answer(self, request: Command | ReadCall) -> bytes | None:
        """The answer by the state that this replica has now; None: a command has not been carried out."""
        return self.replica.state.sessions.answer(request) if isinstance(request, Command) else self.call(request)

    def call(self, read: ReadCall) -> bytes:
        """Carry out a read on the state that this replica has now."""
        return self.replica.state.sessions.read(read.method, read.arguments)

    def forked(self) -> None:
        """Close what would hide the parent's death: its callers' connections, and the lock of its number."""
        if not self._ended:
            self.socket.close()
            os.close(self.replica_id.lock)

    def end(self) -> None:
        """Stop all threads, close everything, and leave the number to others."""
        self.running, self._ended = False, True
        self._resources.close()
