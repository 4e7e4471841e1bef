"""Writes the archives ``timer-*`` in `files/1556f0b7`. Run it with that release: ``python store_bell.py FOLDER``."""

import asyncio
import random
import time
import uuid
from functools import partial

import rayrdma
from storing import capture, create, store_all, store_snapshots


class Bell:
    def __init__(self):
        self.rings = []
        self.waiters = []
        self.opened = asyncio.Event()

    async def start(self, delay):
        self.timer = asyncio.get_running_loop().call_later(delay, self._ring)

    async def hold(self):
        position = len(self.waiters)  # this call cannot run again, so the snapshot needs the frames
        self.waiters.append(position)
        await self.opened.wait()
        return position

    def _ring(self):
        self.rings.append((time.time(), random.random(), uuid.uuid4().hex))

    @rayrdma.by_state
    def log_state(self):
        pass

    @rayrdma.read
    def count(self):
        return len(self.rings)


def store(name, delay, cluster):
    bell = create(Bell, "bell")
    bell.start(delay)
    bell.hold.remote()
    time.sleep(0.5)
    bell.log_state()
    store_snapshots("bell")
    cluster.advance(6)
    assert bell.count() == (delay < 6)
    capture(cluster, name)


if __name__ == "__main__":
    store_all({name: partial(store, name, delay) for name, delay in [("timer-fired", 5), ("timer-pending", 3600)]})
