import os

import rayrdma


@rayrdma.replicated(replicas=3)  # instead of @ray.remote
class Inventory:
    def __init__(self):
        self.stock = {}

    def add(self, item, n):
        self.stock[item] = self.stock.get(item, 0) + n
        return self.stock[item]


inventory = Inventory.remote()
print(f"before the kill: {inventory.add('apple', 3)}")
os.kill(inventory.status().leader.pid, 9)
print(f"after the kill: {inventory.add('apple', 1)}")
inventory.stop()
