"""The steps and the classes of the actors in `files/8423f0c3`. Their source is stored too."""

import asyncio
import datetime
import os
import random
import secrets
import time
import uuid
import zlib
from contextlib import suppress

import rayrdma


class Torn(Exception):
    pass


def is_storing():
    return "LAUNDRY_IS_STORING" in os.environ


def treat(item, treatment):
    """Return or raise a text that says when a step ran."""
    text = f"{item}, {treatment} {'early' if is_storing() else 'late'}"
    if item.startswith("torn"):
        raise Torn(text)
    return text


@rayrdma.step
def wash(item):
    if is_storing() and item.startswith("slow"):
        time.sleep(3600)
    return treat(item, "washed")


@rayrdma.step
async def dry(item):
    if is_storing() and item.startswith("slow"):
        await asyncio.sleep(3600)
    return treat(item, "dried")


@rayrdma.step
def reverse(value):
    assert is_storing()
    return value[::-1]


class Rows:
    def __init__(self):
        self.rows = []

    def add(self, row):
        self.rows.append(row)
        return len(self.rows)

    def wash(self, item):
        try:
            self.add(wash(item))
        except Torn as error:
            self.add(f"failed: {error}")

    def draw(self):
        self.add([random.random(), rayrdma.random().random(), str(uuid.uuid4()), secrets.token_hex(4)])
        self.add([time.time(), time.monotonic(), rayrdma.now(), datetime.datetime.now(datetime.UTC).isoformat()])

    def keep_refusal(self, other):
        try:
            other.add("refused")
        except rayrdma.UsageError as error:
            self.add(str(error))

    def fail(self):
        self.add("rolled back")
        raise Torn("on purpose")

    def hold(self, is_picklable, other=None):
        if not is_picklable:  # the history of a small atomic actor has only this call
            self.wash("before")
            self.draw()
            self.keep_refusal(other)
        self.held = None if is_picklable else (letter for letter in "abc")

    @rayrdma.by_state
    def log_state(self):
        """Make the leader copy the state, with the frames of its coroutines."""

    @rayrdma.read
    def all(self):
        return self.rows


class Laundry(Rows):
    def __init__(self):
        super().__init__()
        self.opened = asyncio.Event()

    def open(self):
        self.opened.set()

    async def await_step(self, step, item):
        try:
            self.add(await (dry(item) if step == "dry" else wash.remote(item)))
        except Torn as error:
            self.add(f"failed: {error}")

    async def clean(self, item):
        position = self.add(item)
        return await dry(wash(item)), position

    async def collect(self, item):
        position = self.add(item)
        await self.opened.wait()
        return item, position

    async def keep_async_refusal(self):
        try:
            await asyncio.get_running_loop().sock_recv(None, 1)
        except rayrdma.UsageError as error:
            self.add(str(error))

    async def wait_for_cancellation(self):
        with suppress(asyncio.CancelledError):
            await self.opened.wait()
        self.add("cancelled")
        self.draw()
        await self.keep_async_refusal()


class Basket:
    def __init__(self):
        self.items = {}

    def put(self, key, value):
        self.items[key] = value

    def put_reversed(self, key, source):
        self.items[key] = reverse(self.items[source])

    def increase(self, key):
        self.items[key][0] += 1

    @rayrdma.read
    def checksums(self):
        return {key: zlib.crc32(value) for key, value in self.items.items()}


class Press(Laundry):
    """An upgrade replaces "old" by "new" in its texts."""

    def __init__(self):
        super().__init__()
        self.jobs = asyncio.Queue()
        self.folder = asyncio.create_task(self.fold())

    async def fold(self):
        while True:
            job = await self.jobs.get()
            self.add(f"old loop folds {job}")

    def submit(self, job):
        self.jobs.put_nowait(job)

    def label(self):
        return "old helper"

    async def order(self, item):
        dried = await dry(item)
        await self.opened.wait()
        return dried, "old workflow", self.label()
