"""Omega for replicas: elects the leader among those that the failure detector does not suspect.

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

Threads and locks: everything runs on the heartbeat thread. The methods that other threads call only set flags.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec

from rayrdma.framework.node.heartbeats import NO_HEARTBEAT, Heartbeat, Priority
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.markers import is_executing
from rayrdma.framework.node.membership import ReplicaId
from rayrdma.framework.replica.idle_heartbeats import HeartbeatThread
from rayrdma.model.process import COUNTS_PER_INCARNATION
from rayrdma.model.quorums import majority
from rayrdma.system.failure_detector import ACTIVE_PERIOD_S, DEAD, FailureDetector, HangDetector
from rayrdma.system.process.omega import MemoryBoard, kernel_probes
from rayrdma.system.process.robust_mutex import RobustMutex
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.connection import Connection

SINGLE_NODE_HEARTBEAT_INTERVAL_S = 0.2
"""The heartbeat interval of a single-node actor. It can be long, because the kernel reports a local process's death, so
heartbeats only have to detect a hang.
"""
MULTI_NODE_HEARTBEAT_INTERVAL_S = 0.02
"""The heartbeat interval of a multi-node actor, where only missing heartbeats reveal a remote process's death."""
SINGLE_NODE_MAX_MISSED_HEARTBEATS = 3
"""The initial number of missed heartbeats after which a replica of a single-node actor is suspected. A higher number
makes failovers slower, and a lower one causes needless failovers.
"""
MULTI_NODE_MAX_MISSED_HEARTBEATS = 5
"""The initial number of missed heartbeats after which a replica of a multi-node actor is suspected."""
HANDOVER_S = 5.0
"""How long a leader that is being replaced has to deliver the results of its calls to Ray."""
MOVE_GRACE_S = 2.5
"""How long the leader has to claim the lead again after the log has moved, which restarts all replicas."""
RESTART_GRACE_STEPS = 2
"""The number of steps after which the other processes can be assumed to have seen a restarted process's heartbeat."""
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
    """A `MemoryBoard` whose registers hold a `Heartbeat` each. On one node, it has no other nodes to report on.

    Attributes:
        own: what this process publishes with its next count.
        heartbeats: the latest heartbeat of each process that has sent any.
        substitutes: the process ids of the nodes that respond. Empty unless this node is unreachable, and those nodes
            have a majority without it.
        delegate: a process id of another node, if this process must not lead even though it trusts nobody; else None.
    """

    substitutes: Collection[int] = ()
    delegate: int | None = None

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

    @property
    def is_in_minority(self) -> bool:
        """Whether too few memories have responded lately for this replica to commit anything."""
        return False

    def request_reports(self) -> None:
        """Ask all other nodes which of their processes are executing a call."""

    def is_executing(self, process: int) -> bool:
        """Return whether a remote process was recently reported to be executing a call."""
        return False

    def is_vouched_for(self, process: int) -> bool:
        """Return whether a remote process was reported to be executing since its last heartbeat, and ask again."""
        return False


