"""Keeps a handle's calls from event loops in order while one of them cannot be sent, or has to be sent again.

Threads and locks: several threads' loops may share an instance. Each loop has its own ``asyncio.Lock`` objects.
"""

from __future__ import annotations

import asyncio
from weakref import WeakValueDictionary


class AsyncCallOrder:
    """The queues of one handle's calls.

    Attributes:
        waiting: how many calls wait for an argument or for ``.remote()`` calls. Later calls queue behind them.
        probing: how many calls wait for a probe. Later calls queue behind them too.
    """

    def __init__(self) -> None:
        self.probing = self.waiting = 0
        self._locks: WeakValueDictionary[object, asyncio.Lock] = WeakValueDictionary()

    def entry_lock(self) -> asyncio.Lock:
        """Return the running loop's lock for the calls that are `waiting`."""
        return self._locks.setdefault((asyncio.get_running_loop(), "entry"), asyncio.Lock())

    def recovery_lock(self) -> asyncio.Lock:
        """Return the running loop's lock for probes and recoveries."""
        return self._locks.setdefault((asyncio.get_running_loop(), "recovery"), asyncio.Lock())
