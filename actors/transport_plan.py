"""The transport of every link of one run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import permutations
from typing import Any

from rayrdma.actors.memory_layout import MemoryLayout
from rayrdma.actors.route_probe import Site, calling, survey
from rayrdma.actors.transport_choice import AUTO, VERBS, Choice, TransportChooser, describe_fallbacks
from rayrdma.laboratory.checks.registry import demands_trace
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.transports.links import CARRIER
from rayrdma.transports.ray_channel import CHANNEL
from rayrdma.transports.verbs.layout import MAX_PROCESSES

PlacedActor = tuple[Sequence[int], Any, Site]
"""The ids of an actor's processes or memories, its handle, and its site."""


class TransportPlan:
    """Tests the routes between the actors of a run, and chooses their transports.

    Args:
        host: the identity of the coordinator's host.
        has_several_nodes: whether messages need the network.
        get: waits for the results of calls.

    Attributes:
        memories: for each memory actor, by its first memory, the transport from each site that has processes.
        messages: the names of the transports that carry messages.
        fallbacks: a line for each transport that did not work.

    Raises:
        EnvironmentProblem, UsageError: the requested transport cannot carry this run.
    """

    def __init__(
        self,
        scenario: Scenario,
        processes: Sequence[PlacedActor],
        memories: Sequence[PlacedActor],
        host: str,
        has_several_nodes: bool,
        get: Callable[[list[Any]], list[Any]],
    ) -> None:
        wanted, avoids_verbs = scenario.transport, _why_avoid_verbs(scenario)
        routes = {}
        if wanted != CHANNEL:
            probes = {site: actor for _, actor, site in (*processes, *memories)}
            may_use_verbs = wanted == VERBS or (wanted == AUTO and not avoids_verbs)
            routes = survey([*probes], calling(probes, get), with_verbs=may_use_verbs and bool(memories))
        chooser = TransportChooser(wanted, routes, host)
        counted = {
            fault.memory for fault in scenario.faults if isinstance(fault, Crash) and isinstance(fault.at, After)
        }
        sites = dict.fromkeys(site for _, _, site in processes)
        self.memories = {
            members[0]: chooser.for_memory(site, sites, not counted.isdisjoint(members), avoids_verbs)
            for members, _, site in memories
        }
        self._actors = {members[0]: actor for members, actor, _ in processes}
        self._links: dict[tuple[int, int], Choice] = {
            (senders[0], receivers[0]): chooser.for_messages(source, target)
            for (senders, _, source), (receivers, _, target) in permutations(processes if has_several_nodes else (), 2)
        }
        carriers = {choice.transport for choice in self._links.values()} or {CARRIER}
        self._has_messages_over_ray = CHANNEL in carriers
        self.messages = " and ".join(sorted(carriers))
        to_memories = (choice for choices in self.memories.values() for choice in choices.values())
        self.fallbacks = describe_fallbacks((*to_memories, *self._links.values()))

    def peers_over_ray(self, host: int) -> dict[int, Any] | None:
        """Return the actors to which a host sends messages over Ray, or None if no host of the run does so."""
        if not self._has_messages_over_ray:
            return None
        peers = (peer for peer in self._actors if peer != host and self._links[host, peer].transport == CHANNEL)
        return {peer: self._actors[peer] for peer in peers}


def _why_avoid_verbs(scenario: Scenario) -> str:
    """Return why "auto" must not choose verbs for a scenario, or an empty string."""
    if demands_trace(scenario.protocol):
        return "the protocol's checks need a trace"
    layout = MemoryLayout(scenario)
    if any(len(layout.users(memory)) > MAX_PROCESSES for memory in range(scenario.memories)):
        return f"more than {MAX_PROCESSES} processes reach one memory"
    return ""
