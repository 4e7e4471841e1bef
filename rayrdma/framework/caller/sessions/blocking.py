"""The blocking driver of the client protocol: it makes one call at a time, on the caller's thread.

Nearly every call needs one request, which succeeds at the first attempt. `LogClient` makes that attempt itself, and
leaves everything else to a `Pipeline`. Each call gets a new pipeline, because Ctrl-C may interrupt one anywhere. Only
the `Session` outlives a call.

Threads and locks: this module starts no threads. A `LogClient` has no lock, and must be used by one thread at a time.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable
from itertools import count
from typing import Any, NamedTuple, Protocol

from ray.exceptions import GetTimeoutError

from rayrdma.framework.caller.sessions.connections import Connections, decode_reply, is_lost, new_nonce
from rayrdma.framework.common.spin import BusyWait
from rayrdma.framework.core.client.failover import MIN_LIVENESS_CHECK_S, Request
from rayrdma.framework.core.client.pipeline import Call, Pipeline
from rayrdma.framework.core.client.session import AbandonedCommands, Session
from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.serving import ClientRequest, ReadCall, Redirect, Response
from rayrdma.framework.core.consensus.sessions import AskAgain, RequestRefused, UnknownSession
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.serde.calls import unpack
from rayrdma.framework.node.dialing import Connection, Dialer
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import RayrdmaError, UsageError
from rayrdma.process_state import per_process
from rayrdma.system.steady_clock import monotonic

RESPONSE_SPIN_S = 0.0005
"""How long a thread spins for its response before it sleeps, if no other thread is waiting. This is long enough to
cover a write to a fast disk.
"""
MAX_FIRST_CHECK_S = 0.05
"""The longest wait for a reply before the first check that its replica is still alive."""
FOLLOWER_READ_TIMEOUT_S = 0.02
"""How long a read waits for a replica on this node to catch up, before the read is sent to the leader instead."""
_waiting_clients: set[LogClient] = per_process(set, reset_on_fork=True)
"""The clients in this process that are currently waiting for a response."""


class SessionExpired(RayrdmaError, RuntimeError):
    """The actor has discarded this caller's session, because too many other callers have used it since. Exit code 69.

    The outcome of the session's last calls is unknown. Get a new handle, and read the actor's state to find out.
    """

    exit_code = 69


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


class _Attempt(NamedTuple):
    """A request's first attempt, which has not produced a result."""

    started_at: float
    message: ClientRequest
    reply: Response | Redirect | None


