"""The protocol that a replica runs, and its runtime. An `Incarnation` supplies their sockets, memories and threads.

The protocol consists of a `Replica`, which follows or leads the log, and a `Server`, which handles client requests.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar, cast

import msgspec

from rayrdma.framework.code.importer import USER_PROCESS_MODULES, Modules
from rayrdma.framework.code.stray_threads import end_stray_threads
from rayrdma.framework.common.forked_call import fork_call, fork_paused_call
from rayrdma.framework.common.time_slices import TimeSlices
from rayrdma.framework.core.consensus.interface import NO_STATE, CodeUnavailable, StateMachine
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.log_clock import LogClock
from rayrdma.framework.core.consensus.serving import ClientRequest, Redirect, Response, Server
from rayrdma.framework.core.consensus.state import ExecutionLost
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.verifier import Difference
from rayrdma.framework.node.membership import Membership
from rayrdma.framework.node.segments import Segments
from rayrdma.framework.replica.blob_carrier import BlobCarrier
from rayrdma.framework.replica.election import StableOmega
from rayrdma.framework.replica.forked_blobs import fork_with_blobs
from rayrdma.framework.replica.journaler import Journaler
from rayrdma.framework.replica.machine_factory import build_machine
from rayrdma.framework.replica.memory_connections import MemoryConnections
from rayrdma.framework.replica.watchdog import SharedMarkers
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.limits import LARGE_STATE_BYTES
from rayrdma.framework.watch.hook import ProfileHook
from rayrdma.model.cached import cached_property
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import MALFORMED_DATA_ERRORS, UNLIMITED_BYTES, Record, Region, Value
from rayrdma.model.waits import Change, Watch
from rayrdma.system.process.live_process import LiveProcess, kill_this_process
from rayrdma.system.process.omega import is_process_running
from rayrdma.system.steady_clock import monotonic, monotonic_ns
from rayrdma.transports.blob_files import BlobFiles
from rayrdma.transports.connection import Connection
from rayrdma.transports.local_socket import LocalSocket
from rayrdma.transports.message_stream import decode_message

IDLE_FOLLOWER_POLL_S = 5.0
"""The interval at which an idle follower polls the memories, local or remote. A write to a local memory wakes it
sooner.
"""
LONG_POLL_TIMEOUT_MS = 1_500.0
"""How long the server holds a request that waits for a change before it makes the client send the request again. This
is shorter than the client's timeout, so that the client does not take the replica for dead.
"""
DOUBT_POLL_MS = 5.0
KEY_BYTES = 16
"""The size of the secret from which the random numbers of the commands that this replica leads derive."""
decode_request = msgspec.msgpack.Decoder(ClientRequest).decode

logger = logging.getLogger(__name__)


class ReplicaProcess(LiveProcess):
    """The runtime of a replica's protocol. It polls the memories only rarely while the actor is idle."""

    journaler: Journaler | None = None
    memory_connections: MemoryConnections
    carrier: BlobCarrier
    _omega: StableOmega
    _has_device_news = False

    @property
    def has_local_memories(self) -> bool:
        return self.memory_connections.verbs is None

    @cached_property
    def _slices(self) -> TimeSlices:
        return TimeSlices()

    def share_core(self) -> None:
        """Let other threads run during a long catch-up, unless callers are waiting for this replica to take over."""
        if self._omega.leader != self.id:
            self._slices.yield_if_due()

    async def look_for_successor(self) -> None:
        """Wait until Omega knows whether another replica has claimed the lead."""
        self._omega.doubt()
        while self._omega.is_in_doubt:
            await self.sleep(DOUBT_POLL_MS)

    def step(self) -> bool:
        self._slices.begin()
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
            return decode_message(decode_request, payload)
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
        membership: the replicas on this node.
        blobs: this node's large values.
        life: the incarnation number.
        clock: supplies the timestamps of log entries.
        socket: the Unix socket on which clients send requests.
        markers: where this process records which call it is running.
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
    membership: ClassVar[Membership]
    blobs: ClassVar[BlobFiles]
    life: ClassVar[int]
    clock: ClassVar[LogClock]
    socket: ClassVar[LocalSocket]
    markers: ClassVar[SharedMarkers]
    capacity: ClassVar[Callable[[int], int]]
    loaded_machines: ClassVar[list[ActorMachine]]
    on_diverged_leader: ClassVar[Callable[[Difference], None]]
    checked_methods: ClassVar[set[str]]
    fail: ClassVar[Callable[[Exception], None]]

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return cls.segments.shape.regions(n)

    async def propose(self, value: Value) -> None:
        process = self.process
        loaded = self.loaded_machines
        is_new_process = bool(loaded) and self.modules is not USER_PROCESS_MODULES
        self.machine = (
            loaded.pop() if loaded else build_machine(self.spec, self.modules, on_main_thread, self.markers, self.blobs)
        )
        may_fork = self.modules is not USER_PROCESS_MODULES  # a user's program may not survive a fork
        host = Host(
            key=os.urandom(KEY_BYTES),
            clock=monotonic_ns,
            markers=self.markers,
            verify=self.spec.verify,
            on_diverged=self._diverged,
            warn=logger.warning,
            fork=partial(fork_with_blobs, fork_call, self.blobs) if may_fork else None,
            fork_paused=fork_paused_call if may_fork else None,
            has_trying_followers=self.spec.replicas > 1,
            has_third_replica=self._has_third_replica,
            new_blob=self.blobs.put,
            initial_state=self.spec.first,
            new_watch=ProfileHook,
            is_leader=lambda: self.replica.leader is not None,
            restart_to_check=self._restart_to_check,
            restart=partial(self._replay_again, is_new_process),
            checked_methods=self.checked_methods,
            end_threads=end_stray_threads,
            is_unlimited=self.spec.shape.state_bytes >= UNLIMITED_BYTES,
            store=self._store,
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
            capacity=type(self).capacity,
            from_snapshot=self.machine.version == NO_STATE,
            new_sessions=partial(create_sessions, host=host),
            carrier=cast(ReplicaProcess, process).carrier,
        )
        self.replica.between_slots = cast(ReplicaProcess, process).share_core
        self.replica.after_lost_term = cast(ReplicaProcess, process).look_for_successor
        storage = self.spec.storage
        self.replica.state.sessions.time = self.spec.first_time_ns if storage is None else storage.began
        stored = cast(ReplicaProcess, process).journaler
        if stored is not None:
            # Attach before the replica runs, because a first leader applies the existing log at once.
            stored.attach(self.replica)
        self.server = Server(process, self.replica, LONG_POLL_TIMEOUT_MS, self.is_client_alive, self.socket.has_left)
        await self.server.run()

    def is_client_alive(self, client: int) -> bool:
        """Return whether a client is still running and can receive a response.

        An open connection does not prove that, because a killed process stays connected for a few more milliseconds.
        """
        pid = self.socket.pid(client)
        return pid == 0 or (pid is not None and is_process_running(pid))

    def _store(self, slot: int) -> bool:
        storage, journaler = self.spec.storage, cast(ReplicaProcess, self.process).journaler
        return journaler is None or storage is None or bool(storage.flush_seconds) or journaler.store(slot, 0)

    def _has_third_replica(self) -> bool:
        # The size is only an estimate. It spares most actors the listing of their directory.
        may_be_reduced = self.segments.single_node and self.replica.state.sessions.size > LARGE_STATE_BYTES // 2
        return self.spec.replicas > 2 and not (may_be_reduced and len(self.membership.registered()) <= 2)

    def _diverged(self, difference: Difference) -> None:
        if self.replica.leader is not None:
            type(self).on_diverged_leader(difference)

    def _restart_to_check(self, method: str, after_batch: bool) -> bool:
        if method in self.checked_methods:
            return False
        self.checked_methods.add(method)
        restart = partial(self._restart, "roll a call back")
        self.replica.state.after_next_commit(restart, is_first=True) if after_batch else restart()
        return True

    def _replay_again(self, is_new_process: bool) -> None:
        """Restart a leader whose replay no follower has confirmed (E9)."""
        # Two replays in one process agree on what it has computed at import. Ray starts another, as it has just done.
        if is_new_process and self.spec.replicas == 1:
            logger.warning("the only replica exits, so that a second process replays its latest calls")
            kill_this_process()
        self._restart("replay the log again, because no other replica has confirmed its state")

    def _restart(self, purpose: str) -> None:
        type(self).fail(error := ExecutionLost(f"the replica restarted, so that it can {purpose}"))
        raise error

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


def on_main_thread() -> bool:
    """Return whether the caller is on the main thread, the only one that Python's signal handlers interrupt."""
    return threading.current_thread() is threading.main_thread()
