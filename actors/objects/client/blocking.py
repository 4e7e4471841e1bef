"""Whoever wants something of a replicated object: it asks the replica that leads, whoever that is by then."""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.common.spin import BusyWait
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.actors.process.omega import is_ending
from rayrdma.model.errors import RayrdmaError, UsageError
from rayrdma.replication.consensus.entries import Command, Configure, Open
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Redirect, Response
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.serde.calls import unpack
from rayrdma.transports.local_socket import LocalSocketClient
from rayrdma.transports.tcp import TcpCaller

TICK, LONG_TICK = 0.0005, 0.016
"""Seconds before who waits looks whether the replica that was asked still lives and leads; then twice as many, up to
the second number. If several threads wait, each looks less often, for a look takes time from the others."""
PATIENCE, MOST_PATIENCE = 0.2, 2.0
"""Seconds without an answer after which another replica is asked. Each time they are three times as many, up to the
second number, for a replica may only be slow: an answer is not kept for ever, and may be forgotten by the next time."""
A_SECOND = 5_000_000
"""Bytes of arguments for which a replica has a second more: if it were asked again before, it would never get done."""
read_reply: Callable[[bytes], Response | Redirect] = msgspec.msgpack.Decoder(Response | Redirect).decode


AWAKE = 0.0005
"""Seconds for which a thread that waits alone looks for its answer before it sleeps. A quick disk has it by then."""
_waiting: set[LogClient] = set()
"""Those of this process that wait for an answer."""
os.register_at_fork(after_in_child=_waiting.clear)


class SessionExpired(RayrdmaError, RuntimeError):
    """So many others have called the object meanwhile that it has forgotten this caller. Exit code 69.

    What became of its last calls is unknown. Get the handle anew, and look.
    """

    exit_code = 69


class LogClient:
    """Asks for one thing after the other, on one thread.

    Args:
        elected: who leads, as far as a replica in this process knows; None: there is no replica here.
        expect_replica: raises an error if there will never be a replica that answers.
    Attributes:
        repeated: whether the last request was sent more than once.
    """

    def __init__(
        self,
        dialer: Dialer,
        elected: Callable[[], int | None] | None = None,
        expect_replica: Callable[[], None] = lambda: None,
    ) -> None:
        self._dialer = dialer
        self._elected, self._expect_replica = elected or (lambda: None), expect_replica
        self._followed = self._elected()
        # The least of those that live leads.
        self._leader = dialer.next_candidate(-1) if self._followed is None else self._followed
        self._callers: dict[int, tuple[int | None, LocalSocketClient | TcpCaller]] = {}
        self._asked = 0
        self._owed: dict[int, int] = {}  # by replica, the request that a connection which was kept may still answer
        self._awake = BusyWait(AWAKE)
        self.repeated = False

    def ask(
        self,
        request: Open | Command | Configure | ReadCall | WaitCall,
        timeout: float | None = None,
        turn: float = 0,
    ) -> Any:
        """The answer to a request.

        Args:
            turn: so many seconds a command may wait for those that it follows.
        Raises:
            AskAgain: some of those have not come by then.
            EnvironmentProblem: the object was stopped, or no replica is left that could answer.
            GetTimeoutError: there is no answer after so many seconds.
        """
        self._asked += 1
        ask = ClientRequest(self._asked, request)
        began = time.monotonic()
        look = began + MOST_PATIENCE  # to ask Ray why nobody answers may take a second, which no take-over is to cost
        patience = MOST_PATIENCE if isinstance(request, WaitCall) else PATIENCE
        longer = len(request.arguments) / A_SECOND if isinstance(request, (Command, ReadCall)) else 0.0
        self.repeated = False
        while True:
            if (elected := self._elected()) != self._followed:  # None: the replica here has left
                self._leader, self._followed = self._leader if elected is None else elected, elected
            tried = time.monotonic()
            left = math.inf if timeout is None else began + timeout - tried
            told = self._try(ask, min(patience + longer, left))
            if isinstance(told, Response):
                return told.answer
            self.repeated = True
            if timeout is not None and time.monotonic() > began + timeout:
                raise GetTimeoutError(f"there was no answer within {timeout} seconds")
            if told is None:
                if (now := time.monotonic()) >= tried + patience:  # else that replica is gone, and not slow
                    starts_over = type(request) in (ReadCall, WaitCall) or self._dialer.pid(self._leader) is not None
                    patience = more_patience(patience, now - began if starts_over else 0.0)
                self._dialer.check_available()
                if time.monotonic() > look:
                    self._expect_replica()
                    look = time.monotonic() + 3 * PATIENCE
                if self._dialer.moved:
                    self._dialer = self._dialer.reload()
                self._leader = self._dialer.next_candidate(self._leader)
            else:
                if told.early and time.monotonic() > began + turn:
                    raise AskAgain(early=True)
                self._leader = told.leader
            time.sleep(TICK)

    def fill(self, command: Command) -> Any:
        """Use all numbers of a session up to this command's, and return its response. Missing commands become no-ops.

        This also counts as use of the session, even with the number 0.
        """
        missing, answer = [nothing(command)], None
        while missing:
            try:
                answer = self.ask(missing[-1])
                missing.pop()
            except AskAgain:
                missing.append(msgspec.structs.replace(missing[-1], number=missing[-1].number - 1))
        return answer

    def open(self, nonce: str, timeout: float | None = None) -> int:
        """The session of this nonce, which is a new one if nobody used that before.

        Raises:
            UsageError: the object has no room for anything any more.
        """
        opened = self.ask(Open(nonce), timeout)
        if isinstance(opened, RequestRefused):
            raise UsageError(opened.why)
        return opened.session  # type: ignore[no-any-return]

    def _try(self, ask: ClientRequest, patience: float) -> Response | Redirect | None:
        """What the leader says; None: nothing."""
        pid, caller = self._callers.get(self._leader) or self._call(self._leader)
        if caller is None:
            return None
        try:
            return self._exchange(ask, patience, pid, caller)
        except BaseException:  # Ctrl-C, perhaps in the midst of an answer: the next one could not be read
            self._callers.pop(self._leader, None)
            caller.close()
            raise

    def _exchange(
        self, ask: ClientRequest, patience: float, pid: int | None, caller: LocalSocketClient | TcpCaller
    ) -> Response | Redirect | None:
        owed = self._owed and self._owed.pop(self._leader, 0) == ask.number
        if owed and (late := self._wait(ask, caller, pid, 0.0, 0.0)) is not None:
            return late
        caller.send(ask)
        wakes = isinstance(ask.request, WaitCall)  # so whoever waits need not look
        until = time.monotonic() + patience
        _waiting.add(self)
        try:
            told = self._wait(ask, caller, pid, until, patience if wakes else LONG_TICK)
        finally:
            _waiting.discard(self)
        if told is not None:
            return told
        # A new TCP connection would repeat the key exchange and lose the response, which makes a slow node slower.
        # A wait must hang up, though: otherwise the leader would execute its command for a caller that has left.
        if not wakes and time.monotonic() > until and isinstance(caller, TcpCaller) and caller.delivered:
            self._owed[self._leader] = ask.number
        else:
            caller.close()
            del self._callers[self._leader]
        return None

    def _wait(
        self, ask: ClientRequest, caller: LocalSocketClient | TcpCaller, pid: int | None, until: float, longest: float
    ) -> Response | Redirect | None:
        seconds, answer = TICK, None
        if len(_waiting) == 1 and pid is not None and type(ask.request) is not WaitCall:
            answer = self._awake.until(caller.receive)
        while True:
            if answer is None:
                answer = caller.receive(min(seconds * len(_waiting), max(0.0, until - time.monotonic())))
            if answer:
                told = read_reply(answer)
                if told.number == ask.number:
                    return told
                answer = None  # it is late, and was asked for again
            elif (
                answer is not None
                or time.monotonic() > until
                or caller.unreachable  # patience is for a replica that is slow, and this one is cut off or lost
                or (pid is not None and is_ending(pid))
                or self._elected() != self._followed
            ):
                return None
            else:
                seconds = min(2 * seconds, longest)

    def close(self) -> None:
        """Close all connections."""
        while self._callers:
            self._callers.popitem()[1][1].close()

    def _call(self, process: int) -> tuple[int | None, LocalSocketClient | TcpCaller | None]:
        pid = self._dialer.pid(process)
        with contextlib.suppress(OSError):
            self._callers[process] = pid, self._dialer.connect(process)
            return self._callers[process]
        return pid, None


