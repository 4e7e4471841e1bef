"""Compare the Ray fallback with TCP on three nodes: ``python -m benchmarks.fallback``.

It uses the cluster at RAY_ADDRESS, whose ports must be open. As root, this emulates one::

    tests/machines/machines.sh up 3
    tests/machines/machines.sh exec 0 python -m benchmarks.fallback
    tests/machines/machines.sh down
"""

import statistics
import time

from rayrdma import Experiment, RunConfig, ScalingConfig
from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.results.result import summarize_round
from rayrdma.system.ray_support.cluster import ray_session

SECONDS = 10
MIN_ROUNDS = 5
TRANSPORTS = "tcp", "ray-channel"
PROTOCOLS = {"protected-memory-paxos": "memory operations", "paxos": "messages"}


def first_decisions_ms(protocol: str, transport: str) -> list[float]:
    scenario = Experiment(protocol, scaling=ScalingConfig(machines=3), run=RunConfig("ray", transport)).scenario()
    times = []
    with Coordinator.start(scenario) as coordinator:
        assert not coordinator.fallbacks, coordinator.fallbacks
        deadline = time.monotonic() + SECONDS
        while time.monotonic() < deadline or len(times) < MIN_ROUNDS:
            summary = summarize_round(coordinator.run_round(len(times) + 1), live=True)
            times.append(1000 * summary.first_decision_seconds)
    return times


if __name__ == "__main__":
    print("| First decision, ms: median / 99th percentile | `tcp` | `ray-channel` |\n| --- | --- | --- |")
    with ray_session():
        for name, uses in PROTOCOLS.items():
            samples = (first_decisions_ms(name, transport) for transport in TRANSPORTS)
            cells = (f"{statistics.median(ms):.1f} / {sorted(ms)[len(ms) * 99 // 100]:.1f}" for ms in samples)
            print(f"| `{name}`, by {uses} | {' | '.join(cells)} |", flush=True)
