"""The pause of callers during an upgrade while workflows wait: python -m benchmarks.upgrades [WORKFLOWS...]"""

import asyncio
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import ray

import rayrdma
from benchmarks import tables
from benchmarks.harness import seconds_of
from benchmarks.systems.calls import DURABLE_DIRECTORY
from rayrdma.system.ray_support.cluster import ray_session
from tests.kills.object_kills import settled
from tests.leftovers import wait_for

UPGRADES = 5
CALL_INTERVAL_S = 0.005
AFTER_UPGRADE_S = 2.0
"""Followers convert their states after the upgrade has returned, and the leader stores a snapshot."""


@dataclass
class Order:
    customer: str
    items: list[str]
    receipt: str = ""


@ray.remote(num_cpus=1)
def charge(number):
    return f"receipt {number}"


def shop_class(release):
    class Shop:
        def __init__(self):
            self.orders = {}
            self.approvals = {}
            self.shipped = []

        async def place(self, numbers):
            self.workflows = [asyncio.create_task(self.fulfil(number)) for number in numbers]

        async def fulfil(self, number):
            order = self.orders[number] = Order(f"customer {number}", ["book", "pen"])
            order.receipt = await charge.remote(number)
            approval = self.approvals[number] = asyncio.Event()
            async with asyncio.timeout(86_400):
                await approval.wait()
            self.ship(order)

        def ship(self, order):
            self.shipped.append(release)

        def waiting(self):
            return len(self.approvals)

        async def finish(self):
            for approval in self.approvals.values():
                approval.set()
            await asyncio.wait(self.workflows)
            return self.shipped

    return Shop


def during_upgrade(shop, release):
    """Return the duration of an upgrade, and that of each write meanwhile."""

    def write():
        durations = []
        while not is_done.wait(CALL_INTERVAL_S):
            durations.append(seconds_of(shop.waiting))
        return durations

    is_done = threading.Event()
    with ThreadPoolExecutor(1) as threads:
        writes = threads.submit(write)
        try:
            duration = seconds_of(shop.upgrade, shop_class(release))
            time.sleep(AFTER_UPGRADE_S)
        finally:
            is_done.set()
    return duration, writes.result()


def measure(directory, workflows):
    shop = rayrdma.replicated(shop_class(0)).options(name=f"shop-{workflows}", storage_path=directory).remote()
    wait_for(lambda: settled(shop), "all replicas")
    shop.place(range(workflows))
    while shop.waiting() < workflows:
        time.sleep(0.1)
    durations, writes = zip(*(during_upgrade(shop, release + 1) for release in range(UPGRADES)), strict=True)
    assert shop.finish() == [UPGRADES] * workflows
    shop.stop(delete=True)
    pauses = [max(each) * 1e3 for each in writes]
    mean = statistics.mean(duration for each in writes for duration in each) * 1e3
    return f"{workflows:,}", tables.quartiles(durations), tables.quartiles(pauses), max(pauses), mean


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as directory, ray_session():
        rows = [measure(directory, int(count)) for count in sys.argv[1:] or (10, 1_000, 5_000)]
    print(tables.table(("Waiting workflows", "`upgrade`, s", "Pause, ms", "Longest call, ms", "Mean call, ms"), rows))