class StableOmega:
    """Sends a replica's heartbeats, passes those of the others to a `FailureDetector`, and follows the latest claim.

    Args:
        count_steps: returns how many steps this process's protocol has taken.
        on_leader_change: called on the heartbeat thread, with whether the previous leader ever sent a heartbeat.
        candidacy: None for a process group. It makes no claims, so its lowest live rank leads. It is never idle,
            because its members must learn of a crash at once even if they make no calls.
    Attributes:
        claimant: the holder of the latest claim; None if there is none, or if it is suspected.
        is_in_doubt: whether this process has lost a term, and must not start another before it has made a survey.
    """

    def __init__(
        self,
        log_dir: LogDirectory,
        replica_id: ReplicaId,
        board: ClaimBoard,
        *,
        count_steps: Callable[[], int],
        on_leader_change: Callable[[bool], None],
        candidacy: Candidacy | None,
    ) -> None:
        self.leader = 0
        self.claimant: int | None = None
        self.is_in_doubt = False
        self._log_dir = log_dir
        self._process = process = replica_id.process
        self._processes = range(log_dir.segments.max_processes)
        self._board = board
        self._count_steps = count_steps
        self._on_leader_change = on_leader_change
        self._candidacy = candidacy

        probes = kernel_probes(log_dir.membership.pid, self._is_vouched_for)
        if log_dir.segments.single_node:
            period_s, timeout_steps = SINGLE_NODE_HEARTBEAT_INTERVAL_S, SINGLE_NODE_MAX_MISSED_HEARTBEATS
        else:
            period_s, timeout_steps = MULTI_NODE_HEARTBEAT_INTERVAL_S, MULTI_NODE_MAX_MISSED_HEARTBEATS
            probes = probes._replace(has_flights=lambda other: self._heartbeat_of(other).has_flights)
        self._fast_period_s = period_s
        self._is_dead = probes.is_dead
        self._is_executing_call = partial(self._is_executing_locally, process)
        self._detector = FailureDetector(process, len(self._processes), probes, timeout_steps, fast_period_s=period_s)
        self._hang = HangDetector(self._is_executing_call)
        self._heartbeats = heartbeats = HeartbeatThread(
            f"omega-p{process}",
            replica_id.life * COUNTS_PER_INCARNATION,
            period_s,
            math.inf if candidacy is None else ACTIVE_PERIOD_S,
            own_mutex=partial(log_dir.membership.mutex, process),
            step=self._step,
            on_holder_death=self._handle_leader_death,
        )
        self.thread, self.wake, self.stop = heartbeats.thread, heartbeats.wake, heartbeats.stop
        self._mutex: RobustMutex | None = None
        self._mutex_opened_at = 0, 0  # the leader, and the number of deaths

        # The remaining steps during which the others may not have seen this restarted process's heartbeat.
        self._grace_steps = RESTART_GRACE_STEPS if replica_id.life > 1 else 0
        self._latest_claim = 0
        self._has_had_claimant = False
        self._challenged_since = math.inf
        has_moved = log_dir.segments.active_set.base > 0
        self._move_grace_until = monotonic() + MOVE_GRACE_S if has_moved else -math.inf
        if candidacy is not None:
            self._board.look()  # the first heartbeat will overwrite what an earlier incarnation knew
            self._follow_latest_claim()
            self._update_heartbeat(candidacy)
            if self.leader == self._process and (self._grace_steps or has_moved):
                self.leader += 1  # process 0 leads without a claim only in a new log

    @property
    def idle(self) -> bool:
        """Whether this process is idle and sends slow heartbeats."""
        return self._heartbeats.idle

    @property
    def is_superseded(self) -> bool:
        """Whether another replica holds the latest claim."""
        return self.claimant not in (None, self._process)

    def doubt(self) -> None:
        """Set `is_in_doubt` until this detector has checked whether another replica has claimed the lead."""
        if self._candidacy is not None:
            self.is_in_doubt = True
            self.wake()
            self._heartbeats.interrupt()

    def expect_fast_heartbeats(self, leader: int) -> None:
        """Expect fast heartbeats from ``leader``, because a client was just redirected to it and will wake it."""
        self._detector.expect_fast_heartbeats(monotonic(), leader)

    def trusted(self) -> int:
        """Return how many processes are not suspected."""
        return len([*self._detector.trusted()])

    # Heartbeats

    def _step(self) -> RobustMutex | None:
        """Send a heartbeat, read the others, and elect a leader. Return the mutex that shows that leader's death."""
        if self._check_fitness():
            self._send_heartbeat()
        counts = self._board.look()
        self._detector.step(monotonic(), self._heartbeats.period_s, counts, self.leader, self.claimant)
        if self._candidacy is None:
            self._update_leader()
        else:
            self._elect(self._candidacy)
        self._grace_steps = max(0, self._grace_steps - 1)
        return self._leader_mutex()

    def _check_fitness(self) -> bool:
        """Return whether to send a heartbeat. A process that is silent lets another take over."""
        # The others would keep following a leader that cannot commit, if they could read its heartbeats somewhere.
        if self._candidacy is not None and self._board.is_in_minority:
            self._board.request_reports()  # their responses show when the majority is back
            return False
        if self._find_substitute() is not None:
            self._grace_steps = RESTART_GRACE_STEPS  # afterwards, defer until the others have seen a heartbeat again
            return False
        return not self._hang.step(self._heartbeats.period_s, self._count_steps())

    def _send_heartbeat(self) -> None:
        # These change only when they are published, so that this process elects by the same values as the others.
        if (candidacy := self._candidacy) is not None:
            self._board.own = msgspec.structs.replace(
                self._board.own, has_flights=candidacy.has_flights(), is_behind=candidacy.is_behind()
            )
        self._board.show(self._heartbeats.next_count(self._is_executing_call))

    def _leader_mutex(self) -> RobustMutex | None:
        if self._mutex_opened_at != (current := (self.leader, self._detector.deaths)):
            self._mutex, self._mutex_opened_at = None, current  # each incarnation has a mutex of its own
        if self.leader == self._process or self._detector.missed[self.leader] == DEAD:
            return None
        if self._mutex is None:
            self._mutex = self._log_dir.membership.mutex(self.leader)
        return self._mutex

    def _handle_leader_death(self) -> None:
        self._detector.mark_dead(self.leader)
        self._grace_steps = 0

    def _is_vouched_for(self, process: int) -> bool:
        if process == self.claimant and self._detector.missed[process] > 1:
            self._board.request_reports()  # its heartbeats may still reach a third node
        return self._board.is_vouched_for(process) or self._is_executing_locally(process)

    def _is_reported_executing(self, process: int) -> bool:
        return self._board.is_executing(process) or self._is_executing_locally(process)

    def _is_executing_locally(self, process: int) -> bool:
        return is_executing(self._log_dir.path, self._log_dir.membership.pid(process))

    # Election

    def _elect(self, candidacy: Candidacy) -> None:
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
        self._update_leader()
        if is_decided:
            self._board.end_survey()
            if was_in_doubt:  # only now that `leader` is up to date
                self.is_in_doubt = False
        if self.claimant is not None and self.claimant != previous_claimant:
            self._has_had_claimant = True
            self._log_dir.membership.record_leader(self.claimant)

    def _update_leader(self) -> None:
        leader = self._detector.elect(self.leader, self._choose_leader)
        if leader != self.leader:
            had_leader, self.leader = self._detector.counts[self.leader] >= 0, leader
            self._on_leader_change(had_leader)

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
        self.claimant = next(filter(self._holds_latest_claim, self._detector.trusted()), None)

    def _holds_latest_claim(self, process: int) -> bool:
        heartbeat = self._heartbeat_of(process)
        return heartbeat.is_claimant and heartbeat.claim == self._latest_claim and self._may_be_alive(process)

    def _may_be_alive(self, process: int) -> bool:
        # Each step has already checked the current leader.
        return process in (self.leader, self._process) or not self._is_dead(process)

    def _successor(self) -> int:
        """Return the replica that should make the next claim."""
        candidates = sorted(filter(self._may_be_alive, self._detector.trusted()), key=self._place_in_line)
        others = [process for process in candidates if process != self._process]
        # The others have not seen a process that has just restarted, and so choose among themselves.
        return others[0] if self._grace_steps and others else candidates[0]

    def _find_substitute(self) -> int | None:
        """Return the replica on another node that should lead while this node is unreachable, if there is one."""
        substitutes = self._board.substitutes
        if self.claimant in substitutes:
            return self.claimant
        return next((q for q in self._detector.trusted() if q in substitutes), None) if substitutes else None

    def _choose_leader(self) -> int:
        leader = self._first_trusted() if (substitute := self._find_substitute()) is None else substitute
        return leader if leader != self._process or self._board.delegate is None else self._board.delegate

    def _first_trusted(self) -> int:
        if self._candidacy is None:
            # The others have not seen a process that has just restarted, so it defers, or there would be two leaders.
            eligible = (q for q in self._detector.trusted() if q != self._process or not self._grace_steps)
            return next(eligible, self._process)
        if self.claimant is not None and self._may_be_alive(self.claimant):
            return self.claimant
        successor = self._successor()
        # Naming itself would start a term, for which this process needs a claim.
        return self.leader if successor == self._process else successor

    def _should_claim(self, candidacy: Candidacy) -> bool:
        if self._hang.is_hung:
            return False
        if self.claimant is None:
            is_due = self._is_next_in_line(candidacy)
        elif candidacy.priority is Priority.PREFERRED and self._rank(self._process) < self._rank(self.claimant):
            is_due = self._is_handover_due(self.claimant)
        else:
            self._challenged_since = math.inf
            return False
        # After a move, the leader only seems silent: it has restarted, and sends its heartbeats to the new memories.
        if not is_due or self._log_dir.moved:
            return False
        return self._find_substitute() is None and self._board.delegate is None

    def _is_next_in_line(self, candidacy: Candidacy) -> bool:
        """Return whether this process should take the lead, which nobody seems to hold."""
        if candidacy.led_before_move and not self._latest_claim:
            return True
        if not self._has_had_claimant:
            # A long call may keep the leader from restarting after a move, or its claim from reaching this node.
            self._board.request_reports()
            if any(self._is_reported_executing(other) for other in self._processes if other != self._process):
                return False
        if not self._latest_claim and monotonic() < self._move_grace_until:
            return False
        return self._successor() == self._process

    def _is_handover_due(self, leader: int) -> bool:
        """Return whether this preferred replica has waited long enough for a healthy leader."""
        self.wake()
        self._board.request_reports()
        self._challenged_since = min(self._challenged_since, monotonic())
        # Even without flights, wait for a heartbeat that would show the calls that the leader has just made.
        wait_s = HANDOVER_S if self._heartbeat_of(leader).has_flights else RESTART_GRACE_STEPS * self._fast_period_s
        return monotonic() >= self._challenged_since + wait_s and not self._is_reported_executing(leader)

    def _survey(self) -> bool:
        """Update the suspicions and the claimant from a majority of the memories. Return False if too few respond."""
        is_complete = self._board.survey(self._fast_period_s)
        for process, heartbeat in self._board.heartbeats.items():
            if heartbeat.count > self._detector.counts[process]:
                self._detector.record_heartbeat(monotonic(), process, heartbeat.count)
        self._follow_latest_claim()
        # A report of `EXECUTING` hides a heartbeat, and with it the claim of the replica that has ended this term.
        may_miss_claim = self.is_in_doubt and not self.is_superseded
        if is_complete and may_miss_claim and any(map(self._board.is_executing, self._processes)):
            self._board.end_survey()
            return False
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
