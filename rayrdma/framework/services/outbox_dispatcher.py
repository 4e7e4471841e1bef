"""Delivers an actor's messages to their receivers and fires its timers, while the local replica is the leader.

``core/state_machine/outbox.py`` defines the outbox, and ``delivery_attempt.py`` beside it the delivery protocol.
A *route* is a pair of a sender and a receiver. A route has at most one `Delivery` at a time, with these steps:

1. The dispatcher polls the outboxes that have changed, and creates a delivery for each route that is due.
2. If the receiver's log is unknown, the delivery waits in a *lane* for the lookup of that receiver.
3. The delivery waits in the lane of the receiver's log, whose worker runs many deliveries as one `DeliveryBatch`. Lanes
   have separate workers, so a slow log or lookup delays only its own routes.
4. The delivery returns to the dispatcher, which reports a failure and schedules the retry.

Threads and locks: the poll is a background job, and only it changes the retry state. Workers return deliveries through
a deque. Other threads read the state with single dict operations, which are atomic.
"""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import NamedTuple

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.deadlines import Deadlines
from rayrdma.framework.common.scheduler import Job
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.state_machine.outbox_records import ITSELF, FallDue, Receiver
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.replica.local_calls import LocalCalls
from rayrdma.framework.replica.outbox_view import OutboxView
from rayrdma.framework.services.delivery import ROUTE_TIME_SLICE_S, Delivery, Route
from rayrdma.framework.services.delivery_batch import MAX_BATCH_ROUTES, DeliveryBatch
from rayrdma.framework.services.destinations import (
    DELIVERY_CALL_TIMEOUT_S,
    Destination,
    ReceiverCache,
    Request,
    StaleDestination,
    local_destination,
    send_together,
)
from rayrdma.framework.services.lanes import Lane, Lanes
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.system.steady_clock import monotonic

MAX_DELIVERY_THREADS = 32
"""The maximum number of other logs, Ray tasks and Ray actors to which messages are delivered concurrently."""
MAX_LOOKUP_THREADS = 32
"""The maximum number of receivers that are looked up concurrently."""
MIN_DELIVERY_BACKOFF_S, MAX_DELIVERY_BACKOFF_S = 0.05, 5.0
"""The first and the maximum delay before a retry. The delay doubles after each failure."""
SUSPECT_MESSAGE_HOLD_S = 60.0
"""How long a restored actor's messages to itself are held if one of them may have crashed the previous cluster.

The delay gives the user time to upgrade the actor's class.
"""
TIMERS_JOB = "firing timers"
MAX_POLL_INTERVAL_S = 1.0
"""The longest time between polls, and so the longest time to notice a stopped replica or a change of the clock."""


class RetryState(NamedTuple):
    """The retry state of a route, or of a sender's timers.

    Attributes:
        why: the last error's message; empty if the last attempt succeeded.
        tries: the number of consecutive failed attempts.
        again: the monotonic time from which the next attempt may start.
    """

    why: str = ""
    tries: int = 0
    again: float = 0.0

    def after(self, error: Exception) -> RetryState:
        """Return the state after one more failed attempt."""
        backoff_s = min(MIN_DELIVERY_BACKOFF_S * 2 ** min(self.tries, 10), MAX_DELIVERY_BACKOFF_S)
        why = str(error).partition("\n")[0] or type(error).__name__
        return RetryState(why, self.tries + 1, monotonic() + backoff_s)


NO_FAILURE = RetryState()


