"""Compare the Ray fallback with TCP on three nodes: ``python -m benchmarks.fallback``.

It uses the cluster at RAY_ADDRESS, whose ports must be open. As root, this emulates one::

    tests/machines/machines.sh up 3
    tests/machines/machines.sh exec 0 python -m benchmarks.fallback
    tests/machines/machines.sh down
"""

import statistics

from rayrdma import Experiment, RunConfig, ScalingConfig
from rayrdma.actors.ray_support.cluster import ray_session

ROUNDS = 200
TRANSPORTS = "tcp", "ray-channel"
PROTOCOLS = {"protected-memory-paxos": "memory operations", "paxos": "messages"}


def first_decisions_ms(protocol: str, transport: str) -> list[float]:
    config = RunConfig("ray", transport, rounds=ROUNDS)
    result = Experiment(protocol, scaling=ScalingConfig(machines=3), run=config).run()
    assert (result.verdict, result.fallbacks) == ("decided", []), result
    return [1000 * each.first_decision_seconds for each in result.round_log]


if __name__ == "__main__":
    print("| First decision, ms: median / 99th percentile | `tcp` | `ray-channel` |\n| --- | --- | --- |")
    with ray_session():
        for name, uses in PROTOCOLS.items():
            samples = (first_decisions_ms(name, transport) for transport in TRANSPORTS)
            cells = (f"{statistics.median(ms):.1f} / {statistics.quantiles(ms, n=100)[-1]:.1f}" for ms in samples)
            print(f"| `{name}`, by {uses} | {' | '.join(cells)} |", flush=True)
