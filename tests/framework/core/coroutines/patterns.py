"""Classes with the usual ways of waiting. Each method takes the number of its call."""

import asyncio
import contextlib
import random
import time


class BoundedQueue:
    def __init__(self):
        self.queue = asyncio.Queue(2)

    async def put(self, n):
        await asyncio.wait_for(self.queue.put(n), 9)

    async def get(self, n):
        return await asyncio.wait_for(self.queue.get(), 9)

    def size(self, n):
        return self.queue.qsize()


class ConditionQueue:
    def __init__(self):
        self.items, self.changed = [], asyncio.Condition()

    async def put(self, n):
        async with self.changed:
            self.items.append(n)
            self.changed.notify_all()

    async def get(self, n):
        async with self.changed:
            while not self.items:
                await self.changed.wait()
            return self.items.pop(0)


class Permits:
    def __init__(self):
        self.permits = asyncio.Semaphore(1)

    async def acquire(self, n):
        return await self.permits.acquire()

    async def release(self, n):
        self.permits.release()


class CountsAndSleeps:
    def __init__(self):
        self.started, self.log = 0, []

    async def work(self, n):
        self.started += 1
        self.log.append(n)
        await asyncio.sleep(1.5)
        return self.started, len(self.log)


class Ticker:
    def __init__(self):
        self.ticks, self.seen = 0, []
        self.task = asyncio.create_task(self._tick())

    async def _tick(self):
        while True:
            now = time.time()
            self.ticks += 1
            self.seen.append(now)
            await asyncio.sleep(0.7)

    async def read(self, n):
        return self.ticks, self.seen[-1], self.task.done()


class Expiring:
    """Keeps its tasks in a set, as asyncio's documentation recommends, and also uses ``call_later``."""

    def __init__(self):
        self.values, self.tasks, self.handle = {}, set(), None

    async def _expire(self, key):
        await asyncio.sleep(2)
        del self.values[key]

    async def put(self, n):
        self.values[n] = random.random()
        self.tasks.add(task := asyncio.create_task(self._expire(n)))
        task.add_done_callback(self.tasks.discard)

    def debounce(self, n):
        if self.handle is not None:
            self.handle.cancel()
        self.handle = asyncio.get_running_loop().call_later(0.9, self.values.__setitem__, "last", n)

    async def read(self, n):
        return dict(self.values), len(self.tasks)


class Futures:
    def __init__(self):
        self.waiting = {}

    async def wait(self, n):
        self.waiting[n] = future = asyncio.get_running_loop().create_future()
        try:
            return await future
        finally:
            self.waiting.pop(n, None)

    async def wake(self, n):
        for future in self.waiting.values():
            future.set_result(n)


class Barrier:
    def __init__(self):
        self.arrived, self.open = 0, asyncio.Event()

    async def wait(self, n):
        self.arrived += 1
        if self.arrived % 3:
            await self.open.wait()
        else:
            self.open.set()
            self.open = asyncio.Event()
        return self.arrived


class Published:
    def __init__(self):
        self.version, self.batch, self.done = 0, [], asyncio.Event()

    async def publish(self, n):
        self.done.set()
        self.done.clear()


class Versions(Published):
    """Keeps a value from before the wait in a local variable."""

    async def bump(self, n):
        self.version += 1

    async def progress(self, n):
        before = self.version
        await self.done.wait()
        return self.version - before


class Batches(Published):
    """Keeps a reference to a part of the state that is replaced by an equal one while it waits."""

    async def swap(self, n):
        self.batch, old = [], self.batch
        return old

    async def add(self, n):
        holder = {"batch": self.batch}
        await self.done.wait()
        holder["batch"].append(n)


class Rounds(Published):
    """Keeps its progress only on the value stack, in the iterator of a loop."""

    async def wait_twice(self, n):
        for _ in range(2):
            await self.done.wait()


class SlowSection:
    def __init__(self):
        self.lock, self.log = asyncio.Lock(), []

    @contextlib.asynccontextmanager
    async def _locked(self):
        async with self.lock:
            yield

    async def work(self, n):
        async with self._locked():
            await asyncio.sleep(0.5)
            self.log.append(n)
            return len(self.log)


class Concurrent:
    def __init__(self):
        self.log = []

    async def _step(self, n, seconds):
        await asyncio.sleep(seconds)
        self.log.append(n)
        return len(self.log)

    async def gather(self, n):
        return await asyncio.gather(self._step(n, 0.6), self._step(-n, 1.1))

    async def group(self, n):
        async with asyncio.timeout(1.2), asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._step(n, random.random() * 2)) for _ in range(3)]
        return [task.result() for task in tasks]

    async def first(self, n):
        tasks = [asyncio.create_task(self._step(n + each, 0.3)) for each in range(20)]
        done, _ = await asyncio.wait(tasks)
        return [task.result() for task in done]  # in the order of a set


ALWAYS_VALID = BoundedQueue, ConditionQueue, Permits, CountsAndSleeps, Ticker, Expiring, Futures
"""The patterns whose snapshots never need a tail."""
PATTERNS = *ALWAYS_VALID, Barrier, Versions, Batches, Rounds, SlowSection, Concurrent
