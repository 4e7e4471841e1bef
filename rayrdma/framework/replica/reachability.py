"""Failure detection on several nodes, where a replica depends on its node's memory actor.

Other nodes reach a replica only through its node's memory actor, which relays their calls and stores their heartbeats.
While that process is paused or dead, the replica could still commit, but only for local callers. It would also miss
the other replicas' heartbeats, and take over from a healthy leader. So it does not lead meanwhile. If no other node
can, it does lead, but counts that time as an outage, because remote callers cannot renew their leases.

The memory actor also vouches for a leader whose call holds the GIL, and so stops its heartbeats. A replica that misses
a remote leader's heartbeat reads the heartbeats on that leader's node. In the response, the memory actor replaces the
heartbeat of each process that is executing a call with `EXECUTING`.

A leader can also stall between calls, in a garbage collection or while Ray starts workers beside it. Deposing it would
repeat its tasks, so a leader whose heartbeats have lately shown calls to Ray gets `TIMEOUT_WITH_FLIGHTS_S`.

With verbs, the heartbeats go through the device, and only those reports need the memory actor. A replica whose device
does not reach a majority of the memories defers to another node. It could still take their write permission, over TCP,
and would so depose every leader.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rayrdma.framework.node.heartbeats import EXECUTING
from rayrdma.framework.replica.election import Candidacy, ClaimBoard, StableOmega
from rayrdma.framework.replica.idle_heartbeats import ACTIVE_PERIOD_S
from rayrdma.model.outcomes import NAK
from rayrdma.model.quorums import majority
from rayrdma.system.process.omega import RESTART_GRACE_STEPS
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.connection import PENDING, Connection

MAX_RESPONSE_STEPS = 5
"""A remote memory counts as available if it has responded within this many steps of the failure detector."""
MAX_VOUCH_STEPS = 25
"""For how many steps a report of `EXECUTING` holds, unless a newer response or a heartbeat supersedes it."""
MAX_MINORITY_STEPS = 50
"""For how many steps a replica keeps sending heartbeats while only a minority of the memories responds."""
MAX_DEVICE_SILENCE_STEPS = 10
"""A memory counts as reachable by verbs if it has responded within this many steps."""
TIMEOUT_WITH_FLIGHTS_S = 1.0
"""The shortest silence after which a leader is suspected if its actor has called Ray within `ACTIVE_PERIOD_S`."""


class MultiNodeBoard(ClaimBoard):
    """A `ClaimBoard` that reads the remote memories while this node's memory actor is not running.

    Args:
        ids: the process ids of each memory's node.
    Attributes:
        was_reachable: whether this node's memory actor was running at the last step.
        substitutes: the process ids of the nodes that respond. Empty unless this node is unreachable, and those nodes
            have a majority without it.
        delegate: a process id of another node, if this process must not lead even though it trusts nobody; else None.
    """

    delegate: int | None = None

    def __init__(
        self, owner: int, connections: Sequence[Connection], ids: Sequence[range], is_reachable: Callable[[], bool]
    ) -> None:
        super().__init__(owner, connections)
        self._ids, self._is_reachable, self.substitutes = ids, is_reachable, set[int]()
        self.was_reachable = True
        # The steps since the last response, by remote memory.
        self._silent_steps = {memory: 0 for memory, each in enumerate(connections) if each.transport != "shm"}
        # By process: the step at which it was last reported to be executing, and its heartbeat count at that time.
        self._vouched: dict[int, tuple[int, int | None]] = {}
        self._step = 0

    @property
    def is_in_minority(self) -> bool:
        """Whether too few memories have responded lately for this replica to commit anything."""
        silent = sum(steps > MAX_MINORITY_STEPS for steps in self._silent_steps.values())
        return len(self._connections) - silent < majority(len(self._connections))

    def request_reports(self) -> None:
        """Ask all other nodes which of their processes are executing a call."""
        for memory in self._silent_steps:
            self._read(memory)

    def is_executing(self, process: int) -> bool:
        """Return whether a remote process was recently reported to be executing a call."""
        return process in self._vouched and self._step <= self._vouched[process][0] + MAX_VOUCH_STEPS

    def is_vouched_for(self, process: int) -> bool:
        """Return whether a remote process was reported to be executing since its last heartbeat, and ask again."""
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


class MultiNodeOmega(StableOmega):
    """A failure detector that stops sending heartbeats, and defers, while a replica on another node should lead."""

    _board: MultiNodeBoard
    _had_flights_at = -math.inf

    def _on_heartbeat(self, process: int, count: int) -> None:
        super()._on_heartbeat(process, count)
        if self._heartbeat_of(process).has_flights:
            self._had_flights_at = monotonic()

    def _missed(self, process: int) -> float:
        missed = super()._missed(process)
        # The last heartbeat alone would not do, because the leader may have started a task since.
        if process == self.claimant and monotonic() < self._had_flights_at + ACTIVE_PERIOD_S:
            return min(missed, self._timeouts[process] * self._period / TIMEOUT_WITH_FLIGHTS_S)
        return missed

    def _find_substitute(self) -> int | None:
        substitutes = self._board.substitutes
        if self.claimant in substitutes:
            return self.claimant
        return next((q for q in self._trusted_processes() if q in substitutes), None) if substitutes else None

    def _first_trusted(self) -> int:
        leader = super()._first_trusted() if (substitute := self._find_substitute()) is None else substitute
        return leader if leader != self._process or self._board.delegate is None else self._board.delegate

    def _should_claim(self, candidacy: Candidacy) -> bool:
        return super()._should_claim(candidacy) and self._find_substitute() is None and self._board.delegate is None

    def _survey(self) -> bool:
        is_complete = super()._survey()
        # A report of `EXECUTING` hides a heartbeat, and with it the claim of the replica that has ended this term.
        may_miss_claim = self.is_in_doubt and not self.is_superseded
        if is_complete and may_miss_claim and any(map(self._board.is_executing, range(len(self._last)))):
            self._board.end_survey()
            return False
        return is_complete

    def _is_vouched_for(self, process: int) -> bool:
        if process == self.claimant and self._silent[process] > 1:  # its heartbeats may still reach a third node
            self._board.request_reports()
        return self._board.is_vouched_for(process) or super()._is_vouched_for(process)

    def _is_reported_executing(self, process: int) -> bool:
        return self._board.is_executing(process) or super()._is_reported_executing(process)

    def _request_reports(self) -> None:
        self._board.request_reports()

    def _is_unfit(self) -> bool:
        # The others would keep following a leader that cannot commit, if they could read its heartbeats somewhere.
        if self._candidacy is not None and self._board.is_in_minority:
            self._board.request_reports()  # their responses show when the majority is back
            return True
        if self._find_substitute() is None:
            return super()._is_unfit()
        self._new = RESTART_GRACE_STEPS  # afterwards, defer until the others have seen a heartbeat again
        return True
