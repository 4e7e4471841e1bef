"""The RAM of a run on Ray: an estimate that refuses a run before it starts, and a watch that ends one in time.

As in the simulator, a run may take `RUN_SHARE` of what is available on each node.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from statistics import median_low
from typing import Any

import ray
from ray.exceptions import RayError
from ray.util.client import ray as client

from rayrdma.actors.memory_layout import MemoryLayout
from rayrdma.actors.participant_actor import Usage, measure_usage
from rayrdma.actors.participants import Participants
from rayrdma.laboratory.faults.plan import Crash
from rayrdma.laboratory.inputs.event_limit import RUN_SHARE
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.system.capacity import NotEnoughMemory, format_byte_count
from rayrdma.system.ray_support.nodes import this_node_id

MIN_ESTIMATED_PROCESSES = 100
"""Fewer processes would not make a smaller run fit. Its transport refuses registers that are too large."""
ACTOR_BYTES, BYTES_PER_KNOWN_PROCESS = 40 << 20, 1000
"""What an actor takes by itself, and for each process of the run."""
PROCESS_BYTES, CONNECTION_BYTES = 6000, 1500
"""What a live process takes without the protocol's state, and its connection to one region of a memory."""
ADVICE_MARGIN = 2
"""The size that a refusal advises leaves this factor for the protocol's state and messages."""
MAX_SAMPLED_MEMORIES = 100
MIN_INTERVAL_S, INTERVAL_S_PER_FREE_BYTE = 0.05, 1 / 16e9
"""The time between two measurements is too short for a run to allocate more than a small part of what is free."""
MEASURE_TIMEOUT_S = 5.0
NEGLIGIBLE_BYTES = 64 << 20
"""A run that has grown by less is never ended, because that would free next to nothing."""


def require_ram(scenario: Scenario, nodes: Sequence[Mapping[str, Any]]) -> None:
    """Raise NotEnoughMemory, with a size that would fit, if a node cannot hold its share of a run.

    Args:
        nodes: Ray's records of the run's nodes.
    """
    n = scenario.n
    if n < MIN_ESTIMATED_PROCESSES:
        return
    processes, memories = scenario.placement(len(nodes)).actors(
        [int(node["Resources"].get("CPU", 0)) for node in nodes]
    )
    process_bytes, memory_bytes = _bytes_per_party(scenario)
    here = None if client.is_connected() else this_node_id()  # Ray gives a client the id of its server's node
    for number, node in enumerate(nodes):
        hosted = [[len(each.members) for each in groups if each.machine == number] for groups in (processes, memories)]
        actors = sum(map(len, hosted)) + (number == 0)  # the first node also has the coordinator
        fixed = actors * ACTOR_BYTES
        growing = actors * n * BYTES_PER_KNOWN_PROCESS + sum(hosted[0]) * process_bytes + sum(hosted[1]) * memory_bytes
        # For another node, Ray knows only what was free when it started.
        free = measure_usage(()).free if node["NodeID"] == here else node["Resources"].get("memory")
        if free is not None and fixed + growing > free:
            # The number of actors may follow that of the processes, so they can shrink too.
            fitting = max(n * (RUN_SHARE * free - fixed) / growing, n * free / (fixed + growing) / ADVICE_MARGIN)
            size = int(float(f"{fitting / ADVICE_MARGIN:.2g}"))
            remedy = f"about {size:,} processes (--processes {size})" if size > 1 else "free some memory"
            raise NotEnoughMemory(
                f"{n:,} processes would take about {format_byte_count(fixed + growing)} on node{number}, but only "
                f"{format_byte_count(int(free))} are free; use more nodes, or {remedy}"
            )


def _bytes_per_party(scenario: Scenario) -> tuple[int, int]:
    """Return the mean RAM of a process with its connections, and that of a typical memory."""
    layout = MemoryLayout(scenario)
    stillborn = sum(isinstance(each, Crash) and each.memory is None and each.at == 0 for each in scenario.faults)
    connections = scenario.pairs * len(layout.declared) / scenario.n
    process_bytes = (PROCESS_BYTES + connections * CONNECTION_BYTES) * (1 - stillborn / scenario.n)
    sample = layout.segments(range(0, scenario.memories, scenario.memories // MAX_SAMPLED_MEMORIES + 1))
    return int(process_bytes), median_low([each.size for each in sample.values()] or [0])


class RamWatch:
    """Kills the actors of a run that has outgrown a node, before the kernel or Ray would kill just any process.

    It runs in the coordinator, because protocol code that allocates in a loop leaves a thread of its own actor no time.

    Attributes:
        shortage: why the run was ended, or an empty string.
    """

    def __init__(self, participants: Participants, nodes: Sequence[str]) -> None:
        self.shortage = ""
        self._participants = participants
        self._nodes = nodes
        self._own_node = this_node_id()
        self._at_start: dict[str, int] = {}  # the least that the actors of each node have used
        self._closed = threading.Event()

    def start(self) -> None:
        """Start a thread for each node. Call this after the set-up."""
        for node in self._nodes:
            threading.Thread(target=self._watch, args=(node,), name="ram", daemon=True).start()

    def has_ended_run(self) -> bool:
        """Measure all nodes now, and return whether the run has outgrown one."""
        for node in self._nodes:
            self._check(node)
        return bool(self.shortage)

    def _watch(self, node: str) -> None:
        while not (self.shortage or self._closed.wait(self._check(node))):
            pass

    def _check(self, node: str) -> float:
        """End the run if it has outgrown a node. Return the seconds until the next check is due."""
        usage = self._measure_here(node) if node == self._own_node else self._measure_there(node)
        if usage is None or self.shortage:
            return MIN_INTERVAL_S
        self._at_start[node] = min(self._at_start.get(node, usage.used), usage.used)
        grown = usage.used - self._at_start[node]
        if grown > max(NEGLIGIBLE_BYTES, RUN_SHARE * (grown + usage.free)):
            self._end_run(node, usage)
        return max(MIN_INTERVAL_S, usage.free * INTERVAL_S_PER_FREE_BYTE)

    def _measure_here(self, node: str) -> Usage:
        return measure_usage([party.pid for party in self._participants.on_node(node)])

    def _measure_there(self, node: str) -> Usage | None:
        if parties := self._participants.on_node(node):
            with suppress(RayError):  # that actor has just died, or its node does not answer
                # The last one is a memory actor if there is any, and those run no protocol code.
                call = parties[-1].actor.measure_usage.remote([party.pid for party in parties])
                usage: Usage = ray.get(call, timeout=MEASURE_TIMEOUT_S)
                return usage
        return None

    def _end_run(self, node: str, usage: Usage) -> None:
        self.shortage = (
            f"the run's actors had taken {format_byte_count(usage.used)} on node{self._nodes.index(node)}, and left "
            f"only {format_byte_count(usage.free)} free; use fewer processes, or more nodes"
        )
        self._participants.abandon()

    def close(self) -> None:
        """Stop watching."""
        self._closed.set()
