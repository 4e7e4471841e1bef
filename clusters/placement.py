"""Assign a run's processes and memories to Ray actors, and the actors to nodes. The simulator uses the same layout.

A process is a participant in a consensus protocol. A memory is a server of shared registers that the processes access,
not RAM.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import NamedTuple

MAX_DEFAULT_ACTORS = 16
"""Processes (or memories) form this many blocks, or one for each node. A node has at most this many actors for them."""
MIN_DEFAULT_GROUP = 8
"""A smaller group would not keep a core busy. A run with fewer processes gives each its own actor."""


class Group(NamedTuple):
    """The processes or the memories of one actor, in ascending order, and the index of its node."""

    members: list[int]
    machine: int


@dataclass(frozen=True)
class Placement:
    """The assignment of a run's processes and memories to actors and nodes.

    Blocks of consecutive processes, and of memories, are spread round-robin over all nodes, so that the loss of one
    node takes as few of them as possible. A party's node does not depend on the cores, so both engines agree on it.

    Attributes:
        processes: the process ids of each block.
        memories: the memory ids of each block.
        machines: the number of nodes.
        is_fixed: whether each block must be one actor.
        has_graph: whether each process owns a memory. Otherwise memories are servers in their own right.
    """

    processes: Sequence[Sequence[int]]
    memories: Sequence[Sequence[int]]
    machines: int
    is_fixed: bool
    has_graph: bool

    @classmethod
    def of(cls, processes: int, memories: int, machines: int, per_actor: int | None, *, graph: bool) -> Placement:
        """Group the processes and the memories into blocks.

        Args:
            per_actor: the number of processes per actor. None leaves it to `actors`.
            graph: True on a shared-memory graph, where each process owns one memory and both are grouped alike.
        """
        blocks = max(MAX_DEFAULT_ACTORS, machines)
        size = per_actor or -(-processes // blocks)
        return cls(
            _blocks(processes, size),
            _blocks(memories, size if graph else -(-memories // blocks) or 1),
            machines,
            per_actor is not None,
            graph,
        )

    def actors(
        self, cores: Sequence[int], faulty_processes: Container[object] = (), faulty_memories: Container[object] = ()
    ) -> tuple[list[Group], list[Group]]:
        """Return the process actors and the memory actors, given the cores of each node.

        Starting an actor takes longer than most runs, so only a small run has more actors than cores.

        Args:
            faulty_processes, faulty_memories: those that a planned fault names. Unless there are more parties than
                blocks, each gets its own actor, which the fault can really kill or stop.
        """
        processes, memories = range(sum(map(len, self.processes))), range(sum(map(len, self.memories)))
        if len(processes) < MIN_DEFAULT_GROUP:
            faulty_processes = processes
        if len(memories) < MIN_DEFAULT_GROUP and not self.has_graph:
            faulty_memories = memories
        # In a small run, the processes run in parallel as far as the cores allow.
        min_group = 1 if len(processes) <= MAX_DEFAULT_ACTORS else MIN_DEFAULT_GROUP
        return (
            self._group(self.processes, cores, faulty_processes, min_group),
            self._group(self.memories, cores, faulty_memories, MIN_DEFAULT_GROUP),
        )

    def _group(
        self, blocks: Sequence[Sequence[int]], cores: Sequence[int], alone: Container[object], min_group: int
    ) -> list[Group]:
        if self.is_fixed:
            return [Group([*block], number % self.machines) for number, block in enumerate(blocks)]
        if sum(map(len, blocks)) > MAX_DEFAULT_ACTORS:
            alone = ()
        groups = []
        for machine in range(min(self.machines, len(blocks))):
            members = [member for block in blocks[machine :: self.machines] for member in block]
            groups += [Group([member], machine) for member in members if member in alone]
            members = [member for member in members if member not in alone]
            # Links grow with the square of the actors, so even a large node gets a limited number.
            actors = max(1, min(cores[machine], len(members) // min_group, MAX_DEFAULT_ACTORS))
            size = -(-len(members) // actors) or 1
            groups += [Group(members[start : start + size], machine) for start in range(0, len(members), size)]
        return sorted(groups)

    def parties(self) -> list[list[str]]:
        """Return the processes and memories on each node, as names such as "p0" and "m2"."""
        return [
            [
                f"{letter}{member}"
                for letter, actors in (("p", self.processes), ("m", self.memories))
                for members in actors[machine :: self.machines]
                for member in members
            ]
            for machine in range(self.machines)
        ]


def _blocks(count: int, size: int) -> list[range]:
    return [range(start, min(start + size, count)) for start in range(0, count, size)]
