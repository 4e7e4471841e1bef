"""Records the calls of the members that have outgrown their pool, so that their new actors can `catch_up`.

A recording exists only in the leader, and ends with its term. While it lasts, the pool avoids pickling the member, and
throttles the member's calls so that the new actor can repeat them faster than they arrive.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from hashlib import blake2b
from itertools import count

from msgspec.structs import replace

from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import BackgroundCall, Moment
from rayrdma.replication.executor.catch_up import CatchUp, RecordedCall, hash_result
from rayrdma.replication.executor.commands import COSTLY_CHECK_BYTES
from rayrdma.replication.pools.member_table import MAX_UNPICKLED_BYTES, NotHere
from rayrdma.replication.pools.members import Member
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.serde.calls import pack_exception

MAX_RECORDING_NS, MAX_UNREQUESTED_NS = 60_000_000_000, 10_000_000_000
"""The age at which a recording is dropped because its move has evidently failed, and because no move has begun."""
MAX_RECORDED_RESULT_BYTES, LARGE_CALL_BYTES, EXPORT_PART_BYTES = 1 << 16, 1 << 16, 1 << 20
RECORDED_CALL_BYTES, CLOCK_READING_BYTES = 200, 40
"""The memory that a recorded call takes besides its arguments and its result, and that of each time it reads."""
THROTTLE_NS_PER_BYTE, THROTTLE_STEP_BYTES = 80, 64 << 20
"""A member may add 12 MB a second to its recording: half of that from the step's size, a third from twice that size."""
CATCH_UP_SPEEDUP, MAX_SLOWDOWN = 3, 10
"""The new actor should repeat calls this many times as fast as they arrive. If it is too slow for that, the throttle's
delays are multiplied by up to the second factor.
"""
MIN_THROTTLE_NS, MAX_THROTTLE_NS = 2_000_000, 25_000_000
"""The shortest delay of a call, and the longest that several earlier calls can cause together."""
MAX_FETCH_COST_NS = 40_000_000
"""The total cost of the calls in one response to the new actor, unless a single call costs more."""


