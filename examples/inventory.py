import os

import ray

import rayrdma


@rayrdma.replicated(replicas=3)  # instead of @ray.remote
class Inventory(dict):
    def add(self, item, n):
        self[item] = self.get(item, 0) + n


ray.init("local")  # a PID from another node would name a stranger here
inventory = Inventory.remote()
inventory.add("apple", 3)
os.kill(inventory.status().leader.pid, 9)
print(f"apples after the kill: {inventory.get('apple')}")
