"""The cost of idle actors on three emulated nodes, beside plain actors: python -m benchmarks.idle

On three nodes, each has two Ray actors: a replica, and the host of a log copy. A pool has the same processes as an
actor, but its log grows with its first calls, to at most 16 MB of ``/dev/shm``.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

import ray

import rayrdma
from benchmarks.harness import stock_nodes
from benchmarks.tables import table
from tests.leftovers import wait_for
from tests.machines.callers import Texts, on
from tests.machines.hosts import run, tell

SETTLES, SECONDS = 20, 5
PLAIN = b"ray::Texts"
OURS = b"ray::ActorManager", b"ray::LogMemoryHost", b"ray::ReplicaHost"
KINDS = {
    "An actor on one node": {"machines": 1},
    "An actor on three nodes": {"machines": 3},
}


def used() -> dict[int, tuple[bytes, int, int]]:
    """The title of each process of an actor or a folder, its nanoseconds on a processor, and the bytes that it has."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        title = (process / "cmdline").read_bytes()
        if title.startswith((PLAIN, *OURS)) or b"/dev/shm/rayrdma-" in title:
            threads = sum(int(thread.read_text().split()[0]) for thread in process.glob("task/*/schedstat"))
            sizes = dict(line.split()[:2] for line in (process / "smaps_rollup").read_text().splitlines()[1:])
            found[int(process.name)] = title, threads, 1024 * int(sizes["Pss_Anon:"])
    return found


def measure() -> tuple[float, ...]:
    """What the object takes on this machine, and a plain actor in the same seconds."""
    before, began = used(), time.monotonic()
    time.sleep(SECONDS)
    after, seconds = used(), time.monotonic() - began
    percent = {pid: (after[pid][1] - before[pid][1]) / 1e7 / seconds for pid in after}
    (plain,) = (percent.pop(pid) for pid, (title, *_) in after.items() if title.startswith(PLAIN))
    actors = sum(title.startswith(OURS) for title, *_ in after.values())
    memory = sum(after[pid][2] for pid in percent)
    shared = sum(512 * file.stat().st_blocks for file in Path("/dev/shm").glob("rayrdma-*/*"))
    return actors, memory / 1e6, shared / 1e6, sum(percent.values()), actors * plain


def main() -> None:
    ray.init(log_to_driver=False, logging_level="error")
    plain = [ray.remote(num_cpus=0)(Texts).options(**on(machine)).remote() for machine in range(3)]
    ray.get([actor.append.remote("key", "word") for actor in plain])
    for name, options in KINDS.items():
        texts = rayrdma.replicated(**options)(Texts).remote()
        texts.append("key", "word")
        wait_for(lambda texts=texts: texts.status().whole, "all replicas")
        time.sleep(SETTLES)
        nodes = ray.get([ray.remote(num_cpus=0)(measure).options(**on(each)).remote() for each in range(3)])
        actors, *costs = map(max, zip(*nodes, strict=True))
        tell([name, str(actors), *costs])
        texts.stop()


if __name__ == "__main__":
    if sys.argv[1:]:
        main()
    else:
        with stock_nodes():
            rows = run("-m", "benchmarks.idle", "on machine 0")
        print(
            table(("", "Ray actors", "Memory, MB", "`/dev/shm`, MB", "CPU, %", "CPU of as many plain actors, %"), rows)
        )