class Recording:
    """A member's pickled state, and the calls that it has served since.

    Attributes:
        base: the member's record when the recording began.
        pickling: the call that produces the state of ``base``; None if ``base`` has it.
        token: identifies the recording among those of all leaders.
        is_requested: whether a move has requested the recording.
        costs_ns: for each number of calls, an estimate of how long transferring and repeating them takes.
        size: the memory that the calls take, in bytes.
        is_repeatable: whether every call so far can be repeated.
        unrepeatable: the methods that have spoiled this recording, or an earlier one of the member.
        diverts: whether the calls of those methods have to wait for the move.
        exported: the range of calls that the new actor has fetched last, and their encoded `CatchUp`.
        next_call_ns: by `_lane`, the time before which the next call is delayed.
    """

    def __init__(self, member: Member, token: bytes, pickling: BackgroundCall | None, now_ns: int) -> None:
        self.member, self.base, self.token, self.pickling = member, replace(member.record), token, pickling
        if pickling is not None:
            self.base = replace(self.base, state=b"", since=b"", mail=member.outbox.snapshot())
        self.calls: list[RecordedCall] = []
        self.costs_ns, self.size, self.commands = [0], 0, 0
        self.began_ns, self.is_requested, self.exported = now_ns, False, (0, 0, b"")
        self.next_call_ns: dict[tuple[str, bool], int] = {}
        self.is_repeatable = not self.base.since
        self.unrepeatable, self.diverts = set[str](), False
        self._slowdown, self._first_fetch_ns = 1.0, 0
        member.has_called_others = False

    def add(self, call: RecordedCall, began_ns: int, now_ns: int) -> None:
        """Add a call that ran between the two times, and delay its lane's next call accordingly."""
        size = RECORDED_CALL_BYTES + len(call.arguments) + (len(call.result) if type(call.result) is bytes else 0)
        size += CLOCK_READING_BYTES * len(call.read_times_ns)
        transfer_ns = size * THROTTLE_NS_PER_BYTE * (self.size + THROTTLE_STEP_BYTES) // THROTTLE_STEP_BYTES
        cost_ns = max(2 * (now_ns - began_ns), transfer_ns)
        self.size, self.commands = self.size + size, self.commands + (call.moment is not None)
        if self.is_repeatable and self.member.has_called_others:
            self.spoil(call.method)
        self.is_repeatable &= not self.base.verify  # a verified actor may not depend on an unverified replay
        if self.is_repeatable:
            self.calls.append(call)
            self.costs_ns.append(self.costs_ns[-1] + cost_ns)
        earlier_ns = self.next_call_ns.pop(lane := _lane(call.method, call.arguments), 0)
        rivals = sum(each > now_ns + MIN_THROTTLE_NS // 2 for each in self.next_call_ns.values())  # they share the rate
        cost_ns = int(cost_ns * self._slowdown * (1 + rivals))
        self.next_call_ns[lane] = max(began_ns + cost_ns, min(earlier_ns + cost_ns, now_ns + MAX_THROTTLE_NS))

    def spoil(self, *methods: str) -> None:
        """Record that a call cannot be repeated, and its method if callers address it directly."""
        self.is_repeatable = False
        self.unrepeatable.update(methods)

    @property
    def has_failed(self) -> bool:
        """Whether the state of ``base`` could not be pickled in the background."""
        return self.pickling is not None and self.pickling.poll() == 0

    def read_state(self, start: int) -> tuple[bytes, bool]:
        """Return a part of the state of ``base``, and whether it is the last. It is empty until the state is ready."""
        stop = start + EXPORT_PART_BYTES
        if self.pickling is None:
            return self.base.state[start:stop], stop >= len(self.base.state)
        if not (size := self.pickling.poll()):
            return b"", False
        return self.pickling.read(start, min(stop, size)), stop >= size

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
        key: a secret of this replica.
    """

    def __init__(self, pool: Pool, log_time_ns: Callable[[], int], key: bytes) -> None:
        self._pool, self._log_time_ns = pool, log_time_ns
        self._secrets = (blake2b(b"%d" % each, digest_size=32, key=key, person=b"moves").digest() for each in count())
        self.recordings: dict[str, Recording] = {}
        self._started: set[str] = set()
        pool.recorded = self.recordings.keys()

    def clock(self) -> int:
        """Return the time without garbage collections, whose pauses the throttle would otherwise multiply."""
        return self._pool.clock() - self._pool.markers.gc_ns

    def start_early(self, origin: str) -> None:
        """Start a member's first recording now, because it may grow much before the pool controller requests one."""
        if origin not in self._started:
            self._start(origin)

    def _start(self, origin: str, used_token: bytes = b"") -> Recording | None:
        """Return a member's unused, complete recording, or start one. Return None if the member cannot be loaded."""
        pool = self._pool
        self._started = {origin, *self._started & pool.outgrown}
        if (member := pool.loaded.get(origin) or pool.load_member(origin)) is None:
            return None
        old, pickling = self.recordings.get(origin), None
        has_failed = old is not None and old.has_failed
        if (
            old is not None
            and not (has_failed or old.token == used_token or old.exported[1])
            and self._is_complete(old)
        ):
            return old
        is_large = member.is_slow_to_pickle or member.record.size + member.unsaved_bytes >= COSTLY_CHECK_BYTES
        if member.calls_since_pickle and is_large and not has_failed:
            pickling = pool.serialize_in_background(member, lambda: [member.pickled(is_checked=False)])
        if pickling is None:
            pool.pack(member)
        recording = self.recordings[origin] = Recording(member, next(self._secrets), pickling, self.clock())
        recording.unrepeatable.update(old.unrepeatable if old else ())
        return recording

    def _recording_for(self, method: str) -> Recording | None:
        recording = self.recordings.get(method.rpartition("@")[2])
        return None if recording is None or recording.member.record.leaves else recording

    def record(self, method: str, arguments: bytes, moment: Moment, result: bytes, began_ns: int) -> None:
        """Add a command that has just run to its member's recording, if it has one."""
        if (recording := self._recording_for(method)) is not None:
            self._add(recording, _describe(recording.member, method, arguments, moment, result), began_ns)

    def read(self, method: str, arguments: bytes, dry_run: bool) -> bytes:
        """Execute a member's read, and record it if it might reveal what a recorded command has done."""
        pool, recording, execution = self._pool, self._recording_for(method), self._pool.execution
        # A primitive's commands determine all of its state.
        if (
            recording is None
            or recording.member.pooled.ready_made
            or not (recording.commands and recording.is_repeatable)
        ):
            return pool.read(method, arguments, dry_run)
        if self.is_diverted(recording.base.origin, called := method.rpartition("@")[0]):
            return pack_exception(NotHere(is_diverted=True))
        key, times_ns, began_ns, execution.has_read_effect = next(self._secrets), list[int](), self.clock(), False
        with execution.repeatable_read(key, times_ns):
            result = pool.read(method, arguments, False)
        if execution.has_read_effect:
            recording.spoil(called)
        call = _describe(recording.member, method, arguments, None, result)
        self._add(recording, replace(call, read_key=key, read_times_ns=times_ns), began_ns)
        return result

    def _add(self, recording: Recording, call: RecordedCall, began_ns: int) -> None:
        recording.add(call, began_ns, now_ns := self.clock())
        max_age_ns = MAX_RECORDING_NS if recording.is_requested else MAX_UNREQUESTED_NS
        if recording.size > MAX_UNPICKLED_BYTES or now_ns > recording.began_ns + max_age_ns:
            del self.recordings[recording.base.origin]

    def require_state(self, origin: str, *methods: str) -> None:
        """Make a member's move copy its state again, because it has done something that cannot be repeated."""
        if (recording := self.recordings.get(origin)) is not None:
            recording.spoil(*methods)

    def is_diverted(self, origin: str, method: str) -> bool:
        """Return whether a method's calls have to wait for their member's move, because it could not repeat them."""
        recording = self.recordings.get(origin)
        return recording is not None and recording.diverts and method in recording.unrepeatable

    def _is_complete(self, recording: Recording) -> bool:
        """Return whether a recording has everything that has changed its member. A rollback replaces the member."""
        member, base = recording.member, recording.base
        return (
            recording.is_repeatable
            and self._pool.loaded.get(base.origin) is member
            and (member.record.changes, member.record.key) == (base.changes + recording.commands, base.key)
        )

    def delay_ms(self, method: str, arguments: bytes) -> float:
        """Return how long the leader should wait before it accepts a call."""
        if (recording := self._recording_for(method)) is None:
            return 0.0
        delay_ns = recording.next_call_ns.get(_lane(method.rpartition("@")[0], arguments), 0) - self.clock()
        return delay_ns / 1e6 if delay_ns > MIN_THROTTLE_NS else 0.0

    def export_base(
        self, origin: str, used_token: bytes, diverted: Sequence[str] | None = None
    ) -> tuple[bytes, bytes] | None:
        """Execute the read `EXPORT_BASE`: return the token of a recording, and its exported base without the state.

        Args:
            used_token: the token of a recording that is of no more use to the new actor, or empty.
            diverted: if given, these methods and the other unrepeatable ones wait for the move. The member must
                already have executed `DIVERT_SESSION`.
        """
        if (recording := self._start(origin, used_token)) is None:
            return None
        recording.is_requested, recording.diverts = True, diverted is not None
        recording.unrepeatable.update(diverted or ())
        return recording.token, ENCODE((replace(recording.base, state=b""), recording.member.pooled))

    def export_state(self, origin: str, token: bytes, start: int) -> tuple[bytes, bool] | None:
        """Execute the read `EXPORT_STATE`: return `Recording.read_state`, or None if the state is lost."""
        if (recording := self._find(origin, token)) is None or recording.has_failed:
            return None
        return recording.read_state(start)

    def export_calls(self, origin: str, token: bytes, position: int, start: int) -> tuple[bytes, bool, int, int] | None:
        """Execute the read `EXPORT_CALLS`: return some of the calls after the first ``position`` ones.

        Returns:
            The part of an encoded `CatchUp` that begins at ``start``, whether it is the last part, the next position,
            and the number of calls after that. None if the recording is gone, or lacks a call.
        """
        if (recording := self._find(origin, token)) is None or not self._is_complete(recording):
            return None
        first, end, data = recording.exported
        if position < first:  # a delayed duplicate must not replace what the new actor is reading
            return None
        if position == end:
            calls = recording.fetch(position, self.clock())
            end, data = position + len(calls), ENCODE(CatchUp(self._log_time_ns(), calls))
            recording.exported = position, end, data
        stop = start + EXPORT_PART_BYTES
        return data[start:stop], stop >= len(data), end, len(recording.calls) - end

    def _find(self, origin: str, token: bytes) -> Recording | None:
        recording = self.recordings.get(origin)
        return recording if recording is not None and recording.token == token else None


def _lane(method: str, arguments: bytes) -> tuple[str, bool]:
    """Return the group of calls that delay each other. A cheap call should not wait because of a costly one."""
    return method, len(arguments) > LARGE_CALL_BYTES


def _describe(member: Member, method: str, arguments: bytes, moment: Moment | None, result: bytes) -> RecordedCall:
    """Return the record of a call that has just run."""
    kept: bytes | int = result
    if len(result) > MAX_RECORDED_RESULT_BYTES:
        kept = b"" if member.pooled.ready_made else hash_result(result)
    return RecordedCall(method.rpartition("@")[0], arguments, moment, kept, member.outbox.digest())
