"""The client protocol: the requests that a client's calls need, their order, and what each reply means.

Calls execute in the order of their submission. If the leader dies, the requests in flight are resent to the next leader
in the same order, and the log discards those that were already applied. Calls are held back, in order, while a session
is being opened and while abandoned commands are being settled.

A driver reports events through `Pipeline.submit`, `on_connect`, `on_reply` and `on_tick`, and then calls `flush`. A
driver that waits for each reply before its next request needs only `submit`, `next_attempt` and `on_reply`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

import msgspec

from rayrdma.framework.core.client.failover import Failover, Request
from rayrdma.framework.core.client.session import AbandonedCommands, Session, noop_for
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.serving import (
    ClientRequest,
    CommandGroup,
    GroupAnswers,
    ReadCall,
    Redirect,
    Response,
)
from rayrdma.framework.core.consensus.sessions import AskAgain, Opened, RequestRefused
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.model.errors import UsageError

MAX_GROUP_BYTES = 1 << 16
"""The size of arguments at which a `CommandGroup` takes no further command."""


class Call(msgspec.Struct):
    """A command, which gets its sequence number when it is sent, or a read. An empty call only awaits its turn.

    Attributes:
        issued: receives each command before it is sent, so that an interrupted caller can look up its outcome.
        event: a long poll that must end before the command executes.
        attaches: whether the command travels with ``event``, so that the leader executes it as soon as that poll ends.
        on_response: called once, with the response or with an exception.
        is_relayed: whether the caller has built the request, in a session of its own, and interprets the response.
        position: the call's place in the order of submission.
        is_abandoned: whether the caller has stopped waiting.
        is_alone: whether the driver submits no other call until this one has ended, so that none can overtake it.
    """

    method: str = ""
    arguments: bytes = b""
    issued: list[Command] = []
    event: WaitCall | None = None
    attaches: bool = True
    read: ReadCall | WaitCall | None = None
    on_response: Callable[[Any], object] = lambda outcome: None
    is_relayed: bool = False
    position: int = 0
    is_abandoned: bool = False
    is_alone: bool = False

    @property
    def needs_session(self) -> bool:
        """Whether the call's next request carries a command."""
        return bool(self.method) and (self.event is None or self.attaches)

    @property
    def is_ordered_read(self) -> bool:
        """Whether this is a read that must see the client's earlier commands, and none of its later ones."""
        return type(self.read) is ReadCall and not (self.read.stale or self.is_abandoned)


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
    """The calls and requests that a client has in flight.

    Args:
        session: it may outlive the pipeline. Its unsettled commands are then replaced by no-ops before the next call.
        numbers: yields the request numbers, which must be unique on a connection.
    Attributes:
        group_size: how many commands may share one request. The first then waits for the last.
    """

    group_size = 1

    def __init__(
        self,
        failover: Failover,
        session: Session,
        abandoned: AbandonedCommands,
        numbers: Iterator[int],
        new_nonce: Callable[[], str],
    ) -> None:
        self._failover, self._session, self._abandoned = failover, session, abandoned
        self._numbers, self._new_nonce = numbers, new_nonce
        self._held: list[Call] = []
        self._in_flight: dict[int, _Pending] = {}  # by request number, in ascending order
        self._unsent: deque[_Pending] = deque()
        self._abandoned_up_to = (0, 0)  # the session and sequence number of the latest abandoned command
        self._leader_confirmed = False
        self._may_be_reading = False  # False if no ordered read is in flight
        self._offered: ClientRequest | None = None  # a group that the driver has declined

    @property
    def is_active(self) -> bool:
        """Whether a request is in flight, so that the driver must keep a connection and call `on_tick`."""
        return bool(self._in_flight)

    @property
    def oldest(self) -> Request:
        """The oldest request in flight. There is one while the pipeline is active."""
        return next(iter(self._in_flight.values())).message.request

    def submit(self, call: Call, now: float) -> None:
        """Accept a call."""
        call.position = next(self._numbers)
        if not self._in_flight:
            self._failover.on_progress(now)
            if self._session.unsettled:  # their calls failed, were interrupted or were rejected
                for command in list(self._session.unsettled.values()):
                    self._replace_by_noop(command)
                return self._held.append(call)
        self._dispatch(call)

    def adopt(self, call: Call, message: ClientRequest) -> None:
        """Accept a call whose request the driver has already sent once. The pipeline must not be active."""
        self._in_flight[message.number] = _Pending(message, call, send_count=1)

    def next_attempt(self) -> ClientRequest:
        """Return the oldest request or group, and count it as sent. This replaces `on_connect` and `flush`."""
        if self.group_size > 1:
            self._unsent = deque(self._in_flight.values())
            if (group := self._form_group()) is not None:
                return group
        self._unsent.clear()
        pending = next(iter(self._in_flight.values()))
        pending.send_count += 1
        return pending.message

    def on_connect(self, now: float) -> None:
        """Start an attempt, which resends all requests in flight."""
        self._failover.on_attempt(now)
        self._unsent, self._leader_confirmed, self._offered = deque(self._in_flight.values()), False, None

    def flush(self, offer: Callable[[ClientRequest], bool]) -> bool:
        """Pass the requests that are due to ``offer``. Return False if it declined one, which then remains due.

        Until a response confirms that the replica is the leader, only the oldest request is due.
        """
        while self._offered or self._unsent:
            if self._offered is None and self.group_size > 1 and self._leader_confirmed and len(self._unsent) > 1:
                self._offered = self._form_group()
            if self._offered is not None:
                if not offer(self._offered):
                    return False
                self._offered = None
                continue
            pending = self._unsent[0]
            if self._in_flight.get(pending.message.number) is pending:  # a slow connection may have responded already
                if not (self._leader_confirmed or pending.message.number == next(iter(self._in_flight))):
                    break
                if not offer(pending.message):
                    return False
                pending.send_count += 1
            self._unsent.popleft()
        return True

    def _form_group(self) -> ClientRequest | None:
        """Move the next commands that are due into one request and return it, or None unless there are several."""
        numbers, commands, size = [], [], 0
        for pending in islice(self._unsent, self.group_size):
            command, number = pending.message.request, pending.message.number
            if type(command) is not Command or self._in_flight.get(number) is not pending:
                break
            if (size := size + len(command.arguments)) > MAX_GROUP_BYTES:
                break
            numbers.append(number)
            commands.append(command)
        if len(numbers) < 2:
            return None
        for _ in numbers:
            self._unsent.popleft().send_count += 1
        return ClientRequest(numbers[0], CommandGroup(numbers, commands))

    def on_reply(self, reply: Response | Redirect, now: float) -> Redirect | None:
        """Handle a reply. Return it if it is a redirect that the driver must follow."""
        if type(reply) is Response and type(reply.answer) is GroupAnswers:
            for number, answer in reply.answer.answers.items():
                self.on_reply(Response(number, answer), now)
            return None
        if (pending := self._in_flight.get(reply.number)) is None:
            return None
        call, command = pending.call, pending.command
        if isinstance(reply, Redirect) and not (reply.early and self._gives_up_early(pending)):
            return reply
        response = reply.answer if isinstance(reply, Response) else AskAgain(early=True)
        self._leader_confirmed = True
        self._failover.on_progress(now)
        if call is not None and call.is_relayed:
            del self._in_flight[reply.number]
            call.on_response(response)
        elif response is None:  # the long poll has expired
            self._enqueue(pending.message.request, call, reply.number)
        elif command is not None:
            self._on_command_response(pending, command, response)
        elif call is not None and call.method:  # the event has occurred
            self.stop_waiting(call, now)
        else:
            del self._in_flight[reply.number]
            if call is not None:
                call.on_response(response)
            elif isinstance(response, Opened):
                self._session.open(response.session)
            else:
                self._fail_held(response)
        self._release_held()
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

    def stop_waiting(self, call: Call, now: float) -> bool:
        """Send a command without waiting for its event. Return whether the driver must reconnect to end a long poll."""
        call.event = None
        for number, pending in self._in_flight.items():
            if pending.call is call and type(pending.message.request) is WaitCall:
                self._failover.on_progress(now)
                if pending.command is None:
                    del self._in_flight[number]
                    self._dispatch(call)
                else:
                    self._enqueue(pending.command, call, number)
                return True
        return False

    def fail_all(self, error: BaseException) -> None:
        """Fail every call, and abandon the commands in flight."""
        self._abandoned.add_unsettled(self._session)
        self._held += [pending.call for pending in self._in_flight.values() if pending.call is not None]
        self._in_flight.clear()
        self._fail_held(error)

    def _gives_up_early(self, pending: _Pending) -> bool:
        """Return whether to stop resending a command that has arrived before its predecessor."""
        if pending.call is not None:
            return pending.call.is_relayed
        # An abandoned command of another session is early only after a rejection, so it can never execute.
        return pending.command is not None and pending.command.session != self._session.id

    def _dispatch(self, call: Call) -> None:
        # Only the log orders calls. A read enters it if a command is in flight, and otherwise later commands wait.
        read = call.read
        if read is not None and self._session.unsettled and not self._held and call.is_ordered_read:
            call.method, call.arguments, call.read = read.method, read.arguments, None
        if call.method and self._may_be_reading:
            self._may_be_reading = any(each.call and each.call.is_ordered_read for each in self._in_flight.values())
        lacks_session = not self._session.id and call.needs_session
        if self._held or self._abandoned.pending or lacks_session or (call.method and self._may_be_reading):
            self._held.append(call)
            self._release_held()
        elif call.read is not None:
            self._may_be_reading = True
            self._enqueue(call.read, call)
        elif not call.method:
            call.on_response(None)
        elif call.event is not None and not call.attaches:
            self._enqueue(call.event, call)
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
        elif not self._session.id and any(call.needs_session for call in self._held):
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
            self._replace_by_noop(command, pending.message.number)
        else:
            del self._in_flight[pending.message.number]
            if self._abandoned.pending:
                self._abandoned.discard(command)
            if is_refused and command.session == self._session.id:
                self._end_session(UsageError(response.why))
        if pending.call is not None and resubmit:
            # Sessions are scarce, so wait without one. A new one would expire that of another waiter, and so on.
            if pending.call.is_alone:
                pending.call.attaches = False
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

    def _replace_by_noop(self, command: Command, number: int = 0) -> None:
        noop = noop_for(command)
        if command.session == self._session.id:
            self._session.unsettled[command.number] = noop
        self._enqueue(noop, None, number)

    def _enqueue(self, request: Request, call: Call | None, number: int = 0) -> None:
        """Queue a request. With a ``number`` it replaces that request, and keeps its place for the next leader."""
        number = number or next(self._numbers)
        self._in_flight[number] = pending = _Pending(ClientRequest(number, request), call)
        self._unsent.append(pending)
