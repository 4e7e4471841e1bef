"""The cost of a call across three nodes, beside ZeroMQ and a plain actor: python -m benchmarks.speed

The script measures across three emulated nodes. The replicated actor has one replica and one copy of its log on each
node, so a write takes one round trip between them. Its leader is on the caller's node, and the plain actor on another.
A call is a write unless its row says otherwise. The ZeroMQ row shows the bare cost of one round trip.
"""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import ray
import zmq
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import rayrdma
from benchmarks.harness import running_replicas, stock_nodes
from benchmarks.tables import label, spread, table
from rayrdma.actors.bench.counter import TimedCounter
from rayrdma.laboratory.bench.figures import Figure, figure
from tests.machines.hosts import run, tell

SAMPLES, TURNS = 200, 5
MESSAGE = bytes(64)
PLAIN = "a call of a plain Ray actor"


class Echo:
    """Answers with what it is sent, by ZeroMQ and by Ray."""

    def __init__(self) -> None:
        self._socket: Any = zmq.Context.instance().socket(zmq.REP)
        self._port = self._socket.bind_to_random_port(f"tcp://{ray.util.get_node_ip_address()}")
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        while True:
            self._socket.send(self._socket.recv())

    def address(self) -> str:
        return f"tcp://{ray.util.get_node_ip_address()}:{self._port}"

    def echo(self, message: bytes) -> bytes:
        return message


def measure() -> list[Figure]:
    """All figures, in turns: this machine is busy with all three."""
    ray.init(log_to_driver=False, logging_level="error")
    node = next(node["NodeID"] for node in ray.nodes() if node["NodeID"] != _this_machine())
    other = ray.remote(num_cpus=0, scheduling_strategy=NodeAffinitySchedulingStrategy(node, soft=False))(Echo).remote()
    line: Any = zmq.Context.instance().socket(zmq.REQ)
    line.connect(ray.get(other.address.remote()))

    def trip() -> None:
        line.send(MESSAGE)
        line.recv()

    counter = rayrdma.replicated(machines=3)(TimedCounter).remote()
    running_replicas(counter)
    acts: dict[str, Callable[[], Any]] = {
        "a round trip of ZeroMQ": trip,
        PLAIN: lambda: ray.get(other.echo.remote(MESSAGE)),
        "a replicated actor, directly: a call": lambda: counter.add(1),
        "a replicated actor, by .remote(): a call": lambda: ray.get(counter.add.remote(1)),
        "a replicated actor, directly: a call that only reads": counter.get,
    }
    times: dict[str, list[float]] = {name: [] for name in acts}
    for _ in range(TURNS):
        for name, act in acts.items():
            times[name] += [_nanoseconds(act) for _ in range(SAMPLES)]
    counter.stop()
    return [figure(name, taken) for name, taken in times.items()]


def _this_machine() -> str:
    return str(ray.get_runtime_context().get_node_id())


def _nanoseconds(act: Callable[[], Any]) -> int:
    start = time.perf_counter_ns()
    act()
    return time.perf_counter_ns() - start


if __name__ == "__main__":
    if sys.argv[1:] == ["here"]:
        figures = measure()
        plain = next(each.p50 for each in figures if each.name == PLAIN)
        tell([(label(each.name), spread(each), each.p99, each.p50 / plain) for each in figures])
    else:
        with stock_nodes():
            (rows,) = run("-m", "benchmarks.speed", "here")
        print(table(("", "Time, µs", "p99, µs", "÷ plain actor's"), rows))
