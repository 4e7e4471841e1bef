"""The shared-memory graph of the uniform m&m model (P18), which says which process may access which memory.

Process p owns memory p. Only p and its neighbours may operate on that memory, but any process may send messages to any
other. A memory outlives its owner: after p crashes, its neighbours continue to use memory p.
"""

from __future__ import annotations

import dataclasses
import operator
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from .errors import UsageError
from .permissions import LegalChange, Permission
from .regions import Region


@dataclass(frozen=True)
class Graph:
    """An undirected graph whose vertices are processes.

    Args:
        neighbours: for each process, its neighbours in ascending order, excluding the process itself.
        name: the graph's name in results and error messages.
        resilience: the largest number of crashes f for which any two sets of n - f processes can access a common memory
            (P18: no SM-cut), or None if it has not been computed. Protocols that wait for n - f responses need it.
        names: display names of the processes; empty means p0, p1, and so on. Protocols do not use them.
    Raises:
        UsageError: the neighbour lists are unsorted, asymmetric or contain a self-loop.
    """

    neighbours: tuple[tuple[int, ...], ...]
    name: str = "graph"
    resilience: int | None = None
    names: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        for process, members in enumerate(self.neighbours):
            if process in members:
                raise UsageError(f"process {process} cannot be its own neighbour in {self.name}")
            if not all(map(operator.lt, members, members[1:])):
                raise UsageError(f"the neighbours of process {process} in {self.name} are not in ascending order")
        if not self._is_symmetric():
            process, other = next(
                (process, other)
                for process, members in enumerate(self.neighbours)
                for other in members
                if not 0 <= other < self.n or process not in self.neighbours[other]
            )
            raise UsageError(f"{self.name} joins process {process} to {other}, but not {other} to {process}")

    def _is_symmetric(self) -> bool:
        """Return whether each edge has its reverse. A set for each process would take ten times the graph's memory."""
        # The lists ascend, so each process in turn must be the next entry in the lists of all its neighbours.
        cursors = [iter(members) for members in self.neighbours]
        for process, members in enumerate(self.neighbours):
            if members and not 0 <= members[0] <= members[-1] < len(cursors):
                return False
            if [*map(next, map(cursors.__getitem__, members))] != [process] * len(members):
                return False
        return True

    @property
    def n(self) -> int:
        """The number of processes."""
        return len(self.neighbours)

    def closed(self, process: int) -> tuple[int, ...]:
        """Return the closed neighbourhood S_p: ``process`` and its neighbours, in ascending order.

        These are both the processes that may access memory p and the memories that process p may access.
        """
        return tuple(sorted((process, *self.neighbours[process])))

    def represented(self, processes: Iterable[int]) -> frozenset[int]:
        """Return the given processes together with their neighbours (N[C] in P18).

        These are the processes that they *represent*: they can access their memories, and so vote on their behalf.
        """
        return frozenset(other for process in processes for other in self.closed(process))

    def regions(self, memory: int, regions: Sequence[Region]) -> list[Region]:
        """Return copies of ``regions`` for one memory, with access limited to its owner and the owner's neighbours."""
        if not regions:  # a protocol that only sends messages needs no set for each process
            return []
        reach = frozenset(self.closed(memory))
        return [
            dataclasses.replace(
                region,
                permission=_limit_to_reach(region.permission, reach),
                legal_change=ReachLimitedPolicy(region.legal_change, reach),
            )
            for region in regions
        ]


def complete(n: int) -> Graph:
    """Return the complete graph on ``n`` processes ("RDMA Full"): every process may access every memory."""
    ids = tuple(range(n))  # all rows share one object for each id
    return Graph(tuple(ids[:p] + ids[p + 1 :] for p in ids), "complete", n - 1)


def graph_from_edges(n: int, edges: Iterable[tuple[int, int]]) -> Graph:
    """Return the graph on ``n`` processes with the given edges.

    Its resilience is set to a minority of the processes, a lower bound that holds on every graph.

    Raises:
        UsageError: an edge is a self-loop, or names a process that does not exist.
    """
    neighbours: list[set[int]] = [set() for _ in range(n)]
    for one, other in edges:
        if not (0 <= one < n and 0 <= other < n and one != other):
            raise UsageError(f"an edge must join two different processes in 0 to {n - 1}, not {one} and {other}")
        neighbours[one].add(other)
        neighbours[other].add(one)
    return Graph(tuple(tuple(sorted(members)) for members in neighbours), "drawn", (n - 1) // 2)


@dataclass(frozen=True)
class ReachLimitedPolicy:
    """A legal-change policy that restricts another policy to the processes in ``reach``.

    It rejects a change that is requested by, or grants access to, any other process.
    """

    policy: LegalChange
    reach: frozenset[int]

    @property
    def one_writer(self) -> bool:
        """Whether the wrapped policy is marked with `permissions.one_writer` (it never allows a second writer)."""
        return getattr(self.policy, "one_writer", False)

    def __call__(self, process: int, region: str, old: Permission, new: Permission) -> bool:
        inside = process in self.reach and (new.readers | new.write) <= self.reach
        return inside and self.policy(process, region, old, new)


def _limit_to_reach(permission: Permission, reach: frozenset[int]) -> Permission:
    sets = permission.read, permission.write, permission.readwrite
    # Reuse a set where possible, because every memory has its own permissions.
    return Permission(*(members and (reach if reach <= members else members & reach) for members in sets))


def reachable_memories(graph: Graph | None, process: int, memories: int) -> Sequence[int]:
    """Return the memories that ``process`` may access. Without a graph, it may access all of them."""
    return range(memories) if graph is None else graph.closed(process)
