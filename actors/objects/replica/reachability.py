"""Keeps a replica from leading while other nodes cannot reach it.

Other nodes reach a replica only through its node's memory actor, which relays their calls and stores their heartbeats.
While that process is paused or dead, the replica could still commit, but only for local callers. It would also miss
the other replicas' heartbeats, and take over from a healthy leader.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rayrdma.actors.objects.replica.idle_heartbeats import IdleAwareOmega
from rayrdma.actors.process.omega import RESTART_GRACE_STEPS, MemoryBoard
from rayrdma.model.quorums import majority
from rayrdma.transports.connection import PENDING, Connection

MAX_RESPONSE_STEPS = 5
"""A remote memory counts as available if it has responded within this many steps of the failure detector."""


class MultiNodeBoard(MemoryBoard):
    """A `MemoryBoard` that reads the remote memories while this node's memory actor is not running.

    Args:
        ids: the process ids of each memory's node.
    Attributes:
        substitutes: the process ids of the nodes that respond. Empty unless this node is unreachable, and those nodes
            have a majority without it.
    """

    def __init__(
        self, owner: int, connections: Sequence[Connection], ids: Sequence[range], is_reachable: Callable[[], bool]
    ) -> None:
        super().__init__(owner, connections)
        self._ids, self._is_reachable, self.substitutes = ids, is_reachable, set[int]()
        # The steps since the last response, by remote memory.
        self._silent_steps = {memory: 0 for memory, each in enumerate(connections) if each.transport != "shm"}

    def look(self) -> Mapping[int, int]:
        is_reachable = self._is_reachable()
        for memory in self._silent_steps:
            self._silent_steps[memory] += 1
            if not is_reachable:
                self._read(memory)
        available = [self._ids[memory] for memory, steps in self._silent_steps.items() if steps <= MAX_RESPONSE_STEPS]
        is_dispensable = not is_reachable and len(available) >= majority(len(self._connections))
        self.substitutes = set().union(*available) if is_dispensable else set()
        return super().look()

    def _take(self, memory: int, response: Any) -> None:
        if response is not PENDING and memory in self._silent_steps:
            self._silent_steps[memory] = 0
        super()._take(memory, response)


class MultiNodeOmega(IdleAwareOmega):
    """A failure detector that stops sending heartbeats, and defers, while a replica on another node should lead."""

    _board: MultiNodeBoard

    def _find_substitute(self) -> int | None:
        substitutes = self._board.substitutes
        return next((q for q in self._trusted_processes() if q in substitutes), None) if substitutes else None

    def _first_trusted(self) -> int:
        return super()._first_trusted() if (substitute := self._find_substitute()) is None else substitute

    def _is_unfit(self) -> bool:
        if self._find_substitute() is None:
            return super()._is_unfit()
        self._new = RESTART_GRACE_STEPS  # afterwards, defer until the others have seen a heartbeat again
        return True
