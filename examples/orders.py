"""Order, charge, ship, remind: a workflow that survives `kill -9` and a night without a cluster.

python examples/orders.py ~/shop book lamp    # places two orders, kills the leader, and exits when they are processed
python examples/orders.py ~/shop              # later, on a new Ray: the reminders still arrive
"""

import asyncio
import os
import signal
import sys
import time

import ray

import rayrdma

PRICE = 30
REMIND_AFTER_S = 10


@ray.remote(num_cpus=0, retry_exceptions=True)
def ship(item, number):
    """Ship an item. A Ray task may use the network, but may run twice: pass `number` on as an idempotency key."""
    return f"parcel {number}"


@rayrdma.replicated
class Account:
    def __init__(self, money):
        self.money = money

    def charge(self, price):
        if price > self.money:
            raise ValueError(f"not paid, only {self.money} is left")
        self.money -= price


@rayrdma.replicated
class Orders:
    def __init__(self, account):
        self.account = account
        self.orders = []
        self.processing = 0
        self.news = []

    async def place(self, item):
        """Start an order in the background, so that the customer need not wait for the reminder."""
        number = len(self.orders) + 1
        self.processing += 1
        self.orders.append(asyncio.create_task(self.order(item, number)))

    async def order(self, item, number):
        """Process one order. After a failover or a restore, it continues at the `await` that it had reached."""
        try:
            await self.account.charge.remote(PRICE)
            parcel = await ship.remote(item, number)
        except ray.exceptions.RayTaskError as error:
            self.news.append(f"{item}: {error.cause}")
            return
        finally:
            self.processing -= 1
        self.news.append(f"{item}: shipped as {parcel}")
        await asyncio.sleep(REMIND_AFTER_S)
        self.news.append(f"{item}: how do you like it?")

    @rayrdma.read
    def is_done(self, with_reminders):
        if with_reminders:
            return all(order.done() for order in self.orders)
        return self.processing == 0

    def take_news(self):
        news = self.news
        self.news = []
        return news


if len(sys.argv) < 2:
    sys.exit(__doc__)
folder, *items = sys.argv[1:]
ray.init("local", log_to_driver=False, logging_level="error")  # a PID from another node would name a stranger here
rayrdma.init(storage_path=folder)
account = Account.options(name="account", get_if_exists=True).remote(50)
orders = Orders.options(name="orders", get_if_exists=True).remote(account)

for item in items:
    orders.place(item)
if items and (leader := orders.status().leader):
    os.kill(leader.pid, signal.SIGKILL)
while not orders.is_done(with_reminders=not items):
    time.sleep(0.1)
for line in orders.take_news():
    print(line)
