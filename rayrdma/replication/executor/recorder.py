"""Records the calls of the members that have outgrown their pool, so that their new actors can `catch_up`.

A recording exists only in the leader, and ends with its term. While it lasts, the pool avoids pickling the member, and
throttles the member's commands so that the new actor can repeat them faster than they arrive.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable

from msgspec.structs import replace

from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import Moment
from rayrdma.replication.executor.catch_up import CatchUp, RecordedCall
from rayrdma.replication.pools.member_table import MAX_UNPICKLED_BYTES
from rayrdma.replication.pools.members import Member
from rayrdma.replication.pools.pool_machine import Pool

MAX_RECORDING_NS, MAX_UNREQUESTED_NS = 60_000_000_000, 10_000_000_000
"""The age at which a recording is dropped because its move has evidently failed, and because no move has begun."""
MAX_RECORDED_RESULT_BYTES = 1 << 16
RECORDED_CALL_BYTES = 200
"""The memory that a recorded call takes besides its arguments and its result."""
THROTTLE_NS_PER_BYTE, THROTTLE_STEP_BYTES = 80, 64 << 20
"""A member may add 12 MB a second to its recording: half of that from the step's size, a third from twice that size."""
CATCH_UP_SPEEDUP, MAX_SLOWDOWN = 3, 10
"""The new actor should repeat calls this many times as fast as they arrive. If it is too slow for that, the throttle's
delays are multiplied by up to the second factor.
"""
MIN_THROTTLE_NS, MAX_THROTTLE_NS = 2_000_000, 25_000_000
"""The shortest delay of a command, and the longest that several earlier commands can cause together."""
READ_BURST_NS = 100_000_000
"""Reads are not throttled. They are recorded until their total cost exceeds the recording's age by this much."""
MAX_FETCH_COST_NS = 40_000_000
"""The total cost of the calls in one response to the new actor, unless a single call costs more."""


class Recording:
    """A member's pickled state, and the calls that it has served since.

    Attributes:
        base: the member's record when the recording began.
        token: identifies the recording among those of all leaders; empty until a move has requested it.
        costs_ns: for each number of calls, an estimate of how long transferring and repeating them takes.
        size: the memory that the calls take, in bytes.
        is_repeatable: whether every command so far can be repeated.
        has_all_results: whether ``calls`` includes every read and every result that has to be compared.
        next_command_ns: the time before which the member's next command is delayed.
    """

    def __init__(self, member: Member, now_ns: int) -> None:
        self.member, self.base, self.token = member, replace(member.record), ""
        self.calls: list[RecordedCall] = []
        self.costs_ns, self.size, self.commands = [0], 0, 0
        self.began_ns = self.next_command_ns = now_ns
        # A verified actor may not depend on an unverified replay. An atomic one replays too slowly to catch up.
        self.is_repeatable = not (self.base.verify or self.base.atomic or self.base.since)
        self.has_all_results, self._reads_ns = True, 0
        self._slowdown, self._first_fetch_ns = 1.0, 0
        member.has_called_others = member.execution.has_read_effect = False

    def add(self, call: RecordedCall, began_ns: int, now_ns: int) -> None:
        """Add a call that ran between the two times, and delay the next command accordingly."""
        size = RECORDED_CALL_BYTES + len(call.arguments) + len(call.result)
        transfer_ns = size * THROTTLE_NS_PER_BYTE * (self.size + THROTTLE_STEP_BYTES) // THROTTLE_STEP_BYTES
        cost_ns = max(2 * (now_ns - began_ns), transfer_ns)
        if call.moment is None:
            self._reads_ns += cost_ns
            if self.member.execution.has_read_effect or self._reads_ns > now_ns - self.began_ns + READ_BURST_NS:
                self.has_all_results = False
            if not self.has_all_results:
                return
        self.size += size
        if self.is_repeatable:
            self.calls.append(call)
            self.costs_ns.append(self.costs_ns[-1] + cost_ns)
        if call.moment is not None:
            self.commands, cost_ns = self.commands + 1, int(cost_ns * self._slowdown)
            after_earlier_ns = min(self.next_command_ns + cost_ns, now_ns + MAX_THROTTLE_NS)
            self.next_command_ns = max(began_ns + cost_ns, after_earlier_ns)

    def fetch(self, position: int, now_ns: int) -> list[RecordedCall]:
        """Return the next calls for a new actor that has repeated ``position`` ones, and adapt the throttle to it."""
        done_ns = self.costs_ns[position]
        if not position:
            self._first_fetch_ns = now_ns
        elif done_ns > MAX_FETCH_COST_NS:
            self._slowdown = min(MAX_SLOWDOWN, max(1, CATCH_UP_SPEEDUP * (now_ns - self._first_fetch_ns) / done_ns))
        return self.calls[position : bisect_right(self.costs_ns, done_ns + MAX_FETCH_COST_NS)]


