"""What calls with large arrays cost, beside a plain Ray actor in the same run: python -m benchmarks.arrays [MB...]"""

import sys
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from statistics import mean, median

import numpy as np
import ray

import rayrdma
from benchmarks.moves import CALL_INTERVAL_S, timed
from rayrdma.actors.ray_support.cluster import ray_session
from tests.actors.leftovers import wait_for
from tests.actors.object_kills import settled

MB, STATE_MB, ROUND_MB, ROUNDS = 10**6, 40, 100, 6


class Buffer:
    def __init__(self, capacity):
        self.samples = deque(maxlen=capacity)

    def add(self, sample):
        self.samples.append(sample)

    @rayrdma.read
    def last(self):
        return self.samples[-1]

    @rayrdma.read
    def count(self):
        return len(self.samples)


def measure(megabytes):
    """Return the seconds of each call by its kind. The two actors take turns, and the first round is a warm-up."""
    sample = np.random.default_rng(0).integers(0, 256, megabytes * MB, np.uint8)
    capacity, calls = max(1, STATE_MB // megabytes), max(1, ROUND_MB // megabytes)
    plain, ours = ray.remote(Buffer).remote(capacity), rayrdma.replicated(Buffer).remote(capacity)
    wait_for(lambda: settled(ours), "all replicas")
    times = {kind: [] for kind in ("plain write", "plain read", "write", "read", "other")}

    def repeat(kind, call):
        times[kind] += [timed(call)[1] for _ in range(calls)]

    def call_until(is_done):
        return [timed(ours.count)[1] for _ in iter(lambda: is_done.wait(CALL_INTERVAL_S), True)]

    with ThreadPoolExecutor(1) as thread:
        for turn in range(ROUNDS + 1):
            times = {kind: [] for kind in times} if turn == 1 else times
            repeat("plain write", lambda: ray.get(plain.add.remote(sample)))
            repeat("plain read", lambda: ray.get(plain.last.remote()))
            others = thread.submit(call_until, is_done := threading.Event())
            try:
                repeat("write", lambda: ours.add(sample))
            finally:
                is_done.set()
            times["other"] += others.result()
            repeat("read", ours.last)
    assert np.array_equal(ours.last(), sample)
    ours.stop()
    ray.kill(plain)
    return times


if __name__ == "__main__":
    with ray_session():
        for megabytes in map(int, sys.argv[1:] or (1, 10, 100)):
            times = measure(megabytes)
            slowest_ms = max(times.pop("other")) * 1e3
            costs = (
                f"{kind} {median(each) * 1e3:.1f} ms (mean {mean(each) * 1e3:.1f})" for kind, each in times.items()
            )
            print(f"{megabytes} MB: {', '.join(costs)}; the slowest other call {slowest_ms:.0f} ms", flush=True)
