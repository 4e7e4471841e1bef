"""Reconstructs who held each permission over time, by applying a trace's permission changes to model memories."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.results.diagram.formatting import format_parties
from rayrdma.model.memory import Memory
from rayrdma.model.operations import CHANGE_PERMISSION
from rayrdma.model.permissions import Permission, static
from rayrdma.model.regions import Region
from rayrdma.model.trace import Event, TookEffect


@dataclass(frozen=True)
class PermissionChange:
    """The effect of one permission change: a region's permission before and after the event at ``position``."""

    position: int
    memory: int
    region: str
    before: Permission
    after: Permission


def has_dynamic_permission(region: Region) -> bool:
    """Return whether the region's permission can ever change."""
    policy: Any = region.legal_change
    return not region.covers and getattr(policy, "policy", policy) is not static


def memories_of(observation: Observation) -> list[Memory]:
    """Return new model memories in the state in which the run started."""
    graph, regions = observation.graph, observation.regions
    return [
        Memory(regions if graph is None else graph.regions(memory, regions)) for memory in range(observation.memories)
    ]


def permission_changes(observation: Observation, events: Sequence[Event]) -> list[PermissionChange]:
    """Return every permission change that reached a memory. An illegal change has ``before == after``."""
    memories, found = memories_of(observation), []
    for position, event in enumerate(events):
        if isinstance(event, TookEffect) and event.operation is CHANGE_PERMISSION:
            memory = memories[event.memory]
            before = memory.regions[event.region].permission
            memory.apply(event.process, event.operation, event.region, event.register, event.argument)
            after = memory.regions[event.region].permission
            found.append(PermissionChange(position, event.memory, event.region, before, after))
    return found


def writer_labels(permission: Permission, n: int) -> list[str]:
    """Return alternative labels that say who may write, from the longest to the shortest."""
    writers = sorted(permission.writers)
    if not writers:
        return ["nobody may write", "nobody", "-"]
    if len(writers) == n > 1:
        return ["everybody may write", "all"]
    who = format_parties(f"p{writer}" for writer in writers)
    return [f"{who} may write", who]
