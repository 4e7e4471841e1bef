"""The classes of the actors in `files/b1d32aa9`, except the one with tensors. Their source is stored too."""

import asyncio
import zlib
from functools import partial
from pathlib import Path

import rayrdma

READING_FILE = Path("reading.txt")
"""A file that exists only while the actors are written. A restore that executes a method that reads it fails."""


class Journal:
    def __init__(self):
        self.rows = []

    def add(self, row):
        self.rows.append(row)
        return len(self.rows)

    def roll(self):
        return self.add(rayrdma.random().randrange(10**9))

    def remind(self, row, after):
        return rayrdma.send(self.add, row, after=after)

    @rayrdma.by_state
    def measure(self):
        return self.add(READING_FILE.read_text())

    def measure_undeclared(self):
        return self.add(READING_FILE.read_text())

    @rayrdma.read
    def all(self):
        return self.rows


class Shelf(Journal):
    def __init__(self):
        super().__init__()
        self.values = {}

    def put(self, key, value):
        self.values[key] = value

    def keep_view(self, key, base, length):
        self.values[key] = self.values[base][:length]

    def increase(self, key):
        self.values[key] += 1

    @rayrdma.read
    def get(self, key):
        return self.values[key]

    @rayrdma.read
    def checksums(self):
        return {key: zlib.crc32(value) for key, value in self.values.items()}


class Sender(Journal):
    def __init__(self, counter):
        super().__init__()
        self.counter = counter
        self.timers = {}

    def send_to_name(self, name, row):
        rayrdma.send(rayrdma.get_actor(name).add, row, then=partial(self.delivered, row))

    def delivered(self, row, result):
        self.add((row, result))

    def count(self, amount, after):
        rayrdma.send(self.counter.add, amount, after=after, then=partial(self.delivered, "count"))

    def start_timer(self, row, after):
        self.timers[row] = self.remind(row, after)

    def cancel(self, row):
        return rayrdma.cancel(self.timers.pop(row))


@rayrdma.replicated(pool="depot", atomic=True)
class Account:
    def __init__(self, balance):
        self.balance = balance

    def deposit(self, amount):
        self.balance += amount
        if self.balance < 0:
            raise ValueError("overdrawn")
        return self.balance

    def pay(self, other, amount):
        other.deposit(amount)
        return self.deposit(-amount)


class Worker(Journal):
    """Its coroutines can all be recreated from their first line, so its snapshots need no tail."""

    def __init__(self):
        super().__init__()
        self.jobs = asyncio.Queue()
        self.opened = asyncio.Event()
        self.consumer = asyncio.create_task(self._consume())

    async def _consume(self):
        while True:
            self.add(2 * await self.jobs.get())

    def submit(self, job):
        self.jobs.put_nowait(job)

    async def enter(self, name):
        try:
            await self.opened.wait()
        except asyncio.CancelledError:
            self.add(f"{name} was cancelled")
            raise
        return name

    async def nap(self, row, seconds):
        await asyncio.sleep(seconds)
        self.add(row)

    def nap_in_background(self, row, seconds):
        self.napper = asyncio.create_task(self.nap(row, seconds))

    def open(self):
        self.opened.set()


class Feed(Journal):
    """Its coroutines keep a local variable that a second run would get wrong, so its snapshots have a tail."""

    def __init__(self):
        super().__init__()
        self.published = asyncio.Event()
        self.watchers = []

    def watch(self, name):
        self.watchers.append(asyncio.create_task(self.report(name)))

    async def report(self, name):
        before = len(self.rows)
        try:
            await self.published.wait()
        finally:
            self.add(f"{name} began at row {before}")

    def publish(self):
        self.published.set()
