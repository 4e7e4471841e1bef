"""When a client gives up on one replica and tries another.

An *attempt* lasts from sending a request to one replica until the reply, a timeout or the loss of the connection.
Resending is safe, because the log executes each (session, sequence number) at most once. Times are in seconds.
"""

from __future__ import annotations

from rayrdma.framework.core.consensus.entries import Command, Configure, Open
from rayrdma.framework.core.consensus.serving import CommandGroup, ReadCall
from rayrdma.framework.core.consensus.waits import WaitCall

Request = Open | Command | Configure | ReadCall | WaitCall | CommandGroup

MIN_RETRY_DELAY_S, MAX_RETRY_DELAY_S = 0.0005, 0.05
"""The bounds of the pause between two attempts."""
INITIAL_ATTEMPT_TIMEOUT_S = 0.2
"""The timeout of the first attempt. It triples after each timeout, because the replica may only be slow. The log keeps
a response for a limited time, so a client that always gave up early might find it discarded.
"""
MAX_ATTEMPT_TIMEOUT_S = 2.0
"""The usual upper limit of an attempt's timeout, and the initial timeout of a long poll."""
MAX_BUSY_WAIT_S = 10.0
"""How long an attempt is extended for a leader that is known to be busy, in case that knowledge is wrong."""
ARGUMENT_BYTES_PER_S = 5_000_000
"""An attempt gets one more second per this many bytes of arguments, so that a replica can finish a large request."""
MIN_LIVENESS_CHECK_S, MAX_LIVENESS_CHECK_S = 0.0005, 0.016
"""The bounds of the doubling interval at which a waiting client checks that the replica is still alive."""
KEEP_SLOW_CONNECTION_S = 4.0
"""The minimum time for which a remote connection that may still respond is kept open."""
KEEP_ONLY_CONNECTION_S = 0.5
"""The same, if the actor has no other node to try meanwhile. Only a new connection can avoid a paused process."""
REPLICA_CHECK_AFTER_S, REPLICA_CHECK_INTERVAL_S = 2.0, 0.6
"""When, and then how often, a client without a response checks that any replica is left. The check goes through Ray and
may take a second, so it must not start during a normal failover.
"""


class Failover:
    """The replica that a client sends to, and the timeouts of its attempts.

    Methods that take a request need the oldest one in flight.

    Attributes:
        replica: the process id of the presumed leader.
        slow: for each replica whose connection was kept after a timeout, the time until which it may be kept.
    """

    def __init__(self, replica: int) -> None:
        self.replica = replica
        self.slow: dict[int, float] = {}
        self.on_progress(0.0)

    def on_progress(self, now: float) -> None:
        """Reset the timeouts, because a response has arrived or an idle client has a new request."""
        self._waiting_since = self._attempt_at = now
        self._timeout_s = self._checked_at = self._paused_s = self._extended_until = 0.0
        self.slow.clear()

    def on_attempt(self, now: float) -> None:
        """Start the timeout of an attempt."""
        self._attempt_at, self._extended_until = now, 0.0

    def deadline(self, request: Request) -> float:
        """Return the time at which the current attempt times out."""
        transfer_s = len(request.arguments) / ARGUMENT_BYTES_PER_S if isinstance(request, (Command, ReadCall)) else 0.0
        return max(self._attempt_at + self._attempt_timeout(request) + transfer_s, self._extended_until)

    def extend(self, request: Request, now: float) -> bool:
        """Postpone the deadline of an attempt whose replica is only busy. Return False if it must end anyway.

        A new attempt would go to the end of the replica's queue, and would execute a read again.
        """
        # A long poll gets a response from any replica that still serves it. The limit grows, so any read can complete.
        limit_s = max(MAX_BUSY_WAIT_S, self._attempt_at - self._waiting_since)
        if type(request) is WaitCall or now >= self._attempt_at + limit_s:
            return False
        self._extended_until = now + INITIAL_ATTEMPT_TIMEOUT_S
        return True

    def liveness_interval(self, request: Request, now: float) -> float:
        """Return the time until the next check of the replica. A long poll is expected to wait, so it needs few."""
        interval_s = now - self._attempt_at + MIN_LIVENESS_CHECK_S
        return interval_s if type(request) is WaitCall else min(interval_s, MAX_LIVENESS_CHECK_S)

    def on_no_reply(
        self, request: Request, now: float, is_local: bool, may_respond: bool, is_only: bool = False
    ) -> bool:
        """End an attempt that got no reply, and return whether to keep its connection.

        Args:
            is_local: whether the replica is on this node.
            may_respond: whether the replica is remote and has received the request, and the client only timed out.
            is_only: whether the client has no other node to try.
        """
        # An attempt that ends before its deadline indicates a dead replica, not a slow one.
        if now >= self.deadline(request):
            # A read starts over with each attempt, and so does any request whose connection is closed, as a local one
            # is. With a fixed limit it would never complete while the replica or its storage is slower than that limit.
            starts_over = is_local or type(request) in (ReadCall, WaitCall)
            limit_s = max(MAX_ATTEMPT_TIMEOUT_S, (now - self._waiting_since) / 2 if starts_over else 0.0)
            self._timeout_s = min(3 * self._attempt_timeout(request), limit_s)
        # A new connection would repeat the key exchange and lose the response, which makes a slow node slower. The time
        # is limited because the replica may be paused. A long poll must disconnect: otherwise the leader would execute
        # its attached command (a queue's get, for example) for a caller that has left.
        reconnects_soon = is_only and type(request) is not ReadCall  # the log keeps no response to a read
        min_keep_s = KEEP_ONLY_CONNECTION_S if reconnects_soon else KEEP_SLOW_CONNECTION_S
        keep_s = max(min_keep_s, self._attempt_at - self._waiting_since)
        keep_until = self.slow.pop(self.replica, self._attempt_at + keep_s)
        if may_respond and type(request) is not WaitCall and now < keep_until:
            self.slow[self.replica] = keep_until
        return self.replica in self.slow

    def on_redirect(self, leader: int) -> None:
        """Send to the leader that the current replica has named."""
        self.slow.pop(self.replica, None)
        self.replica = leader

    def next_retry_delay(self) -> float:
        """Return the pause before the next attempt: a tenth of all earlier pauses, so an outage costs little CPU."""
        delay_s = min(max(self._paused_s / 10, MIN_RETRY_DELAY_S), MAX_RETRY_DELAY_S)
        self._paused_s += delay_s
        return delay_s

    def is_replica_check_due(self, now: float) -> bool:
        """Return whether to check that any replica is left. Call `on_replica_check` after the check."""
        return now > max(self._waiting_since + REPLICA_CHECK_AFTER_S, self._checked_at + REPLICA_CHECK_INTERVAL_S)

    def on_replica_check(self, now: float) -> None:
        """Start the interval until the next check that any replica is left."""
        self._checked_at = now

    def _attempt_timeout(self, request: Request) -> float:
        return self._timeout_s or (MAX_ATTEMPT_TIMEOUT_S if type(request) is WaitCall else INITIAL_ATTEMPT_TIMEOUT_S)
