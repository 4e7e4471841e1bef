"""Written for b1d32aa9: the ways to call an actor, ordinary Python in its methods, and an upgrade."""

import asyncio
import random
import time
import uuid

import ray

import rayrdma
from rayrdma.testing import SimulatedCluster
from rayrdma.typed import direct


@rayrdma.replicated(atomic=True, verify=True)
class Inventory:
    def __init__(self):
        self.stock = {}

    def add(self, item, count):
        self.stock[item] = self.stock.get(item, 0) + count
        if self.stock[item] < 0:
            raise ValueError(f"too few of {item}")
        return self.stock[item]

    @ray.method(num_returns=2)
    def split(self, item):
        return divmod(self.stock[item], 4)

    def stamp(self):
        self.last_stamp = uuid.uuid4(), random.random(), time.time()
        return self.last_stamp

    @rayrdma.by_state
    def measure(self):
        self.reading = time.perf_counter()
        return self.reading

    @rayrdma.read
    def remembered(self):
        return self.last_stamp, self.reading

    @property
    def kinds(self):
        return sorted(self.stock)


with SimulatedCluster(seed=0) as cluster:
    inventory = Inventory.options(name="inventory").remote()
    print("direct:", inventory.add("apple", 3), direct(inventory).add("pear", count=1))
    print("remote, in order:", ray.get([inventory.add.remote("apple", 1) for _ in range(3)]))
    print("a reference as an argument:", ray.get(inventory.add.remote("apple", ray.put(3))))
    print("a result as an argument:", ray.get(inventory.add.remote("plum", inventory.add.remote("pear", 1))))
    print("two results:", ray.get(list(inventory.split.remote("apple"))))
    print("a property:", inventory.kinds)
    try:
        inventory.add("apple", -100)
    except ValueError as error:
        print("rolled back:", error, inventory.add("apple", 0))
    print("equal handles:", rayrdma.get_actor("inventory") == inventory)

    async def add_concurrently():
        return await asyncio.gather(*(inventory.add.call_async("fig", 1) for _ in range(3)))

    print("awaited:", cluster.run(add_concurrently()))
    acknowledged = inventory.stamp(), inventory.measure()
    cluster.kill_leader(inventory)
    print("the same after a failover:", inventory.remembered() == acknowledged)

    @rayrdma.replicated(atomic=True, verify=True)
    class Inventory:
        @classmethod
        def migrate(cls, old):
            new = cls()
            new.count = sum(old["stock"].values())
            return new

        @rayrdma.read
        def total(self):
            return self.count

    inventory.upgrade(Inventory)
    print("upgraded:", inventory.total())
    inventory.stop()
    try:
        inventory.total()
    except ray.exceptions.ActorDiedError:
        print("stopped")
