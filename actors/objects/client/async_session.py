"""Pipelined calls to an actor from an event loop, without ever blocking the loop.

All calls in flight share one connection and one session. They execute in the order in which they were made, and many
calls take little longer than one. If the leader dies, they are all resent to the next leader in the same order, and the
log's session table discards those that were already applied.

Calls are held back, in order, while a session is being opened and while abandoned commands are pending. An *abandoned*
command is one whose caller stopped waiting. It must be *settled*, that is, applied or ruled out, before any later call.

Threads and locks: all code here runs on the event loop's thread, so there are no locks. Only the two blocking
callbacks, which settle abandoned commands and check that a replica is left, run on other threads.
"""

from __future__ import annotations

import asyncio
import time
import uuid
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from rayrdma.actors.objects.client.abandoned_calls import AbandonedCommands
from rayrdma.actors.objects.client.blocking import (
    INITIAL_ATTEMPT_TIMEOUT_S,
    RETRY_DELAY_S,
    decode_reply,
    next_attempt_timeout,
    noop_for,
)
from rayrdma.actors.objects.common.threads import in_new_thread
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.actors.process.omega import is_process_dead
from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.entries import Command, Open
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Response
from rayrdma.replication.consensus.sessions import Opened, RequestRefused, UnknownSession
from rayrdma.transports.local_socket import LocalSocketClient
from rayrdma.transports.tcp import TcpCaller

PROGRESS_CHECK_INTERVAL_S = 0.005
"""The interval at which a session with requests in flight checks for progress, timeouts and a dead replica."""
KEEP_SLOW_CONNECTION_S = 4.0
"""The minimum time for which a TCP connection with an outstanding response is kept open. A new connection would repeat
the key exchange.
"""


class AsyncCall(NamedTuple):
    """A call that the session has accepted from its event loop.

    Attributes:
        place: the call's position in the order in which this loop made its calls.
        method: the name of the actor's method.
        arguments: the serialized arguments.
        answer: the future that receives the response.
        read: the request to send if the call is a read; None if it is a command.
    """

    place: int
    method: str
    arguments: bytes
    answer: asyncio.Future[Any]
    read: ReadCall | None


class PendingRequest:
    """A request that has not received its response yet.

    Attributes:
        request: the request, with the number that its response will carry.
        on_response: called with the response, or with an exception if the request fails.
        send_count: how many times the request may have been sent. A command that was sent twice may have been applied
            before.
        created_at: the monotonic time at which the request was created.
    """

    def __init__(self, request: ClientRequest, on_response: Callable[[Any], None]) -> None:
        self.request, self.on_response, self.send_count, self.created_at = request, on_response, 0, time.monotonic()


