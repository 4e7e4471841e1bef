"""Calls whose caller stopped waiting: they timed out, were interrupted, or were cancelled.

Such a call may still be on its way to the log, and must not execute after a later call of the same thread or task. So
it is recorded here, and the next call first settles it: afterwards it has either executed or never will.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
import time
from typing import NamedTuple
from weakref import WeakValueDictionary

import ray
from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.client.blocking import LogClient, nothing
from rayrdma.actors.ray_support.nodes import connection
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused


class AbandonedCommands:
    """The abandoned commands of this process for one log.

    All threads and event loops share them, because a task may change threads and a session may change owners.

    Attributes:
        pending: what to send to settle each command, by session and number. That is either the command or a no-op.
    """

    def __init__(self) -> None:
        self.pending: dict[tuple[int, int], Command] = {}

    def add(self, command: Command) -> None:
        """Record a command that the log must have applied before it gets a later call."""
        self.pending[command.session, command.number] = command
        _with_pending.add(self)

    def discard(self, command: Command) -> None:
        """Record that a command's number is used."""
        self.pending.pop((command.session, command.number), None)
        if not self.pending:
            _with_pending.discard(self)

    def clear(self) -> None:
        """Drop all commands, because the log is gone or they belong to the parent process."""
        self.pending.clear()
        _with_pending.discard(self)

    def settle(self, client: LogClient, timeout: float | None) -> float | None:
        """Settle all pending commands and return what is left of the timeout.

        Raises:
            GetTimeoutError: the log did not respond in time. The commands stay pending.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        try:
            for _, command in sorted(self.pending.copy().items()):
                with contextlib.suppress(AskAgain):  # it follows a number that the log refused, so it cannot execute
                    if isinstance(client.ask(command, seconds_until(deadline)), RequestRefused):
                        client.ask(nothing(command), seconds_until(deadline))
                self.discard(command)
        except GetTimeoutError:
            raise GetTimeoutError(f"there was no answer within {timeout} seconds") from None
        return seconds_until(deadline)


_by_log: WeakValueDictionary[str, AbandonedCommands] = WeakValueDictionary()
_with_pending: set[AbandonedCommands] = set()
"""Keeps pending commands alive when the handle that made them is dropped."""


def abandoned_commands(birth: str) -> AbandonedCommands:
    """Return the record for the log with this `ObjectSpec.birth`, or a private record if ``birth`` is empty."""
    return _by_log.setdefault(birth, AbandonedCommands()) if birth else AbandonedCommands()


class RayCall(NamedTuple):
    """An abandoned call that went through Ray.

    Attributes:
        sender: orders its own later calls behind this one.
        connection: the connection to Ray that the result belongs to.
    """

    result: ray.ObjectRef
    sender: object
    connection: tuple[str, str] | None


class AbandonedRayCalls(threading.local):
    """The last abandoned call through Ray of this thread, by actor id.

    Such a call may be waiting for an argument, so it cannot be settled early, and other threads must not wait for it.
    """

    def __init__(self) -> None:
        self.pending: dict[str, RayCall] = {}

    def add(self, actor_id: str, result: ray.ObjectRef, sender: object) -> None:
        """Record a call."""
        self.pending[actor_id] = RayCall(result, sender, connection())

    def wait(self, actor_id: str, timeout: float | None = None, sender: object = None) -> float | None:
        """Wait for an actor's call, unless ``sender`` made it. Return what is left of the timeout.

        Raises:
            GetTimeoutError: the call is still in flight.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        result = self._in_flight(actor_id, sender)
        if result is not None and not ray.wait([result], timeout=timeout, fetch_local=False)[0]:
            raise GetTimeoutError(f"there was no answer within {timeout} seconds")
        return seconds_until(deadline)

    async def wait_in_loop(self, actor_id: str, sender: object) -> None:
        """Do what `wait` does without blocking the event loop."""
        if (result := self._in_flight(actor_id, sender)) is not None:
            await asyncio.gather(result.as_future(), return_exceptions=True)

    def _in_flight(self, actor_id: str, sender: object) -> ray.ObjectRef | None:
        if (call := self.pending.get(actor_id)) is None:
            return None
        if call.connection != connection() or ray.wait([call.result], timeout=0, fetch_local=False)[0]:
            self.pending.pop(actor_id, None)
            return None
        return None if call.sender is sender else call.result


ray_calls = AbandonedRayCalls()


def seconds_until(deadline: float | None) -> float | None:
    """Return the timeout that ends at a deadline on the monotonic clock."""
    return None if deadline is None else max(0.0, deadline - time.monotonic())


def _reset_in_child() -> None:
    for commands in list(_with_pending):
        commands.clear()
    _inherited.extend(ray_calls.pending.values())
    ray_calls.pending.clear()


_inherited: list[RayCall] = []
"""A forked child must not free its parent's ObjectRefs, because Ray does not work there."""
os.register_at_fork(after_in_child=_reset_in_child)
