"""Passes calls from other threads to an event loop. A burst of them wakes the loop only once."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Any


class LoopInbox:
    """The calls that wait for one loop. Any thread may post, also from a signal handler or a ``__del__`` method."""

    def __init__(self) -> None:
        self._posted: deque[tuple[Callable[[Any], object], Any]] = deque()
        self._after_burst: list[Callable[[], object]] | None = None  # None between bursts
        self._is_awake = False

    def post(self, loop: asyncio.AbstractEventLoop, function: Callable[[Any], object], argument: Any) -> None:
        """Call ``function(argument)`` on the loop, in order. This may raise RuntimeError if the loop is closed."""
        self._posted.append((function, argument))
        if not self._is_awake:
            try:
                self._is_awake = True
                loop.call_soon_threadsafe(self.run, context=Context())
            except BaseException:  # after Ctrl-C, the next post must wake the loop
                self._is_awake = False
                raise

    def defer(self, function: Callable[[], object]) -> None:
        """Call a function after the running burst, or else in the loop's next step. Only the loop may call this."""
        if self._after_burst is None:
            asyncio.get_running_loop().call_soon(function)
        else:
            self._after_burst.append(function)

    def run(self) -> None:
        """Make the calls that have been posted so far. Only the loop may call this."""
        self._is_awake, posted = False, self._posted
        deferred: list[Callable[[], object]] = []
        self._after_burst = deferred
        try:
            for _ in range(len(posted)):  # a fast producer must not keep the loop from its sockets
                _call(*posted.popleft())
        except BaseException:  # after Ctrl-C, the loop may run again
            asyncio.get_running_loop().call_soon(self.run)
            raise
        finally:
            self._after_burst = None
            for function in deferred:
                _call(function)


def _call(function: Callable[..., object], *arguments: Any) -> None:
    try:
        function(*arguments)
    except Exception as error:
        asyncio.get_running_loop().call_exception_handler({"message": f"{function} has failed", "exception": error})
