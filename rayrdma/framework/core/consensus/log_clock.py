"""A replica's view of log time, and of the outages since the last batch. See docs/reference/clocks.md.

Log time is the timestamp that the leader puts on each batch. It is divided into service, when the actor could serve
calls, and outages, when it could not. Only service counts against a lease or a ttl. A replica computes log time as its
monotonic clock plus an *offset*.

Invariants:
    T1  Log time advances with elapsed time. The wall clock only changes its rate, by at most a tenth.
    T2  A new leader continues from the log's time, as far as it could observe that time.
    T3  Time in which the actor could not serve calls is reported as an outage by the next batch.
    T4  Idle time is not an outage, and any period with a running, reachable leader counts partly as service, so leases
        do expire.
"""

from __future__ import annotations

from collections.abc import Callable

SECOND_NS = 1_000_000_000
SLEW_DIVISOR = 10
"""Log time gains or loses at most one second in this many seconds to approach the wall clock."""
SAVED_OFFSET_TOLERANCE_NS = 10_000_000
"""How far the saved offset may be out of date. If a replica that starts from it takes over, log time jumps that far."""
SAMPLE_INTERVAL_NS = 50_000_000
"""How often a busy replica reads the wall clock and checks for an outage."""
MAX_DELAY_NS = 400_000_000
"""The longest gap between two ticks, or wait for a quorum or for storage, that still counts as service."""
MAX_FOLLOWER_LAG_NS = 10 * SECOND_NS
"""How late a follower on a busy node may learn of a batch. A larger, persistent lag means that its clock is ahead."""
MAX_UNNOTICED_OUTAGE_NS = 60 * SECOND_NS
"""How long an actor is assumed to have been unavailable before a replica noticed that the leader or quorum was lost."""
MAX_CONFIRMATION_NS = SECOND_NS
"""If a quorum takes longer than this to confirm a read, the leader assumes that it had lost the quorum."""


