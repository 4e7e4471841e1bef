"""Order, charge, ship, remind: a workflow that survives `kill -9` and a night without a cluster.

python examples/orders.py ~/shop book lamp    # places two orders, kills the leader, and exits when they are processed
python examples/orders.py ~/shop              # later, on a new Ray: the reminders still arrive
"""

import os
import signal
import sys
from contextlib import suppress
from functools import partial
from queue import Empty

import ray

import rayrdma

PRICE, REMIND_AFTER = 30, 3


@ray.remote(num_cpus=0)
def ship(item, number):
    """Ship an item. A Ray task may use the network, but may run twice: pass `number` on as an idempotency key."""
    return f"parcel {number}"


@rayrdma.replicated
class Account:
    def __init__(self, money):
        self.money = money

    def charge(self, price):
        if price > self.money:
            raise ValueError(f"only {self.money} is left")
        self.money -= price


@rayrdma.replicated
class Orders:
    def __init__(self, account, news):
        self.account, self.news = account, news

    def order(self, item):
        rayrdma.send(self.account.charge, PRICE, then=partial(self.charged, item))

    def charged(self, item, error):
        if error:
            rayrdma.send(self.news.put, f"{item}: not paid, {error}")
        else:
            rayrdma.send(ship, item, then=partial(self.shipped, item))

    def shipped(self, item, parcel):
        if isinstance(parcel, Exception):
            rayrdma.send(ship, item, after=60, then=partial(self.shipped, item))
        else:
            rayrdma.send(self.news.put, f"{item}: shipped as {parcel}")
            rayrdma.send(self.news.put, f"{item}: how do you like it?", after=REMIND_AFTER)


if len(sys.argv) < 2:
    sys.exit(__doc__)
folder, *items = sys.argv[1:]
ray.init(log_to_driver=False, logging_level="error")
rayrdma.init(storage_path=folder)
news = rayrdma.Queue(name="news")
account = Account.options(name="account", get_if_exists=True).remote(50)
orders = Orders.options(name="orders", get_if_exists=True).remote(account, news)

for item in items:
    orders.order(item)
if items and (leader := orders.status().leader):
    os.kill(leader.pid, signal.SIGKILL)
while (outbox := orders.status().messages).due or (outbox.timers and not items) or not news.empty():
    with suppress(Empty):
        print(news.get(timeout=0.2))
