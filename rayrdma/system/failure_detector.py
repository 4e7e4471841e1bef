"""Decides which processes to suspect, for replicated actors and for the laboratory's live processes.

This module has no clock, thread, file or socket. Its caller publishes a growing heartbeat count, reads the counts of
the others, passes them to `FailureDetector.step` with the time, and sleeps. That is one *step*. An *incarnation* is one
lifetime of a process, between two restarts.

Rules (1 and 2 follow P18, section 5):

1. A process is suspected once its count has not grown for a timeout. The timeout counts the steps of the *observer*, so
   an observer that was paused suspects nobody for that. An observer never suspects itself.
2. A suspect whose count grows is trusted again, and its timeout grows, so that false suspicions eventually stop.
3. The timeout of a local process doubles. A partition says nothing about how slow a remote process is, so its timeout
   grows by a bounded amount, and is halved again after a period of prompt heartbeats.
4. A silent leader is suspected at once if the kernel reports that it is paused or dead. A dead process stays suspected
   until its next incarnation sends a heartbeat.
5. A silent process is not suspected while something vouches for it. A call may hold the GIL and so stop the leader's
   heartbeats, but a failover would discard that call's work.
6. An idle replica announces slow heartbeats with odd counts, and so gets more time, until a client is sent to it.
7. A leader can stall between calls, in a garbage collection or while Ray starts workers beside it. Deposing it would
   repeat its tasks, so it gets `TIMEOUT_WITH_FLIGHTS_S` if the heartbeats have lately shown calls to Ray.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from rayrdma.model.process import COUNTS_PER_INCARNATION

HEARTBEATS_BEFORE_TIMEOUT_DECAY = 300
"""The number of consecutive prompt heartbeats after which a remote process's increased timeout is halved. A heartbeat
is prompt if it arrives within a quarter of the timeout.
"""
IDLE_HEARTBEAT_INTERVAL_S = 1.0
"""The interval between two heartbeats of an idle process."""
EXPECT_FAST_HEARTBEATS_S = 2.0
"""How long a replica expects fast heartbeats from an idle leader after it has redirected a client to that leader."""
WAKE_UP_TIMEOUT_S = 0.3
"""How long an idle leader has to send its first fast heartbeat after a client was redirected to it."""
ACTIVE_PERIOD_S = 10.0
"""How long a process counts as active after a request, or after a heartbeat that shows calls to Ray."""
TIMEOUT_WITH_FLIGHTS_S = 1.0
"""The shortest silence after which a leader is suspected if its actor has called Ray within `ACTIVE_PERIOD_S`."""
HANG_TIMEOUT_S = 10.0
"""How long one step of a process's protocol code may last before another process takes over, unless it is in a call."""
EXECUTION_CHECK_AFTER_S = 2.0
"""How long one step of a process's protocol code must last before the detector checks whether it executes a call."""
DEAD = math.inf
"""The number of missed heartbeats that is recorded for a dead process. It exceeds every timeout."""


class Probes(NamedTuple):
    """What a detector may ask about a process. An answer can cost a system call, so it asks only when a rule applies.

    Attributes:
        is_local: whether the observer's kernel knows the process. If not, it is neither dead nor paused.
        has_flights: whether its latest heartbeat shows calls to Ray.
    """

    is_local: Callable[[int], bool]
    is_dead: Callable[[int], bool]
    is_paused: Callable[[int], bool]
    is_vouched_for: Callable[[int], bool]
    has_flights: Callable[[int], bool] = lambda process: False


