"""Run the shards of a batch simulation as Ray actors, which exchange arrays through Ray's object store.

A batch simulation runs a consensus protocol for very many processes on a graph, and each *shard* simulates a range of
those processes. The driver only forwards object references, and reads only votes and summaries. The graph is put into
the object store once, and all shards on a node read that node's copy. If an actor dies, its simulated processes crash
and their memories are lost: see `Shards`.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, ObjectLostError, RayActorError, RayError, RayTaskError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.node_monitor import NodeMonitor
from rayrdma.laboratory.simulator.batch.footprint import node_peak_bytes, peak_bytes, stored_bytes
from rayrdma.laboratory.simulator.batch.population import Population, Votes
from rayrdma.laboratory.simulator.batch.rounds import Shards, ShardsLost
from rayrdma.laboratory.simulator.batch.shard import Setting, Shard, Summary
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.capacity import require_bytes
from rayrdma.system.ray_support.cluster import ray_lost_error, ray_session
from rayrdma.system.ray_support.nodes import addresses

SHARD_START_TIMEOUT_S = 120.0
NODE_CHECK_INTERVAL_S = 1.0
"""Seconds between checks of whether all nodes are reachable, while the driver waits for the shards."""
MAX_MISSED_SHARD_PROBES = 10
"""The number of consecutive failed probes (5 s at most) after which a node counts as permanently lost."""


class ShardHost(Shard):
    """A shard that runs in its own actor, and adds that actor's CPU time and peak RAM use to its summaries."""

    def hear(self, phase: int, *broadcasts: Votes) -> tuple[Votes, Summary]:
        votes, summary = super().hear(phase, *broadcasts)
        return votes, replace(summary, seconds=time.process_time(), peak_bytes=peak_bytes())


ShardActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, allow_out_of_order_execution=True)(ShardHost)
"""The Ray actor class for `ShardHost`.

It reserves no CPU, so a run with more shards than CPUs is slower but still works. Calls may execute out of order, so a
call that waits for arrays from a lost node does not block later calls.
"""


def spread(count: int, cpus: dict[str, float]) -> list[str]:
    """Return a node for each of ``count`` shards, in proportion to the nodes' CPU counts.

    Ray's own spreading cannot be used, because it ignores actors that reserve no CPU.

    Args:
        count: the number of shards.
        cpus: the number of CPUs by node id. Nodes without CPUs get shards only if no node has any.
    """
    eligible = {node: number for node, number in cpus.items() if number} or dict.fromkeys(cpus, 1.0)
    nodes: list[str] = []
    for _ in range(count):
        nodes.append(min(eligible, key=lambda node: (nodes.count(node) + 1) / eligible[node]))
    return nodes


class ShardActors(Shards):
    """The shards of a batch simulation, each in its own Ray actor.

    Args:
        nodes: for each shard, the id of the Ray node to run it on.
    """

    def __init__(self, setting: Setting, population: Population, nodes: Sequence[str]) -> None:
        spans = population.cut(len(nodes))
        shared = ray.put(population)
        actors = [
            ShardActor.options(scheduling_strategy=NodeAffinitySchedulingStrategy(node, soft=False)).remote(
                setting, shared, *span
            )
            for node, span in zip(nodes, spans, strict=True)
        ]
        super().__init__(actors, population, spans)
        known = addresses()
        self.places = {span: (node, known[node]) for node, span in zip(nodes, spans, strict=True)}
        self._node_monitor = NodeMonitor(nodes)

    def start(self) -> None:
        """Wait until all shard actors have started, then begin to monitor their nodes.

        Raises:
            EnvironmentProblem: an actor did not start within the setup timeout.
        """
        try:
            self._votes = ray.get(self._votes, timeout=SHARD_START_TIMEOUT_S)
        except GetTimeoutError as error:
            raise EnvironmentProblem(
                f"a shard's actor did not start within {SHARD_START_TIMEOUT_S:g} s; check that the cluster has free RAM"
            ) from error
        self._node_monitor.watch()

    def call(self, method: str, *arguments: Any) -> list[Any]:
        # Every shard gets the same arguments, so put them into the object store once instead of once per shard.
        shared = [each if isinstance(each, int | ray.ObjectRef) else ray.put(each) for each in arguments]
        return [getattr(actor, method).remote(*shared) for actor in self.shards]

    def get(self, answers: Sequence[Any]) -> list[Any]:
        while answers and ray.wait(list(answers), num_returns=len(answers), timeout=NODE_CHECK_INTERVAL_S)[1]:
            # Use our own probes, because Ray takes a minute to report a lost node.
            away = [
                at
                for at, span in enumerate(self.spans)
                if self._node_monitor.is_unreachable(self.places[span][0], MAX_MISSED_SHARD_PROBES)
            ]
            if away:
                raise ShardsLost(away)
        results, dead = [], set()
        for answer in answers:
            try:
                results.append(ray.get(answer))
            except RayActorError as error:  # also raised for a live shard whose input was to come from the dead actor
                dead.add(error.actor_id)
            except ObjectLostError:
                pass  # the result was lost with its node; the next call will reveal that node's dead actors
        if len(results) < len(answers):
            raise ShardsLost([at for at, actor in enumerate(self.shards) if actor._actor_id.hex() in dead])
        return results

    def close(self) -> None:
        """Stop monitoring the nodes and kill all shard actors."""
        self._node_monitor.close()
        for actor in self.shards:
            ray.kill(actor)


@contextmanager
def shards_on_ray(
    setting: Setting,
    population: Population,
    count: int | None,
    address: str | None,
) -> Iterator[ShardActors]:
    """Yield shard actors on a running Ray cluster, or on a local one that lasts for the ``with`` block.

    Args:
        count: the number of shards. None means one per CPU of the cluster. Capped at the number of live processes.
        address: the address of the Ray cluster to connect to, if any.
    Raises:
        UsageError: the run would not fit into this host's RAM.
        EnvironmentProblem: Ray cannot be reached or started, or a shard cannot be started.
    """
    with ray_session(address, stored_bytes(population)):
        cpus = {node["NodeID"]: node["Resources"].get("CPU", 0.0) for node in ray.nodes() if node["Alive"]}
        senders = len(population.senders)
        count = min(count or int(sum(cpus.values())) or 1, senders)
        nodes = spread(count, cpus)
        require_bytes(
            node_peak_bytes(population, max(map(nodes.count, nodes))),
            f"a run of {population.n:,} processes, {senders:,} of them alive, in {count:,} shards",
        )
        shards = ShardActors(setting, population, nodes)
        try:
            shards.start()
            yield shards
        except RayTaskError:
            raise  # a bug in the shard's own code: keep the traceback
        except RayError as error:
            raise ray_lost_error("a part of the run", error) from error
        finally:
            shards.close()
