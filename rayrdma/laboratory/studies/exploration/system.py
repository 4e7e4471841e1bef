"""Turns the size, the topology and the links that a user has chosen into the system of a search."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from rayrdma.laboratory.experiment import Experiment, RunConfig, ScalingConfig
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.simulator.explore.draw import Shape, shapes_of
from rayrdma.model.errors import UsageError
from rayrdma.model.protocol import Protocol

if TYPE_CHECKING:
    from rayrdma.clusters.topology import Topology  # imports NumPy, which searches without a graph do not need

MAX_EXPLORED_PARTIES = 32
"""The limit on processes and on memories. A search sorts the pending events before each one, so a run costs n⁴."""


def explored_links(links: Links | None) -> Links | None:
    """Return the settings of the links that matter to a search, or None if none does. A search tries any timing."""
    if not isinstance(links, Links | None):
        raise UsageError(f"links={links!r} is invalid; pass rayrdma.Links(loss=0.01, ordered=True)")
    return Links(loss=links.loss, ordered=links.ordered) if links and (links.loss or links.ordered) else None


def choose_shape(
    protocol: type[Protocol],
    processes: int | None,
    memories: int | None,
    topology: Topology | None,
    max_events: int | None = None,
) -> Shape | None:
    """Return the system that the arguments describe, with the defaults of `Experiment`, or None if all are None.

    Raises:
        UsageError: the protocol cannot run on that system, or the system is too large for a search.
    """
    if (processes, memories, topology, max_events) == (None,) * 4:
        return None
    for name, count in (("processes", processes), ("memories", memories)):
        if not isinstance(count, int | None):
            raise UsageError(f"{name}={count!r} is invalid; pass an integer")
    if topology is not None and not hasattr(topology, "graph"):
        raise UsageError(f"topology={topology!r} is invalid; pass the result of rayrdma.make_topology")
    if (largest := max(processes or 0, memories or 0, topology.n if topology else 0)) > MAX_EXPLORED_PARTIES:
        raise UsageError(
            f"a search has at most {MAX_EXPLORED_PARTIES} processes or memories, not {largest:,}; "
            "use fewer, or `rayrdma run --schedule adversary`"
        )
    scaling = ScalingConfig(processes, memories, topology=topology)
    scenario = Experiment(protocol, scaling=scaling, run=RunConfig(max_events=max_events)).scenario()
    if (processes, memories, topology) == (None,) * 3:
        return replace(shapes_of(protocol)[-1], events=max_events)
    graph = None if topology is None else scenario.graph
    return Shape(scenario.n, scenario.memories, graph, max_events, has_many_faults=True)
