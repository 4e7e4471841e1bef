"""An asyncio event loop on a background thread."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from rayrdma.framework.common.loop_inbox import LoopInbox
from rayrdma.system.steady_clock import monotonic


class LoopThread:
    """An event loop on a daemon thread, which is started on first use.

    Any thread may use it, also from a signal handler or a ``__del__`` method.
    """

    name = "rayrdma"

    def __init__(self) -> None:
        self._loops: list[asyncio.AbstractEventLoop] = []  # of concurrently created loops, only the first is used
        self._thread: threading.Thread | None = None
        self._inbox = LoopInbox()

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The event loop."""
        if not self._loops:
            self._loops.append(loop := asyncio.new_event_loop())
            loop.time = monotonic  # type: ignore[method-assign]
            if loop is self._loops[0]:
                self._thread = threading.Thread(target=_serve, args=(loop,), name=self.name, daemon=True)
                self._thread.start()
            else:
                loop.close()
        return self._loops[0]

    @property
    def is_current(self) -> bool:
        """Whether the caller runs on the loop's thread."""
        return self._thread is not None and self._thread.ident == threading.get_ident()

    def run(self, coroutine: Coroutine[Any, Any, Any]) -> Future[Any]:
        """Schedule a coroutine on the loop, and return its future."""
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop)

    def post(self, function: Callable[[Any], object], argument: Any) -> None:
        """Call ``function(argument)`` on the loop, after everything posted earlier."""
        self._inbox.post(self.loop, function, argument)


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    """Run a loop until it is stopped. A SystemExit from one task or callback must not end all the others."""
    while True:
        with contextlib.suppress(SystemExit):
            return loop.run_forever()
