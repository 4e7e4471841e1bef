"""Blocking reads: each gets its response as soon as its result differs from the one that its caller has seen.

The state changes only when a slot is applied. Each distinct call is then evaluated once, however many clients wait for
it. Nothing is polled in between.

A client that waits to take something, such as a queue's item, attaches the command that takes it. The leader submits
that command as soon as it can succeed, which saves the client a round trip. It is an ordinary command with a sequence
number in a session. A client can therefore learn its outcome by retrying it, or by cancelling it with another command
of the same number.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Any, NamedTuple

import msgspec

from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.model.process import Process
from rayrdma.model.regions import Record
from rayrdma.transports.blobs.bundle import as_bundle, is_bundle

WAKE_NEXT_WAITER_MS = 5.0
"""Milliseconds (delays, in the simulator) before the next waiter is woken, if the woken one has taken nothing.

The waiter that was woken first may have died.
"""


class WaitCall(Record, frozen=True):
    """A call of a read-only method whose response is delayed until its result changes.

    Attributes:
        seen: the `digest_of` the result that the client already has.
        in_turn: whether a change wakes only the first waiter. The next is woken if the result still differs afterwards.
        command: a command to submit when the result changes. The client then receives the command's result instead.
    """

    method: str
    arguments: bytes
    seen: bytes
    in_turn: bool = False
    command: Command | None = None


class Waiting(NamedTuple):
    """A client that is blocked on a `WaitCall`.

    Attributes:
        number: the number of the client's request.
        command: the command to submit when the client is woken, if any.
        round: the round of `BlockingReads.time_out_waiters`, which times out waiters, in which the request arrived.
    """

    client: int
    number: int
    command: Command | None
    round: int


def digest_of(answer: bytes) -> bytes:
    """Return a short hash that identifies a result."""
    if is_bundle(answer):  # a remote caller has its self-contained form
        answer = as_bundle(answer)
    return blake2b(answer, digest_size=8).digest()


class BlockingReads:
    """The blocking reads that are pending at one replica.

    Args:
        respond: sends a response, given the client, its request number and the result. None reports a timeout.
        listens: returns whether a client is still connected. No command is submitted for a client that has left.
    """

    def __init__(
        self,
        process: Process,
        replica: Replica,
        respond: Callable[[int, int, Any], None],
        listens: Callable[[int], bool],
    ) -> None:
        self._process, self._replica, self._state = process, replica, replica.state
        self._respond, self._is_connected = respond, listens
        self._waiting: dict[WaitCall, dict[Any, Waiting]] = {}  # each call's waiters, in order of arrival
        self._first_waiter_arrived = process.signal()  # signalled when the first waiter arrives
        self._round = 0
        # The methods whose result has changed, but that still have waiters to wake.
        self._unfinished_methods: set[str] = set()

    def add(self, client: int, number: int, call: WaitCall) -> None:
        """Register a waiter, or respond at once if the result has already changed.

        The caller must first ensure that the local state reflects every result that this client has received.
        """
        if not self._is_connected(client):
            return None
        waiter, event = Waiting(client, number, call.command, self._round), call
        answer = self._state.sessions.read(call.method, call.arguments)
        if call.command is not None:
            event = msgspec.structs.replace(call, command=None)
            # The command was already executed, or cannot be. Submit it now, so that the client learns which.
            if self._state.sessions.call_to_execute(call.command) is None:
                return self._wake(waiter, answer)
        if digest_of(answer) != call.seen:
            return self._wake(waiter, answer)
        if not self._waiting:
            self._first_waiter_arrived.happens()
        # A retry has the same key, so the client keeps its position in the queue.
        key = (client, number) if call.command is None else (call.command.session, call.command.number)
        self._waiting.setdefault(event, {})[key] = waiter

    def _wake(self, one: Waiting, answer: bytes) -> None:
        respond = partial(self._respond, one.client, one.number)
        if one.command is None:
            respond(answer)
        else:
            self._replica.submit(one.command, respond)

    async def run(self) -> None:
        """Re-evaluate the pending calls whenever a slot has been applied. Never returns."""
        while True:
            while not self._waiting:
                await self._first_waiter_arrived.next()
            applied = self._state.applied
            left = self._wake_changed()
            if self._state.applied == applied:  # otherwise a waiter's command has changed the state: check again
                gone = [self._process.sleep(WAKE_NEXT_WAITER_MS)] if left else []
                await self._process.first(1, [self._state.advanced.next(), *gone])

    async def time_out_waiters(self, timeout_ms: float) -> None:
        """Time out each waiter within ``timeout_ms``, so that departed clients leave nothing behind.

        Clients that are still alive resend their requests. Never returns.
        """
        while True:
            while not self._waiting:
                await self._first_waiter_arrived.next()
            await self._process.sleep(timeout_ms / 2)
            for event, waiting in list(self._waiting.items()):
                for key, waiter in list(waiting.items()):
                    if waiter.round == self._round - 1:
                        self._respond(waiter.client, waiter.number, None)
                    # A waiter with a command stays queued for one more round, so that its retry keeps its position.
                    if waiter.round < self._round - (waiter.command is not None):
                        del waiting[key]
                if not waiting:
                    del self._waiting[event]
            self._round += 1

    def _wake_changed(self) -> bool:
        """Wake the waiters whose result has changed, but only the first one of an ``in_turn`` call.

        Return whether any waiter with a changed result remains to be woken.
        """
        touched, before, self._unfinished_methods = self._state.sessions.touched(), self._unfinished_methods, set()
        for event, waiting in list(self._waiting.items()):
            if not touched(event.method) and event.method not in before:
                continue
            answer = self._state.sessions.read(event.method, event.arguments)
            if digest_of(answer) == event.seen:
                continue
            for key, waiter in list(waiting.items()):
                del waiting[key]
                if self._is_connected(waiter.client):
                    self._wake(waiter, answer)
                    if event.in_turn:
                        break
            if waiting:
                self._unfinished_methods.add(event.method)
            else:
                del self._waiting[event]
        return bool(self._unfinished_methods)
