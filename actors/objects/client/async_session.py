"""Calls from an event loop, which they never block.

All that are under way share one connection and one session, so they are carried out in the order in which they were
made, and many take hardly longer than one. If the leader dies, all of them are sent to the next one, in their order;
the log knows which it has carried out.

Calls are held back, in their order, while a session is being opened and while abandoned commands are pending.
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
from rayrdma.actors.objects.client.blocking import PATIENCE, TICK, more_patience, nothing, read_reply
from rayrdma.actors.objects.common.threads import in_new_thread
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.actors.process.omega import is_ending
from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.entries import Command, Open
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Response
from rayrdma.replication.consensus.sessions import Opened, RequestRefused, UnknownSession
from rayrdma.transports.local_socket import LocalSocketClient
from rayrdma.transports.tcp import TcpCaller

LOOK = 0.005
"""Seconds between two looks at whether answers come."""
KEEP_SLOW_CONNECTION_S = 4.0
"""Minimum time for which a TCP connection that owes a response is kept. A new one would repeat the key exchange."""


class Call(NamedTuple):
    """A call that may change the object, or comes after one.

    Attributes:
        place: among the calls of this loop.
        read: what it asks for if it changes nothing.
    """

    place: int
    method: str
    arguments: bytes
    answer: asyncio.Future[Any]
    read: ReadCall | None


class Asked:
    """A request that has no answer yet.

    Attributes:
        tell: is called with the answer.
        sent: how often it may have been sent.
    """

    def __init__(self, request: ClientRequest, tell: Callable[[Any], None]) -> None:
        self.request, self.tell, self.sent, self.since = request, tell, 0, time.monotonic()


class AsyncCaller:
    """The calls of one event loop, for one object.

    Args:
        expect_replica: raises an error if there will never be a replica that answers. It may take a while.
        settle: makes one blocking attempt to settle the abandoned commands.
    """

    def __init__(
        self,
        dialer: Dialer,
        expect_replica: Callable[[], None],
        abandoned: AbandonedCommands,
        settle: Callable[[], None],
    ) -> None:
        self._dialer, self._expect_replica = dialer, expect_replica
        self._abandoned, self._settle_abandoned = abandoned, settle
        self._leader = dialer.next_candidate(-1)
        self._connection: LocalSocketClient | TcpCaller | None = None
        self._places = count()
        self._session = self._last = self._asked = self._answered = 0
        self._held: list[Call] = []
        self._preparing = False  # whether a session is being opened, or abandoned commands are being settled
        self._request_of: dict[asyncio.Future[Any], int] = {}  # the numbers of the requests of commands in flight
        self._abandoned_up_to = 0  # the last abandoned request that is still in flight
        self._slow: dict[int, tuple[TcpCaller, float]] = {}  # connections that owe a response, and until when
        self._keep_until = 0.0  # the same for the present connection
        self._under_way: dict[int, Asked] = {}  # in their order
        self._unsent: deque[Asked] = deque()
        self._leads = self._full = False  # who is connected, and its socket
        self._pid: int | None = None  # of who is connected
        self._patience, self._until, self._seen = PATIENCE, 0.0, 0
        self._looks = False

    def call(self, method: str, arguments: bytes, reads: bool, stale: bool) -> asyncio.Future[Any]:
        """Return the future response to a call. The call is made even if nobody awaits it."""
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        read = ReadCall(method, arguments, stale) if reads else None
        self._submit(Call(next(self._places), method, arguments, answer, read))
        return answer

    def abandon(self, answer: asyncio.Future[Any]) -> None:
        """Record that nobody awaits a call any more, so that no later call overtakes it.

        The commands before it are recorded too. Whoever settles it must send them, because this loop may be blocked.
        """
        answer.cancel()
        last = self._request_of.get(answer, 0)
        for number in range(max(self._abandoned_up_to + 1, next(iter(self._under_way), last + 1)), last + 1):
            asked = self._under_way.get(number)
            if asked and type(command := asked.request.request) is Command and command.session == self._session:
                asked.sent += 1
                self._abandoned.add(command)
                self._abandoned_up_to = number

    def _commands(self) -> list[tuple[Asked, Command]]:
        """Return the commands of the present session that are in flight."""
        requests = ((asked, asked.request.request) for asked in self._under_way.values())
        return [(asked, each) for asked, each in requests if type(each) is Command and each.session == self._session]

    def _submit(self, call: Call) -> None:
        if self._abandoned.pending and call.read is not None and call.read.stale:  # it must work without a leader
            self._number(call)
        elif self._held or self._abandoned.pending or not (self._session or call.read):
            self._held.append(call)
            self._prepare()
        else:
            self._number(call)

    def _prepare(self) -> None:
        """Take the next step that the held calls wait for, or release them."""
        if self._preparing or self._abandoned_up_to:
            return
        self._held = sorted(call for call in self._held if not call.answer.cancelled())
        if self._held and self._abandoned.pending:
            settling = in_new_thread(self._settle_abandoned)
            self._preparing = True
            settling.add_done_callback(lambda settled: self._prepared(settled.exception()))
        elif not self._session and any(call.read is None for call in self._held):
            self._preparing = True
            self._ask(Open(uuid.uuid4().hex), self._prepared)
        else:
            calls, self._held = self._held, []
            for call in calls:
                self._submit(call)

    def _prepared(self, outcome: Opened | BaseException | RequestRefused | None) -> None:
        self._preparing = False
        if isinstance(outcome, Opened):
            self._session, self._last = outcome.session, 0
        elif outcome is not None:
            calls, self._held = self._held, []
            for call in calls:
                _settle(call.answer, outcome)
        self._prepare()

    def _number(self, call: Call) -> None:
        """Send a call. One that may change the actor gets the next number of the session."""
        if call.read is not None:
            self._ask(call.read, partial(_settle, call.answer))
            return
        self._last += 1
        requests = (asked.request.request for asked in self._under_way.values())
        numbers = (each.number for each in requests if isinstance(each, Command) and each.session == self._session)
        command = Command(self._session, self._last, next(numbers, self._last), call.method, call.arguments)
        self._asked += 1
        asked = Asked(ClientRequest(self._asked, command), lambda answer: self._tell(call, asked, answer))
        self._request_of[call.answer] = self._asked
        self._enqueue(asked)

    def _tell(self, call: Call, asked: Asked, answer: Any) -> None:
        command = asked.request.request
        assert isinstance(command, Command)
        number = self._request_of.pop(call.answer)
        if isinstance(answer, RequestRefused):  # the next ones wait for its number
            self._enqueue(Asked(ClientRequest(number, nothing(command)), partial(self._filled, command, number)))
        elif isinstance(answer, UnknownSession):
            if command.session == self._session:
                self._session = self._abandoned_up_to = 0
            if asked.sent == 1:  # it was not carried out
                return self._submit(call)
            self._prepare()
        elif not isinstance(answer, BaseException):
            self._completed(command, number)
        _settle(call.answer, answer)

    def _filled(self, command: Command, number: int, answer: Any) -> None:
        """Handle the response to the no-op that takes the number of a refused command."""
        if isinstance(answer, RequestRefused) and command.session == self._session:
            self._end_session(UsageError(answer.why))  # the gap stays, so later commands would wait for ever
            self._prepare()
        elif not isinstance(answer, BaseException):
            self._completed(command, number)

    def _completed(self, command: Command, number: int) -> None:
        if self._abandoned_up_to and command.session == self._session:
            self._abandoned.discard(command)
            if number >= self._abandoned_up_to:
                self._abandoned_up_to = 0
                self._prepare()

    def _ask(self, request: Open | ReadCall, tell: Callable[[Any], None]) -> None:
        self._asked += 1
        self._enqueue(Asked(ClientRequest(self._asked, request), tell))

    def _enqueue(self, asked: Asked) -> None:
        if not self._under_way:
            self._keep_until = asked.since + KEEP_SLOW_CONNECTION_S
        self._under_way[asked.request.number] = asked
        if asked.request.number < self._asked:  # it replaces a refused command, and a new leader gets all in order
            self._under_way = dict(sorted(self._under_way.items()))
        self._unsent.append(asked)
        if not self._looks:
            self._until = time.monotonic() + self._patience
            self._look_later()
        if self._connection is None:
            self._connect()
        else:
            self._send(self._connection)

    def _connect(self) -> None:
        """Connect to who leads, and send what has no answer: first one request, to see whether it does."""
        if self._connection is not None or not self._under_way:
            return None
        connection: LocalSocketClient | TcpCaller
        if self._leader in self._slow:
            connection, self._keep_until = self._slow.pop(self._leader)
        else:
            try:
                connection = self._dialer.connect(self._leader)
            except OSError:
                return self._lose()
            now = time.monotonic()
            self._keep_until = now + max(KEEP_SLOW_CONNECTION_S, now - next(iter(self._under_way.values())).since)
        self._connection, self._leads, self._pid = connection, False, self._dialer.pid(self._leader)
        asyncio.get_running_loop().add_reader(connection.fileno(), self._receive, connection)
        self._unsent = deque(self._under_way.values())
        self._send(connection)

    def _send(self, connection: LocalSocketClient | TcpCaller) -> None:
        """Send what there is room for."""
        loop = asyncio.get_running_loop()
        while self._unsent and (self._leads or self._unsent[0].request.number == next(iter(self._under_way))):
            if not connection.offer(self._unsent[0].request):
                self._full = True
                return loop.add_writer(connection.fileno(), self._send, connection)
            self._unsent.popleft().sent += 1
        if self._full:
            self._full = False
            loop.remove_writer(connection.fileno())

    def _receive(self, connection: LocalSocketClient | TcpCaller) -> None:
        while reply := connection.receive(0):
            told = read_reply(reply)
            if isinstance(told, Response):
                self._leads = True
                self._answered += 1
                if (asked := self._under_way.pop(told.number, None)) is not None:  # else it was sent twice
                    if self._unsent and self._unsent[0] is asked:  # a slow connection has responded after all
                        self._unsent.popleft()
                    asked.tell(told.answer)
                while self._slow:
                    self._slow.popitem()[1][0].close()
            elif told.number in self._under_way:
                return self._lose(told.leader)
        if reply is not None:
            return self._lose()
        self._send(connection)

    def _lose(self, leader: int | None = None, slow: bool = False) -> None:
        """Continue with another replica: the leader if one was named, or else the next one.

        Args:
            slow: whether the present replica may still respond.
        """
        loop = asyncio.get_running_loop()
        if (connection := self._connection) is not None:
            loop.remove_reader(connection.fileno())
            loop.remove_writer(connection.fileno())
            if slow and isinstance(connection, TcpCaller) and connection.delivered:
                self._slow[self._leader] = connection, self._keep_until
            else:
                connection.close()
            self._connection, self._full = None, False
        try:
            self._dialer.check_available()
            if self._dialer.moved:
                self._dialer = self._dialer.reload()
            self._leader = self._dialer.next_candidate(self._leader) if leader is None else leader
        except Exception as error:
            return self._fail(error)
        loop.call_later(TICK, self._connect)

    def _look_later(self) -> None:
        self._looks = True
        asyncio.get_running_loop().call_later(LOOK, self._look)

    def _look(self) -> None:
        """As long as there is anything to wait for, see whether answers come, or else whether they still can."""
        self._looks = bool(self._under_way)
        if not self._looks:
            return
        now = time.monotonic()
        if self._answered != self._seen:
            self._seen, self._patience, self._until = self._answered, PATIENCE, now + PATIENCE
            self._keep_until = now + KEEP_SLOW_CONNECTION_S
        elif self._connection is not None and self._pid is not None and is_ending(self._pid):
            self._lose()  # its sockets are closed some time later
        elif now > self._until:
            if self._patience > PATIENCE:  # perhaps there will never be one
                asking = asyncio.get_running_loop().run_in_executor(None, self._expect_replica)
                asking.add_done_callback(lambda asked: self._fail(asked.exception()))
            starting_over = (
                asked.since
                for asked in self._under_way.values()
                if self._pid is not None or type(asked.request.request) is ReadCall
            )
            self._patience = more_patience(self._patience, now - next(starting_over, now))
            self._until = now + self._patience
            self._lose(slow=now < self._keep_until)
        elif isinstance(self._connection, TcpCaller):
            if self._connection.unreachable:
                self._lose()
            else:
                self._receive(self._connection)  # which tries to connect again when it is time to
        self._look_later()

    def _fail(self, error: BaseException | None) -> None:
        """Fail every call in flight, if there is an error."""
        if error is None:
            return
        for _, command in self._commands():  # the log may still get them
            self._abandoned.add(nothing(command))
        self._end_session(error)
        under_way, self._under_way = self._under_way, {}
        self._unsent.clear()
        for asked in under_way.values():
            asked.tell(error)
        self._prepare()

    def _end_session(self, error: BaseException) -> None:
        """Fail the commands in flight. They leave a gap in the session, so the next command opens a new one."""
        commands = self._commands()
        self._session = self._abandoned_up_to = 0
        for asked, _ in commands:
            del self._under_way[asked.request.number]
            asked.tell(error)
        self._unsent = deque(asked for asked in self._unsent if asked.request.number in self._under_way)


def _settle(answer: asyncio.Future[Any], value: Any) -> None:
    """Give it to who waits, if anybody still does."""
    if answer.done():
        return
    if isinstance(value, BaseException):
        answer.set_exception(value)
    else:
        answer.set_result(value)
