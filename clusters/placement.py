"""Assign a run's processes and memories to Ray actors, and the actors to nodes. The simulator uses the same layout.

A process is a participant in a consensus protocol. A memory is a server of shared registers that the processes access,
not RAM.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

MAX_DEFAULT_ACTORS = 16
"""Up to this many processes (or memories) get one actor each. Beyond that, they are grouped into this many actors."""


@dataclass(frozen=True)
class Placement:
    """The assignment of a run's processes and memories to actors and nodes.

    Process actors and memory actors are each spread round-robin over all nodes, so that the loss of one node takes as
    few of them as possible.

    Attributes:
        processes: the process ids of each process actor.
        memories: the memory ids of each memory actor.
        machines: the number of nodes.
    """

    processes: Sequence[Sequence[int]]
    memories: Sequence[Sequence[int]]
    machines: int

    @classmethod
    def of(cls, processes: int, memories: int, machines: int, per_actor: int | None, *, graph: bool) -> Placement:
        """Group the processes and the memories into actors.

        Args:
            per_actor: the number of processes per actor. None uses groups as small as possible for at most 16 actors.
            graph: True on a shared-memory graph, where each process owns one memory and both are grouped alike.
        """
        size = per_actor or -(-processes // MAX_DEFAULT_ACTORS)
        return cls(
            _actors(processes, size),
            _actors(memories, size if graph else -(-memories // MAX_DEFAULT_ACTORS) or 1),
            machines,
        )

    def machine(self, actor: int) -> int:
        """Return the index of the node that hosts the process actor or memory actor with index ``actor``."""
        return actor % self.machines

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


def _actors(count: int, size: int) -> list[range]:
    return [range(start, min(start + size, count)) for start in range(0, count, size)]
