"""Delivers an actor's messages to their receivers and fires its timers, while the local replica is the leader.

``replication/state_machine/outbox.py`` defines the outbox, and ``delivery_attempt.py`` beside it the delivery protocol.
This module does the I/O. A *route* is a pair of a sender and a receiver; each route's messages are delivered in order.

Every replica has one dispatcher, a background job that polls the outboxes and queues the routes that are due. One-off
worker jobs deliver the messages. One lock guards taking a route from the queue, so that a route has at most one worker
at a time. Other shared state relies on single dict operations being atomic.
"""

from __future__ import annotations

import math
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec
from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.client.blocking import result
from rayrdma.actors.objects.client.session_pool import SessionPool
from rayrdma.actors.objects.code.reference_check import check_no_transient_refs
from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.common.scheduler import Job
from rayrdma.actors.objects.node.dialing import LocalDialer
from rayrdma.actors.objects.node.errors import ActorStopped
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.refs.actor_ref import ActorRef
from rayrdma.actors.objects.refs.ray_calls import get_result
from rayrdma.actors.objects.replica.local_calls import LocalCalls
from rayrdma.actors.objects.replica.outbox_view import OutboxView
from rayrdma.actors.objects.services.ray_delivery import Undelivered, deliver_to_ray
from rayrdma.actors.objects.spec.actor_spec import ActorSpec
from rayrdma.actors.objects.spec.limits import NO_LIMIT, shape_for
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import CLASS_VERSION, REFUSE, StateTooLarge
from rayrdma.replication.coroutines.protocol import StateNotCopyable
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.serde.calls import MISSING_CODE_ERRORS, may_import, pack, pack_exception
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.delivery_attempt import Outcome, attempt_commands
from rayrdma.replication.state_machine.outbox_records import (
    ITSELF,
    OUTBOX_PREFIX,
    Collect,
    FallDue,
    Forget,
    Message,
    OutboxCommand,
    Receipt,
    Receive,
    Receiver,
    failure_receipt,
)

MAX_DELIVERY_THREADS = 32
"""The maximum number of routes that are served concurrently, each by one worker thread."""
ROUTE_TIME_SLICE_S = 1.0
"""How long a route with a continuous backlog keeps its worker thread before it yields to other routes."""
DELIVERY_CALL_TIMEOUT_S = 5.0
"""The timeout of each call to a sender or receiver. A route that waits longer also shows up in the actor's status."""
MIN_DELIVERY_BACKOFF_S, MAX_DELIVERY_BACKOFF_S = 0.05, 5.0
"""The first and the maximum delay before a retry. The delay doubles after each failure."""
BATCH_TARGET_S = 0.02
"""A batch that a receiver executes within this time doubles the next batch's size; a slower one halves it.

The target is short because the receiver's other callers wait during a batch.
"""
SUSPECT_MESSAGE_HOLD_S = 60.0
"""How long a restored actor's messages to itself are held if one of them may have crashed the previous cluster.

The delay gives the user time to upgrade the actor's class.
"""
PROBE_VALID_S = 0.1
"""Time for which a receiver that has responded to a probe is assumed to be available."""
TIMERS_JOB = "firing timers"
MAX_POLL_INTERVAL_S = 1.0
"""The longest time between polls, and so the longest time to notice a stopped replica or a change of the clock."""
POLL_THROTTLE_FACTOR, MAX_TIMER_SENDERS_PER_POLL = 4, 200
"""A pool's dispatcher sleeps `POLL_THROTTLE_FACTOR` times the CPU time of each poll, and fires the timers of at most
`MAX_TIMER_SENDERS_PER_POLL` senders.
"""
MAX_CACHED_RECEIVERS = 100_000
"""The maximum number of cached references to receivers. A full cache is cleared."""
Route = tuple[str, Receiver]
"""A sender (a pooled actor's id, or an empty string for a stand-alone actor) and a receiver of its messages."""

