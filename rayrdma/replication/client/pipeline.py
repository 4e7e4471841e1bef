"""A client with many calls in flight, on one connection and in one session.

Calls execute in the order of their submission. If the leader dies, the requests in flight are resent to the next leader
in the same order, and the log discards those that were already applied. Calls are held back, in order, while a session
is being opened and while abandoned commands are being settled.

The driver reports events through `Pipeline.submit`, `on_connect`, `on_reply` and `on_tick`, and then calls `flush`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import msgspec

from rayrdma.model.errors import UsageError
from rayrdma.replication.client.failover import Failover, Request
from rayrdma.replication.client.session import AbandonedCommands, Session, noop_for
from rayrdma.replication.consensus.entries import Command, Open
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Redirect, Response
from rayrdma.replication.consensus.sessions import Opened, RequestRefused
from rayrdma.replication.consensus.waits import WaitCall


@dataclass(slots=True)
class Call:
    """A read, or a command that gets its sequence number when it is sent.

    Attributes:
        on_response: called once, with the response or with an exception.
        read: the request if the call is a read or a long poll; None if it is a command.
        event: the long poll to which the command is attached. The leader executes the command when that poll ends.
        issued: receives each command before it is sent, so that a cancelled caller can look up its outcome.
        position: the call's place in the order of submission.
        is_abandoned: whether the caller has stopped waiting.
    """

    on_response: Callable[[Any], None]
    method: str = ""
    arguments: bytes = b""
    read: ReadCall | WaitCall | None = None
    event: WaitCall | None = None
    issued: list[Command] = field(default_factory=list)
    position: int = 0
    is_abandoned: bool = False


@dataclass(slots=True)
class _Pending:
    """A request in flight. It has no call if it opens a session or settles a command."""

    message: ClientRequest
    call: Call | None
    send_count: int = 0

    @property
    def command(self) -> Command | None:
        request = self.message.request
        return request if type(request) is Command else request.command if type(request) is WaitCall else None


class Pipeline:
    """The state of a pipelining client.

    Attributes:
        is_active: whether the driver must keep a connection and call `on_tick`. After `fail_all` it need not, although
            no-ops remain in flight. They are sent ahead of the next call.
    """

    def __init__(self, failover: Failover, abandoned: AbandonedCommands, new_nonce: Callable[[], str]) -> None:
        self._failover, self._abandoned, self._new_nonce = failover, abandoned, new_nonce
        self._session, self._numbers = Session(), count(1)
        self._held: list[Call] = []
        self._in_flight: dict[int, _Pending] = {}  # by request number, in ascending order
        self._unsent: deque[_Pending] = deque()
        self._abandoned_up_to = (0, 0)  # the session and sequence number of the latest abandoned command
        self.is_active = self._leader_confirmed = False

    @property
    def oldest(self) -> Request:
        """The oldest request in flight. There is one while the pipeline is active."""
        return next(iter(self._in_flight.values())).message.request

    def submit(self, call: Call, now: float) -> None:
        """Accept a call."""
        if not self.is_active:
            self._failover.on_progress(now)
        call.position = next(self._numbers)
        self._dispatch(call)
        self.is_active = bool(self._in_flight)

    def on_connect(self, now: float) -> None:
        """Start an attempt, which resends all requests in flight."""
        self._failover.on_attempt(now)
        self._unsent, self._leader_confirmed = deque(self._in_flight.values()), False

    def flush(self, offer: Callable[[ClientRequest], bool]) -> bool:
        """Pass the requests that are due to ``offer``. Return False if it declined one, which then remains due.

        Until a response confirms that the replica is the leader, only the oldest request is due.
        """
        while self._unsent:
            pending = self._unsent[0]
            if self._in_flight.get(pending.message.number) is pending:  # a slow connection may have responded already
                if not (self._leader_confirmed or pending.message.number == next(iter(self._in_flight))):
                    break
                if not offer(pending.message):
                    return False
                pending.send_count += 1
            self._unsent.popleft()
        return True

    def on_reply(self, reply: Response | Redirect, now: float) -> Redirect | None:
        """Handle a reply. Return it if it is a redirect that the driver must follow."""
        if (pending := self._in_flight.get(reply.number)) is None:
            return None
        command, response = pending.command, reply.answer if isinstance(reply, Response) else None
        # An abandoned command of another session is early only after a rejection, so it can never execute.
        if isinstance(reply, Redirect) and not (
            reply.early and pending.call is None and command is not None and command.session != self._session.id
        ):
            return reply
        self._leader_confirmed = True
        self._failover.on_progress(now)
        if response is None and isinstance(reply, Response):  # the long poll has expired
            self._enqueue(pending.message.request, pending.call, reply.number)
        elif command is not None:
            self._on_command_response(pending, command, response)
        else:
            del self._in_flight[reply.number]
            if pending.call is not None:
                pending.call.on_response(response)
            elif isinstance(response, Opened):
                self._session.open(response.session)
            else:
                self._fail_held(response)
        self._release_held()
        self.is_active = bool(self._in_flight)
        return None

    def on_tick(self, now: float) -> float | None:
        """Return the seconds until the next tick, or None if the attempt has timed out."""
        remaining_s = self._failover.deadline(self.oldest) - now
        return min(remaining_s, self._failover.liveness_interval(self.oldest, now)) if remaining_s > 0 else None

    def abandon(self, call: Call) -> None:
        """Record that a caller has stopped waiting, so that no later call of this process overtakes its command.

        The earlier commands in flight are recorded too. Another thread may settle this command while the driver is
        blocked, and has to send those first.
        """
        call.is_abandoned, session = True, self._session
        if not call.issued or call.issued[-1].session != session.id or call.issued[-1].number not in session.unsettled:
            return
        recorded = self._abandoned_up_to[1] if self._abandoned_up_to[0] == session.id else 0
        for number in range(max(recorded + 1, next(iter(session.unsettled))), call.issued[-1].number + 1):
            if number in session.unsettled:
                self._abandoned.add(session.unsettled[number])
                self._abandoned_up_to = session.id, number

    def stop_waiting(self, call: Call) -> bool:
        """Send a command without waiting for its event. Return whether the driver must reconnect to end a long poll."""
        call.event = None
        for number, pending in self._in_flight.items():
            if pending.call is call and type(pending.message.request) is WaitCall and pending.command is not None:
                self._enqueue(pending.command, call, number)
                return True
        return False

    def fail_all(self, error: BaseException) -> None:
        """Fail every call. Commands may still reach the log or may never do so, so no-ops take their places."""
        self._fail_held(error)
        for number, pending in list(self._in_flight.items()):
            if (command := pending.command) is not None and command.session == self._session.id:
                self._abandoned.add(self._replace_by_noop(number, command))
            else:
                del self._in_flight[number]
            if pending.call is not None:
                pending.call.on_response(error)
        self.is_active = False

    def _dispatch(self, call: Call) -> None:
        if self._held or self._abandoned.pending or not (self._session.id or call.read):
            self._held.append(call)
            self._release_held()
        elif call.read is not None:
            self._enqueue(call.read, call)
        else:
            call.issued.append(command := self._session.next_command(call.method, call.arguments))
            self._enqueue(command if call.event is None else msgspec.structs.replace(call.event, command=command), call)

    def _release_held(self) -> None:
        """Once nothing is in flight, start the next step that the held calls need, or send them if none is left."""
        if self._in_flight or not self._held:
            return
        self._held = sorted((call for call in self._held if not call.is_abandoned), key=lambda call: call.position)
        if self._held and (abandoned := self._abandoned.pending.copy()):
            self._enqueue(abandoned[min(abandoned)], None)
        elif not self._session.id and any(call.read is None for call in self._held):
            self._enqueue(Open(self._new_nonce()), None)
        else:
            calls, self._held = self._held, []
            for call in calls:
                self._dispatch(call)

    def _on_command_response(self, pending: _Pending, command: Command, response: Any) -> None:
        # Another thread may have sent an abandoned command too.
        repeated = pending.send_count > 1 or (
            command.session == self._abandoned_up_to[0] and command.number <= self._abandoned_up_to[1]
        )
        resubmit = self._session.on_response(command, response, repeated)
        is_refused = isinstance(response, RequestRefused)
        if is_refused and (pending.call is not None or command != noop_for(command)):
            self._replace_by_noop(pending.message.number, command)
        else:
            del self._in_flight[pending.message.number]
            if self._abandoned.pending:
                self._abandoned.discard(command)
            if is_refused and command.session == self._session.id:
                self._end_session(UsageError(response.why))
        if pending.call is not None and resubmit:
            self._dispatch(pending.call)
        elif pending.call is not None:
            pending.call.on_response(response)

    def _end_session(self, error: BaseException) -> None:
        """Fail the session's commands in flight, which would wait forever for a sequence number that was rejected."""
        for number, pending in list(self._in_flight.items()):
            if pending.command is not None and pending.command.session == self._session.id:
                del self._in_flight[number]
                if pending.call is not None:
                    pending.call.on_response(error)
        self._session.close()

    def _fail_held(self, outcome: Any) -> None:
        calls, self._held = self._held, []
        for call in calls:
            call.on_response(outcome)

    def _replace_by_noop(self, number: int, command: Command) -> Command:
        noop = noop_for(command)
        if command.session == self._session.id:
            self._session.unsettled[command.number] = noop
        self._enqueue(noop, None, number)
        return noop

    def _enqueue(self, request: Request, call: Call | None, number: int = 0) -> None:
        """Queue a request. With a ``number`` it replaces that request, and keeps its place for the next leader."""
        number = number or next(self._numbers)
        self._in_flight[number] = pending = _Pending(ClientRequest(number, request), call)
        self._unsent.append(pending)
