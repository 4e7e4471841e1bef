"""Written for 8423f0c3: blocking and awaited steps that succeed, fail, time out, or are in flight in a failover."""

import asyncio
import uuid

import ray

import rayrdma
from rayrdma.testing import SimulatedCluster


@rayrdma.step
def price(item):
    return {"shirt": 3, "coat": 12}[item]


@rayrdma.step
async def charge(amount, key):
    await asyncio.sleep(amount)
    if amount > 10:
        raise ValueError(f"{amount} is too much")
    return f"paid {amount}"


@rayrdma.replicated
class Till:
    def __init__(self):
        self.rows = []

    def quote(self, item):
        try:
            self.rows.append(price(item))
        except KeyError as error:
            self.rows.append(f"no {error}")
        return self.rows

    async def sell(self, item, seconds=None):
        amount = await price.remote(item)
        try:
            async with asyncio.timeout(seconds):
                return await charge(amount, key=str(uuid.uuid4()))
        except (ValueError, TimeoutError) as error:
            return repr(error)


priced, keys = [], []


def record_price(item):
    priced.append(item)
    return 5


async def record_charge(amount, key):
    keys.append(key)
    await asyncio.sleep(10)
    return f"recorded {amount}"


with SimulatedCluster(seed=0) as cluster:
    till = Till.options(name="till").remote()
    print(isinstance(price, rayrdma.Step), price("coat"))
    print(till.quote("shirt"), till.quote("hat"))
    print(till.sell("shirt"), till.sell("coat"), till.sell("coat", seconds=1))

with SimulatedCluster(seed=0) as cluster:
    cluster.replace_step(price, record_price)
    cluster.replace_step(charge, record_charge)
    till = Till.options(name="till").remote()
    sold = till.sell.remote("scarf")
    cluster.advance(5)
    cluster.kill_leader(till)
    print(ray.get(sold), "attempts:", len(keys), "keys:", len(set(keys)))
    till.quote("sock")
    cluster.restart()
    print(till.quote("glove"), priced)
