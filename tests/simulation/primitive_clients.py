"""The clients of a semaphore, of a queue, and of an actor with a ttl."""

import asyncio
import contextlib
import contextvars
import time

from ray.exceptions import ActorDiedError
from ray.util.queue import Empty

import rayrdma
from tests.simulation.actors import Refused
from tests.simulation.clients import RETRY_DELAY_S, Client
from tests.simulation.configuration import LEASE_S, TTL_S

QUICK_ROUNDS = 5

lacks_decoder = contextvars.ContextVar("lacks_decoder", default=False)


class Item:
    """A queue item that cannot be unpickled in a thread that has set `lacks_decoder`."""

    def __init__(self, number):
        if lacks_decoder.get():
            raise ImportError("this process cannot decode the item")
        self.number = number

    def __reduce__(self):
        return Item, (self.number,)


class Holder(Client):
    """Acquires a permit, holds it briefly or for longer than its lease, and releases it."""

    def step(self):
        # An interrupt must hit a short window. Quick rounds offer many of those, and cost little CPU time.
        for _ in range(self.random.choice([0, QUICK_ROUNDS])):
            self.hold(0.0)
        self.hold(LEASE_S + 1 if self.random.random() < 0.1 else self.moment())

    def hold(self, seconds):
        if self.run.stopping:
            return
        semaphore = self.semaphore()
        with self.operation("acquire", "semaphore") as acquire, self.interruptible():
            acquire.value = semaphore.acquire(timeout=self.random.choice([0.0, 0.5, 2.0]))
        if not acquire.value:
            return
        time.sleep(seconds)
        with self.operation("release", "semaphore") as release:
            release.value = acquire.id, True
            try:
                semaphore.release()
            except RuntimeError as error:
                if type(error) is not RuntimeError:
                    raise
                release.value = acquire.id, False


class Worker(Client):
    """Puts items into the queue, and consumes them in every way."""

    def step(self):
        self.random.choice([self.put, self.put, self.put, self.get, self.get_async, self.take])(self.queue())

    def put(self, queue):
        with self.operation("put", "queue") as put, self.interruptible():
            queue.put(Item(put.id))

    @contextlib.contextmanager
    def consuming(self, kind, *expected):
        undecodable = self.random.random() < 0.2
        if undecodable:
            expected += (ImportError, rayrdma.EnvironmentProblem)
        with self.operation(kind, "queue", expected=(Empty, *expected)) as operation:
            token = lacks_decoder.set(undecodable)
            try:
                yield operation
            finally:
                lacks_decoder.reset(token)

    def get(self, queue):
        with self.consuming("get") as get, self.interruptible():
            get.value = queue.get(timeout=self.moment()).number

    def get_async(self, queue):
        async def get_until_cancelled():
            async with asyncio.timeout(self.moment()):
                return await queue.get_async()

        with self.consuming("get", TimeoutError) as get:
            get.value = asyncio.run(get_until_cancelled()).number

    def take(self, queue):
        with self.consuming("take", Refused) as take, contextlib.ExitStack() as stack:
            with self.interruptible():
                item = stack.enter_context(queue.take(timeout=self.moment(), lease=LEASE_S))
            time.sleep(self.moment())
            if self.random.random() < 0.3:
                raise Refused(take.id, None)
            take.value = item.number


class Tenant(Client):
    """Creates an actor with a ttl and calls it without long pauses, so it must not expire."""

    def work(self):
        name, pool = f"of {self.name}", self.configuration.primitives_pool
        self.run.expiring.append(name)
        created = self.begin("rent", name)
        with self.history.completing(created):
            ledger = self.new_ledger(name=name, pool=pool, ttl=TTL_S)
        last_use, failures = created, 0
        while created.succeeded and (failures or not self.run.stopping):
            time.sleep(RETRY_DELAY_S)
            with self.operation("use", name, expected=(ActorDiedError,)) as use:
                ledger.append(use.id) if self.random.random() < 0.5 and not failures else ledger.head()
            if use.succeeded:
                last_use, failures = use, 0
            elif isinstance(use.error, ActorDiedError) and (failures := failures + 1) > 1:  # a restore fails one write
                with self.operation("expired", name) as expiry:
                    expiry.value = created.id, last_use.id
                return
