"""Written for 1556f0b7: methods that call tasks and actors, and keep references, across a failover and a restart."""

import asyncio

import ray

import rayrdma
from rayrdma.testing import SimulatedCluster


@ray.remote(num_cpus=0)
def price(item):
    return {"book": 40, "pen": 3}[item]


@ray.remote(num_cpus=0)
class Printer:
    def label(self, text):
        return text.upper()


@rayrdma.replicated
class Account:
    spent = 0

    def charge(self, amount):
        self.spent += amount
        return self.spent


@rayrdma.replicated
class Shop:
    def __init__(self, account):
        self.account = account
        self.approved = asyncio.Event()
        self.shipped = []

    async def order(self, items):
        prices = await asyncio.gather(*[price.remote(item) for item in items])
        spent = await self.account.charge.remote(sum(prices))
        await self.approved.wait()
        self.shipped.append((items, spent))

    async def approve(self):
        self.approved.set()
        await asyncio.sleep(1)
        return self.shipped

    def quote(self, item):
        self.latest = price.remote(item)
        return self.latest

    def latest_quote(self):
        return ray.get(self.latest)

    @rayrdma.by_state
    def hire(self):
        self.printer = Printer.remote()

    async def label(self, text):
        return await self.printer.label.remote(text)


with SimulatedCluster(seed=0) as cluster:
    account = Account.options(name="account").remote()
    shop = Shop.options(name="shop").remote(account)
    try:
        shop.order(["yacht"])
    except KeyError:
        print("no such item")
    print("quote:", ray.get(shop.quote("pen")))
    shop.order.remote(["book", "pen"])
    cluster.advance(1)
    shop.hire()
    cluster.kill_leader(shop)
    cluster.advance(10)
    print("label:", shop.label("fragile"))
    cluster.restart()
    shop = rayrdma.get_actor("shop")
    print("suspended:", shop.status().tasks.calls)
    print("shipped:", shop.approve())
    print("quote:", shop.latest_quote())
    print("spent:", rayrdma.get_actor("account").charge(0))