class LogClock:
    """The log clock of one replica.

    Any thread may call `alive`, `synchronize`, `begin_storing` and `end_storing`. The other methods belong to the
    thread that steps the replica.

    Args:
        wall: returns nanoseconds since 1970. It may be set at any time.
        elapsed: returns nanoseconds since an arbitrary instant, including time in which the node was suspended.
        offset_ns: log time minus ``elapsed``, if an earlier replica on this node knew it. Otherwise ``wall`` is used.
        save_offset: is called with that offset at first, and whenever it has changed noticeably.
    Attributes:
        is_reachable: returns whether all callers can reach this replica. Other time counts as an outage.
        shared_offset: returns the offset that any replica has saved last, if all of them share ``elapsed``.
    """

    def __init__(
        self,
        wall: Callable[[], int],
        elapsed: Callable[[], int],
        offset_ns: int | None = None,
        save_offset: Callable[[int], None] = lambda offset_ns: None,
    ) -> None:
        self._wall, self.elapsed, self._save_offset = wall, elapsed, save_offset
        now = elapsed()
        self._offset = wall() - now if offset_ns is None else offset_ns
        self._saved_offset = offset_ns
        self.is_reachable: Callable[[], bool] = lambda: True
        self.shared_offset: Callable[[], int | None] = lambda: None
        self._was_reachable = True  # at the last sample
        self._sampled_at = self._alive_at = self._next_sample = now
        self._is_leader = False  # this replica has been able to propose since the last batch of another leader
        self._is_ticking = False  # without ticks, a pause is indistinguishable from idle time
        self._waiting_since: int | None = None  # start of the wait for a quorum or for free slots in the ring
        self._storing_since: int | None = None
        self._is_steady = False  # this replica proposed the last batch, and has kept its quorum since
        self._outage = 0  # outage nanoseconds since the last stamp; used while `_is_steady`
        self._service = 0  # service nanoseconds since the last batch was applied; used while not `_is_steady`
        self._window_start = 0, now  # the time of an earlier batch, and when it was applied here
        self._window_offset: int | None = None  # the highest offset that any batch has implied since `_window_start`
        self._leader_offsets: list[tuple[int, int]] = []  # offset ranges from `synchronize`, for the next sample

    def tick(self) -> None:
        """Record that the replica is running.

        After the first call, a gap of more than `MAX_DELAY_NS` without a call of `tick` or `alive` is an outage.
        """
        if (now := self.elapsed()) >= self._next_sample:
            self._sample(now)
        self._is_ticking = True

    def alive(self) -> None:
        """Record that the replica is idle but responsive. A gap that is too long is left for `tick` to detect."""
        now = self.elapsed()
        if now - max(self._alive_at, self._sampled_at) <= MAX_DELAY_NS:
            self._alive_at = now

    def read(self, last_time: int) -> tuple[int, int]:
        """Return the log time, and the nanoseconds of outage since the last batch, whose timestamp is ``last_time``."""
        self._sample(self.elapsed())
        time = max(self._sampled_at + self._offset, last_time)
        passed = time - last_time
        return time, min(self._outage, passed) if self._is_steady else max(0, passed - self._service)

    def peek(self) -> int:
        """Return the log time cheaply, without checking the wall clock or recording an outage."""
        return self.elapsed() + self._offset

    def unresponsive_ns(self) -> int:
        """Return how long ago the replica last ran its loop or was idle. Any thread may call this."""
        return self.elapsed() - max(self._alive_at, self._sampled_at)

    def stamp(self, last_time: int) -> tuple[int, int]:
        """Return the log time and outage for a new batch, as `read` does, and start timing its wait for a quorum."""
        now = self.elapsed()
        if now < self._next_sample and self._is_steady and not self._outage and self._storing_since is None:
            self._waiting_since, time = now, now + self._offset
            return time if time > last_time else last_time, 0
        stamp = self.read(last_time)
        self._waiting_since, self._outage, self._is_steady, self._is_leader = self._sampled_at, 0, True, True
        return stamp

    def committed(self) -> None:
        """Record that the batch of the last `stamp` has been applied."""
        self._waiting_since, self._service = None, 0

    def observe_leader_time(self, time: int) -> None:
        """Record that a batch or a snapshot of another leader has been applied."""
        if (now := self.elapsed()) >= self._next_sample:
            self._sample(now)
        self._waiting_since, self._service, self._is_steady, self._is_leader = None, 0, False, False
        offset = time - now  # an underestimate, by the time that the batch took to arrive
        if offset > self._offset:
            self._offset = offset
        if (best := self._window_offset) is None or offset > best:
            self._window_offset = best = offset
        first_time, first_heard = self._window_start
        if (passed := time - first_time) >= MAX_FOLLOWER_LAG_NS:
            is_live = passed < 2 * (now - first_heard) < 4 * passed  # false while catching up on old batches
            if is_live and self._offset > best + MAX_FOLLOWER_LAG_NS:
                self._offset = best
            self._window_start, self._window_offset = (time, now), offset

    def synchronize(self, time: int, asked_at: int) -> None:
        """Adopt the log time that the leader returned for a request that was sent at `elapsed` time ``asked_at``."""
        self._leader_offsets.append((time - self.elapsed(), time - asked_at))

    def begin_term(self, last_time: int) -> None:
        """Record that this replica is starting a takeover. The time until `end_wait` counts as an outage."""
        self._discount_recent_service(0)
        self._offset = max(self._offset, last_time - self._sampled_at)
        # The previous leader may have gained time without logging a batch. Replicas that have started since then know
        # of that gain, so log time would jump at the next failover. No gain leads beyond the wall clock.
        if (shared := self.shared_offset()) is not None and shared > self._offset:
            self._offset = max(self._offset, min(shared, self._wall() - self.elapsed()))
        self._window_start, self._window_offset = (0, self._sampled_at), None
        self._waiting_since = self._sampled_at - MAX_DELAY_NS

    def begin_wait(self) -> None:
        """Record that requests cannot be proposed until `end_wait` or the next batch."""
        if self._waiting_since is None:
            self._waiting_since = self.elapsed()

    def end_wait(self) -> None:
        """Record that requests can be proposed."""
        self._sample(self.elapsed())
        self._waiting_since, self._is_leader = None, True

    def not_serving(self) -> None:
        """Count the time since the last sample as an outage, because this leader commits batches but serves nobody."""
        self._was_reachable = False
        self._sample(self.elapsed())

    def confirmed(self, asked_at: int) -> None:
        """Record that a quorum has confirmed a read that began at the `elapsed` time ``asked_at``.

        A slow confirmation means that the quorum was lost for a while, which counts as an outage.
        """
        if (waited := self.elapsed() - asked_at) > MAX_CONFIRMATION_NS:
            self._discount_recent_service(waited)

    def begin_storing(self) -> None:
        """Record that results are blocked on a write to storage until `end_storing`."""
        if self._storing_since is None:
            self._storing_since = self.elapsed()

    def end_storing(self) -> None:
        """Record that the write to storage has succeeded."""
        self._storing_since = None

    def _discount_recent_service(self, waited: int) -> None:
        """Reclassify recent service as an outage, because an outage begins some time before it is noticed."""
        self._sample(self.elapsed())
        self._service = max(0, self._service - waited - MAX_UNNOTICED_OUTAGE_NS)
        self._is_steady = False

    def _sample(self, now: int) -> None:
        """Divide the time since the last sample into service and outage, and slew toward the wall clock."""
        running_until = min(now, max(self._alive_at, self._sampled_at) + MAX_DELAY_NS) if self._is_ticking else now
        serving_until = running_until
        for since in self._waiting_since, self._storing_since:
            if since is not None:
                serving_until = min(serving_until, since + MAX_DELAY_NS)
        was_reachable, self._was_reachable = self._was_reachable, self.is_reachable()
        served = max(0, serving_until - self._sampled_at) if was_reachable and self._was_reachable else 0
        self._service += served
        self._outage += now - self._sampled_at - served
        while self._leader_offsets:
            lowest, highest = self._leader_offsets.pop(0)
            self._offset = min(max(self._offset, lowest), highest)
        # A follower that got ahead of the leader would make log time jump when it takes over. So it never gains time
        # by itself, and it loses time even while it is paused. Gaining time in a pause would shorten leases.
        max_gain = (running_until - self._sampled_at) // SLEW_DIVISOR if self._is_leader else 0
        self._slew((now - self._sampled_at) // SLEW_DIVISOR, max_gain)
        self._sampled_at, self._next_sample = now, now + SAMPLE_INTERVAL_NS

    def _slew(self, max_loss: int, max_gain: int) -> None:
        # The thread may be preempted between two readings, so the wall clock's offset is only known to be in a range.
        before, now, after = self._wall(), self.elapsed(), self._wall()
        error = min(max(self._offset, before - now), after - now) - self._offset
        self._offset += max(-max_loss, min(error, max_gain))
        if self._saved_offset is None or abs(self._offset - self._saved_offset) > SAVED_OFFSET_TOLERANCE_NS:
            self._saved_offset = self._offset
            self._save_offset(self._offset)
