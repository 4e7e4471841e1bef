"""Shards of a batch run as actors: spread over the nodes of a cluster, and exchanging arrays through its object store.

The driver passes references on, and looks at votes and summaries only. The graph is put into the store once; shards of
a node read it there. When an actor dies, its processes crash and their memories are lost: see `Shards`.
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

from rayrdma.actors.laboratory.node_monitor import MachineWatch
from rayrdma.actors.ray_support.cluster import lost, ray_session
from rayrdma.actors.ray_support.nodes import addresses
from rayrdma.clusters.room import require_bytes
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.simulator.batch.footprint import machine_bytes, peak_bytes, stored_bytes
from rayrdma.simulator.batch.population import Population, Votes
from rayrdma.simulator.batch.rounds import Shards, ShardsLost
from rayrdma.simulator.batch.shard import Setting, Shard, Summary

SETUP_SECONDS = 120.0
GLANCE = 1.0
"""Seconds between two looks whether all machines can be reached."""
MISSES = 10
"""So often in a row a machine does not answer, for 5 s at most, before it counts as lost, and that for good."""


class ShardHost(Shard):
    """A shard in an actor."""

    def hear(self, phase: int, *said: Votes) -> tuple[Votes, Summary]:
        votes, summary = super().hear(phase, *said)
        return votes, replace(summary, seconds=time.process_time(), peak_bytes=peak_bytes())


ShardActor = ray.remote(num_cpus=0, max_restarts=0, max_task_retries=0, allow_out_of_order_execution=True)(ShardHost)
"""`ShardHost` as a Ray actor. It asks for no CPU of its own: more shards than those are slower, and work. A call that
waits for the arrays of a lost machine does not hold up later ones."""


def spread(count: int, cpus: dict[str, float]) -> list[str]:
    """A node for each of ``count`` shards, so that each CPU of the cluster gets as many as any other.

    We place them ourselves: Ray's own spreading forgets about the actors that ask for no CPU.

    Args:
        cpus: of each node; those without any get shards only if no node has one.
    """
    able = {node: number for node, number in cpus.items() if number} or dict.fromkeys(cpus, 1.0)
    nodes: list[str] = []
    for _ in range(count):
        nodes.append(min(able, key=lambda node: (nodes.count(node) + 1) / able[node]))
    return nodes


class ShardActors(Shards):
    """The shards of a run, each in an actor.

    Args:
        nodes: Ray's name of the machine for each.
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
        self._reachable = MachineWatch(nodes)

    def start(self) -> None:
        """Wait until all are there.

        Raises:
            EnvironmentProblem: one of them could not be started.
        """
        try:
            self._votes = ray.get(self._votes, timeout=SETUP_SECONDS)
        except GetTimeoutError as error:
            raise EnvironmentProblem(
                f"a shard's actor did not start within {SETUP_SECONDS:g} s; does the cluster have memory left?"
            ) from error
        self._reachable.watch()

    def call(self, method: str, *arguments: Any) -> list[Any]:
        # What is no reference yet is put into the store once, and not for every shard.
        shared = [each if isinstance(each, int | ray.ObjectRef) else ray.put(each) for each in arguments]
        return [getattr(actor, method).remote(*shared) for actor in self.shards]

    def get(self, answers: Sequence[Any]) -> list[Any]:
        while answers and ray.wait(list(answers), num_returns=len(answers), timeout=GLANCE)[1]:
            # Ray itself takes a minute to say that a machine is lost.
            away = [at for at, span in enumerate(self.spans) if self._reachable.away(self.places[span][0], MISSES)]
            if away:
                raise ShardsLost(away)
        got, dead = [], set()
        for answer in answers:
            try:
                got.append(ray.get(answer))
            except RayActorError as error:  # also of who had to wait for something of the dead one
                dead.add(error.actor_id)
            except ObjectLostError:
                pass  # with a machine, whose actors will not answer the next time
        if len(got) < len(answers):
            raise ShardsLost([at for at, actor in enumerate(self.shards) if actor._actor_id.hex() in dead])
        return got

    def close(self) -> None:
        """End all actors."""
        self._reachable.close()
        for actor in self.shards:
            ray.kill(actor)


@contextmanager
def shards_on_ray(
    setting: Setting,
    population: Population,
    count: int | None,
    address: str | None,
) -> Iterator[ShardActors]:
    """Shards on the Ray that is there, or on one of our own for as long.

    Args:
        count: how many shards; None: as many as the cluster has CPUs. Never more than live processes.
        address: of a Ray cluster.
    Raises:
        UsageError: it would not fit into this machine's memory.
        EnvironmentProblem: there is no Ray, or a shard can not be started.
    """
    with ray_session(address, stored_bytes(population)):
        cpus = {node["NodeID"]: node["Resources"].get("CPU", 0.0) for node in ray.nodes() if node["Alive"]}
        senders = len(population.senders)
        count = min(count or int(sum(cpus.values())) or 1, senders)
        nodes = spread(count, cpus)
        require_bytes(
            machine_bytes(population, max(map(nodes.count, nodes))),
            f"a run of {population.n:,} processes, {senders:,} of them alive, in {count:,} shards",
        )
        shards = ShardActors(setting, population, nodes)
        try:
            shards.start()
            yield shards
        except RayTaskError:
            raise  # a mistake in a shard's own code
        except RayError as error:
            raise lost("a part of the run", error) from error
        finally:
            shards.close()
