"""Accounts that share a pool, and can be bad neighbours."""

import os
import time

import rayrdma


@rayrdma.replicated(pool="bank")
class Account:
    def __init__(self, money=0):
        self.money, self.things = money, []

    def put(self, amount):
        self.money += amount
        return self.money

    def take(self, amount):
        if amount > self.money:
            raise ValueError(f"only {self.money} is left")
        return self.put(-amount)

    def pay(self, other, amount, receipts=None):
        other.put(amount)
        if receipts is not None:
            receipts.put_nowait(amount)
        return self.take(amount)

    def send(self, other, amount, after=None):
        self.take(amount)
        rayrdma.send(other.put, amount, after=after)

    def call(self, method, *args):
        return method(*args)

    def keep(self, size):
        self.things.append(bytes(size))
        return len(self.things)

    def wait_for(self, file):
        """Never end, until there is a file."""
        while not os.path.exists(file):
            time.sleep(0.01)
        return self.put(1)

    def die_without(self, file):
        if not os.path.exists(file):
            os._exit(1)
        return self.put(1)

    @rayrdma.read
    def get(self):
        return self.money
