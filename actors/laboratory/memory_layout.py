"""Which processes use each memory of a run, and the regions that it holds for them.

A transport reserves buffers and rights for every process of a memory. On a graph, a memory therefore knows only its
*users*, its owner and the owner's neighbours, and numbers them from 0. That number is a process's *rank*.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.graph import reachable_memories
from rayrdma.model.permissions import LegalChange, Permission
from rayrdma.model.regions import Region


class MemoryLayout:
    """The memories of a scenario, as transports see them.

    Attributes:
        declared: the regions as the protocol declares them.
    """

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._graph = scenario.graph
        self._regions: dict[int, list[Region]] = {}
        self.declared = scenario.regions()

    def reach(self, process: int) -> Sequence[int]:
        """Return the memories that a process may access."""
        return reachable_memories(self._graph, process, self._scenario.memories)

    def users(self, memory: int) -> Sequence[int]:
        """Return the processes that may access a memory, in the order of their ranks."""
        return range(self._scenario.n) if self._graph is None else self._graph.closed(memory)

    def rank(self, process: int, memory: int) -> int:
        """Return the number by which a memory knows one of its users."""
        return self.users(memory).index(process)

    def regions(self, memory: int) -> list[Region]:
        """Return a memory's regions, whose permissions and policies name ranks."""
        if self._graph is None:
            return self.declared
        if memory not in self._regions:
            users = self.users(memory)
            self._regions[memory] = [
                replace(
                    region,
                    permission=with_ranks(region.permission, users),
                    legal_change=RankedPolicy(region.legal_change, users),
                )
                for region in self._graph.regions(memory, self.declared)
            ]
        return self._regions[memory]


@dataclass(frozen=True)
class RankedPolicy:
    """A legal-change policy that takes ranks, and shows process ids to the protocol's own policy."""

    policy: LegalChange
    users: Sequence[int]

    @property
    def one_writer(self) -> bool:
        """Whether the wrapped policy never allows a second writer."""
        return getattr(self.policy, "one_writer", False)

    def __call__(self, rank: int, region: str, old: Permission, new: Permission) -> bool:
        if new.highest >= len(self.users):
            return False
        id_of = self.users.__getitem__
        return self.policy(id_of(rank), region, _renumbered(old, id_of), _renumbered(new, id_of))


def with_ranks(permission: Permission, users: Sequence[int]) -> Permission:
    """Return a permission in terms of ranks. If it names an outsider, return one that no `RankedPolicy` allows."""
    ranks = {process: rank for rank, process in enumerate(users)}
    try:
        return _renumbered(permission, ranks.__getitem__)
    except KeyError:
        return Permission(read=[len(users)])


def _renumbered(permission: Permission, number: Callable[[int], int]) -> Permission:
    return Permission(map(number, permission.read), map(number, permission.write), map(number, permission.readwrite))
