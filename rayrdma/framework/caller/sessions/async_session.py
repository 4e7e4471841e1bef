"""The asyncio driver of the client protocol: it connects a `Pipeline` to sockets and timers, and never blocks the loop.

Threads and locks: all code here runs on the event loop's thread, so there are no locks. Only the check that a replica
is left runs on the loop's executor. A session holds no reference to an idle loop, so that the loop can be freed.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from typing import Any

from rayrdma.framework.caller.sessions.connections import Connections, decode_reply, is_lost, new_nonce
from rayrdma.framework.common.threads import exit_as_error
from rayrdma.framework.core.client.pipeline import Call, Pipeline
from rayrdma.framework.core.client.session import AbandonedCommands, Session
from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.serving import ReadCall, Redirect
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.node.dialing import Connection, Dialer
from rayrdma.model.cached import cached_property
from rayrdma.system.steady_clock import monotonic

MIN_TICK_S, MIN_LONG_POLL_TICK_S = 0.005, 0.2
"""The minimum interval between checks for a timeout or a dead replica. A loop may have thousands of long polls."""


class AsyncSession:
    """A session on an event loop.

    Either one loop uses it for `call`, or one coroutine at a time for `wait` and `command`. Those need a connection of
    their own, so that they delay no other call and can be cancelled by closing it.

    Args:
        dialer: chooses replicas and connects to them.
        abandoned: this process's abandoned commands for the actor's log.
        check_replicas: raises an error if no replica will ever respond. It may block.
    """

    def __init__(
        self, dialer: Dialer, abandoned: AbandonedCommands, check_replicas: Callable[[], None] | None = None
    ) -> None:
        self._dialer, self._abandoned, self._check_replicas = dialer, abandoned, check_replicas
        self._connections = Connections(dialer, self._start_replica_check)
        self._pipeline = Pipeline(self._connections.failover, Session(), abandoned, count(1), new_nonce)
        self._calls: dict[asyncio.Future[Any], Call] = {}  # the calls whose callers are waiting
        self._current: tuple[int | None, Connection] | None = None  # the pid and connection that the loop watches
        self._socket_full = False
        self._timer: object = None  # identifies the only scheduled tick that counts

    def call(self, method: str, arguments: bytes, reads: bool, stale: bool) -> asyncio.Future[Any]:
        """Start a call, and return a future for its response. The call is sent even if the future is never awaited."""
        if reads and stale and self._abandoned.pending:
            return self._stale_reads.call(method, arguments, reads, stale)
        return self._submit(Call(read=ReadCall(method, arguments, stale)) if reads else Call(method, arguments))

    def start(self, method: str, arguments: bytes, reads: bool, on_response: Callable[[Any], object]) -> None:
        """Queue a call for the next `flush`. ``on_response`` gets its response, or an exception."""
        call = Call(read=ReadCall(method, arguments)) if reads else Call(method, arguments)
        call.on_response = on_response
        self._pipeline.submit(call, monotonic())

    def set_group_size(self, size: int) -> None:
        """Let this many consecutive commands share one request."""
        self._pipeline.group_size = size

    def flush(self) -> None:
        """Send the queued calls, and connect if necessary."""
        if self._current is not None:
            self._flush(self._current[1])
            if self._timer is None:
                self._schedule_tick(MIN_TICK_S)
        elif self._timer is None:
            self._tick()

    @cached_property
    def _stale_reads(self) -> AsyncSession:
        """A session that does not wait for abandoned commands, because a stale read must work without a leader."""
        return AsyncSession(self._dialer, AbandonedCommands(), self._check_replicas)

    def abandon(self, future: asyncio.Future[Any]) -> None:
        """Cancel a call's future and record its command as abandoned, so that no later call overtakes it."""
        future.cancel()
        if (call := self._calls.pop(future, None)) is not None:
            self._pipeline.abandon(call)

    async def wait(self, event: WaitCall) -> Any:
        """Return the response to a read once it differs from the one that the caller has seen."""
        with self._own_connection():
            return await self._submit(Call(read=event))

    async def command(self, method: str, arguments: bytes, event: WaitCall, until: float, issued: list[Command]) -> Any:
        """Execute a command after an event or a deadline. The arguments are those of `LogClient.command`."""
        with self._own_connection() as loop:
            call = Call(method, arguments, issued, event, self._dialer.single_node, is_alone=True)
            future = self._submit(call)
            if until < math.inf:
                await asyncio.wait([future], timeout=until - monotonic())
                if self._pipeline.stop_waiting(call, monotonic()):
                    self._disconnect(loop)
                    self._tick()
            return await future

    @contextlib.contextmanager
    def _own_connection(self) -> Iterator[asyncio.AbstractEventLoop]:
        loop = asyncio.get_running_loop()
        try:
            yield loop
        finally:
            self._calls.clear()
            self._fail_all(asyncio.CancelledError(), loop)

    def _submit(self, call: Call) -> asyncio.Future[Any]:
        future = asyncio.get_running_loop().create_future()
        self._calls[future], call.on_response = call, partial(self._complete, future)
        self._pipeline.submit(call, monotonic())
        self.flush()
        return future

    def _complete(self, future: asyncio.Future[Any], outcome: Any) -> None:
        if self._calls.pop(future, None) is not None and not future.done():
            (future.set_exception if isinstance(outcome, BaseException) else future.set_result)(outcome)

    def _flush(self, connection: Connection) -> None:
        if not self._pipeline.flush(connection.offer):
            self._socket_full = True
            asyncio.get_running_loop().add_writer(connection.fileno(), self._flush, connection)
        elif self._socket_full:
            self._socket_full = False
            asyncio.get_running_loop().remove_writer(connection.fileno())

    def _receive(self, connection: Connection) -> None:
        """Handle all replies that have arrived. Switch replicas after a redirect or if the connection has closed."""
        while data := connection.receive(0):
            if (redirect := self._pipeline.on_reply(decode_reply(data), monotonic())) is not None:
                return self._switch(redirect)
            if len(self._connections.open) > 1:
                self._connections.close(keep=self._connections.failover.replica)
            if not self._pipeline.is_active:  # no reply is due, so save the poll
                return self._flush(connection)
        if data is not None:
            return self._switch(None)
        self._flush(connection)

    def _schedule_tick(self, delay_s: float) -> None:
        self._timer = timer = object()
        asyncio.get_running_loop().call_later(delay_s, lambda: self._timer is timer and self._tick())

    def _tick(self) -> Any:
        """Connect if necessary, or else check for a timeout or a dead replica. This repeats while calls are waiting."""
        self._timer, pipeline, loop = None, self._pipeline, asyncio.get_running_loop()
        if not pipeline.is_active:
            return None
        if self._current is None:
            try:
                self._current = self._connections.connect()
            except Exception as error:
                return self._fail_all(error, loop)
            if self._current is None:
                return self._switch(None)
            loop.add_reader(self._current[1].fileno(), self._receive, self._current[1])
            pipeline.on_connect(monotonic())
        elif is_lost(*self._current):
            return self._switch(None)
        if (delay_s := pipeline.on_tick(monotonic())) is None:
            try:
                with exit_as_error():
                    is_extended = self._connections.extend_attempt(pipeline.oldest)
            except Exception as error:
                return self._fail_all(error, loop)
            if not is_extended:
                return self._switch(None, timed_out=True)
            delay_s = MIN_TICK_S
        self._schedule_tick(max(delay_s, MIN_LONG_POLL_TICK_S if type(pipeline.oldest) is WaitCall else MIN_TICK_S))
        # A `TcpCaller` retries a failed connect only while it receives, so poll even if nothing has arrived.
        return self._receive(self._current[1])

    def _switch(self, redirect: Redirect | None, timed_out: bool = False) -> None:
        """End the current attempt, and schedule one with another replica."""
        loop = asyncio.get_running_loop()
        if not self._pipeline.is_active:
            return self._disconnect(loop)
        if self._unwatch(loop) and redirect is None:
            self._connections.on_no_reply(self._pipeline.oldest, timed_out)
        else:  # the connection may carry a redirect for each request in flight
            self._connections.disconnect()
        try:
            with exit_as_error():
                self._connections.switch(redirect)
        except Exception as error:
            return self._fail_all(error, loop)
        self._schedule_tick(self._connections.failover.next_retry_delay())

    def _start_replica_check(self) -> None:
        def on_checked(check: asyncio.Future[None]) -> None:
            if (error := check.exception()) is not None:
                self._fail_all(error, check.get_loop())

        if self._check_replicas is not None:
            check_replicas = exit_as_error()(self._check_replicas)
            with contextlib.suppress(RuntimeError):  # the interpreter is exiting, and starts no more threads
                asyncio.get_running_loop().run_in_executor(None, check_replicas).add_done_callback(on_checked)

    def _fail_all(self, error: BaseException, loop: asyncio.AbstractEventLoop) -> None:
        self._disconnect(loop)
        self._pipeline.fail_all(error)

    def _disconnect(self, loop: asyncio.AbstractEventLoop) -> None:
        self._timer = None
        self._unwatch(loop)
        self._connections.close()

    def _unwatch(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Stop watching the current connection, and return whether there was one."""
        current, self._current, self._socket_full = self._current, None, False
        if current is not None:
            loop.remove_reader(current[1].fileno())
            loop.remove_writer(current[1].fileno())
        return current is not None
