"""The sessions through which one process calls one actor. A session makes each command execute exactly once.

The path of a call such as ``inventory.add("apple", 3)``:
1. `SessionPool`, the pool, lends the thread a `BlockingSession` that no other thread is using.
2. That session turns the call into a `Command` with its next sequence number.
3. If a replica in this process is the leader, it commits the command at once (`InProcessReplica.try_execute`).
4. Otherwise `LogClient` sends the command to the leader, and resends it after a failover, until a response arrives.

Threads and locks: this module starts no threads and has no locks. Threads share the pool through atomic list
operations, and each session is used by one thread at a time. Each event loop has its own `AsyncSession`.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol
from weakref import WeakKeyDictionary

import msgspec
import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayTaskError

from rayrdma.actors.objects.client.abandoned_calls import abandoned_commands, settle_abandoned
from rayrdma.actors.objects.client.async_session import AsyncSession
from rayrdma.actors.objects.client.blocking import BestEffortSender, LogClient
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.actors.ray_support.head import head
from rayrdma.actors.ray_support.nodes import NAMESPACE
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.client.session import AbandonedCommands, Session, noop_for
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused
from rayrdma.replication.consensus.waits import WaitCall

REPLICA_CHECK_TIMEOUT_S = 1.0
"""How long to wait for the actor's manager to report why no replica responds."""
FOLLOWER_READ_TIMEOUT_S = 0.02
"""How long a read waits for a replica on this node to catch up, before the read is sent to the leader instead."""


class InProcessReplica(Protocol):
    """A replica that runs in the caller's own process, and can serve requests without a socket."""

    @property
    def leader(self) -> int:
        """The process id of the leader, as far as this replica knows."""

    def try_execute(self, request: Command | ReadCall) -> Any:
        """Execute a request in this process, if that is possible right away.

        Returns:
            The response. None if the request was not executed and must be sent to the leader. `AskAgain` if it must
            be sent to the leader but may already have been applied.
        """


