"""The RAM of a run on Ray: an estimate that refuses a run before it starts, and a watch that ends one in time.

As in the simulator, a run may take `RUN_SHARE` of what is available on each node.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from statistics import median_low
from typing import Any

import ray
from ray.exceptions import RayError

from rayrdma.actors.laboratory.memory_layout import MemoryLayout
from rayrdma.actors.laboratory.participant_actor import Usage, measure_usage
from rayrdma.actors.laboratory.participants import Participants
from rayrdma.actors.ray_support.nodes import this_node_id
from rayrdma.clusters.capacity import NotEnoughMemory, format_byte_count
from rayrdma.laboratory.faults.plan import Crash
from rayrdma.laboratory.inputs.event_limit import RUN_SHARE
from rayrdma.laboratory.inputs.scenario import Scenario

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
    for number, node in enumerate(nodes):
        hosted = [[len(each.members) for each in groups if each.machine == number] for groups in (processes, memories)]
        actors = sum(map(len, hosted)) + (number == 0)  # the first node also has the coordinator
        fixed = actors * ACTOR_BYTES
        growing = actors * n * BYTES_PER_KNOWN_PROCESS + sum(hosted[0]) * process_bytes + sum(hosted[1]) * memory_bytes
        # For another node, Ray knows only what was free when it started.
        free = measure_usage(()).free if node["NodeID"] == this_node_id() else node["Resources"].get("memory")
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
        self._closed = threading.Event()

    def start(self) -> None:
        """Start a thread for each node. Call this after the set-up."""
        for node in self._nodes:
            threading.Thread(target=self._watch, args=(node, node == this_node_id()), name="ram", daemon=True).start()

    def _watch(self, node: str, is_local: bool) -> None:
        measure: Callable[[str], Usage | None] = self._measure_here if is_local else self._measure_there
        at_start, interval_s = math.inf, 0.0
        while not self._closed.wait(interval_s):
            interval_s = MIN_INTERVAL_S
            if (usage := measure(node)) is not None:
                at_start = min(at_start, usage.used)
                grown = usage.used - at_start
                if grown > max(NEGLIGIBLE_BYTES, RUN_SHARE * (grown + usage.free)):
                    return self._end_run(node, usage)
                interval_s = max(interval_s, usage.free * INTERVAL_S_PER_FREE_BYTE)

    def _measure_here(self, node: str) -> Usage:
        return measure_usage([party.pid for party in self._participants.on_node(node)])

    def _measure_there(self, node: str) -> Usage | None:
        if parties := self._participants.on_node(node):
            with suppress(RayError):  # that actor has just died
                # The last one is a memory actor if there is any, and those run no protocol code.
                usage: Usage = ray.get(parties[-1].actor.measure_usage.remote([party.pid for party in parties]))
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
