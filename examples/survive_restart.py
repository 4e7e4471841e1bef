"""An actor that survives `kill -9` and then a full restart of Ray: python examples/survive_restart.py

The example starts its own Ray twice. It keeps the actor's storage and Ray's logs in a temporary directory, so it leaves
nothing behind and does not touch a cluster that is already running.
"""

import os
import signal
import tempfile

import ray

import rayrdma


@rayrdma.replicated(replicas=3)
class Inventory:
    def __init__(self):
        self.stock = {}

    def add(self, item, n):
        self.stock[item] = self.stock.get(item, 0) + n
        return self.stock[item]

    @rayrdma.read
    def count(self, item):
        return self.stock.get(item, 0)


def start_ray(directory):
    ray.init("local", include_dashboard=False, log_to_driver=False, logging_level="error", _temp_dir=directory)
    rayrdma.init(storage_path=f"{directory}/storage")


with tempfile.TemporaryDirectory() as directory:
    print("1. Start Ray, create a replicated actor and add 3 apples.", flush=True)
    start_ray(directory)
    inventory = Inventory.options(name="inventory").remote()  # only named actors are stored
    print(f"   apples: {inventory.add('apple', 3)}")

    print("2. Kill the leader with SIGKILL and add 1 apple. Ray may report the dead worker.", flush=True)
    os.kill(inventory.status().leader.pid, signal.SIGKILL)
    print(f"   apples: {inventory.add('apple', 1)}")

    print("3. Shut Ray down, start a new one and look the actor up by name.", flush=True)
    ray.shutdown()
    start_ray(directory)
    inventory = rayrdma.get_actor("inventory")
    print(f"   apples: {inventory.count('apple')}")

    inventory.stop(delete=True)
    ray.shutdown()