class BlockingSession:
    """A session that makes one blocking call at a time. Only one thread at a time may use it.

    Args:
        dialer: chooses replicas and connects to them.
        replica: the actor's replica in this process, or None if there is none.
        check_replicas: raises an error if no replica will ever respond.
        abandoned: this process's abandoned commands for the actor's log.
    Attributes:
        client: sends requests to replicas in other processes.
    """

    def __init__(
        self,
        dialer: Dialer,
        replica: InProcessReplica | None,
        check_replicas: Callable[[], None],
        abandoned: AbandonedCommands,
    ) -> None:
        self._replica, self._dialer, self._abandoned = replica, dialer, abandoned
        self.client = LogClient(dialer, None if replica is None else lambda: replica.leader, check_replicas)
        self._session = Session()

    def command(
        self,
        method: str,
        arguments: bytes,
        timeout: float | None = None,
        event: WaitCall | None = None,
        until: float = 0.0,
        issued: list[Command] | None = None,
    ) -> Any:
        """Execute a call that may change the actor, and return its response.

        Args:
            method: the name of the actor's method.
            arguments: the serialized arguments.
            timeout: seconds to wait for a response, or None to wait indefinitely.
            event: if given, the command is delayed until the result of this read changes.
            until: the monotonic time at which a delayed command is sent even without a change.
            issued: receives each command before it is sent, so that an interrupted caller can look up its outcome.
        Raises:
            GetTimeoutError: there was no response in time. The call may still execute, but not after a later call.
        """
        if self._abandoned.pending:
            timeout = settle_abandoned(self._abandoned, self.client, timeout)
        session = self._session
        try:
            # If the previous command was interrupted or rejected, a no-op must consume its sequence number first.
            if session.unsettled:
                noop = noop_for(*session.unsettled.values())
                response, repeated = self._execute(noop, timeout)
                session.on_response(noop, response, repeated)
                if isinstance(response, RequestRefused):
                    return response
            while True:
                if not session.id:
                    session.open(self.client.open(uuid.uuid4().hex, timeout))
                command = session.next_command(method, arguments)
                if issued is not None:
                    issued.append(command)
                outcome = None if event is None else self._wait_for_event(command, event, until)
                response, repeated = outcome or self._execute(command, timeout)
                if not session.on_response(command, response, repeated):
                    return response
        except BaseException:
            for command in session.unsettled.values():
                self._abandoned.add(noop_for(command))
            raise

    def _wait_for_event(self, command: Command, event: WaitCall, until: float) -> tuple[Any, bool] | None:
        """Wait for an event or until the deadline. On a single-node log, the leader executes the command at the event.

        Returns:
            The command's response and whether it was resent, or None if the caller must still send the command.
        """
        if self._dialer.single_node:
            event = msgspec.structs.replace(event, command=command)
        with contextlib.suppress(GetTimeoutError):
            response = self.client.poll(event, until)
            return (response, self.client.repeated) if self._dialer.single_node else None
        return None

    def read(self, method: str, arguments: bytes, timeout: float | None = None, stale: bool = False) -> Any:
        """Execute a read-only call, and return its response.

        Args:
            method: the name of the actor's method.
            arguments: the serialized arguments.
            timeout: seconds to wait for a response, or None to wait indefinitely.
            stale: if True, the nearest replica responds from the state that it has applied so far, even if there is no
                leader.
        """
        if stale:
            return self._nearest_client.ask(ReadCall(method, arguments, stale), timeout)
        if self._abandoned.pending:
            timeout = settle_abandoned(self._abandoned, self.client, timeout)
        if self._dialer.prefers_local_reads and self._replica is None:
            # Try a replica on this node first. A follower may wait for a log slot that is never decided, so fall back
            # to the leader after a short timeout.
            with contextlib.suppress(GetTimeoutError):
                return self._nearest_client.ask(ReadCall(method, arguments), FOLLOWER_READ_TIMEOUT_S)
        return self._execute(ReadCall(method, arguments), timeout)[0]

    @cached_property
    def _nearest_client(self) -> LogClient:
        """A client for the nearest replica, which need not be the leader."""
        nearest = self._dialer.nearest()
        return LogClient(self._dialer, lambda: nearest)

    def _execute(self, request: Command | ReadCall, timeout: float | None) -> tuple[Any, bool]:
        """Execute a request on the replica in this process if possible, or else on the leader.

        Returns:
            The response, and whether an earlier attempt may already have executed the request.
        """
        local_response = None if self._replica is None else self._replica.try_execute(request)
        if local_response is not None and not isinstance(local_response, AskAgain):
            return local_response, False
        response = self.client.ask(request, timeout)
        return response, local_response is not None or self.client.repeated

    def close(self) -> None:
        """Close this session's connections."""
        self.client.close()
        if "_nearest_client" in vars(self):
            self._nearest_client.close()


