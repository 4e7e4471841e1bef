"""The transports that a run with default settings would choose on a cluster, for `rayrdma doctor`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import ray
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.participant_actor import ParticipantHost, this_site
from rayrdma.actors.route_probe import CallProbes, RouteProbe, Site, calling, survey
from rayrdma.actors.transport_choice import AUTO, Choice, TransportChooser
from rayrdma.system.ray_support.cluster import ray_lost_error, ray_session
from rayrdma.system.ray_support.nodes import addresses, first_nodes, run_on_nodes, this_node_id
from rayrdma.transports.links import CARRIER

TIMEOUT_S = 120.0


class PairChoice(NamedTuple):
    """How the processes of one node would reach the memories and the processes of another."""

    memories: Choice
    messages: Choice


Pairs = dict[tuple[str, str], PairChoice]
"""The choices by the names of both nodes."""


class _LocalProbe(RouteProbe):
    def listening_address(self) -> str:
        return "127.0.0.1"


def survey_this_host() -> PairChoice:
    """Return the choice of a run that starts its own Ray here. This starts no Ray."""
    probe, site = _LocalProbe(), this_site("this host")

    def call(method: str, calls: Mapping[Site, tuple[Any, ...]]) -> list[Any]:
        return [getattr(probe, method)(*calls[site])]

    return _choose([site], call, has_several_nodes=False)[site.node, site.node]


def survey_cluster(address: str) -> tuple[dict[str, str], Pairs]:
    """Return the IP address of each node by its name in a run on all nodes, and the choices of such a run.

    Raises:
        EnvironmentProblem: the cluster cannot be reached, or cannot run an actor of rayrdma on each node.
    """
    get = partial(ray.get, timeout=TIMEOUT_S)
    with ray_session(address):
        actors = []
        try:
            (nodes,) = run_on_nodes([this_node_id()], first_nodes)  # a Ray Client cannot probe the nodes itself
            probe_class: Any = ray.remote(num_cpus=0)(ParticipantHost)
            for node in nodes:
                on_node = NodeAffinitySchedulingStrategy(node, soft=False)
                actors.append(probe_class.options(scheduling_strategy=on_node).remote())
            sites = [each["site"] for each in get([actor.whereabouts.remote(nodes) for actor in actors])]
            known = dict(zip((site.node for site in sites), map(addresses().__getitem__, nodes), strict=True))
            call = calling(dict(zip(sites, actors, strict=True)), get)
            return known, _choose(sites, call, has_several_nodes=len({*known.values()}) > 1)
        except RayError as error:
            raise ray_lost_error("an actor that tests the cluster", error) from error
        finally:
            for actor in actors:
                ray.kill(actor)


def _choose(sites: Sequence[Site], call: CallProbes, has_several_nodes: bool) -> Pairs:
    chooser = TransportChooser(AUTO, survey(sites, call, with_verbs=True), sites[0].host)
    return {
        (source.node, target.node): PairChoice(
            choice, chooser.for_messages(source, target) if has_several_nodes else Choice(CARRIER)
        )
        for target in sites
        for source, choice in chooser.for_memory(target, sites).items()
    }