class AsyncSession:
    """The session through which one event loop calls one actor.

    Args:
        dialer: chooses replicas and connects to them.
        check_replicas: raises an error if no replica will ever respond. It may block.
        abandoned: this process's abandoned commands for the actor's log.
        settle: makes one blocking attempt to settle the abandoned commands.
    """

    def __init__(
        self,
        dialer: Dialer,
        check_replicas: Callable[[], None],
        abandoned: AbandonedCommands,
        settle: Callable[[], None],
    ) -> None:
        self._dialer, self._check_replicas = dialer, check_replicas
        self._abandoned, self._settle_abandoned = abandoned, settle
        self._leader = dialer.next_candidate(-1)
        self._connection: LocalSocketClient | TcpCaller | None = None
        self._call_positions = count()
        self._session = self._last_sequence_number = self._last_request_number = self._response_count = 0
        self._held: list[AsyncCall] = []
        self._preparing = False  # whether a session is being opened, or abandoned commands are being settled
        # The request number of each command in flight, by its future.
        self._request_of: dict[asyncio.Future[Any], int] = {}
        # The number of the last abandoned request that is still in flight; 0 if there is none.
        self._abandoned_up_to = 0
        # By replica: a timed-out connection that may still respond, and until when to keep it.
        self._slow_connections: dict[int, tuple[TcpCaller, float]] = {}
        self._keep_until = 0.0  # until when to keep the current connection if it times out
        self._in_flight: dict[int, PendingRequest] = {}  # the requests in flight, by request number in ascending order
        self._unsent: deque[PendingRequest] = deque()
        # Whether the connected replica has responded as the leader, and whether the socket's send buffer is full.
        self._leader_confirmed = self._socket_full = False
        self._pid: int | None = None  # the pid of the connected replica; None if it is remote
        self._timeout_s, self._deadline, self._response_count_at_last_check = INITIAL_ATTEMPT_TIMEOUT_S, 0.0, 0
        self._check_scheduled = False

    def call(self, method: str, arguments: bytes, reads: bool, stale: bool) -> asyncio.Future[Any]:
        """Start a call, and return a future for its response. The call is sent even if the future is never awaited."""
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        read = ReadCall(method, arguments, stale) if reads else None
        self._submit(AsyncCall(next(self._call_positions), method, arguments, future, read))
        return future

    def abandon(self, future: asyncio.Future[Any]) -> None:
        """Cancel a call's future and record its command as abandoned, so that no later call overtakes it.

        The earlier commands in flight are recorded too. The thread that settles this command must be able to send them
        first, because this event loop may be blocked.
        """
        future.cancel()
        last = self._request_of.get(future, 0)
        for number in range(max(self._abandoned_up_to + 1, next(iter(self._in_flight), last + 1)), last + 1):
            pending = self._in_flight.get(number)
            if pending and type(command := pending.request.request) is Command and command.session == self._session:
                pending.send_count += 1
                self._abandoned.add(command)
                self._abandoned_up_to = number

    def _commands_in_flight(self) -> list[tuple[PendingRequest, Command]]:
        """Return the commands of the current session that are in flight, each with its pending request."""
        requests = ((pending, pending.request.request) for pending in self._in_flight.values())
        return [
            (pending, each) for pending, each in requests if type(each) is Command and each.session == self._session
        ]

    def _submit(self, call: AsyncCall) -> None:
        """Send a call now, or hold it back until the session is open and the abandoned commands are settled."""
        # A stale read must work without a leader, so it cannot wait for settling.
        if self._abandoned.pending and call.read is not None and call.read.stale:
            self._send_call(call)
        elif self._held or self._abandoned.pending or not (self._session or call.read):
            self._held.append(call)
            self._prepare()
        else:
            self._send_call(call)

    def _prepare(self) -> None:
        """Start the next step that the held calls need (settle, or open a session), or release them if none is left."""
        if self._preparing or self._abandoned_up_to:
            return
        self._held = sorted(call for call in self._held if not call.answer.cancelled())
        if self._held and self._abandoned.pending:
            settling = in_new_thread(self._settle_abandoned)
            self._preparing = True
            settling.add_done_callback(lambda settled: self._on_prepared(settled.exception()))
        elif not self._session and any(call.read is None for call in self._held):
            self._preparing = True
            self._send_request(Open(uuid.uuid4().hex), self._on_prepared)
        else:
            calls, self._held = self._held, []
            for call in calls:
                self._submit(call)

    def _on_prepared(self, outcome: Opened | BaseException | RequestRefused | None) -> None:
        """Handle the outcome of opening a session or of settling. After a failure, fail all held calls."""
        self._preparing = False
        if isinstance(outcome, Opened):
            self._session, self._last_sequence_number = outcome.session, 0
        elif outcome is not None:
            calls, self._held = self._held, []
            for call in calls:
                _complete_future(call.answer, outcome)
        self._prepare()

    def _send_call(self, call: AsyncCall) -> None:
        """Send a call. A command gets the session's next sequence number, whereas a read needs none."""
        if call.read is not None:
            self._send_request(call.read, partial(_complete_future, call.answer))
            return
        self._last_sequence_number += 1
        requests = (pending.request.request for pending in self._in_flight.values())
        numbers = (each.number for each in requests if isinstance(each, Command) and each.session == self._session)
        command = Command(
            self._session,
            self._last_sequence_number,
            next(numbers, self._last_sequence_number),
            call.method,
            call.arguments,
        )
        self._last_request_number += 1
        pending = PendingRequest(
            ClientRequest(self._last_request_number, command),
            lambda response: self._on_command_response(call, pending, response),
        )
        self._request_of[call.answer] = self._last_request_number
        self._enqueue(pending)

    def _on_command_response(self, call: AsyncCall, pending: PendingRequest, response: Any) -> None:
        """Handle the response to a command, or the error that has failed it."""
        command = pending.request.request
        assert isinstance(command, Command)
        number = self._request_of.pop(call.answer)
        # Later commands wait for a rejected command's sequence number, so fill that number with a no-op.
        if isinstance(response, RequestRefused):
            self._enqueue(
                PendingRequest(
                    ClientRequest(number, noop_for(command)), partial(self._on_noop_response, command, number)
                )
            )
        elif isinstance(response, UnknownSession):
            if command.session == self._session:
                self._session = self._abandoned_up_to = 0
            # The session had expired and the command was sent only once, so it did not execute and can be resubmitted.
            if pending.send_count == 1:
                return self._submit(call)
            self._prepare()
        elif not isinstance(response, BaseException):
            self._on_command_completed(command, number)
        _complete_future(call.answer, response)

    def _on_noop_response(self, command: Command, number: int, response: Any) -> None:
        """Handle the response to the no-op that takes the sequence number of a rejected command."""
        if isinstance(response, RequestRefused) and command.session == self._session:
            # The gap in the sequence numbers remains, so later commands would wait forever.
            self._end_session(UsageError(response.why))
            self._prepare()
        elif not isinstance(response, BaseException):
            self._on_command_completed(command, number)

    def _on_command_completed(self, command: Command, number: int) -> None:
        """Mark a command as settled if it was abandoned, and release the held calls after the last such command."""
        if self._abandoned_up_to and command.session == self._session:
            self._abandoned.discard(command)
            if number >= self._abandoned_up_to:
                self._abandoned_up_to = 0
                self._prepare()

    def _send_request(self, request: Open | ReadCall, on_response: Callable[[Any], None]) -> None:
        self._last_request_number += 1
        self._enqueue(PendingRequest(ClientRequest(self._last_request_number, request), on_response))

    def _enqueue(self, pending: PendingRequest) -> None:
        if not self._in_flight:
            self._keep_until = pending.created_at + KEEP_SLOW_CONNECTION_S
        self._in_flight[pending.request.number] = pending
        # Only a no-op that replaces a rejected command reuses an old request number. Sort, so that a new leader
        # receives all requests in order.
        if pending.request.number < self._last_request_number:
            self._in_flight = dict(sorted(self._in_flight.items()))
        self._unsent.append(pending)
        if not self._check_scheduled:
            self._deadline = time.monotonic() + self._timeout_s
            self._schedule_check()
        if self._connection is None:
            self._connect()
        else:
            self._flush_unsent(self._connection)

    def _connect(self) -> None:
        """Connect to the presumed leader, and resend the requests in flight.

        Only the first request is sent until a response confirms that the replica is the leader.
        """
        if self._connection is not None or not self._in_flight:
            return None
        connection: LocalSocketClient | TcpCaller
        if self._leader in self._slow_connections:
            connection, self._keep_until = self._slow_connections.pop(self._leader)
        else:
            try:
                connection = self._dialer.connect(self._leader)
            except OSError:
                return self._switch_replica()
            now = time.monotonic()
            self._keep_until = now + max(KEEP_SLOW_CONNECTION_S, now - next(iter(self._in_flight.values())).created_at)
        self._connection, self._leader_confirmed, self._pid = connection, False, self._dialer.pid(self._leader)
        asyncio.get_running_loop().add_reader(connection.fileno(), self._receive, connection)
        self._unsent = deque(self._in_flight.values())
        self._flush_unsent(connection)

    def _flush_unsent(self, connection: LocalSocketClient | TcpCaller) -> None:
        """Send queued requests until the socket's buffer is full.

        Until a response confirms that the replica is the leader, send only the oldest request.
        """
        loop = asyncio.get_running_loop()
        while self._unsent and (
            self._leader_confirmed or self._unsent[0].request.number == next(iter(self._in_flight))
        ):
            if not connection.offer(self._unsent[0].request):
                self._socket_full = True
                return loop.add_writer(connection.fileno(), self._flush_unsent, connection)
            self._unsent.popleft().send_count += 1
        if self._socket_full:
            self._socket_full = False
            loop.remove_writer(connection.fileno())

    def _receive(self, connection: LocalSocketClient | TcpCaller) -> None:
        """Handle all replies that have arrived. Switch replicas after a redirect or if the connection has closed."""
        while data := connection.receive(0):
            reply = decode_reply(data)
            if isinstance(reply, Response):
                self._leader_confirmed = True
                self._response_count += 1
                # If the request is no longer in flight, this response is a duplicate and is ignored.
                if (pending := self._in_flight.pop(reply.number, None)) is not None:
                    # A connection that had timed out has responded after all, so do not resend.
                    if self._unsent and self._unsent[0] is pending:
                        self._unsent.popleft()
                    pending.on_response(reply.answer)
                while self._slow_connections:
                    self._slow_connections.popitem()[1][0].close()
            elif reply.number in self._in_flight:
                return self._switch_replica(reply.leader)
        if data is not None:
            return self._switch_replica()
        self._flush_unsent(connection)

    def _switch_replica(self, leader: int | None = None, slow: bool = False) -> None:
        """Drop the current connection, and schedule a connection to another replica.

        Args:
            leader: the leader that a redirect has named, or None to try the next candidate.
            slow: whether the current replica may still respond. If so, a TCP connection to it is kept for reuse.
        """
        loop = asyncio.get_running_loop()
        if (connection := self._connection) is not None:
            loop.remove_reader(connection.fileno())
            loop.remove_writer(connection.fileno())
            if slow and isinstance(connection, TcpCaller) and connection.delivered:
                self._slow_connections[self._leader] = connection, self._keep_until
            else:
                connection.close()
            self._connection, self._socket_full = None, False
        try:
            self._dialer.check_available()
            if self._dialer.moved:
                self._dialer = self._dialer.reload()
            self._leader = self._dialer.next_candidate(self._leader) if leader is None else leader
        except Exception as error:
            return self._fail_all(error)
        loop.call_later(RETRY_DELAY_S, self._connect)

    def _schedule_check(self) -> None:
        self._check_scheduled = True
        asyncio.get_running_loop().call_later(PROGRESS_CHECK_INTERVAL_S, self._check_progress)

    def _check_progress(self) -> None:
        """Switch replicas after a crash or a timeout. This check repeats while requests are in flight."""
        self._check_scheduled = bool(self._in_flight)
        if not self._check_scheduled:
            return
        now = time.monotonic()
        if self._response_count != self._response_count_at_last_check:
            self._response_count_at_last_check = self._response_count
            self._timeout_s, self._deadline = INITIAL_ATTEMPT_TIMEOUT_S, now + INITIAL_ATTEMPT_TIMEOUT_S
            self._keep_until = now + KEEP_SLOW_CONNECTION_S
        elif self._connection is not None and self._pid is not None and is_process_dead(self._pid):
            self._switch_replica()  # the replica's process has died, but the kernel closes its sockets only later
        elif now > self._deadline:
            # After repeated timeouts, check whether any replica is left at all.
            if self._timeout_s > INITIAL_ATTEMPT_TIMEOUT_S:
                check = asyncio.get_running_loop().run_in_executor(None, self._check_replicas)
                check.add_done_callback(lambda done: self._fail_all(done.exception()))
            restarted_since = (
                pending.created_at
                for pending in self._in_flight.values()
                if self._pid is not None or type(pending.request.request) is ReadCall
            )
            self._timeout_s = next_attempt_timeout(self._timeout_s, now - next(restarted_since, now))
            self._deadline = now + self._timeout_s
            self._switch_replica(slow=now < self._keep_until)
        elif isinstance(self._connection, TcpCaller):
            if self._connection.unreachable:
                self._switch_replica()
            else:
                # A `TcpCaller` retries a failed connect only while it receives, so poll it even if nothing has arrived.
                self._receive(self._connection)
        self._schedule_check()

    def _fail_all(self, error: BaseException | None) -> None:
        """Fail every call in flight with ``error``. Do nothing if ``error`` is None."""
        if error is None:
            return
        # These commands may still reach the log, so they must be settled before any later call.
        for _, command in self._commands_in_flight():
            self._abandoned.add(noop_for(command))
        self._end_session(error)
        in_flight, self._in_flight = self._in_flight, {}
        self._unsent.clear()
        for pending in in_flight.values():
            pending.on_response(error)
        self._prepare()

    def _end_session(self, error: BaseException) -> None:
        """Fail the commands in flight, and drop the session.

        The failed commands leave a gap in the sequence numbers, so the next command opens a new session.
        """
        commands = self._commands_in_flight()
        self._session = self._abandoned_up_to = 0
        for pending, _ in commands:
            del self._in_flight[pending.request.number]
            pending.on_response(error)
        self._unsent = deque(pending for pending in self._unsent if pending.request.number in self._in_flight)


def _complete_future(future: asyncio.Future[Any], value: Any) -> None:
    """Complete a future with a response or an exception, unless it is already done or cancelled."""
    if future.done():
        return
    if isinstance(value, BaseException):
        future.set_exception(value)
    else:
        future.set_result(value)
