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

    Attributes:
        is_dispensable: whether this node is unreachable, and the other nodes have a majority without it.
    """

    def __init__(self, owner: int, connections: Sequence[Connection], is_reachable: Callable[[], bool]) -> None:
        super().__init__(owner, connections)
        self._is_reachable, self.is_dispensable = is_reachable, False
        # The steps since the last response, by remote memory.
        self._silent_steps = {memory: 0 for memory, each in enumerate(connections) if each.transport != "shm"}

    def look(self) -> Mapping[int, int]:
        is_reachable = self._is_reachable()
        for memory in self._silent_steps:
            self._silent_steps[memory] += 1
            if not is_reachable:
                self._read(memory)
        available = sum(steps <= MAX_RESPONSE_STEPS for steps in self._silent_steps.values())
        self.is_dispensable = not is_reachable and available >= majority(len(self._connections))
        return super().look()

    def _take(self, memory: int, response: Any) -> None:
        if response is not PENDING and memory in self._silent_steps:
            self._silent_steps[memory] = 0
        super()._take(memory, response)


class MultiNodeOmega(IdleAwareOmega):
    """A failure detector that stops sending heartbeats, and defers, while a replica on another node should lead."""

    _board: MultiNodeBoard

    def _is_unfit(self) -> bool:
        if self._board.is_dispensable and any(self._pid(process) is None for process in self._trusted_processes()):
            self._new = RESTART_GRACE_STEPS
            return True
        return super()._is_unfit()
