"""Written for b1d32aa9: a workflow of transactions, messages and timers in a pool, across a power loss."""

from functools import partial

import rayrdma
from rayrdma.testing import SimulatedCluster


@rayrdma.replicated(pool="shop", call_deadline=30)
class Account:
    def __init__(self, money):
        self.money = money

    def charge(self, price):
        if price > self.money:
            raise ValueError(f"only {self.money} is left")
        self.money -= price
        return self.money


@rayrdma.replicated(pool="shop")
class Orders:
    def __init__(self, account, news):
        self.account = account
        self.news = news
        self.reminders = {}

    def order(self, item):
        rayrdma.send(self.account.charge, 30, then=partial(self.charged, item))

    def charged(self, item, result):
        if isinstance(result, Exception):
            rayrdma.send(self.news.put, f"{item}: not paid, {result}")
        else:
            rayrdma.send(self.news.put, f"{item}: paid, {result} is left")
            self.reminders[item] = rayrdma.send(self.news.put, f"{item}: how do you like it?", after=20)

    def opt_out(self, item):
        return rayrdma.cancel(self.reminders[item])


with SimulatedCluster(seed=0) as cluster:
    news = rayrdma.Queue(name="news", pool="shop")
    ada, bob = (Account.options(name=name, get_if_exists=True).remote(50) for name in ("ada", "bob"))
    orders = Orders.options(name="orders").remote(ada, news)
    print("transaction:", rayrdma.transaction((bob.charge, 20), (ada.charge, -20)))
    try:
        rayrdma.transaction((ada.charge, -40), (bob.charge, 40))
    except ValueError as error:
        print("rolled back:", error, ada.charge(0))
    for item in "book", "lamp", "vase":
        orders.order(item)
        print(news.get())
    print("cancelled:", orders.opt_out("book"), orders.opt_out("book"))
    print("in", orders.status().pool.split(".")[:3], "with timers:", orders.status().messages.timers)
    cluster.restart()
    print(news.get())
    print("afterwards:", rayrdma.get_actor("ada").charge(0), news.empty())