SendCommand = Callable[..., Any]
"""A function that sends an `OutboxCommand` to one actor and returns the result.

Its optional second argument is the name of the actor's method that the command calls.
"""

_decode_messages = msgspec.msgpack.Decoder(list[Message] | None).decode
_decode_receipts = msgspec.msgpack.Decoder(list[Receipt]).decode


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
        return RetryState(why, self.tries + 1, time.monotonic() + backoff_s)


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
        self._find_receiver, self._outboxes, self._spec = find_receiver, outboxes, spec
        self._local_sessions = SessionPool(spec.kind, LocalDialer(log_directory), calls)
        # By receiver and sender's namespace: the receiver's reference, and the monotonic time of its last probe.
        self._receiver_cache: dict[tuple[Receiver, str | None], tuple[ActorRef, float]] = {}
        self._reported_jobs: dict[Route, str] = {}  # by route: the job name under which its failure has been reported
        self._timer_retries: dict[str, RetryState] = {}  # by sender
        self._retry_states: dict[Route, RetryState] = {}
        # The routes that have a worker, each with the start time of its current request.
        self._active_routes: dict[Route, float] = {}
        self._queue: deque[Route] = deque()  # the routes that are waiting for a worker
        self._claim_lock = threading.Lock()
        if spec.storage is not None and spec.storage.stuck:
            cause = (
                "the previous cluster never got past this message, "
                f"so it is held for {SUSPECT_MESSAGE_HOLD_S:g} s to allow an upgrade"
            )
            self._retry_states["", ITSELF] = RetryState(cause, 1, time.monotonic() + SUSPECT_MESSAGE_HOLD_S)
        self._job = Job(spec.origin, "message dispatch", self._dispatch, MAX_POLL_INTERVAL_S)
        self.wake()

    def wake(self) -> None:
        """Make the dispatcher poll the outboxes now."""
        self._job.run_in(0)

    def last_error(self, route: Route) -> str:
        """Return why a route's messages are delayed, or an empty string if nothing has failed."""
        cause, tries, _ = self._retry_states.get(route, RetryState())
        waited = time.monotonic() - self._active_routes.get(route, math.inf)
        if cause:
            return f"try {tries} failed: {cause}"
        return f"no response for {waited:.0f} s" if waited > DELIVERY_CALL_TIMEOUT_S else ""

    def _dispatch(self) -> float:
        """Poll the outboxes if this replica leads, and return the seconds until the next poll."""
        if self._outboxes.is_stopped:
            self._job.cancel()
            self._local_sessions.close()
        if self._outboxes.is_stopped or not self._outboxes.is_leader:
            self._clear_failures()
            return MAX_POLL_INTERVAL_S
        start = time.thread_time()
        seconds = self._poll()
        if self._spec.is_pool:  # throttle, because a poll scans all senders and blocks the pool's callers meanwhile
            time.sleep(rest := min(POLL_THROTTLE_FACTOR * (time.thread_time() - start), MAX_POLL_INTERVAL_S / 4))
            seconds -= rest
        return max(0.0, seconds)

    def _clear_failures(self) -> None:
        """Withdraw the failures that this dispatcher has reported, because its replica is no longer the leader."""
        background_failures.resolve(self._spec.origin, TIMERS_JOB)
        for route in self._reported_jobs.copy():
            self._clear_failure(route)

    def _clear_failure(self, route: Route) -> None:
        if (job := self._reported_jobs.pop(route, None)) is not None:
            background_failures.resolve(route[0] or self._spec.origin, job)

    def _is_serving(self, sender: str) -> bool:
        """Return whether this dispatcher is still responsible for a sender. If not, failures are expected."""
        return self._outboxes.is_leader and not self._outboxes.is_stopped and self._outboxes.outbox(sender) is not None

    def _poll(self) -> float:
        """Fire due timers and start workers for due routes. Return the seconds until the next poll."""
        routes, timers_due, seconds = self._outboxes.due()
        start, retries = time.monotonic(), self._timer_retries
        self._timer_retries = retries = {sender: retries[sender] for sender in timers_due if sender in retries}
        ready = [sender for sender in timers_due if retries.get(sender, RetryState()).again <= start]
        for sender in ready[:MAX_TIMER_SENDERS_PER_POLL]:
            try:
                self._send_locally(sender, FallDue())
                retries.pop(sender, None)
                seconds = 0.0
            except Exception as error:
                retries[sender] = retries.get(sender, RetryState()).after(error)
                if self._is_serving(sender) and not isinstance(error, ActorStopped):
                    background_failures.report(self._spec.origin, TIMERS_JOB, error)
        if retries:
            retry_in_s = min(retry.again for retry in retries.values()) - time.monotonic()
            seconds = min(seconds, max(MIN_DELIVERY_BACKOFF_S, retry_in_s))
        else:
            background_failures.resolve(self._spec.origin, TIMERS_JOB)
        now, retry_states = time.monotonic(), self._retry_states.copy()
        # Forget the failures of routes that no longer have pending messages.
        for route in (retry_states.keys() | self._reported_jobs.copy()) - {*routes}:
            self._retry_states.pop(route, None)
            self._clear_failure(route)
        retry_times = {route: retry_states.get(route, RetryState()).again for route in routes}
        next_retry = min((retry_at for retry_at in retry_times.values() if retry_at > now), default=math.inf)
        self._queue = deque(
            route for route in sorted(retry_times, key=retry_times.__getitem__) if retry_times[route] <= now
        )
        # An actor's messages to itself go first and get an extra worker, because slow receivers may occupy all others.
        if ("", ITSELF) in self._queue:
            self._queue.appendleft(("", ITSELF))
        while (
            len(self._active_routes) < MAX_DELIVERY_THREADS + (("", ITSELF) in retry_times)
            and (claimed := self._claim_route()) is not None
        ):
            Job(self._spec.origin, "message delivery", partial(self._worker_loop, claimed)).run_in(0)
        return min(seconds, next_retry - now, MAX_POLL_INTERVAL_S)

    def _claim_route(self) -> Route | None:
        """Claim and return the next queued route that has no worker and is not backing off, if there is one."""
        with self._claim_lock:
            queue, now = self._queue, time.monotonic()
            while queue:
                route = queue.popleft()
                if route not in self._active_routes and self._retry_states.get(route, RetryState()).again <= now:
                    self._active_routes[route] = now
                    return route
        return None

    def _worker_loop(self, route: Route | None) -> None:
        """Run a worker: serve this route, then others until the queue is empty or leadership is lost."""
        while route is not None:
            try:
                self._serve(route)
            finally:
                del self._active_routes[route]
                self.wake()
            route = self._claim_route() if self._outboxes.is_leader else None

    def _serve(self, route: Route) -> None:
        """Make one attempt to deliver a sender's messages for one receiver, and schedule a retry if it fails."""
        sender, receiver = route
        try:
            spec = self._outboxes.sender_spec(sender)
            self._attempt(route, spec, self._connect(route, spec))
            self._clear_failure(route)
        except Exception as error:  # after any error the messages stay in the sender's outbox, so a retry is safe
            self._retry_states[route] = retry = self._retry_states.get(route, RetryState()).after(error)
            # Do not report a first failure if the receiver was stopped or has left its pool: the retry looks it up
            # again.
            is_expected = retry.tries == 1 and isinstance(error.__cause__ or error, ActorStopped | NotHere)
            if self._is_serving(sender) and not is_expected:
                job = self._reported_jobs[route] = f"message delivery to {receiver.name or 'self'}"
                background_failures.report(sender or self._spec.origin, job, error)

    def _attempt(self, route: Route, spec: ActorSpec, send: SendCommand | Exception) -> None:
        """Run the delivery protocol (`attempt_commands`) for one route.

        It ends when the route is empty, its time slice is over, or a delivery fails.

        Args:
            spec: the sender's spec.
            send: the function that reaches the receiver, or the error that becomes the result of every message.
        """
        sender, receiver = route
        limits: dict[str, int] = {}
        # The sender's name includes its storage name, because a backup that is restored under another name has the same
        # actor id but is a different sender.
        name = f"{spec.origin} {spec.storage.name if spec.storage else ''}"
        steps = attempt_commands(name, receiver, 1 + secrets.randbits(62), limits, spec.storage is not None)
        slice_end, fixed_cost = time.monotonic() + ROUTE_TIME_SLICE_S, math.inf
        response: Any = None
        undelivered = None
        while True:
            try:
                command = steps.send(response)
            except StopIteration:
                break
            start = self._active_routes[route] = time.monotonic()
            if isinstance(command, Collect):
                response = _decode_messages(self._send_locally(sender, command))
                # Collect runs no user code, so it measures a command's fixed cost, which may include a write to a
                # bucket.
                fixed_cost = min(fixed_cost, time.monotonic() - start)
            elif isinstance(command, Forget):
                response = None if isinstance(send, Exception) else send(command)
            else:
                messages = command.messages
                try:
                    receipts = self._deliver(route, send, command)
                except Undelivered as error:
                    # Record that nothing was delivered, so that the messages can be cancelled again.
                    response, undelivered = Outcome((), last=True), error
                    continue
                now = time.monotonic()
                quick = now < start + max(BATCH_TARGET_S, 2 * fixed_cost)
                limits[messages[0].method] = 2 * len(messages) if quick else max(1, len(messages) // 2)
                response = Outcome(
                    [*map(self._storable_receipt, messages, receipts)], now > slice_end or not self._outboxes.is_leader
                )
                self._retry_states[route] = RetryState(again=now)
        if undelivered is not None:
            raise undelivered

    def _connect(self, route: Route, spec: ActorSpec) -> SendCommand | Exception:
        """Return a function that sends commands to the receiver, or the error that is the result of all its messages.

        This runs before any message is collected, so messages for a receiver that is missing or down can be cancelled.
        """
        sender, receiver = route
        if receiver == ITSELF or receiver.plain:
            return partial(self._send_locally, sender)
        if receiver.origin and self._outboxes.has_member(receiver.origin):
            return partial(self._send_locally, receiver.origin)
        cache_key = receiver, None if receiver.origin else spec.namespace
        ref, probed = self._receiver_cache.pop(cache_key, (None, 0.0))
        if ref is not None and time.monotonic() > probed + PROBE_VALID_S:
            try:
                probed = _probe(ref)
            except GetTimeoutError:
                raise
            except Exception:  # the receiver was stopped, moved or restored; the lookup below finds out which
                ref = None
        if ref is None:
            try:
                ref = self._find_receiver(receiver, spec)
            except ValueError as missing:
                raise EnvironmentProblem(str(missing)) from None
            if ref is None:
                return ActorStopped()
            # A primitive, such as a `Queue`, is a client class whose methods differ from those of the actor behind it.
            # Only a handle can translate them, and a name cannot.
            if not receiver.origin and ref.spec.is_primitive:
                return UsageError(f"a {ref.spec.kind} cannot receive messages by name; pass the sender its handle")
            probed = _probe(ref)
        if len(self._receiver_cache) > MAX_CACHED_RECEIVERS:
            self._receiver_cache = {}
        self._receiver_cache[cache_key] = ref, probed
        return partial(self._send_to_receiver, cache_key, ref)

    def _send_to_receiver(
        self, cache_key: tuple[Receiver, str | None], ref: ActorRef, command: OutboxCommand, method: str = ""
    ) -> Any:
        """Send a command to a cached receiver and return the result. On failure, evict the receiver from the cache."""
        try:
            return _call_receiver(ref, OUTBOX_PREFIX + method, ENCODE(command))
        except Exception:
            self._receiver_cache.pop(cache_key, None)
            raise

    def _deliver(self, route: Route, send: SendCommand | Exception, command: Receive) -> Sequence[Receipt]:
        """Deliver a batch of messages, and return their receipts.

        Raises:
            Undelivered: no message was executed to completion. After any other exception, the outcome is unknown.
        """
        sender, receiver = route
        if isinstance(send, Exception):
            return [failure_receipt(message, send) for message in command.messages]
        if receiver.plain:
            (message,) = command.messages
            return [deliver_to_ray(message, partial(self._outboxes.is_cancelled, *route, message.number))]
        # A message to itself would block an actor at its own `state_bytes` forever. A lack of memory may pass.
        may_wait = receiver != ITSELF or self._outboxes.sender_spec(sender).shape.limit >= shape_for(NO_LIMIT).limit
        return _deliver_to_actor(send, command, may_wait)

    def _storable_receipt(self, message: Message, receipt: Receipt) -> Receipt:
        """Return the receipt, or a failure receipt if its result cannot be stored in the sender's state."""
        try:
            if may_import(receipt.answer):
                check_no_transient_refs(load(receipt.answer), receipt.answer, "it", self._spec.storage is not None)
        except Exception as error:
            return failure_receipt(
                message, UsageError(f"the message was executed, but its result cannot be stored: {error}")
            )
        return receipt

    def _send_locally(self, sender: str, command: OutboxCommand, method: str = "") -> Any:
        """Send a command to an actor in this replica's own log, and return the result.

        Args:
            sender: the actor's id if it is pooled; otherwise empty.
            method: the actor's method that the command calls; empty if it calls none.
        """
        address = sender and f"@{sender}"
        return result(
            self._local_sessions.call(
                OUTBOX_PREFIX + method + address, pack((ENCODE(command),)), False, DELIVERY_CALL_TIMEOUT_S
            )
        )


def _call_receiver(receiver: ActorRef, method: str, command: bytes | None = None) -> Any:
    """Call a method of a receiver and return the result. Without a ``command``, the call is a read."""
    args = () if command is None else (command,)
    if (callers := receiver.callers) is None:
        return get_result(receiver.new_remote_calls().call(method, args, {}), DELIVERY_CALL_TIMEOUT_S)
    return result(callers.call(method + receiver.method_suffix, pack(args), command is None, DELIVERY_CALL_TIMEOUT_S))


def _probe(receiver: ActorRef) -> float:
    """Check with a read that an actor responds, and return the monotonic time of the response.

    Probing comes first because, if a delivery failed instead, we could not know whether it had been executed.
    """
    _call_receiver(receiver, CLASS_VERSION)
    return time.monotonic()


def _deliver_to_actor(send: SendCommand, command: Receive, may_wait: bool) -> Sequence[Receipt]:
    """Deliver a batch of messages to a replicated actor, and return their receipts.

    Args:
        may_wait: whether to retry later if the actor's state is at its size limit, instead of failing the message.
    Raises:
        Undelivered: no message was executed. After any other exception, the outcome is unknown.
    """
    first, *others = command.messages
    try:
        return _decode_receipts(send(command, first.method))
    except NotHere as moved:
        raise Undelivered(str(moved)) from moved
    except (UsageError, *MISSING_CODE_ERRORS) as refusal:
        if others or isinstance(refusal, StateNotCopyable) or (isinstance(refusal, StateTooLarge) and may_wait):
            # Retry later. After a batch, the next attempt starts with a single message, which isolates the refused one.
            # A receiver that is full may have space by then, and a suspended call may have finished.
            raise Undelivered(str(refusal)) from refusal
        # The refusal is final. Deliver it in the message's place and under the message's number, so that no other
        # dispatcher can still execute the message.
        replacement = Message(
            REFUSE, pack((pack_exception(refusal),)), first.then, number=first.number, in_doubt=first.in_doubt
        )
    return _decode_receipts(send(Receive(command.sender, [replacement])))
