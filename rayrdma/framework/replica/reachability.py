"""Failure detection on several nodes, where a replica depends on its node's memory actor.

Other nodes reach a replica only through its node's memory actor, which relays their calls and stores their heartbeats.
While that process is paused or dead, the replica could still commit, but only for local callers. It would also miss
the other replicas' heartbeats, and take over from a healthy leader. So it does not lead meanwhile. If no other node
can, it does lead, but counts that time as an outage, because remote callers cannot renew their leases.

The memory actor also vouches for a leader whose call holds the GIL, and so stops its heartbeats. A replica that misses
a remote leader's heartbeat reads the heartbeats on that leader's node. In the response, the memory actor replaces the
heartbeat of each process that is executing a call with `EXECUTING`.

With verbs, the heartbeats go through the device, and only those reports need the memory actor. A replica whose device
does not reach a majority of the memories defers to another node. It could still take their write permission, over TCP,
and would so depose every leader.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rayrdma.framework.node.heartbeats import EXECUTING
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.transport import VERBS
from rayrdma.framework.replica.election import ClaimBoard
from rayrdma.framework.replica.memory_connections import MemoryConnections
from rayrdma.model.outcomes import NAK
from rayrdma.model.quorums import majority
from rayrdma.transports.connection import PENDING, Connection

MAX_RESPONSE_STEPS = 5
"""A remote memory counts as available if it has responded within this many steps of the failure detector."""
MAX_VOUCH_STEPS = 25
"""For how many steps a report of `EXECUTING` holds, unless a newer response or a heartbeat supersedes it."""
MAX_MINORITY_STEPS = 50
"""For how many steps a replica keeps sending heartbeats while only a minority of the memories responds."""
MAX_DEVICE_SILENCE_STEPS = 10
"""A memory counts as reachable by verbs if it has responded within this many steps."""


class MultiNodeBoard(ClaimBoard):
    """A `ClaimBoard` that reads the remote memories while this node's memory actor is not running.

    Args:
        ids: the process ids of each memory's node.
    Attributes:
        was_reachable: whether this node's memory actor was running at the last step.
    """

    def __init__(
        self, owner: int, connections: Sequence[Connection], ids: Sequence[range], is_reachable: Callable[[], bool]
    ) -> None:
        super().__init__(owner, connections)
        self._ids, self._is_reachable = ids, is_reachable
        self.was_reachable = True
        # The steps since the last response, by remote memory.
        self._silent_steps = {memory: 0 for memory, each in enumerate(connections) if each.transport != "shm"}
        # By process: the step at which it was last reported to be executing, and its heartbeat count at that time.
        self._vouched: dict[int, tuple[int, int | None]] = {}
        self._step = 0

    @property
    def is_in_minority(self) -> bool:
        silent = sum(steps > MAX_MINORITY_STEPS for steps in self._silent_steps.values())
        return len(self._connections) - silent < majority(len(self._connections))

    def request_reports(self) -> None:
        for memory in self._silent_steps:
            self._read(memory)

    def is_executing(self, process: int) -> bool:
        return process in self._vouched and self._step <= self._vouched[process][0] + MAX_VOUCH_STEPS

    def is_vouched_for(self, process: int) -> bool:
        if (memory := next((memory for memory in self._silent_steps if process in self._ids[memory]), None)) is None:
            return False
        self._read(memory)
        return self.is_executing(process) and self._vouched[process][1] == self._seen.get(process)

    def look(self) -> Mapping[int, int]:
        self._step += 1
        is_reachable = self.was_reachable = self._is_reachable()
        for memory in self._silent_steps:
            self._silent_steps[memory] += 1
            if not is_reachable:
                self._read(memory)
        available = [self._ids[memory] for memory, steps in self._silent_steps.items() if steps <= MAX_RESPONSE_STEPS]
        is_dispensable = not is_reachable and len(available) >= majority(len(self._connections))
        self.substitutes = set().union(*available) if is_dispensable else set()
        return super().look()

    def _take(self, memory: int, response: Any) -> None:
        is_read = self._is_reading(memory)
        super()._take(memory, response)
        if response is PENDING or memory not in self._silent_steps:
            return
        self._silent_steps[memory] = 0
        if is_read and response is not NAK:
            for process in self._ids[memory]:
                if response[process] == EXECUTING:
                    self._vouched[process] = self._step, self._seen.get(process)
                else:
                    self._vouched.pop(process, None)


class _DeviceBoard(ClaimBoard):
    """A `ClaimBoard` that counts, for each memory, the steps since its last response."""

    def __init__(self, owner: int, connections: Sequence[Connection]) -> None:
        super().__init__(owner, connections)
        self.silent_steps = [0] * len(connections)

    def look(self) -> Mapping[int, int]:
        self.silent_steps = [steps + 1 for steps in self.silent_steps]
        return super().look()

    def _take(self, memory: int, response: Any) -> None:
        super()._take(memory, response)
        if response is not PENDING:
            self.silent_steps[memory] = 0


class VerbsBoard(MultiNodeBoard):
    """A `MultiNodeBoard` whose heartbeats are one-sided operations on the connections ``through_device``."""

    def __init__(
        self,
        owner: int,
        connections: Sequence[Connection],
        ids: Sequence[range],
        is_reachable: Callable[[], bool],
        through_device: Sequence[Connection],
    ) -> None:
        super().__init__(owner, connections, ids, is_reachable)
        self._device = _DeviceBoard(owner, through_device)
        self.heartbeats = self._device.heartbeats
        self._other_node = next((each.start for each in ids if owner not in each), None)

    @property
    def is_in_minority(self) -> bool:
        return False  # the TCP connections are normally silent, and `delegate` covers the device

    def show(self, count: int) -> None:
        self._device.own = self.own
        self._device.show(count)
        for memory in range(len(self._connections)):  # no write follows that would collect a report
            self._collect(memory)

    def survey(self, seconds: float) -> bool:
        return self._device.survey(seconds)

    def end_survey(self) -> None:
        self._device.end_survey()

    def look(self) -> Mapping[int, int]:
        super().look()
        self._seen |= self._device.look()
        responsive = sum(steps <= MAX_DEVICE_SILENCE_STEPS for steps in self._device.silent_steps)
        self.delegate = None if responsive >= majority(len(self._connections)) else self._other_node
        return self._seen


def heartbeat_board(log_dir: LogDirectory, process: int, memories: MemoryConnections) -> ClaimBoard:
    """Return the board on which a replica shows its heartbeats, and reads those of the others."""
    segments = log_dir.segments
    connections = memories.open_heartbeats()
    if segments.single_node:
        return ClaimBoard(process, connections)
    ids = [range(*log_dir.locate_memory(memory).ids) for memory in segments.active_set.memories]
    if segments.transport == VERBS:
        return VerbsBoard(
            process, connections, ids, log_dir.membership.is_server_running, memories.open_verbs_heartbeats()
        )
    return MultiNodeBoard(process, connections, ids, log_dir.membership.is_server_running)
