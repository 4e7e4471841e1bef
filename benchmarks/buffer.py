"""A stored replay buffer under leader kills and a restore: python -m benchmarks.buffer [--nodes] [MB [SECONDS]]

It adds new 10 MB samples without a pause, and reads each one back. After each fault, it verifies the whole buffer.
With --nodes, it runs on three emulated nodes and also loses one, which needs root.
"""

import argparse
import os
import shutil
import signal
import tempfile
import time
from collections import deque
from contextlib import suppress

import numpy as np
import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import rayrdma
from benchmarks.systems.calls import DURABLE_DIRECTORY
from rayrdma.system.capacity import bytes_available
from rayrdma.system.ray_support.cluster import ray_session
from tests.machines.hosts import NOTICING, act, machines, run, tell

MB = 10**6
PATTERN = np.arange(10 * MB // 8) << 32


class Buffer:
    def __init__(self, capacity):
        self.samples, self.count = deque(maxlen=capacity), 0

    def add(self, sample):
        self.samples.append(sample)
        self.count += 1
        return self.count

    @rayrdma.read
    def get(self, number):
        return self.samples[number - self.count]


def file_sizes(directory):
    sizes = {}
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                sizes[parent, name] = os.stat(f"{parent}/{name}").st_size
    return sizes


class Run:
    """One cluster's use of the buffer. It continues after ``count`` samples."""

    def __init__(self, storage, megabytes, count):
        self.storage, self.capacity, self.count = storage, megabytes // 10, count
        self.available = bytes_available()
        began = time.monotonic()
        self.buffer = rayrdma.replicated(storage_path=storage)(Buffer).options(name="buffer").remote(self.capacity)
        self.verify()
        tell({"started and verified in s": round(time.monotonic() - began), "count": count})

    def verify(self):
        for number in range(max(0, self.count - self.capacity), self.count):
            assert np.array_equal(self.buffer.get(number), PATTERN + number), number

    def add_for(self, seconds):
        """Add samples, and report the peaks of what they cost."""
        first, deadline, peaks, slowest = self.count, time.monotonic() + seconds, np.zeros(3), 0.0
        files = file_sizes(self.storage)
        written_before = sum(files.values())
        while time.monotonic() < deadline:
            for _ in range(5):
                sample, began = PATTERN + self.count, time.monotonic()
                assert self.buffer.add(sample) == self.count + 1
                slowest = max(slowest, time.monotonic() - began)
                assert np.array_equal(self.buffer.get(self.count), sample), self.count
                self.count += 1
            present = {key: size for key, size in file_sizes(self.storage).items() if not key[1].endswith(".new")}
            files |= present
            used = self.available - bytes_available(), shutil.disk_usage("/dev/shm").used, sum(present.values())
            peaks = np.maximum(peaks, used)
        per_sample = (sum(files.values()) - written_before) / (self.count - first)
        tell(
            {"count": self.count, "MB written per sample": round(per_sample / MB, 2), "slowest s": round(slowest, 1)}
            | {name: round(peak / MB) for name, peak in zip(("memory MB", "shm MB", "storage MB"), peaks, strict=True)}
        )

    def kill_leader(self):
        replicas = self.buffer.status().replicas
        (name,) = (name for name, replica in replicas.items() if replica and replica.leads)
        actors = ray._private.state.actors().values()
        (entry,) = (each for each in actors if (each["Name"], each["Pid"]) == (name, replicas[name].pid))
        there = NodeAffinitySchedulingStrategy(entry["Address"]["NodeID"], soft=False)
        kill = ray.remote(num_cpus=0, scheduling_strategy=there)(lambda pid: os.kill(pid, signal.SIGKILL))
        ray.get(kill.remote(replicas[name].pid))

    def lose_node(self):
        act("kill 1")

    def add_through(self, faults, seconds):
        self.add_for(seconds / (len(faults) + 1))
        for fault in faults:
            fault()
            self.verify()
            self.add_for(seconds / (len(faults) + 1))
        self.verify()


def on_one_node(storage, megabytes, seconds):
    count = 0
    for _ in range(2):
        with ray_session():
            life = Run(storage, megabytes, count)
            life.add_through([life.kill_leader] * 2, seconds / 2)
            count = life.count


def inside_a_node(storage, megabytes, seconds, count):
    ray.init("auto", logging_level="error")
    life = Run(storage, megabytes, count)
    life.add_through([life.kill_leader, life.lose_node], seconds)


def on_three_nodes(storage, megabytes, seconds):
    count = 0
    for _ in range(2):
        with machines(**NOTICING):
            reports = run("-m", "benchmarks.buffer", *map(str, (megabytes, seconds // 2, "--inside", storage, count)))
        for report in reports:
            tell(report)
        count = reports[-1]["count"]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("megabytes", type=int, nargs="?", default=2000)
    parser.add_argument("seconds", type=int, nargs="?", default=300)
    parser.add_argument("--nodes", action="store_true")
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        inside_a_node(options.inside[0], options.megabytes, options.seconds, int(options.inside[1]))
    else:
        with tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as directory:
            (on_three_nodes if options.nodes else on_one_node)(directory, options.megabytes, options.seconds)