class OutboxDispatcher:
    """The outbox dispatcher of one replica. It starts itself, and is idle unless the replica is the leader.

    Args:
        find_receiver: looks up a receiver, given the sender's spec. It returns None if the receiver is gone for good.
        outboxes: the replica's pending messages and timers.
        calls: executes the dispatcher's commands on that replica.
        spec: the spec of the actor or pool that the replica belongs to.
    """

    def __init__(
        self,
        find_receiver: Callable[[Receiver, ActorSpec], ActorRef | None],
        outboxes: OutboxView,
        calls: LocalCalls,
        log_directory: LogDirectory,
        spec: ActorSpec,
    ) -> None:
        self._outboxes, self._actor_id, self._receivers = outboxes, spec.origin, ReceiverCache(find_receiver)
        self._local_sessions = SessionPool(spec.kind, LocalDialer(log_directory), calls)
        self._lookups = Lanes(spec.origin, "receiver lookup", MAX_LOOKUP_THREADS, self._run_lookups)
        # The replica's own log has a worker to itself, because slow receivers may occupy all others.
        self._local = Lanes(spec.origin, "message delivery", 1, self._run_batch)
        self._remote = Lanes(spec.origin, "message delivery", MAX_DELIVERY_THREADS, self._run_batch)
        self._deliveries: dict[Route, Delivery] = {}
        self._ended: deque[Delivery] = deque()
        self._route_retries: dict[str, dict[Receiver, RetryState]] = {}  # by sender
        self._timer_retries: dict[str, RetryState] = {}  # by sender
        self._reported_jobs: dict[Route, str] = {}  # by route: the job name under which its failure has been reported
        self._timers = Deadlines()  # by sender: the log time at which to fire its timers, in nanoseconds
        self._checks = Deadlines()  # by sender: the monotonic time at which to poll it even if it has not changed
        self._needs_full_poll = True
        if spec.storage is not None and spec.storage.stuck:
            cause = (
                "the previous cluster never got past this message, "
                f"so it is held for {SUSPECT_MESSAGE_HOLD_S:g} s to allow an upgrade"
            )
            self._route_retries[""] = {ITSELF: RetryState(cause, 1, monotonic() + SUSPECT_MESSAGE_HOLD_S)}
        self._job = Job(spec.origin, "message dispatch", self._dispatch, MAX_POLL_INTERVAL_S)
        self.wake()

    def wake(self) -> None:
        """Make the dispatcher poll the outboxes now."""
        self._job.run_in(0)

    def last_error(self, route: Route) -> str:
        """Return why a route's messages are delayed, or an empty string if nothing has failed."""
        cause, tries, _ = self._route_retries.get(route[0], {}).get(route[1], NO_FAILURE)
        delivery = self._deliveries.get(route)
        if cause and not (delivery and delivery.has_delivered):
            return f"try {tries} failed: {cause}"
        if delivery is None:
            return ""
        lanes, key = self._lane_of(delivery)
        waited_s = 0.0 if (lane := lanes.get(key)) is None else monotonic() - lane.polled_at
        return f"no response for {waited_s:.0f} s" if waited_s > DELIVERY_CALL_TIMEOUT_S else ""

    # The poll

    def _dispatch(self) -> float:
        """Poll the outboxes if this replica leads, and return the seconds until the next poll."""
        if self._outboxes.is_stopped:
            self._job.cancel()
            self._local_sessions.close()
        # A poll consumes the list of changes, so the next one must read all outboxes unless this one completes.
        is_full, self._needs_full_poll = self._needs_full_poll, True
        senders = [self._finish(self._ended.popleft()) for _ in range(len(self._ended))]
        if self._outboxes.is_stopped or not self._outboxes.is_leader:
            background_failures.resolve(self._actor_id, TIMERS_JOB)
            for route in self._reported_jobs.copy():
                self._clear_failure(route)
            return MAX_POLL_INTERVAL_S
        seconds = self._poll(senders + self._checks.pop_expired(monotonic()), is_full)
        self._needs_full_poll = False
        return max(0.0, min(seconds, self._checks.earliest() - monotonic(), MAX_POLL_INTERVAL_S))

    def _poll(self, senders: list[str], is_full: bool) -> float:
        """Start deliveries for these senders and the changed ones, and fire timers. Return the seconds to the next."""
        if is_full:
            senders += [*self._route_retries, *self._timer_retries]
        pending, now_ns = self._outboxes.poll(senders, is_full)
        now, started = monotonic(), list[Delivery]()
        for sender, (receivers, timer_ns) in pending.items():
            if timer_ns > now_ns:
                self._timer_retries.pop(sender, None)
            elif sender in self._timer_retries:
                timer_ns = now_ns + (self._timer_retries[sender].again - now) * 1e9
            self._timers.set(sender, timer_ns)
            for receiver in self._without_backoff(sender, receivers, now):
                if (route := (sender, receiver)) not in self._deliveries:
                    started.append(self._start(route))
        self._enqueue(started)
        if expired := self._timers.pop_expired(now_ns, MAX_BATCH_ROUTES):
            self._fire_timers(expired)
            return 0.0
        if not self._timer_retries:
            background_failures.resolve(self._actor_id, TIMERS_JOB)
        return (self._timers.earliest() - now_ns) / 1e9

    def _without_backoff(self, sender: str, receivers: Sequence[Receiver], now: float) -> Sequence[Receiver]:
        """Return those of a sender's due receivers that may be tried now, and schedule a poll for the others."""
        if (retries := self._route_retries.get(sender)) is None:
            return receivers
        for receiver in retries.keys() - receivers:  # forget the failures of routes that no longer have messages
            self._forget_failures((sender, receiver))
        self._checks.set(sender, min((each.again for each in retries.values() if each.again > now), default=math.inf))
        return [receiver for receiver in receivers if retries.get(receiver, NO_FAILURE).again <= now]

    def _fire_timers(self, senders: Sequence[str]) -> None:
        requests = [Request(local_destination(self._local_sessions, sender), FallDue()) for sender in senders]
        for sender, outcome in zip(senders, send_together(requests), strict=True):
            self._checks.set(sender, 0.0)
            if not isinstance(outcome, Exception):
                self._timer_retries.pop(sender, None)
                continue
            self._timer_retries[sender] = self._timer_retries.get(sender, NO_FAILURE).after(outcome)
            if self._is_serving(sender) and not isinstance(outcome, ActorStopped):
                background_failures.report(self._actor_id, TIMERS_JOB, outcome)

    def _start(self, route: Route) -> Delivery:
        """Create a route's delivery, with the receiver's destination if that is known without a lookup."""
        sender, receiver = route
        source = local_destination(self._local_sessions, sender)
        delivery = self._deliveries[route] = Delivery(route, source, self._outboxes)
        if receiver == ITSELF:
            delivery.target = source
        elif receiver.origin and self._outboxes.has_member(receiver.origin):
            delivery.target = local_destination(self._local_sessions, receiver.origin)
        elif not receiver.plain:
            delivery.address = receiver, None if receiver.origin else self._outboxes.namespace(sender)
            delivery.target = self._receivers.get(delivery.address)
        return delivery

    def _finish(self, delivery: Delivery) -> str:
        """Record how a delivery has ended, and return its sender."""
        sender, receiver = route = delivery.route
        if (error := delivery.error) is None:
            self._forget_failures(route)
        else:
            if delivery.address is not None:
                self._receivers.evict(delivery.address)
            retries = self._route_retries.setdefault(sender, {})
            retry = (NO_FAILURE if delivery.has_delivered else retries.get(receiver, NO_FAILURE)).after(error)
            retries[receiver] = retry
            # Do not report a first failure if the receiver was stopped or has moved: the retry looks it up again.
            has_moved = isinstance(error.__cause__ or error, ActorStopped | NotHere | StaleDestination)
            if self._is_serving(sender) and not (has_moved and retry.tries == 1):
                job = self._reported_jobs[route] = f"message delivery to {receiver.name or 'self'}"
                background_failures.report(sender or self._actor_id, job, error)
        del self._deliveries[route]
        return sender

    def _forget_failures(self, route: Route) -> None:
        if (retries := self._route_retries.get(route[0])) is not None:
            retries.pop(route[1], None)
            if not retries:
                del self._route_retries[route[0]]
            self._clear_failure(route)

    def _clear_failure(self, route: Route) -> None:
        if (job := self._reported_jobs.pop(route, None)) is not None:
            background_failures.resolve(route[0] or self._actor_id, job)

    def _is_serving(self, sender: str) -> bool:
        """Return whether this dispatcher is still responsible for a sender. If not, failures are expected."""
        return self._outboxes.is_leader and not self._outboxes.is_stopped and self._outboxes.outbox(sender) is not None

    # The lanes

    def _lane_of(self, delivery: Delivery) -> tuple[Lanes[Delivery], Hashable]:
        """Return the set of lanes and the key of the lane for a delivery's next step."""
        target = delivery.target
        if target is None and delivery.address is not None:
            return self._lookups, self._receivers.lookup_key(delivery.address)
        if target is None:  # each call to a Ray task or actor blocks its worker, so such routes share no lane
            return self._remote, delivery.route
        if isinstance(target, Destination) and target.log is not self._local_sessions:
            return self._remote, target.log
        return self._local, None

    def _enqueue(self, deliveries: Iterable[Delivery]) -> None:
        by_lane = defaultdict(list)
        for delivery in deliveries:
            by_lane[self._lane_of(delivery)].append(delivery)
        for (lanes, key), group in by_lane.items():
            lanes.add(key, group)

    def _return(self, deliveries: Sequence[Delivery]) -> None:
        """Hand deliveries that have ended back to the poll."""
        if deliveries:
            self._ended.extend(deliveries)
            self.wake()

    def _fail(self, deliveries: Sequence[Delivery], error: BaseException) -> None:
        for delivery in deliveries:
            delivery.fail(error)
        self._return(deliveries)

    def _run_lookups(self, lane: Lane[Delivery]) -> None:
        by_address = defaultdict(list)
        for delivery in lane.take():
            by_address[delivery.address].append(delivery)
        for deliveries in by_address.values():
            self._look_up(deliveries)

    def _look_up(self, deliveries: Sequence[Delivery]) -> None:
        """Look up the receiver that some deliveries have in common, and pass them on to the lane of its log."""
        try:
            serving = next((each for each in deliveries if self._is_serving(each.route[0])), None)
            if serving is None or serving.address is None:
                return self._return(deliveries)
            target = self._receivers.look_up(serving.address, self._outboxes.sender_spec(serving.route[0]))
        except (Exception, SystemExit) as error:
            return self._fail(deliveries, error)
        for delivery in deliveries:
            delivery.target = target
        self._enqueue(deliveries)

    def _run_batch(self, lane: Lane[Delivery]) -> None:
        """Run a lane's deliveries until it is empty, leadership is lost, or another lane needs the worker."""
        slice_end = monotonic() + ROUTE_TIME_SLICE_S

        def admit(limit: int) -> list[Delivery]:
            must_yield = lane.key is not None and self._remote.is_contended and monotonic() > slice_end
            admitted = lane.take(0 if must_yield or not self._outboxes.is_leader else limit)
            # Probe another log before any message is collected, so that messages for a log that is down can be
            # cancelled. If a delivery failed instead, we could not know whether it had been executed.
            if admitted and lane.key is not None and isinstance(target := admitted[0].target, Destination):
                try:
                    self._receivers.probe(target.log)
                except Exception as error:
                    self._fail([*admitted, *lane.take()], error)
                    return []
            return admitted

        DeliveryBatch(admit, self._return).run()
        if not self._outboxes.is_leader:
            self._return(lane.take())