class FailureDetector:
    """The suspicions of the process ``observer`` about ``n`` processes, including itself.

    Args:
        timeout_steps: the initial timeout of every process.
        fast_period_s: the interval between the heartbeats of an active process. None if no process is ever idle.
        vouches_at_timeout: whether to apply rule 5 only when a timeout expires, and not at the first missed heartbeat.
    Attributes:
        counts: the latest count of each process; -1 if it has sent none.
        missed: how many heartbeats each process has missed since.
        deaths: how often `mark_dead` has been called.
    """

    def __init__(
        self,
        observer: int,
        n: int,
        probes: Probes,
        timeout_steps: int,
        *,
        fast_period_s: float | None = None,
        vouches_at_timeout: bool = False,
    ) -> None:
        self.counts = [-1] * n
        self.missed: list[float] = [0] * n
        self.deaths = 0
        self._observer = observer
        self._probes = probes
        self._first_timeout, self._timeouts = timeout_steps, [timeout_steps] * n
        self._fast_period_s = fast_period_s
        self._vouches_at_timeout = vouches_at_timeout
        self._prompt_heartbeats = [0] * n
        self._had_flights_at = -math.inf
        # The leader that a client was last redirected to, and until when it must send fast heartbeats.
        self._redirected_to: tuple[int, float] = -1, -math.inf

    def step(
        self, now: float, period_s: float, heartbeats: Mapping[int, int], leader: int, claimant: int | None = None
    ) -> None:
        """Update the suspicions from one reading of the counts, after the observer has slept for ``period_s``.

        Rule 4 applies to the observer's ``leader``, and rule 7 to the ``claimant``, which has claimed the lead.
        """
        for process, last in enumerate(self.counts):
            count = heartbeats.get(process, -1)
            if process == self._observer or count > last:
                self.record_heartbeat(now, process, count)
            elif self.missed[process] < self._timeouts[process]:
                self.missed[process] += self._charge(now, period_s, process, claimant)
                if process == leader and self._probes.is_dead(process):
                    self.mark_dead(process)
                elif process == leader and self._probes.is_paused(process):
                    self.missed[process] = self._timeouts[process]
                elif self._is_overdue(process, leader) and self._probes.is_vouched_for(process):
                    self.missed[process] = 0

    def trusted(self) -> Iterator[int]:
        """Return the processes that are not suspected, in ascending order."""
        return (q for q, missed in enumerate(self.missed) if missed < self._timeouts[q] or q == self._observer)

    def elect(self, leader: int, choose: Callable[[], int]) -> int:
        """Return the successor of ``leader``, which ``choose`` takes from the trusted processes."""
        # Skip all dead processes now; a late starter would otherwise need one step for each.
        while (chosen := choose()) not in (leader, self._observer) and self._probes.is_dead(chosen):
            self.mark_dead(chosen)
        return chosen

    def record_heartbeat(self, now: float, process: int, count: int) -> None:
        """Trust a process whose count has grown."""
        if self._timeouts[process] <= self.missed[process] < DEAD:
            self._increase_timeout(process)
        elif self._timeouts[process] > self._first_timeout:
            self._decay_timeout(process)
        self.counts[process] = count
        self.missed[process] = 0
        if self._probes.has_flights(process):
            self._had_flights_at = now

    def mark_dead(self, process: int) -> None:
        """Suspect a process until a new incarnation of it sends a heartbeat."""
        # Skip to the highest count of the dead incarnation, so that its late heartbeats are ignored.
        self.counts[process] |= COUNTS_PER_INCARNATION - 1
        self.missed[process] = DEAD
        self.deaths += 1

    def expect_fast_heartbeats(self, now: float, leader: int) -> None:
        """Expect fast heartbeats from ``leader``, because a client will wake it. Any thread may call this method."""
        self._redirected_to = leader, now + EXPECT_FAST_HEARTBEATS_S

    def _charge(self, now: float, period_s: float, process: int, claimant: int | None) -> float:
        """Return how many missed heartbeats one silent step counts as. Rules 6 and 7 make it a fraction."""
        expected, expected_until = self._redirected_to
        if self._fast_period_s is None or self.counts[process] < 0 or self.counts[process] % 2 == 0:
            charge = 1.0
        elif process == expected and now < expected_until:
            charge = min(1, self._first_timeout * self._fast_period_s / WAKE_UP_TIMEOUT_S)
        else:
            charge = period_s / IDLE_HEARTBEAT_INTERVAL_S
        # The last heartbeat alone would not do, because the leader may have started a task since.
        if process == claimant and now < self._had_flights_at + ACTIVE_PERIOD_S:
            return min(charge, self._timeouts[process] * period_s / TIMEOUT_WITH_FLIGHTS_S)
        return charge

    def _is_overdue(self, process: int, leader: int) -> bool:
        """Return whether to look for something that vouches for a silent process."""
        if self._vouches_at_timeout:
            return self.missed[process] >= self._timeouts[process]
        return self.missed[process] >= 1 and (process == leader or self.counts[process] >= 0)

    def _increase_timeout(self, process: int) -> None:
        max_increase = self._timeouts[process] if self._probes.is_local(process) else 2 * self._first_timeout
        self._timeouts[process] += min(self._timeouts[process], max_increase)
        self._prompt_heartbeats[process] = 0

    def _decay_timeout(self, process: int) -> None:
        is_prompt = 4 * self.missed[process] < self._timeouts[process]
        self._prompt_heartbeats[process] = self._prompt_heartbeats[process] + 1 if is_prompt else 0
        if self._prompt_heartbeats[process] == HEARTBEATS_BEFORE_TIMEOUT_DECAY:
            self._prompt_heartbeats[process] = 0
            # A local process keeps its long timeout, because the kernel reports its death anyway.
            if not self._probes.is_local(process):
                self._timeouts[process] //= 2


class HangDetector:
    """Notices that the observer's own protocol code is stuck in one step, for so long that another should lead.

    It adds up the observer's periods instead of reading a clock, so a process that a signal has paused is not hung.
    """

    def __init__(self, is_executing_call: Callable[[], bool] = lambda: False) -> None:
        self.is_hung = False
        self._is_executing_call = is_executing_call
        self._protocol_step: int | None = None
        self._stuck_s = 0.0

    def step(self, period_s: float, protocol_step: int | None) -> bool:
        """Update and return `is_hung`, given the number of the protocol's current step, or None between two."""
        is_stuck = protocol_step is not None and protocol_step == self._protocol_step
        # An idle protocol steps less often than the detector, so skip the check while the delay is still short.
        is_excused = is_stuck and self._stuck_s >= EXECUTION_CHECK_AFTER_S and self._is_executing_call()
        self._stuck_s = self._stuck_s + period_s if is_stuck and not is_excused else 0.0
        self._protocol_step = protocol_step
        self.is_hung = self._stuck_s >= HANG_TIMEOUT_S
        return self.is_hung
