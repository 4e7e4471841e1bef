"""Written for 8423f0c3: an upgrade lets a workflow finish in its old code, and restarts an endless loop."""

import asyncio

import rayrdma
from rayrdma.testing import SimulatedCluster


@rayrdma.step
async def reserve(item):
    return f"reserved {item}"


class Shop:
    def __init__(self):
        self.rows = []
        self.approved = asyncio.Event()
        self.jobs = asyncio.Queue()
        asyncio.create_task(self.sweep())  # noqa: RUF006

    async def sweep(self):
        while True:
            job = await self.jobs.get()
            self.rows.append(job)

    async def submit(self, job):
        self.jobs.put_nowait(job)
        await asyncio.sleep(0.1)
        return self.rows

    def approve(self):
        self.approved.set()

    def price(self):
        return 400

    async def order(self, item):
        reserved = await reserve(item)
        await self.approved.wait()
        return f"{reserved}, charged {self.price()}"


class FixedShop(Shop):
    async def sweep(self):
        while True:
            job = await self.jobs.get()
            self.rows.append(job.upper())

    def price(self):
        return 41

    async def order(self, item):
        reserved = await reserve(item)
        await self.approved.wait()
        return f"{reserved}, invoiced {self.price()}"


with SimulatedCluster(seed=0) as cluster:
    shop = rayrdma.replicated(Shop).options(name="shop").remote()
    shop.order.options(call_id="old").remote("coat")
    cluster.advance(5)
    try:
        shop.upgrade(FixedShop)
    except rayrdma.UsageError:
        print("refused", shop.price(), shop.submit("first"))
    shop.upgrade(FixedShop, let_finish=True, restart=["sweep"])
    print(list(shop.status().tasks.older_code.values()))
    cluster.kill_leader(shop)
    print(shop.submit("second"))
    cluster.restart()
    shop.approve()
    print(rayrdma.call_result(shop, "old"))
    print(shop.order("hat"))
    print(shop.status().tasks.older_code)