class LogClient:
    """A client with a session of its own, which can also relay the requests of other sessions.

    Its methods wait for at most ``timeout`` seconds, or indefinitely if that is None. They raise GetTimeoutError after
    that, and EnvironmentProblem if the actor was stopped or no replica is left that could respond.

    Args:
        dialer: chooses replicas and connects to them.
        known_leader: returns the leader's process id as known to a replica in this process, or None if there is no such
            replica. The default is to consult ``replica``.
        check_replicas: raises an error if no replica will ever respond. It is called when a request takes long.
        replica: the replica in this process, if `command` and `read` should try it first.
        abandoned: this process's abandoned commands for the actor's log.
    """

    def __init__(
        self,
        dialer: Dialer,
        known_leader: Callable[[], int | None] | None = None,
        check_replicas: Callable[[], None] = lambda: None,
        replica: InProcessReplica | None = None,
        abandoned: AbandonedCommands | None = None,
    ) -> None:
        self._dialer, self._replica, self._abandoned = dialer, replica, abandoned or AbandonedCommands()
        self._known_leader = known_leader or ((lambda: None) if replica is None else lambda: replica.leader)
        self._last_known_leader = self._known_leader()
        self._connections = Connections(dialer, check_replicas, self._last_known_leader)
        self._failover, self._session, self._numbers = self._connections.failover, Session(), count(1)
        self._spin = BusyWait(RESPONSE_SPIN_S)
        self._last_wait_s = 0.0
        self._expected_wait_s = 0.0  # the shorter of the last two waits, so that one slow call changes nothing

    def command(
        self,
        method: str,
        arguments: bytes,
        timeout: float | None = None,
        event: WaitCall | None = None,
        until: float = 0.0,
        issued: list[Command] | None = None,
    ) -> Any:
        """Execute a call that may change the actor. After a timeout it may still execute, but not after a later call.

        Args:
            event: if given, the command is delayed until the result of this read changes.
            until: the monotonic time at which a delayed command is sent even without a change.
            issued: receives each command before it is sent, so that an interrupted caller can look up its outcome.
        """
        session, attempt = self._session, None
        try:
            if event is None and session.id and not session.unsettled and not self._abandoned.pending:
                command = session.next_command(method, arguments)
                if issued is not None:
                    issued.append(command)
                if isinstance(outcome := self._try_once(command, timeout, self._replica), bytes):
                    session.on_response(command, outcome, False)
                    return outcome
                attempt = outcome
            attaches = event is not None and self._dialer.single_node
            call = Call(method, arguments, [] if issued is None else issued, event, attaches, is_alone=True)
            return self._drive(call, timeout, attempt, until)
        except BaseException:
            self._abandoned.add_unsettled(session)
            raise

    def read(self, method: str, arguments: bytes, timeout: float | None = None, stale: bool = False) -> Any:
        """Execute a read-only call. If ``stale``, the nearest replica responds from its state, even with no leader."""
        if stale:
            return self._nearest_client.ask(ReadCall(method, arguments, stale), timeout)
        if self._abandoned.pending:
            timeout = self.settle(timeout)
        if self._replica is None and self._dialer.prefers_local_reads:
            # Try a replica on this node first. A follower may wait for a log slot that is never decided, so fall back
            # to the leader after a short timeout.
            with contextlib.suppress(GetTimeoutError):
                return self._nearest_client.ask(ReadCall(method, arguments), FOLLOWER_READ_TIMEOUT_S)
        attempt = self._try_once(ReadCall(method, arguments), timeout, self._replica)
        return attempt if isinstance(attempt, bytes) else self._drive(Call(), timeout, attempt)

    @cached_property
    def _nearest_client(self) -> LogClient:
        """A client for the nearest replica, which need not be the leader."""
        nearest = self._dialer.nearest()
        return LogClient(self._dialer, lambda: nearest)

    def wait(self, event: WaitCall, timeout: float) -> Any:
        """Return the response to a read once it differs from the one that the caller has seen."""
        return self._drive(Call(read=event), timeout)

    def settle(self, timeout: float | None) -> float | None:
        """Settle this process's abandoned commands, and return the remaining timeout."""
        started_at = monotonic()
        self._drive(Call(), timeout)
        return None if timeout is None else max(0.0, started_at + timeout - monotonic())

    def ask(self, request: Request, timeout: float | None = None) -> Any:
        """Relay a request to the leader as it is, and return the response.

        Raises:
            AskAgain: an earlier command of the request's session is missing.
        """
        if isinstance(attempt := self._try_once(request, timeout, None), bytes):
            return attempt
        return self._drive(Call(is_relayed=True), timeout, attempt)

    def _try_once(self, request: Any, timeout: float | None, replica: InProcessReplica | None) -> bytes | _Attempt:
        """Make a request's first attempt, on ``replica`` if possible. Return the method's result if there is one."""
        response = None if replica is None else replica.try_execute(request)
        if isinstance(response, bytes):
            return response
        message, started_at = ClientRequest(next(self._numbers), request), monotonic()
        self._failover.on_progress(started_at)
        if response is None:
            reply = self._attempt(message, math.inf if timeout is None else started_at + timeout)
            if type(reply) is Response and isinstance(reply.answer, bytes):
                return reply.answer
        elif isinstance(response, AskAgain):
            reply = Redirect(message.number, self._failover.replica)
        else:
            reply = Response(message.number, response)
        return _Attempt(started_at, message, reply)

    def _drive(self, call: Call, timeout: float | None, first: _Attempt | None = None, until: float = math.inf) -> Any:
        """Drive a pipeline until a call has its response, and return that. Stop waiting for its event at ``until``."""
        pipeline = Pipeline(self._failover, self._session, self._abandoned, self._numbers, new_nonce)
        outcomes: list[Any] = []
        started_at, message, reply = first or (monotonic(), None, None)
        call.on_response, give_up_at = outcomes.append, math.inf if timeout is None else started_at + timeout
        if message is None:
            pipeline.submit(call, started_at)
        else:
            pipeline.adopt(call, message)
        while not outcomes:
            if message is None:
                message = pipeline.next_attempt()
                deadline = min(give_up_at, until) if type(message.request) is WaitCall else give_up_at
                reply = self._attempt(message, deadline)
            message, redirect, now = None, None, monotonic()
            if reply is not None and (redirect := pipeline.on_reply(reply, now)) is None:
                continue
            if now >= give_up_at:
                raise GetTimeoutError(f"the actor did not respond within {timeout} seconds")
            if not (now >= until and pipeline.stop_waiting(call, now)):
                self._connections.switch(redirect)
                time.sleep(self._failover.next_retry_delay())
        if isinstance(outcomes[0], BaseException):
            raise outcomes.pop()
        return outcomes[0]

    def _attempt(self, numbered: ClientRequest, give_up_at: float) -> Response | Redirect | None:
        """Send a request to the presumed leader once. Return its reply, or None if it is unreachable or times out."""
        connections, failover = self._connections, self._failover
        # If the replica in this process has seen a leader change, follow it. None means that replica has stopped.
        if (leader := self._known_leader()) != self._last_known_leader:
            if leader is not None:
                failover.replica = leader
            self._last_known_leader = leader
        if (entry := connections.open.get(failover.replica) or connections.connect()) is None:
            return None
        pid, connection = entry
        try:
            if failover.replica in failover.slow and (reply := self._wait(numbered, connection, pid, 0.0)) is not None:
                return reply  # the late reply to an earlier attempt
            connection.send(numbered)
            failover.on_attempt(monotonic())
            _waiting_clients.add(self)
            if (reply := self._wait(numbered, connection, pid, give_up_at)) is None:
                timed_out = monotonic() >= min(give_up_at, failover.deadline(numbered.request))
                connections.on_no_reply(numbered.request, timed_out)
            return reply
        except BaseException:  # Ctrl-C may have interrupted a partly read reply, which would corrupt the next one
            connections.disconnect()
            raise
        finally:
            _waiting_clients.discard(self)

    def _wait(
        self, numbered: ClientRequest, connection: Connection, pid: int | None, give_up_at: float
    ) -> Response | Redirect | None:
        """Wait for the reply to a request. Return None after a timeout, or if the replica dies or is replaced."""
        request = numbered.request
        started_at = monotonic()
        # Spinning or checking before a reply can be expected only takes CPU time from the leader. With many calling
        # processes, that would make every reply later still.
        is_quick = self._expected_wait_s < RESPONSE_SPIN_S and len(_waiting_clients) == 1
        if is_quick and pid is not None and type(request) is not WaitCall:
            data = self._spin.until(connection.receive)
            if data and (reply := decode_reply(data)).number == numbered.number:
                self._last_wait_s = 0.0
                return reply
        else:
            first_check_s = max(MIN_LIVENESS_CHECK_S * len(_waiting_clients), 2 * self._expected_wait_s)
            data = connection.receive(max(0.0, min(first_check_s, MAX_FIRST_CHECK_S, give_up_at - started_at)))
            if data is None and self._is_replaced(pid, connection):
                return None
        while True:
            if data is None:
                now, deadline = monotonic(), min(give_up_at, self._failover.deadline(request))
                # Each check takes CPU time from the other waiting threads.
                interval_s = self._failover.liveness_interval(request, now) * len(_waiting_clients)
                data = connection.receive(max(0.0, min(interval_s, deadline - now)))
                if data is None and (monotonic() >= give_up_at or self._is_replaced(pid, connection)):
                    return None
                if data is None and monotonic() >= deadline and not self._connections.extend_attempt(request):
                    return None
            if data:
                if (reply := decode_reply(data)).number == numbered.number:
                    self._record_wait(request, monotonic() - started_at)
                    return reply
                data = None  # a late reply to an earlier request; ignore it
            elif data is not None:
                return None

    def _record_wait(self, request: Request, seconds: float) -> None:
        if type(request) is not WaitCall:  # a long poll says nothing about the leader's speed
            self._expected_wait_s = min(self._last_wait_s, seconds)
            self._last_wait_s = seconds

    def _is_replaced(self, pid: int | None, connection: Connection) -> bool:
        """Return whether the replica has died, or this process has learned of another leader."""
        return is_lost(pid, connection) or self._known_leader() != self._last_known_leader

    def close(self) -> None:
        """Close all connections."""
        self._connections.close()
        if "_nearest_client" in vars(self):
            self._nearest_client.close()


def result(response: Any, load: Callable[[bytes], Any] = unpack) -> Any:
    """Return the result that a response contains, or raise the exception that the actor's method raised.

    Raises:
        SessionExpired: the actor has discarded the caller's session, or the response to this call.
        UsageError: the log rejected the request, for example because it was too large.
    """
    if isinstance(response, bytes):
        return load(response)
    if isinstance(response, RequestRefused):
        raise UsageError(response.why)
    if isinstance(response, UnknownSession):
        raise SessionExpired("this caller's session has expired; get a new handle to the actor")
    raise SessionExpired("this call has already executed, but the actor no longer keeps its result")