class Recorder:
    """The recordings of one pool's leader. ``origin`` is a member's actor id.

    Args:
        log_time_ns: returns the latest log time that a command has seen.
    """

    def __init__(self, pool: Pool, log_time_ns: Callable[[], int]) -> None:
        self._pool, self._log_time_ns = pool, log_time_ns
        self.recordings: dict[str, Recording] = {}
        self._started: set[str] = set()
        pool.recorded = self.recordings.keys()

    def start_early(self, origin: str) -> None:
        """Start a member's first recording now, because it may grow much before the pool controller requests one."""
        if origin not in self._started:
            self._start(origin)

    def _start(self, origin: str) -> Recording | None:
        """Return a member's complete recording, or start a new one. Return None if the member takes no more calls."""
        pool = self._pool
        self._started = {origin, *self._started & pool.outgrown}
        if (member := pool.load_member(origin)) is None:
            return None
        if (recording := self.recordings.get(origin)) is None or not self._is_complete(recording):
            pool.pack(member)
            recording = self.recordings[origin] = Recording(member, pool.clock())
        return recording

    def record(self, method: str, arguments: bytes, moment: Moment | None, result: bytes, began_ns: int) -> None:
        """Add a call that has just run to its member's recording, if it has one. A read has no ``moment``."""
        called, _, origin = method.rpartition("@")
        if (recording := self.recordings.get(origin)) is None or recording.member.record.leaves:
            return
        member, now_ns = recording.member, self._pool.clock()
        if member.has_called_others:
            recording.is_repeatable = False
        if len(result) > MAX_RECORDED_RESULT_BYTES:
            result = b""
            recording.has_all_results &= member.pooled.ready_made
        if moment is not None or not member.pooled.ready_made:  # a primitive's commands determine all of its state
            recording.add(RecordedCall(called, arguments, moment, result, member.outbox.digest()), began_ns, now_ns)
        max_age_ns = MAX_RECORDING_NS if recording.token else MAX_UNREQUESTED_NS
        if recording.size > MAX_UNPICKLED_BYTES or now_ns > recording.began_ns + max_age_ns:
            del self.recordings[origin]

    def require_state(self, origin: str) -> None:
        """Make a member's move copy its final state, because it has done something that cannot be repeated."""
        if (recording := self.recordings.get(origin)) is not None:
            recording.is_repeatable = False

    def _is_complete(self, recording: Recording) -> bool:
        """Return whether a recording has everything that has changed its member. A rollback replaces the member."""
        member, base = recording.member, recording.base
        return (
            recording.is_repeatable
            and self._pool.loaded.get(base.origin) is member
            and (member.record.changes, member.record.key) == (base.changes + recording.commands, base.key)
        )

    def delay_ms(self, method: str) -> float:
        """Return how long the leader should wait before it accepts a command."""
        if (recording := self.recordings.get(method.rpartition("@")[2])) is None or recording.member.record.leaves:
            return 0.0
        delay_ns = recording.next_command_ns - self._pool.clock()
        return delay_ns / 1e6 if delay_ns > MIN_THROTTLE_NS else 0.0

    def export_base(self, origin: str, token: str) -> tuple[str, bytes] | None:
        """Execute the read `EXPORT_BASE`: return the token and the exported base of a member's recording.

        Args:
            token: a unique string, which becomes the recording's token unless it has one.
        """
        if (recording := self._start(origin)) is None:
            return None
        recording.token = recording.token or token
        return recording.token, ENCODE((recording.base, recording.member.pooled))

    def export_calls(self, origin: str, token: str, position: int) -> tuple[bytes, int, int, bool] | None:
        """Execute the read `EXPORT_CALLS`: return some of the calls after the first ``position`` ones.

        Returns:
            The encoded `CatchUp`, the next position, the number of calls after that, and whether the recording has
            all results. None if it is gone, or lacks a command.
        """
        recording = self.recordings.get(origin)
        if recording is None or recording.token != token or not self._is_complete(recording):
            return None
        end = position + len(calls := recording.fetch(position, self._pool.clock()))
        return ENCODE(CatchUp(self._log_time_ns(), calls)), end, len(recording.calls) - end, recording.has_all_results
