"""Measure how a live run's cost grows with its processes: ``python -m benchmarks.live_scale [PROTOCOL [SIZE...]]``.

Each run has two process actors on this host and a random 8-regular graph, and 60 % of its processes crash.
"""

import os
import sys
import time
from pathlib import Path

from rayrdma import CrashSet, Experiment, RunConfig, ScalingConfig, make_topology
from rayrdma.actors.coordinator import Coordinator
from rayrdma.system.ray_support.cluster import ray_session

ROUNDS = 5


def cpu_seconds(pids: set[int]) -> float:
    threads = (file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(file.read_text().split()[0]) for file in threads) / 1e9


def measure(protocol: str, n: int, transport: str) -> str:
    topology = make_topology("random-regular", processes=n, degree=8)
    scaling = ScalingConfig(topology=topology, processes_per_actor=-(-n // 2))
    config = RunConfig("ray", transport, timeout=300)
    scenario = Experiment(protocol, scaling=scaling, run=config, faults=[CrashSet("random", 0.6)]).scenario()
    began = time.monotonic()
    with Coordinator.start(scenario) as coordinator:
        set_up_s = time.monotonic() - began
        pids = {*coordinator.pids().values()}
        cpu_before_s = cpu_seconds(pids)
        times = []
        messages = 0
        for instance in range(1, ROUNDS + 1):
            began = time.monotonic()
            reports = coordinator.reports(instance)
            times.append(time.monotonic() - began)
            assert all(report.decided for report in reports)
            messages += sum(report.delivered for report in reports)
        cpu_s = cpu_seconds(pids) - cpu_before_s
        files = [os.readlink(file) for pid in pids for file in Path(f"/proc/{pid}/fd").iterdir()]
        threads = sum(len(os.listdir(f"/proc/{pid}/task")) for pid in pids)
        ram_kb = sum(int(Path(f"/proc/{pid}/smaps_rollup").read_text().split("Pss:")[1].split()[0]) for pid in pids)
    sockets = sum(file.startswith("socket:") for file in files)
    return (
        f"| {n:,} | {transport} | {set_up_s:.1f} | {sum(times) / ROUNDS:.2f} / {max(times):.2f} "
        f"| {cpu_s / messages * 1e6:.1f} | {sockets} | {threads} | {len(files) - sockets:,} | {ram_kb // 1000:,} |"
    )


if __name__ == "__main__":
    name, *sizes = sys.argv[1:] or ["hybrid-ben-or-common-coin"]
    print(
        "| n | Transport | Set-up, s | Mean / longest round, s | CPU µs per message | Sockets | Threads | Files | MB |"
    )
    with ray_session():
        for carrier in "shm", "ray-channel":
            for size in map(int, sizes or (100, 1000)):
                print(measure(name, size, carrier), flush=True)
