"""The actors' classes."""

import asyncio
import zlib
from collections import OrderedDict

import ray

import rayrdma

from . import steps


class Rows:
    def __init__(self):
        self.rows = []

    def add(self, row):
        self.rows.append(row)

    @rayrdma.by_state
    def log_state(self):
        """Make the leader copy the state, with the frames of its coroutines."""

    @rayrdma.read
    def all(self):
        return self.rows


class Gate(Rows):
    def __init__(self):
        super().__init__()
        self.opened = asyncio.Event()
        self.tasks = []

    async def start(self, method, *args):
        self.tasks.append(asyncio.create_task(getattr(self, method)(*args)))

    async def enter(self, name):
        self.add(name)
        return await steps.when_set(self.opened, f"{name} is in")

    def open(self):
        self.opened.set()


class Bakery(Gate):
    def __init__(self):
        super().__init__()
        self.oven = asyncio.Lock()
        self.deliveries = asyncio.Queue()

    def deliver(self, item):
        self.deliveries.put_nowait(item)

    async def order(self, name):
        steps.CUSTOMER.set(name)
        loaf = await steps.bake.remote("loaf")
        async with steps.tray(self.rows, name), self.oven:
            for item, count in {loaf: 1, "bun": 2}.items():
                await self.opened.wait()
                self.add(f"{steps.CUSTOMER.get()} gets {count} {item}")

    async def watch(self, name):
        position = len(self.rows)
        self.add(f"{name} watches")
        values = await steps.wait_in_many_ways(self.opened, self.deliveries)
        self.add(f"{name} saw {values} from {position}")


class Caller(Gate):
    async def await_task(self, item, **options):
        try:
            self.add(await steps.bake.options(**options).remote(item))
        except ray.exceptions.WorkerCrashedError:
            self.add(f"{item}, lost")

    async def await_actor(self, gate, name):
        self.add(await gate.enter.remote(name).as_future())

    def create_scale(self):
        self.scale = steps.Scale.options(name="scale").remote()

    async def weigh(self, item):
        return await self.scale.weigh.remote(item)


class Pantry:
    def __init__(self):
        self.items = {}

    def keep_references(self, key, given):
        pending = steps.bake.remote(f"slow {key}")
        self.items[key] = [*given, ray.put(f"put {key}"), steps.bake.remote(key), pending, steps.bake.remote(pending)]

    def count_ready(self, key):
        references = self.items[key]
        return len(ray.wait(references, num_returns=len(references), timeout=0)[0])

    def get(self, key):
        return self.items[key]

    def put(self, key, value):
        self.items[key] = value

    def increase(self, key):
        self.items[key][0] += 1

    @rayrdma.read
    def checksums(self):
        return {key: zlib.crc32(value) for key, value in self.items.items()}


class Cashier(Gate):
    async def charge(self):
        self.add(await steps.bake.remote("charge"))
        for item in OrderedDict(first=1, second=2):  # 1556f0b7 cannot copy this iterator
            await self.opened.wait()
            self.add(item)
