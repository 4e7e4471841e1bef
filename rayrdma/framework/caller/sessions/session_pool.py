"""The sessions through which one process calls one actor. A session makes each command execute exactly once.

Threads and locks: this module starts no threads and has no locks. Threads share the pool through atomic list
operations, and each session is used by one thread at a time. Each event loop has its own `AsyncSession`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from typing import Any
from weakref import WeakKeyDictionary

import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayTaskError

from rayrdma.framework.caller.sessions.abandoned_calls import abandoned_commands
from rayrdma.framework.caller.sessions.async_session import AsyncSession
from rayrdma.framework.caller.sessions.blocking import InProcessReplica
from rayrdma.framework.caller.sessions.group_client import GroupClient
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.client.session import AbandonedCommands
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.node.dialing import Dialer, LocalDialer
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import NAMESPACE
from rayrdma.system.ray_support.ray_private import is_worker_exiting
from rayrdma.transports.blobs.blob import NewBlob, blob_in_heap

REPLICA_CHECK_TIMEOUT_S = 1.0
"""How long to wait for the actor's manager to report why no replica responds."""


class SessionPool:
    """The pool of this process's sessions with one actor. Threads may share it. A forked child gets new sessions.

    Args:
        name: the actor's full name, under which its manager is registered in Ray.
        dialer: chooses replicas and connects to them.
        replica: the actor's replica in this process, or None if there is none.
        instance_id: identifies the actor's log, which changes when the actor is restored or leaves its pool of
            actors. All session pools with the same id settle each other's abandoned commands.
    Attributes:
        new_blob: puts the large parts of a call's arguments where a leader on this node can map them.
    """

    def __init__(
        self, name: str, dialer: Dialer, replica: InProcessReplica | None = None, instance_id: str = ""
    ) -> None:
        self._name, self._dialer = name, dialer
        self.new_blob: NewBlob = dialer.directory.blobs.put if isinstance(dialer, LocalDialer) else blob_in_heap
        self._abandoned = abandoned_commands(instance_id)
        self.forked()
        self.replica = replica
        forks.register(self)

    def forked(self) -> None:
        """Reset to having no sessions and no in-process replica. In a forked child, they belong to the parent."""
        self.replica = None
        self._free_sessions: list[GroupClient] = []
        self._free_wait_sessions: list[AsyncSession] = []
        self._async_sessions: WeakKeyDictionary[asyncio.AbstractEventLoop, AsyncSession] = WeakKeyDictionary()

    @contextlib.contextmanager
    def borrow(self) -> Iterator[GroupClient]:
        """Lend a session for exclusive use during a ``with`` block."""
        session = self.take()
        try:
            yield session
        finally:
            self._free_sessions.append(session)

    def release(self, session: GroupClient | AsyncSession) -> None:
        """Return a session from `take` or `take_async` to the pool."""
        if isinstance(session, GroupClient):
            self._free_sessions.append(session)
        else:
            self._free_wait_sessions.append(session)

    def take(self) -> GroupClient:
        """Take a blocking session for exclusive use, creating one if none is free. Return it with `release`."""
        try:
            return self._free_sessions.pop()
        except IndexError:
            self._dialer.check_available()
            return GroupClient(self._dialer, None, self._check_replicas, self.replica, self._abandoned)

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

    def call_together(self, calls: Sequence[tuple[str, bytes]], timeout: float) -> list[Any]:
        """Execute several commands on a free session, as `GroupClient.commands` does, and return their responses."""
        with self.borrow() as session:
            return session.commands(calls, timeout)

    def wait(self, call: WaitCall, timeout: float) -> Any:
        """Block until the result of a read differs from the one that the caller has seen, and return the new response.

        Raises:
            GetTimeoutError: the result did not change within ``timeout`` seconds.
        """
        with self.borrow() as session:
            return session.wait(call, timeout)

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
        if is_worker_exiting():
            return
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

    def close(self) -> None:
        """Close the connections of the free sessions. An event loop closes its own when the replica disconnects."""
        with contextlib.suppress(IndexError):
            while True:
                self._free_sessions.pop().close()

    def close_if_gone(self) -> bool:
        """Release all connections and abandoned commands if the actor was stopped or lost. Return whether it was."""
        try:
            self._dialer.check_available()
        except EnvironmentProblem:
            self._abandoned.clear()
            self.close()
            return True
        return False
