"""Those who call an object from one process: each has a session of the log, so its commands are carried out once.

What happens in a call `inventory.add("apple", 3)`:
1. `Callers` gives the thread a `Caller` that nobody else uses now.
2. That makes a `Command` of it, with the next number of its session.
3. If a replica in this process leads, it decides the command at once (`InProcessReplica.ask`).
4. Else `LogClient` asks the leader through its socket, and whoever comes after it, until there is an answer.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol
from weakref import WeakKeyDictionary

import msgspec
import ray
from ray.exceptions import GetTimeoutError, RayActorError, RayTaskError

from rayrdma.actors.objects.client.abandoned_calls import AbandonedCommands, abandoned_commands
from rayrdma.actors.objects.client.async_session import AsyncCaller
from rayrdma.actors.objects.client.async_wait import LoopClient, LoopWaiter
from rayrdma.actors.objects.client.blocking import LogClient, Teller, nothing
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.node.dialing import Dialer
from rayrdma.actors.ray_support.head import head
from rayrdma.actors.ray_support.nodes import NAMESPACE
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall

PATIENCE = 1.0
"""Seconds that Ray's actor has to say why nobody answers."""
SETTLE_ATTEMPT_S = 0.5
"""Timeout of one attempt to settle abandoned commands for an event loop. The process's exit waits for that thread."""
FOLLOWER_READ_TIMEOUT_S = 0.02
"""How long a read waits for a replica on this node to catch up, before the read is sent to the leader instead."""


class InProcessReplica(Protocol):
    """A replica that runs in the caller's own process, and can serve requests without a socket."""

    @property
    def leader(self) -> int:
        """The process id of the leader, as far as this replica knows."""

    def ask(self, request: Command | ReadCall) -> Any:
        """Execute a request in this process, if that is possible right away.

        Returns:
            The response. None if the request was not executed and must be sent to the leader. `AskAgain` if it must
            be sent to the leader but may already have been applied.
        """


