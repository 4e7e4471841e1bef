"""What large objects and messages cost, beside plain Ray actors in the same run: python -m benchmarks.sizes

The script fills actors with 50 KB values, on one node. A state's size is that of its pickle. The memory does not
include the children that replicas fork for snapshots. The script also measures messages, beside one caller's direct
calls of the same method, and restores.
"""

import os
import re
import shutil
import tempfile
import threading
import time
from pathlib import Path
from statistics import median

import ray

import rayrdma
from benchmarks.tables import table
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.laboratory.bench.calls import DURABLE_DIRECTORY
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled

MB, VALUE = 10**6, 50_000
MESSAGES = 20_000


class Shelf:
    def __init__(self):
        self.values = {}

    def put(self, key, value):
        self.values[key] = value

    def tell(self, other, count):
        for key in range(count):
            rayrdma.send(other.put, key, key)

    @rayrdma.read
    def count(self):
        return len(self.values)


def fill(put, size):
    """Seconds of each put."""
    value, times = os.urandom(VALUE), []
    for key in range(size // VALUE):
        began = time.perf_counter()
        put(key, value)
        times.append(time.perf_counter() - began)
    return times


def memory(pids):
    """Bytes of these processes' own memory, and of /dev/shm."""
    own = (re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1] for pid in pids)
    return 1024 * sum(map(int, own)) + shutil.disk_usage("/dev/shm").used


def fill_both(size):
    """How many times as long as a plain actor an object takes, its slowest put, and the most memory that it has."""
    plain = ray.remote(num_cpus=0)(Shelf).remote()
    ray.get(plain.count.remote())
    bare = fill(lambda *args: ray.get(plain.put.remote(*args)), size)
    ray.kill(plain)
    before, shelf = memory([]), rayrdma.replicated(Shelf).remote()
    pids = [replica.pid for replica in wait_for(lambda: settled(shelf), "all replicas")]
    seen, full = [], threading.Event()

    def watch():
        while not full.wait(0.02):
            seen.append(memory(pids))

    (watching := threading.Thread(target=watch)).start()
    times = fill(shelf.put, size)
    full.set()
    watching.join()
    most = max([*seen, memory(pids)]) - before
    shelf.stop()
    return sum(times) / sum(bare), max(times), most


def messages():
    sender, receiver = both = [rayrdma.replicated(Shelf).remote() for _ in range(2)]
    wait_for(lambda: all(map(settled, both)), "all replicas")
    began = time.perf_counter()
    sender.tell(receiver, MESSAGES)
    wait_for(lambda: receiver.count() == MESSAGES, "all messages")
    middle = time.perf_counter()
    for key in range(MESSAGES):
        receiver.put(key, key)
    calls = MESSAGES / (time.perf_counter() - middle)
    for one in both:
        one.stop()
    return MESSAGES / (middle - began), calls


def first_answer(size):
    with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as folder:
        with ray_session():
            fill(rayrdma.Dict("shelf", storage_path=folder, shares=None).__setitem__, size)
        began = time.perf_counter()
        with ray_session():
            started = time.perf_counter() - began
            assert len(rayrdma.Dict("shelf", storage_path=folder, shares=None)) == size // VALUE
            took = time.perf_counter() - began
    return f"{size // MB} MB", took - started


def fill_row(size, runs):
    ratio, slowest, most = map(median, zip(*(fill_both(size) for _ in range(runs)), strict=True))
    return f"{size // MB} MB", ratio, slowest * 1e3, most / MB


if __name__ == "__main__":
    with ray_session():
        header = "State", "Time to fill ÷ plain actor's", "Slowest call, ms", "Peak memory with the processes, MB"
        print(table(header, [fill_row(MB, 3), fill_row(50 * MB, 3), fill_row(500 * MB, 1)]), end="\n\n")
        print(table(("Messages per second between two actors", "Direct calls per second"), [messages()]), end="\n\n")
    print(table(("Stored state", "First response after Ray has restarted, s"), map(first_answer, (MB, 100 * MB))))
