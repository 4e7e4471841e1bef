"""Measures the calls that need Ray beside a plain actor's: ``python -m benchmarks.carriers``."""

from __future__ import annotations

from unittest.mock import patch

import ray

import rayrdma
from benchmarks.pairs import pairs_table
from benchmarks.patterns import remote_call
from rayrdma.actors.bench.call_benchmark import TimedCounter
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.actors.replicated.caller import call_router
from tests.firewall import put_behind_firewall


def main() -> None:
    plain = remote_call(ray.remote(TimedCounter).remote())
    local = remote_call(rayrdma.replicated(TimedCounter).remote())
    tunnelled = rayrdma.replicated(TimedCounter).remote()
    put_behind_firewall(tunnelled)

    def without_hooks() -> float:
        with patch.object(call_router, "has_hooks", lambda: False):
            return local()

    pairs = {"Through a tunnel": (remote_call(tunnelled), plain), "Through the relay": (without_hooks, plain)}
    print(pairs_table("Plain actor", pairs))


if __name__ == "__main__":
    with ray_session():
        main()
