"""Which processes use each memory of a run, and the regions that it holds for them.

A transport reserves buffers and rights for every process of a memory. On a graph, a memory therefore knows only its
*users*, its owner and the owner's neighbours, and numbers them from 0. That number is a process's *rank*.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cache

from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.graph import reachable_memories
from rayrdma.model.permissions import LegalChange, Permission, everyone, static
from rayrdma.model.regions import Region
from rayrdma.transports.shm.layout import SegmentLayout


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
        self._is_uniform = all(
            region.legal_change is static and region.permission == everyone(scenario.n) for region in self.declared
        )
        self._first_with_degree: dict[int, int] = {}

    def reach(self, process: int) -> Sequence[int]:
        """Return the memories that a process may access."""
        return reachable_memories(self._graph, process, self._scenario.memories)

    def users(self, memory: int) -> Sequence[int]:
        """Return the processes that may access a memory, in the order of their ranks."""
        return range(self._scenario.n) if self._graph is None else self._graph.closed(memory)

    def rank(self, process: int, memory: int) -> int:
        """Return the number by which a memory knows one of its users."""
        return self.users(memory).index(process)

    def representative(self, memory: int) -> int:
        """Return one memory for all that have the same regions in terms of ranks, so that they share the objects."""
        if self._graph is None:
            return 0
        if self._is_uniform:
            return self._first_with_degree.setdefault(len(self._graph.neighbours[memory]), memory)
        return memory

    def segments(self, memories: Iterable[int], has_value_files: bool = True) -> dict[int, SegmentLayout]:
        """Return the layout of each of these memories in shared memory.

        Args:
            has_value_files: whether long values go to files. Otherwise every register has space for one.
        """

        @cache
        def layout_of(memory: int) -> SegmentLayout:
            regions = self.regions(memory) if has_value_files else without_value_files(self.regions(memory))
            return SegmentLayout.of(len(self.users(memory)), (region for region in regions if not region.covers))

        return {memory: layout_of(self.representative(memory)) for memory in memories}

    def regions(self, memory: int) -> list[Region]:
        """Return a memory's regions, whose permissions and policies name ranks."""
        if self._graph is None:
            return self.declared
        if (memory := self.representative(memory)) not in self._regions:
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


def without_value_files(regions: Iterable[Region]) -> list[Region]:
    """Return the regions as every transport but shm stores them. Only shm has a directory that lasts."""
    return [replace(region, short_bytes=0) for region in regions]


def with_ranks(permission: Permission, users: Sequence[int]) -> Permission:
    """Return a permission in terms of ranks. If it names an outsider, return one that no `RankedPolicy` allows."""
    ranks = {process: rank for rank, process in enumerate(users)}
    try:
        return _renumbered(permission, ranks.__getitem__)
    except KeyError:
        return Permission(read=[len(users)])


def _renumbered(permission: Permission, number: Callable[[int], int]) -> Permission:
    return Permission(map(number, permission.read), map(number, permission.write), map(number, permission.readwrite))
