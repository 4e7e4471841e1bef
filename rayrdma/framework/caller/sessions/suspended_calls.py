"""Waits for the results of calls that are suspended in an actor, and cancels those whose caller gives up (rule W2).

``core/coroutines/protocol.py`` describes the requests. This module has no threads and no locks.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Any

from ray.exceptions import GetTimeoutError

from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.coroutines.protocol import CALLER_GAVE_UP, CallCancelled, Tick, results_poll
from rayrdma.framework.core.serde.calls import raised_in, unpack

CANCEL_TIMEOUT_S = 1.0
"""How long a caller tries to cancel its call. Afterwards the leader does, because nobody polls for the result."""
MIN_POLL_S, POLL_S_PER_CALL = 0.002, 0.000_002
"""The time for which a poll is not replaced by one that covers newer calls. It grows with the size of the poll."""


def cancellation(ticket: int) -> Tick:
    """Return the tick that cancels a call."""
    return Tick(cancel=[ticket], reason=CALLER_GAVE_UP)


def wait_for_result(
    ticket: int,
    wait: Callable[[WaitCall, float], Any],
    submit: Callable[[Tick, float], object],
    timeout: float | None,
    has_id: bool = False,
    load: Callable[[bytes], Any] = unpack,
) -> Any:
    """Block until a suspended call has finished, and return its result. Cancel it after a timeout or an interrupt.

    Args:
        wait, submit: send a poll and a tick to the actor, each with a timeout.
        has_id: whether the call has a ``call_id``, so that the ticket stands only for this wait.
        load: turns the packed result into the return value.
    """
    try:
        ((_, packed),) = result(wait(results_poll([ticket]), math.inf if timeout is None else timeout))
    except BaseException as error:
        packed = b""
        with contextlib.suppress(Exception):
            submit(cancellation(ticket), CANCEL_TIMEOUT_S)
            if isinstance(error, GetTimeoutError):  # the call may have finished first, and have taken an item
                ((_, packed),) = result(wait(results_poll([ticket], waits=False), CANCEL_TIMEOUT_S))
        if not packed or raised_in(packed, CallCancelled):
            if isinstance(error, GetTimeoutError):
                outcome = "and continues; repeat it to wait again" if has_id else "so it was cancelled"
                raise GetTimeoutError(f"the call was still waiting at its timeout, {outcome}") from None
            raise
    return load(packed)


class ResultCollector:
    """Collects the results of one event loop's suspended calls to one actor, with a single long poll for all of them.

    Args:
        wait, submit: send a poll and a tick to the actor.
    """

    def __init__(self, wait: Callable[[WaitCall], Awaitable[Any]], submit: Callable[[Tick], Awaitable[Any]]) -> None:
        self._wait, self._submit = wait, submit
        self._waiting: dict[asyncio.Future[bytes], int] = {}
        self._added = asyncio.Event()
        self._polling: asyncio.Task[None] | None = None

    @property
    def is_idle(self) -> bool:
        """Whether no call is waiting."""
        return not self._waiting

    async def collect(self, ticket: int) -> bytes:
        """Return the packed result of a call. If this coroutine is cancelled, cancel the call."""
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._waiting[future] = ticket
        self._added.set()
        if self._polling is None or self._polling.done():
            self._polling = asyncio.create_task(self._poll())
        try:
            return await future
        except asyncio.CancelledError:
            with contextlib.suppress(Exception):
                async with asyncio.timeout(CANCEL_TIMEOUT_S):
                    await self._submit(cancellation(ticket))
            raise
        finally:
            del self._waiting[future]
            if not self._waiting and self._polling is not None:
                self._polling.cancel()
                self._polling = None

    async def _poll(self) -> None:
        was_replaced = False
        try:
            while tickets := [ticket for future, ticket in self._waiting.items() if not future.done()]:
                self._added.clear()
                # Follow a replaced poll with one that does not wait. Constant arrivals could otherwise replace all.
                response = await self._poll_once(results_poll(tickets, not was_replaced), len(tickets))
                results, was_replaced = dict(result(response)) if response is not None else {}, response is None
                for future, ticket in self._waiting.items() if results else ():
                    if ticket in results and not future.done():
                        future.set_result(results[ticket])
        except Exception as error:
            for future in self._waiting:
                if not future.done():
                    future.set_exception(error)

    async def _poll_once(self, call: WaitCall, count: int) -> Any:
        """Return the response to a poll, or None if it waits and has to be replaced, because a call was added."""
        if not call.seen:
            return await self._wait(call)

        async def until_added() -> None:
            await asyncio.sleep(MIN_POLL_S + count * POLL_S_PER_CALL)
            await self._added.wait()

        poll, added = asyncio.ensure_future(self._wait(call)), asyncio.create_task(until_added())
        try:
            await asyncio.wait((poll, added), return_when=asyncio.FIRST_COMPLETED)
            return poll.result() if poll.done() else None
        finally:
            added.cancel()
            if not poll.cancel() and not poll.cancelled():
                poll.exception()  # asyncio logs an exception that nobody has retrieved
