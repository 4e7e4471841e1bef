"""Keeps a handle's calls from event loops in order while one of them cannot be sent, or has to be sent again.

Threads and locks: several threads' loops may share an instance. Each loop has its own ``asyncio.Lock`` objects.
"""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary

FIRST_POLL_S, MAX_POLL_S = 0.0005, 0.02


class AsyncCallOrder:
    """The queues of one handle's calls.

    Attributes:
        waiting: how many calls wait for earlier ones that take another path. Later calls queue behind them.
        probing: how many calls wait for a probe. Later calls queue behind them too.
        direct: the loop of each call that may bypass Ray, and has not been executed yet.
    """

    def __init__(self) -> None:
        self.probing = self.waiting = 0
        self.direct: dict[object, asyncio.AbstractEventLoop] = {}
        self._locks: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()

    def entry_lock(self) -> asyncio.Lock:
        """Return the running loop's lock for the calls that are `waiting`."""
        return self._locks.setdefault((asyncio.get_running_loop(), "entry"), asyncio.Lock())

    def recovery_lock(self) -> asyncio.Lock:
        """Return the running loop's lock for probes and recoveries."""
        return self._locks.setdefault((asyncio.get_running_loop(), "recovery"), asyncio.Lock())

    def follows_direct_call(self, key: object) -> bool:
        """Return whether a call in `direct` has an earlier one of its loop there, and so must take the same path."""
        calls = self.direct.copy()
        return key in calls and next(each for each, loop in calls.items() if loop is calls[key]) is not key

    async def wait_for_direct_calls(self) -> None:
        """Wait until the running loop has no `direct` calls. This is rare, so it polls to keep those calls cheap."""
        interval_s = FIRST_POLL_S
        while asyncio.get_running_loop() in self.direct.values():
            await asyncio.sleep(interval_s)
            interval_s = min(2 * interval_s, MAX_POLL_S)
