"""The cost of a call across three nodes, beside ZeroMQ and plain actors: python -m benchmarks.speed

The script measures across three emulated nodes. The replicated actor has one replica and one copy of its log on each
node, so a write takes one round trip between them. Its leader is on the caller's node, and the plain actor on another.
A call is a write unless its row says otherwise. The ZeroMQ rows show the bare cost of the messages, and the last row is
the laboratory's protocol underneath.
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
from benchmarks.tables import label, spread, table
from rayrdma import Experiment, RunConfig, ScalingConfig
from rayrdma.actors.bench.call_benchmark import TimedCounter
from rayrdma.laboratory.bench.figures import Figure, figure
from tests.machines.hosts import machines, run, tell

SAMPLES, TURNS = 200, 5
MESSAGE = bytes(64)
COLD = "a majority of three ZeroMQ round trips, after a pause"
PLAIN = "a call of a plain Ray actor"
PAUSE = 0.005
"""Seconds before each bare majority. Rounds of an experiment do not follow each other at once either."""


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
    made = ray.remote(num_cpus=0)(Echo)
    nodes = [node["NodeID"] for node in ray.nodes()]
    there = [NodeAffinitySchedulingStrategy(node, soft=False) for node in nodes]
    echoes = [made.options(scheduling_strategy=strategy).remote() for strategy in there]
    other = next(echo for echo, node in zip(echoes, nodes, strict=True) if node != _this_machine())
    line: Any = zmq.Context.instance().socket(zmq.REQ)
    line.connect(ray.get(other.address.remote()))

    def trip() -> None:
        line.send(MESSAGE)
        line.recv()

    lines: list[Any] = [zmq.Context.instance().socket(zmq.REQ) for _ in echoes]
    answers = zmq.Poller()
    for each, echo in zip(lines, echoes, strict=True):
        each.connect(ray.get(echo.address.remote()))
        answers.register(each, zmq.POLLIN)

    def majority() -> float:
        """What a decision does, without a protocol or encryption: after a pause, three requests and two answers."""
        time.sleep(PAUSE)
        start, answered = time.perf_counter_ns(), []
        for each in lines:
            each.send(MESSAGE)
        while len(answered) < len(lines):
            for each, _ in answers.poll():
                each.recv()
                answered.append(time.perf_counter_ns())
        return answered[1] - start

    spread = rayrdma.replicated(machines=3)(TimedCounter)
    counter, called = spread.remote(), spread.remote()
    with counter.join(leads=True) as joined:
        while not joined.status().leads:
            time.sleep(0.01)
        bare: dict[str, Callable[[], Any]] = {
            "a round trip of ZeroMQ": trip,
            PLAIN: lambda: ray.get(other.echo.remote(MESSAGE)),
            "a majority of three plain Ray actors": lambda: ray.wait(
                [e.echo.remote(MESSAGE) for e in echoes], num_returns=2
            ),
        }
        acts = bare | {
            "a replicated actor, directly: a call": lambda: called.add(1),
            "a replicated actor, by .remote(): a call": lambda: ray.get(called.add.remote(1)),
            "a replicated actor, directly: a call that only reads": called.get,
            "a replicated actor, joined where it leads: a call": lambda: joined.add(1),
            "a replicated actor, joined where it leads: a call that only reads": joined.get,
        }
        times: dict[str, list[float]] = {name: [] for name in (COLD, *acts)}
        for _ in range(TURNS):
            times[COLD] += [majority() for _ in range(SAMPLES)]
            for name, act in acts.items():
                times[name] += [_nanoseconds(act) for _ in range(SAMPLES)]
    counter.stop()
    called.stop()
    experiment = Experiment(
        "protected-memory-paxos",
        scaling=ScalingConfig(placement="STRICT_SPREAD"),
        run=RunConfig("ray", rounds=TURNS * SAMPLES),
    )
    rounds = experiment.run().round_log
    times["Protected Memory Paxos: a decision"] = [
        1e9 * each.first_decision_seconds for each in rounds if each.first_decision_seconds is not None
    ]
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
        with machines():
            (rows,) = run("-m", "benchmarks.speed", "here")
        print(table(("", "Time, µs", "p99, µs", "÷ plain actor's"), rows))
