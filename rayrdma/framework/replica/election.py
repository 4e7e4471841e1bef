"""Elects the leader among the replicas that are not suspected.

Rule:
    D1  A healthy leader keeps the lead, unless the user has asked for another.

1. Before a replica starts a term, it *claims* the lead in its heartbeat, with a number above all earlier ones.
   The number is at least the time in milliseconds, so that it also exceeds a claim that a partition has hidden.
2. Every replica follows the holder of the latest claim for as long as it does not suspect that holder.
3. If there is none, the replica with the best `Priority` makes the next claim. Among equals, one that is behind comes
   last, because callers would wait for it. The lowest process id wins a tie.
4. A replica first *surveys* the heartbeats on a majority of the memories, like Raft's pre-vote. So does a leader that
   has lost its term. One that was restarted, paused or cut off thus finds the current leader instead of deposing it.
5. A preferred replica also claims the lead from a healthy leader, between two of its calls. It first gives that leader
   `HANDOVER_S` to finish its calls to Ray.

Claims are not the log's term numbers, because those are chosen on a thread whose method may then hold the GIL and so
keep them from being published. Like all of Omega, claims affect only progress, never safety.

Threads and locks: everything runs on the heartbeat thread, except `StableOmega.doubt`, which sets a flag.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec

from rayrdma.framework.node.heartbeats import NO_HEARTBEAT, Heartbeat, Priority
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.replica.idle_heartbeats import IdleAwareOmega
from rayrdma.model.quorums import majority
from rayrdma.system.process.omega import HANG_TIMEOUT_S, RESTART_GRACE_STEPS, MemoryBoard
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.connection import Connection

HANDOVER_S = 5.0
"""How long a leader that is being replaced has to deliver the results of its calls to Ray."""
MOVE_GRACE_S = 2.5
"""How long the leader has to claim the lead again after the log has moved, which restarts all replicas."""
SURVEY_POLL_S = 0.0005


class Candidacy(NamedTuple):
    """What an election needs to know about this replica.

    Attributes:
        has_flights: returns whether this process waits for the results of calls to Ray.
        led_before_move: whether the previous incarnation was the leader, and ended only because the log has moved.
        is_behind: returns the value for `Heartbeat.is_behind`.
    """

    priority: Priority
    has_flights: Callable[[], bool]
    led_before_move: bool
    is_behind: Callable[[], bool] = bool


class ClaimBoard(MemoryBoard):
    """A `MemoryBoard` whose registers hold a `Heartbeat` each.

    Attributes:
        own: what this process publishes with its next count.
        heartbeats: the latest heartbeat of each process that has sent any.
    """

    def __init__(self, owner: int, connections: Sequence[Connection]) -> None:
        super().__init__(owner, connections)
        self.own = NO_HEARTBEAT
        self.heartbeats: dict[int, Heartbeat] = {}
        self._reads_due: dict[int, int] = {}  # how many more responses the current survey needs from each memory

    def _register_value(self, count: int) -> Heartbeat:
        return msgspec.structs.replace(self.own, count=count)

    def _on_read(self, memory: int, registers: Sequence[Any]) -> None:
        if self._reads_due.get(memory):
            self._reads_due[memory] -= 1
        for process, heartbeat in enumerate(registers):
            if heartbeat is not None and heartbeat.count > self._seen.get(process, -1):
                self._seen[process] = heartbeat.count
                self.heartbeats[process] = heartbeat

    def survey(self, seconds: float) -> bool:
        """Return whether a majority of the memories has been read since the first call after `end_survey`.

        Only that first call waits, for at most ``seconds``, so that a replica that is cut off does not spin.
        """
        deadline = -math.inf
        if not self._reads_due:
            deadline = monotonic() + seconds
            # A read that is already in flight may show the heartbeats from before a pause or a partition.
            self._reads_due = {memory: 1 + self._is_reading(memory) for memory in range(len(self._connections))}
        while True:
            for memory in self._reads_due:
                self._collect(memory)
                if self._reads_due[memory] and self._busy[memory] is None:
                    self._read(memory)
            if [*self._reads_due.values()].count(0) >= majority(len(self._connections)):
                return True
            if monotonic() >= deadline:
                return False
            time.sleep(SURVEY_POLL_S)

    def end_survey(self) -> None:
        """Discard the responses that `survey` has counted."""
        self._reads_due.clear()


class StableOmega(IdleAwareOmega):
    """An `IdleAwareOmega` that follows the latest claim. All other arguments are passed to that class.

    Args:
        candidacy: None for a process group, which makes no claims, so that its lowest live rank leads.
    Attributes:
        claimant: the holder of the latest claim; None if there is none, or if it is suspected.
        is_in_doubt: whether this process has lost a term, and must not start another before it has made a survey.
    """

    _board: ClaimBoard

    def __init__(self, *args: Any, log_dir: LogDirectory, candidacy: Candidacy | None, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.claimant: int | None = None
        self.is_in_doubt = False
        self._log_dir = log_dir
        self._candidacy = candidacy
        self._latest_claim = 0
        self._has_had_claimant = False
        self._challenged_since = math.inf
        has_moved = log_dir.segments.active_set.base > 0
        self._move_grace_until = monotonic() + MOVE_GRACE_S if has_moved else -math.inf
        if candidacy is not None:
            self._board.look()  # the first heartbeat will overwrite what an earlier incarnation knew
            self._follow_latest_claim()
            self._update_heartbeat(candidacy)
            if self.leader == self._process and (self._new or has_moved):
                self.leader += 1  # process 0 leads without a claim only in a new log

    @property
    def is_superseded(self) -> bool:
        """Whether another replica holds the latest claim."""
        return self.claimant not in (None, self._process)

    def doubt(self) -> None:
        """Set `is_in_doubt` until this detector has checked whether another replica has claimed the lead."""
        if self._candidacy is not None:
            self.is_in_doubt = True
            self.wake()
            self._wake_event.set()

    def _elect(self) -> None:
        if (candidacy := self._candidacy) is None:
            return super()._elect()
        was_in_doubt = self.is_in_doubt
        previous_claimant = self.claimant if self._has_had_claimant else None
        self._follow_latest_claim()
        is_decided = True
        if self._should_claim(candidacy) or (was_in_doubt and self.claimant == self._process):
            self.wake()
            surveyed_at = time.time()
            is_decided = self._survey()
            if is_decided and self._should_claim(candidacy):
                self._claim(candidacy, surveyed_at)
        self._update_heartbeat(candidacy)
        super()._elect()
        if is_decided:
            self._board.end_survey()
            if was_in_doubt:  # only now that `leader` is up to date
                self.is_in_doubt = False
        if self.claimant is not None and self.claimant != previous_claimant:
            self._has_had_claimant = True
            self._log_dir.membership.record_leader(self.claimant)
        return None

    def _heartbeat_of(self, process: int) -> Heartbeat:
        return self._board.own if process == self._process else self._board.heartbeats.get(process, NO_HEARTBEAT)

    def _rank(self, process: int) -> tuple[Priority, int]:
        return self._heartbeat_of(process).priority, process

    def _place_in_line(self, process: int) -> tuple[Priority, bool, int]:
        heartbeat = self._heartbeat_of(process)
        return heartbeat.priority, heartbeat.is_behind, process

    def _follow_latest_claim(self) -> None:
        """Update `claimant`. Of two concurrent claims with the same number, that of the lower process id counts."""
        self._latest_claim = max([self._latest_claim, *(each.claim for each in self._board.heartbeats.values())])
        self.claimant = next(filter(self._holds_latest_claim, self._trusted_processes()), None)

    def _holds_latest_claim(self, process: int) -> bool:
        heartbeat = self._heartbeat_of(process)
        return heartbeat.is_claimant and heartbeat.claim == self._latest_claim and self._may_be_alive(process)

    def _may_be_alive(self, process: int) -> bool:
        # Each step has already checked the current leader.
        return process in (self.leader, self._process) or not self._was_killed(process)

    def _successor(self) -> int:
        """Return the replica that should make the next claim."""
        candidates = sorted(filter(self._may_be_alive, self._trusted_processes()), key=self._place_in_line)
        others = [process for process in candidates if process != self._process]
        # The others have not seen a process that has just restarted, and so choose among themselves.
        return others[0] if self._new and others else candidates[0]

    def _first_trusted(self) -> int:
        if self._candidacy is None:
            return super()._first_trusted()
        if self.claimant is not None and self._may_be_alive(self.claimant):
            return self.claimant
        successor = self._successor()
        # Naming itself would start a term, for which this process needs a claim.
        return self.leader if successor == self._process else successor

    def _should_claim(self, candidacy: Candidacy) -> bool:
        if self._stuck_seconds >= HANG_TIMEOUT_S:
            return False
        if self.claimant is None:
            is_due = self._is_next_in_line(candidacy)
        elif candidacy.priority is Priority.PREFERRED and self._rank(self._process) < self._rank(self.claimant):
            is_due = self._is_handover_due(self.claimant)
        else:
            self._challenged_since = math.inf
            return False
        # After a move, the leader only seems silent: it has restarted, and sends its heartbeats to the new memories.
        return is_due and not self._log_dir.moved

    def _is_next_in_line(self, candidacy: Candidacy) -> bool:
        """Return whether this process should take the lead, which nobody seems to hold."""
        if candidacy.led_before_move and not self._latest_claim:
            return True
        if not self._has_had_claimant:
            # A long call may keep the leader from restarting after a move, or its claim from reaching this node.
            self._request_reports()
            if any(self._is_reported_executing(other) for other in range(len(self._last)) if other != self._process):
                return False
        if not self._latest_claim and monotonic() < self._move_grace_until:
            return False
        return self._successor() == self._process

    def _is_handover_due(self, leader: int) -> bool:
        """Return whether this preferred replica has waited long enough for a healthy leader."""
        self.wake()
        self._request_reports()
        self._challenged_since = min(self._challenged_since, monotonic())
        # Even without flights, wait for a heartbeat that would show the calls that the leader has just made.
        wait_s = HANDOVER_S if self._heartbeat_of(leader).has_flights else RESTART_GRACE_STEPS * self._fast_period_s
        return monotonic() >= self._challenged_since + wait_s and not self._is_reported_executing(leader)

    def _survey(self) -> bool:
        """Update the suspicions and the claimant from a majority of the memories. Return False if too few respond."""
        is_complete = self._board.survey(self._fast_period_s)
        for process, heartbeat in self._board.heartbeats.items():
            if heartbeat.count > self._last[process]:
                self._on_heartbeat(process, heartbeat.count)
        self._follow_latest_claim()
        return is_complete

    def _claim(self, candidacy: Candidacy, surveyed_at: float) -> None:
        self._latest_claim = max(self._latest_claim + 1, int(1000 * surveyed_at))
        self.claimant = self._process
        self._update_heartbeat(candidacy)
        self._send_heartbeat()

    def _update_heartbeat(self, candidacy: Candidacy) -> None:
        self._board.own = msgspec.structs.replace(
            self._board.own,
            claim=self._latest_claim,
            is_claimant=self.claimant == self._process,
            priority=candidacy.priority,
        )

    def _send_heartbeat(self) -> None:
        # These change only when they are published, so that this process elects by the same values as the others.
        if (candidacy := self._candidacy) is not None:
            self._board.own = msgspec.structs.replace(
                self._board.own, has_flights=candidacy.has_flights(), is_behind=candidacy.is_behind()
            )
        super()._send_heartbeat()

    def _request_reports(self) -> None:
        """Ask the other nodes, if there are any, which of their processes are executing a call."""

    def _is_reported_executing(self, process: int) -> bool:
        return self._is_executing(process)
