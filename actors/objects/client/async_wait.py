"""Lets an event loop wait for a change in an actor, by long polling: the leader responds once the change occurs.

Each attempt uses its own connection, so that a wait does not delay the loop's other calls and can be cancelled by
closing the connection. All code runs on the event loop's thread and takes no locks. Only the settling of abandoned
commands (those whose caller stopped waiting) runs on another thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
import uuid
from collections.abc import Callable
from typing import Any

import msgspec

from rayrdma.actors.objects.client.abandoned_calls import AbandonedCommands
from rayrdma.actors.objects.client.blocking import (
    MAX_ATTEMPT_TIMEOUT_S,
    RETRY_DELAY_S,
    decode_reply,
    next_attempt_timeout,
    noop_for,
)
from rayrdma.actors.objects.common.threads import in_new_thread
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.replication.consensus.entries import Command, Open
from rayrdma.replication.consensus.serving import ClientRequest, Redirect, Response
from rayrdma.replication.consensus.sessions import RequestRefused, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.transports.tcp import TcpCaller


class AsyncLogClient:
    """An async client that sends one request at a time to the leader. Cancelling a request closes its connection.

    Attributes:
        repeated: whether the last request was resent, so that an earlier attempt may already have executed it.
    """

    def __init__(self, dialer: Dialer) -> None:
        self._dialer, self._leader = dialer, dialer.next_candidate(-1)
        self._timed_out = False  # whether the last attempt reached a replica and timed out
        self.repeated = False

    async def ask(self, request: Open | Command | WaitCall) -> Any:
        """Send a request to the leader, retrying across failovers, and return the response.

        A `WaitCall` gets its response as soon as the result of its read differs from the one that the caller has seen.
        """
        self.repeated = False
        started_at, timeout_s = time.monotonic(), MAX_ATTEMPT_TIMEOUT_S
        while True:
            reply = await self._attempt(request, timeout_s)
            if isinstance(reply, Response):
                if reply.answer is not None:  # None means that the long poll has expired and must be sent again
                    return reply.answer
                self.repeated, started_at = False, time.monotonic()
                continue
            self.repeated = True
            timeout_s = next_attempt_timeout(timeout_s, time.monotonic() - started_at) if self._timed_out else timeout_s
            self._dialer.check_available()
            if self._dialer.moved:
                self._dialer = self._dialer.reload()
            self._leader = self._dialer.next_candidate(self._leader) if reply is None else reply.leader
            await asyncio.sleep(RETRY_DELAY_S)

    async def _attempt(self, request: Open | Command | WaitCall, timeout_s: float) -> Response | Redirect | None:
        """Send a request to the presumed leader on a new connection. Return its reply, or None if none arrives."""
        self._timed_out = False
        try:
            connection = self._dialer.connect(self._leader)
        except OSError:
            return None
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        descriptor = connection.fileno()
        loop.add_reader(descriptor, readable.set)
        try:
            connection.send(ClientRequest(1, request))
            async with asyncio.timeout(timeout_s):
                while (data := connection.receive(0)) is None:
                    readable.clear()
                    await readable.wait()
            return decode_reply(data) if data else None
        except TimeoutError:
            self._timed_out = not isinstance(connection, TcpCaller) or connection.delivered
            return None
        finally:
            loop.remove_reader(descriptor)
            connection.close()


class AsyncWaitSession:
    """A session for commands that wait until they can succeed, such as a get from an empty queue.

    Only one coroutine at a time may use it.

    Args:
        dialer: chooses replicas and connects to them.
        abandoned: this process's abandoned commands for the actor's log.
        settle: makes one blocking attempt to settle the abandoned commands.
    """

    def __init__(self, dialer: Dialer, abandoned: AbandonedCommands, settle: Callable[[], None]) -> None:
        self._dialer, self._client = dialer, AsyncLogClient(dialer)
        self._abandoned, self._settle = abandoned, settle
        self._session = self._last_sequence_number = 0

    async def command(
        self,
        method: str,
        arguments: bytes,
        event: WaitCall,
        until: float,
        issued: list[Command],
    ) -> Any:
        """Wait until the result of a read changes or a deadline passes, then execute a command.

        Args:
            method: the name of the actor's method.
            arguments: the serialized arguments.
            event: the read to watch, with a digest of the result that the caller has seen.
            until: the monotonic time at which the command is sent even without a change.
            issued: receives each command before it is sent, so that a cancelled caller can look up its outcome.
        Returns:
            The response to the command.
        """
        while self._abandoned.pending:
            await in_new_thread(self._settle)
        while True:
            if not self._session:
                opened = await self._client.ask(Open(uuid.uuid4().hex))
                if isinstance(opened, RequestRefused):
                    return opened
                self._session, self._last_sequence_number = opened.session, 0
            command = self._next_command(method, arguments)
            issued.append(command)
            try:
                response = await self._wait_then_execute(command, event, until)
            except BaseException:
                # The command may never have reached the log. A no-op with its sequence number then fills the gap.
                self._abandoned.add(noop_for(command))
                raise
            # A rejected command may leave its sequence number unused, which would block later commands. After that, or
            # if the session has expired, the next command opens a new session.
            if isinstance(response, RequestRefused | UnknownSession):
                self._session = 0
            if not isinstance(response, UnknownSession) or self._client.repeated:
                return response

    def _next_command(self, method: str, arguments: bytes) -> Command:
        self._last_sequence_number += 1
        return Command(self._session, self._last_sequence_number, self._last_sequence_number, method, arguments)

    async def _wait_then_execute(self, command: Command, event: WaitCall, until: float) -> Any:
        """Wait for an event or until the deadline, then execute the command and return its response.

        On a single-node log, the command is attached to the wait, and the leader executes it as soon as the event
        occurs.
        """
        if self._dialer.single_node:
            event = msgspec.structs.replace(event, command=command)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if until == float("inf") else until - time.monotonic()):
                response = await self._client.ask(event)
                if self._dialer.single_node:
                    return response
        return await self._client.ask(command)