class Caller:
    """Makes one call after the other. One thread at a time may use it.

    Args:
        replica: in this process, if there is one.
    Attributes:
        client: asks other processes.
    """

    def __init__(
        self,
        dialer: Dialer,
        replica: InProcessReplica | None,
        expect_replica: Callable[[], None],
        abandoned: AbandonedCommands,
    ) -> None:
        self._replica, self._dialer, self._abandoned = replica, dialer, abandoned
        self.client = LogClient(dialer, None if replica is None else lambda: replica.leader, expect_replica)
        self._session = self._last = 0
        self._unsettled: Command | None = None

    def command(
        self,
        method: str,
        arguments: bytes,
        timeout: float | None = None,
        event: WaitCall | None = None,
        until: float = 0.0,
        issued: list[Command] | None = None,
    ) -> Any:
        """Return the response to a call that may change the actor.

        Args:
            event: delays the call until the result of this read changes, or until the time ``until``.
            issued: receives each command before it is sent, so that an interrupted caller can look up its outcome.
        Raises:
            GetTimeoutError: there was no response in time. The call may still execute, but not after a later call.
        """
        if self._abandoned.pending:
            timeout = self._abandoned.settle(self.client, timeout)
        try:
            # Its number is still to be used before the next one.
            if self._unsettled is not None and isinstance(settled := self.settle(timeout), RequestRefused):
                return settled
            answer, repeated = self._number(method, arguments, timeout, event, until, issued)
            if isinstance(answer, UnknownSession) and not repeated:  # it was not carried out
                self._session = 0
                answer, _ = self._number(method, arguments, timeout, event, until, issued)
        except BaseException:
            if self._unsettled is not None:
                self._abandoned.add(nothing(self._unsettled))
            raise
        return answer

    def settle(self, timeout: float | None = None) -> Any:
        """Return the response to the last command if it was interrupted. If it has not executed yet, it never will."""
        if (command := self._unsettled) is None:
            return None
        settled, _ = self._ask(nothing(command), timeout)
        if not isinstance(settled, RequestRefused):
            self._last = command.number
            self._unsettled = None
            self._abandoned.discard(command)
        return settled

    def _number(
        self,
        method: str,
        arguments: bytes,
        timeout: float | None,
        event: WaitCall | None,
        until: float,
        issued: list[Command] | None,
    ) -> tuple[Any, bool]:
        # Ctrl-C may come between any two lines: no number may be left out then, nor used twice.
        if not self._session:
            session = self.client.open(uuid.uuid4().hex, timeout)
            self._last = 0
            self._session = session
        number = self._last + 1
        self._unsettled = command = Command(self._session, number, number, method, arguments)
        if issued is not None:
            issued.append(command)
        answer = None if event is None else self._hold(command, event, until)
        answer = answer or self._ask(command, timeout)
        if not isinstance(answer[0], RequestRefused):  # else its number may not have been used
            self._last = number
            self._unsettled = None
        return answer

    def _hold(self, command: Command, event: WaitCall, until: float) -> tuple[Any, bool] | None:
        """Wait for an event. A leader on this machine then carries the command out: what came of that."""
        if self._dialer.single_node:
            event = msgspec.structs.replace(event, command=command)
        with contextlib.suppress(GetTimeoutError):
            while (answer := self.client.ask(event, until - time.monotonic())) is None:
                pass  # it has taken long, so this is to be asked again
            return (answer, self.client.repeated) if self._dialer.single_node else None
        return None

    def read(self, method: str, arguments: bytes, timeout: float | None = None, stale: bool = False) -> Any:
        """The answer to a call that changes nothing.

        Args:
            stale: let a replica of this machine answer by what it has applied by now, also while nobody leads.
        """
        if stale:
            return self._near.ask(ReadCall(method, arguments, stale), timeout)
        if self._abandoned.pending:
            timeout = self._abandoned.settle(self.client, timeout)
        if self._dialer.prefers_local_reads and self._replica is None:
            with contextlib.suppress(GetTimeoutError):  # it may wait for a slot that is never decided
                return self._near.ask(ReadCall(method, arguments), FOLLOWER_READ_TIMEOUT_S)
        return self._ask(ReadCall(method, arguments), timeout)[0]

    @cached_property
    def _near(self) -> LogClient:
        nearest = self._dialer.nearest()
        return LogClient(self._dialer, lambda: nearest)

    def _ask(self, request: Command | ReadCall, timeout: float | None) -> tuple[Any, bool]:
        """The answer, and whether the request may have been carried out before the one that was answered."""
        answer = None if self._replica is None else self._replica.ask(request)
        if answer is not None and not isinstance(answer, AskAgain):
            return answer, False
        told = self.client.ask(request, timeout)
        return told, answer is not None or self.client.repeated

    def close(self) -> None:
        """Close the connections."""
        self.client.close()
        if "_near" in vars(self):
            self._near.close()