class SessionPool:
    """The pool of this process's sessions with one actor. Threads may share it. A forked child gets new sessions.

    Args:
        name: the actor's full name, under which its manager is registered in Ray.
        dialer: chooses replicas and connects to them.
        replica: the actor's replica in this process, or None if there is none.
        birth: the instance id of the actor's log, which changes when the actor is restored or leaves its pool of
            actors. All session pools with the same id settle each other's abandoned commands.
    """

    def __init__(self, name: str, dialer: Dialer, replica: InProcessReplica | None = None, birth: str = "") -> None:
        self._name, self._dialer = name, dialer
        self._abandoned = abandoned_commands(birth)
        self.forked()
        self.replica = replica
        forks.register(self)

    def forked(self) -> None:
        """Reset to having no sessions and no in-process replica. In a forked child, they belong to the parent."""
        self.replica = None
        self._free_sessions: list[BlockingSession] = []
        self._free_wait_sessions: list[AsyncSession] = []
        self._sender: BestEffortSender | None = None
        self._async_sessions: WeakKeyDictionary[asyncio.AbstractEventLoop, AsyncSession] = WeakKeyDictionary()

    @contextlib.contextmanager
    def borrow(self) -> Iterator[BlockingSession]:
        """Lend a session for exclusive use during a ``with`` block."""
        session = self.take()
        try:
            yield session
        finally:
            self._free_sessions.append(session)

    def release(self, session: BlockingSession | AsyncSession) -> None:
        """Return a session from `take` or `take_async` to the pool."""
        if isinstance(session, BlockingSession):
            self._free_sessions.append(session)
        else:
            self._free_wait_sessions.append(session)

    def take(self) -> BlockingSession:
        """Take a blocking session for exclusive use, creating one if none is free. Return it with `release`."""
        try:
            return self._free_sessions.pop()
        except IndexError:
            self._dialer.check_available()
            return BlockingSession(self._dialer, self.replica, self._check_replicas, self._abandoned)

    def call(
        self, method: str, arguments: bytes, reads: bool, timeout: float | None = None, stale: bool = False
    ) -> Any:
        """Execute a read (if ``reads``) or a command on a free session, and return the response."""
        session = self.take()
        try:
            if reads:
                return session.read(method, arguments, timeout, stale)
            return session.command(method, arguments, timeout)
        finally:
            self._free_sessions.append(session)

    def settle(self, timeout: float | None = None) -> float | None:
        """Settle abandoned commands before a call that bypasses this pool. Return the remaining timeout."""
        if not self._abandoned.pending:
            return timeout
        with self.borrow() as session:
            return settle_abandoned(self._abandoned, session.client, timeout)

    def wait(self, call: WaitCall, timeout: float) -> Any:
        """Block until the result of a read differs from the one that the caller has seen, and return the new response.

        Raises:
            GetTimeoutError: the result did not change within ``timeout`` seconds.
        """
        with self.borrow() as session:
            return session.client.poll(call, time.monotonic() + timeout)

    async def wait_async(self, call: WaitCall) -> Any:
        """Return a read's response once it differs from the one that the caller has seen, without blocking the loop."""
        return await AsyncSession(self._dialer, AbandonedCommands()).wait(call)

    def take_async(self) -> AsyncSession:
        """Take or create a session for one coroutine's waiting commands. Return it with `release`."""
        try:
            return self._free_wait_sessions.pop()
        except IndexError:
            self._dialer.check_available()
            return AsyncSession(self._dialer, self._abandoned)

    def _check_replicas(self) -> None:
        """Check with the actor's manager, through Ray, whether any replica can still respond.

        Raises:
            CodeUnavailable: no node can load the actor's class.
            HeadLost: Ray's head node is lost, so the cluster is shutting down.
        """
        if not forks.parent_had_ray and head().check() and self.replica is None and ray.is_initialized():
            # The manager may be restarting too, in which case the caller keeps retrying.
            with contextlib.suppress(ValueError, RayActorError, GetTimeoutError):
                manager = ray.get_actor(self._name, namespace=NAMESPACE)
                try:
                    ray.get(manager.expect_replica.remote(), timeout=REPLICA_CHECK_TIMEOUT_S)
                except RayTaskError as error:
                    raise error.cause from None

    def async_session(self) -> AsyncSession:
        """Return the session of the event loop that is running on this thread, creating it on first use."""
        loop = asyncio.get_running_loop()
        if loop not in self._async_sessions:
            self._dialer.check_available()
            self._async_sessions[loop] = AsyncSession(self._dialer, self._abandoned, self._check_replicas)
        return self._async_sessions[loop]

    def send_best_effort(self, commands: Iterable[Command]) -> None:
        """Send commands to a leader on this node without waiting for responses. The commands may be lost."""
        if self._sender is None:
            self._sender = BestEffortSender(self._dialer)
        self._sender.send(commands)

    def close(self) -> None:
        """Close the connections of the free sessions. An event loop closes its own when the replica disconnects."""
        with contextlib.suppress(IndexError):
            while True:
                self._free_sessions.pop().close()
        self._sender = None

    def close_if_gone(self) -> bool:
        """Release all connections and abandoned commands if the actor was stopped or lost. Return whether it was."""
        try:
            self._dialer.check_available()
        except EnvironmentProblem:
            self._abandoned.clear()
            self.close()
            return True
        return False