class Teller:
    """Hands commands to who leads on this machine, and waits for nobody. Some may be lost. Threads may share it."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._turn = threading.RLock()
        self._leader = dialer.next_candidate(-1)
        self._socket: LocalSocketClient | None = None

    def tell(self, commands: Iterable[Command]) -> None:
        """Hand over commands, if there is somebody who takes them."""
        if within(self._turn):
            return
        with self._turn:
            if self._socket is not None and (answer := self._socket.receive(0)) is not None:
                told = read_reply(answer) if answer else None  # who does not lead says who does
                self._leader = told.leader if isinstance(told, Redirect) else self._dialer.next_candidate(self._leader)
                self._socket.close()
                self._socket = None
            if self._socket is None:
                try:
                    connection = self._dialer.connect(self._leader)
                    self._socket = connection if isinstance(connection, LocalSocketClient) else None
                except OSError:  # it has died since somebody named it
                    self._leader = self._dialer.next_candidate(self._leader)
            if self._socket is not None:
                for command in commands:
                    self._socket.offer(ClientRequest(0, command))


def more_patience(patience: float, waited_s: float) -> float:
    """Return the timeout of the next attempt, in seconds.

    Args:
        waited_s: how long the request has taken, if each attempt starts over; otherwise 0. A read starts over, and so
            does any request whose connection is closed between attempts, as a local one is. With a fixed limit, such a
            request would never complete while the replica or its storage is slower than that limit.
    """
    return min(3 * patience, max(MOST_PATIENCE, waited_s / 2))


def within(turn: threading.RLock) -> bool:
    """Whether this thread has the turn already: a signal handler or a ``__del__`` calls in the midst of a call."""
    return turn._is_owned()  # type: ignore[attr-defined, no-any-return]


def nothing(command: Command) -> Command:
    """In place of a command that did not come into the log, for the caller's next ones wait for it."""
    return msgspec.structs.replace(command, method="nothing", arguments=b"")  # no method is public that has no object


def result(answer: Any) -> Any:
    """What the method returned. What it raised is raised here.

    Raises:
        SessionExpired: the object does not know the caller any more.
        UsageError: the request was too large.
    """
    if isinstance(answer, bytes):
        return unpack(answer)
    if isinstance(answer, RequestRefused):
        raise UsageError(answer.why)
    if isinstance(answer, UnknownSession):
        raise SessionExpired("this caller's session has expired; get the handle anew")
    raise SessionExpired("this call was answered before, and its answer is not kept any more")