class Callers:
    """All of this process, for one object. Threads may share them; a process that forks has others than its child.

    Args:
        name: of the object.
        replica: in this process, if there is one.
        birth: identifies the log. All `Callers` of one log settle each other's abandoned commands.
    """

    def __init__(self, name: str, dialer: Dialer, replica: InProcessReplica | None = None, birth: str = "") -> None:
        self._name, self._dialer = name, dialer
        self._abandoned = abandoned_commands(birth)
        self._begin(replica)
        forks.tell(self)

    def _begin(self, replica: InProcessReplica | None) -> None:
        self.replica = replica
        self._free: list[Caller] = []
        self._waiters: list[LoopWaiter] = []
        self._teller: Teller | None = None
        self._in_loops: WeakKeyDictionary[asyncio.AbstractEventLoop, AsyncCaller] = WeakKeyDictionary()

    def forked(self) -> None:
        """Call with sessions of one's own, and ask the leader: the replica stays with the parent."""
        self._begin(None)

    @contextlib.contextmanager
    def one(self) -> Iterator[Caller]:
        """One that nobody else uses now."""
        caller = self.take()
        try:
            yield caller
        finally:
            self._free.append(caller)

    def release(self, caller: Caller | LoopWaiter) -> None:
        """Let other calls use a caller again."""
        if isinstance(caller, Caller):
            self._free.append(caller)
        else:
            self._waiters.append(caller)

    def take(self) -> Caller:
        """Reserve a caller until `release`."""
        try:
            return self._free.pop()
        except IndexError:
            self._dialer.check_available()
            return Caller(self._dialer, self.replica, self._expect_replica, self._abandoned)

    def call(
        self, method: str, arguments: bytes, reads: bool, timeout: float | None = None, stale: bool = False
    ) -> Any:
        """The answer to a call."""
        caller = self.take()
        try:
            if reads:
                return caller.read(method, arguments, timeout, stale)
            return caller.command(method, arguments, timeout)
        finally:
            self._free.append(caller)

    def settle(self, timeout: float | None = None) -> float | None:
        """Settle abandoned commands before a call that takes another path. Return what is left of the timeout."""
        if not self._abandoned.pending:
            return timeout
        with self.one() as caller:
            return self._abandoned.settle(caller.client, timeout)

    def _try_to_settle(self) -> None:
        with contextlib.suppress(GetTimeoutError):  # the event loop tries again while commands are pending
            self.settle(SETTLE_ATTEMPT_S)

    def wait(self, call: WaitCall, timeout: float) -> Any:
        """The answer to a read, as soon as it is not the one that was seen.

        Raises:
            GetTimeoutError: there is none after so many seconds.
        """
        until = time.monotonic() + timeout
        with self.one() as caller:
            while (answer := caller.client.ask(call, until - time.monotonic())) is None:
                pass  # it has taken long, so this is to be asked again
        return answer

    async def wait_in_loop(self, call: WaitCall) -> Any:
        """The same for an event loop, which goes on meanwhile."""
        return await LoopClient(self._dialer).ask(call)

    def take_in_loop(self) -> LoopWaiter:
        """Reserve a caller for a coroutine until `release`."""
        try:
            return self._waiters.pop()
        except IndexError:
            self._dialer.check_available()
            return LoopWaiter(self._dialer, self._abandoned, self._try_to_settle)

    def _expect_replica(self) -> None:
        """Ask Ray's actor why nobody answers.

        Raises:
            OtherCode: all machines lack something that the object's class needs.
            HeadLost: Ray is ending.
        """
        if not forks.ray_stayed and head().check() and self.replica is None and ray.is_initialized():
            with contextlib.suppress(ValueError, RayActorError, GetTimeoutError):  # it may be starting again, too
                manager = ray.get_actor(self._name, namespace=NAMESPACE)
                try:
                    ray.get(manager.expect_replica.remote(), timeout=PATIENCE)
                except RayTaskError as error:
                    raise error.cause from None

    def in_loop(self) -> AsyncCaller:
        """The one that calls from the event loop that runs on this thread."""
        loop = asyncio.get_running_loop()
        if loop not in self._in_loops:
            self._dialer.check_available()
            self._in_loops[loop] = AsyncCaller(self._dialer, self._expect_replica, self._abandoned, self._try_to_settle)
        return self._in_loops[loop]

    def tell(self, commands: Iterable[Command]) -> None:
        """Hand commands to who leads, without waiting for their answers. Some may be lost."""
        if self._teller is None:
            self._teller = Teller(self._dialer)
        self._teller.tell(commands)

    def close(self) -> None:
        """Close the connections that no call is using. An event loop closes its own when the replica hangs up."""
        with contextlib.suppress(IndexError):
            while True:
                self._free.pop().close()
        self._teller = None

    def close_if_gone(self) -> bool:
        """Release everything if the log was stopped or lost, and return whether it was."""
        try:
            self._dialer.check_available()
        except EnvironmentProblem:
            self._abandoned.clear()
            self.close()
            return True
        return False
