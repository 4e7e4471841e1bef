"""How an event loop waits for an object: it asks the replica that leads, which answers once there is something."""

from __future__ import annotations

import asyncio
import contextlib
import time
import uuid
from collections.abc import Callable
from typing import Any

import msgspec

from rayrdma.actors.objects.client.abandoned_calls import AbandonedCommands
from rayrdma.actors.objects.client.blocking import MOST_PATIENCE, TICK, more_patience, nothing, read_reply
from rayrdma.actors.objects.common.threads import in_new_thread
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.replication.consensus.entries import Command, Open
from rayrdma.replication.consensus.serving import ClientRequest, Redirect, Response
from rayrdma.replication.consensus.sessions import RequestRefused, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.transports.tcp import TcpCaller


class LoopClient:
    """Asks for one thing at a time. Who cancels that leaves nothing behind.

    Attributes:
        repeated: whether the last request may have been carried out before the one that was answered.
    """

    def __init__(self, dialer: Dialer) -> None:
        self._dialer, self._leader = dialer, dialer.next_candidate(-1)
        self._slow = False  # whether the last attempt reached a replica and timed out
        self.repeated = False

    async def ask(self, request: Open | Command | WaitCall) -> Any:
        """The answer to a request; to a read that waits, as soon as it is not the one that was seen."""
        self.repeated = False
        began, patience = time.monotonic(), MOST_PATIENCE
        while True:
            told = await self._try(request, patience)
            if isinstance(told, Response):
                if told.answer is not None:  # else it is to be asked again, for this took long
                    return told.answer
                self.repeated, began = False, time.monotonic()
                continue
            self.repeated = True
            patience = more_patience(patience, time.monotonic() - began) if self._slow else patience
            self._dialer.check_available()
            if self._dialer.moved:
                self._dialer = self._dialer.reload()
            self._leader = self._dialer.next_candidate(self._leader) if told is None else told.leader
            await asyncio.sleep(TICK)

    async def _try(self, request: Open | Command | WaitCall, patience: float) -> Response | Redirect | None:
        """What the leader says, on a connection of its own; None: nothing."""
        self._slow = False
        try:
            connection = self._dialer.connect(self._leader)
        except OSError:
            return None
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        descriptor = connection.fileno()
        loop.add_reader(descriptor, readable.set)
        try:
            connection.send(ClientRequest(1, request))
            async with asyncio.timeout(patience):
                while (answer := connection.receive(0)) is None:
                    readable.clear()
                    await readable.wait()
            return read_reply(answer) if answer else None
        except TimeoutError:
            self._slow = not isinstance(connection, TcpCaller) or connection.delivered
            return None
        finally:
            loop.remove_reader(descriptor)
            connection.close()


class LoopWaiter:
    """Has a session for commands that wait until they can succeed. One coroutine at a time may use it.

    Args:
        settle: makes one blocking attempt to settle the abandoned commands.
    """

    def __init__(self, dialer: Dialer, abandoned: AbandonedCommands, settle: Callable[[], None]) -> None:
        self._dialer, self._client = dialer, LoopClient(dialer)
        self._abandoned, self._settle = abandoned, settle
        self._session = self._last = 0

    async def command(
        self,
        method: str,
        arguments: bytes,
        event: WaitCall,
        until: float,
        issued: list[Command],
    ) -> Any:
        """Return the response to a call that is delayed until the result of ``event`` changes, or until a time.

        Args:
            issued: receives each command before it is sent, so that a cancelled caller can look up its outcome.
        """
        while self._abandoned.pending:
            await in_new_thread(self._settle)
        while True:
            if not self._session:
                opened = await self._client.ask(Open(uuid.uuid4().hex))
                if isinstance(opened, RequestRefused):
                    return opened
                self._session, self._last = opened.session, 0
            command = self._next(method, arguments)
            issued.append(command)
            try:
                answer = await self._hold(command, event, until)
            except BaseException:
                self._abandoned.add(nothing(command))  # which also closes the gap in the session
                raise
            if isinstance(answer, RequestRefused | UnknownSession):  # its number may still have to be used
                self._session = 0
            if not isinstance(answer, UnknownSession) or self._client.repeated:
                return answer

    def _next(self, method: str, arguments: bytes) -> Command:
        self._last += 1
        return Command(self._session, self._last, self._last, method, arguments)

    async def _hold(self, command: Command, event: WaitCall, until: float) -> Any:
        """Wait for an event. A leader on this machine then carries the command out."""
        if self._dialer.single_node:
            event = msgspec.structs.replace(event, command=command)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if until == float("inf") else until - time.monotonic()):
                answer = await self._client.ask(event)
                if self._dialer.single_node:
                    return answer
        return await self._client.ask(command)
