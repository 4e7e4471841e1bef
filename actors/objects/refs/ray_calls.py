"""Sends a handle's ``.remote()`` calls through Ray, in order and exactly once, and returns their ObjectRefs.

This is the fallback for calls that ``actors/objects/direct/`` cannot make. Such a call takes these steps:
1. `RemoteCalls` builds a `Command` with the next sequence number of the handle's session, and sends it straight to the
   leader without waiting for a response.
2. It also passes the command to a gateway, one of the Ray actors that host a replica. The result of that Ray call
   (`Gateway.call`) is the ObjectRef's value.
3. The gateway's replica reads the committed command from the shared log, and so computes the result itself. Only if the
   command is missing, because the leader has died, does the gateway send it to the new leader. The log executes a
   command once, however often it arrives.

A command with ObjectRef arguments, with large arguments or for a pool goes only to the gateway, which restores the
order (`Gateway.call_in_turn`).

Ray may reorder calls, and only the log restores their order. A read therefore bypasses the log only if no other call is
in flight. If the next call is made before that read has finished, the gateway waits for the read first.

Calls are sent on the caller's thread, under a reentrant lock per `RemoteCalls`. One background job for each
(`InFlightMonitor`) resends overdue commands and fills the gaps that failed calls leave in a session. It takes the same
lock, and releases it before it waits for the log.
"""

from __future__ import annotations

import contextlib
import threading
import uuid
import weakref
from collections import deque
from functools import partial
from itertools import takewhile
from typing import Any, NamedTuple, Protocol

import msgspec
import ray
from ray.exceptions import ActorDiedError, ActorUnschedulableError, GetTimeoutError, RayTaskError, TaskCancelledError

from rayrdma.actors.objects.client.blocking import held_by_this_thread
from rayrdma.actors.objects.client.session_pool import SessionPool
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.common.scheduler import NEVER, Job
from rayrdma.actors.objects.node.errors import MajorityLost
from rayrdma.actors.objects.refs.early_cancel import cancel_callbacks
from rayrdma.actors.objects.refs.gateway_selector import GatewaySelector
from rayrdma.actors.objects.spec.actor_spec import ActorSpec
from rayrdma.actors.ray_support.head import HeadLost, get, head
from rayrdma.actors.ray_support.nodes import connection
from rayrdma.model.cached import cached_property
from rayrdma.model.regions import ENCODE
from rayrdma.replication.client.session import Session
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused, UnknownSession
from rayrdma.replication.serde.values import MSGPACK_TYPES
from rayrdma.steady_clock import monotonic
from rayrdma.storage.journal import Moved

MIN_PRUNE_THRESHOLD = 64
"""The number of tracked calls at which finished ones are first pruned. The threshold then grows with the backlog."""
MAX_BATCHED_CALLS, BATCH_GAP_S = 8, 0.0001
"""Up to `MAX_BATCHED_CALLS` calls that are at most `BATCH_GAP_S` apart go to the leader as one batch, so that it wakes
and commits once. The gateway submits the calls of a final, incomplete batch.
"""
MAX_INLINE_ARGUMENT_BYTES = 1 << 16
"""The maximum size of arguments that Ray delivers in order. It may pass larger ones through its object store, and later
calls can then overtake while it fetches them.
"""
SESSION_CHECK_AFTER_S = 1.0
"""Idle time after which a session is checked before its next use. The log may have evicted it meanwhile."""
OVERDUE_AFTER_S = 0.02
"""The time after which an unfinished call is overdue: it may be waiting for a command that never reached the log."""
MONITOR_INTERVAL_S = 0.02
"""The interval between the background job's checks for overdue calls."""
RESEND_TIMEOUT_S = 0.5
"""How long to wait for the response to a command that was resent to the leader."""
GAP_FILL_INTERVAL_S = 0.5
"""The minimum interval between attempts to fill the gaps in one session."""
SLOW_CALL_S = 0.5
"""How long a call must have been overdue to count as slow."""
LOG_GONE_ERRORS = (ActorDiedError, ActorUnschedulableError, MajorityLost, Moved, HeadLost)
"""The errors after which resending a command is pointless."""
_is_reference = partial(type.__instancecheck__, ray.ObjectRef)


class InFlightCall(NamedTuple):
    """A call that was sent through Ray and may still be in flight.

    Attributes:
        command: the command that was sent.
        answer: the ObjectRef of the call's result.
        resolves: whether the command must wait for an ObjectRef: an argument, or the result of an earlier read.
        until: the monotonic time at which the call becomes overdue.
    """

    command: Command
    answer: ray.ObjectRef
    resolves: bool
    until: float


class CallMark(NamedTuple):
    """A call in a session, together with everything that was sent before it.

    Attributes:
        position: the session's `RemoteCalls.position` after the call.
        result_refs: the ObjectRef of a read that was bypassing the log then, if any, and that of the call.
    """

    session: RemoteCalls
    position: tuple[int, int]
    result_refs: tuple[ray.ObjectRef, ...]

    def first_unfinished(self) -> ray.ObjectRef | None:
        """Return the ObjectRef of one of those calls that is still in flight, or None if all have finished."""
        for result_ref in self.result_refs:
            if not self.session.is_finished(result_ref):
                return result_ref
        # A call finishes before the earlier ones if it is cancelled, or if its argument fails.
        return self.session.first_unfinished(self.position)


class Results:
    """The ObjectRefs of one call, for Ray's ``num_returns``.

    Attributes:
        count: how many there are.
        refs: the call's ObjectRefs, once it has been submitted. It stays empty unless there are several.
    """

    def __init__(self, count: int) -> None:
        self.count = count
        self.refs: list[ray.ObjectRef] = []

    def submit(self, gateway_method: Any, *args: Any, **kwargs: Any) -> ray.ObjectRef:
        """Call a gateway, and return the first ObjectRef. All of them are resolved together."""
        if self.count <= 1:
            return gateway_method.remote(*args, **kwargs)
        self.refs = gateway_method.options(num_returns=self.count).remote(*args, **kwargs)
        return self.refs[0]


ONE_RESULT = Results(1)


class CallTarget(Protocol):
    """The parts of an `ActorRef` that a session uses."""

    spec: ActorSpec

    @property
    def callers(self) -> SessionPool | None: ...

    @property
    def gateways(self) -> GatewaySelector: ...


class HandleCalls(Protocol):
    """The sender of one handle's ``.remote()`` calls. The default methods are those of a stand-alone actor."""

    @property
    def any_in_flight(self) -> bool: ...

    def call(
        self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], results: Results = ONE_RESULT
    ) -> ray.ObjectRef: ...

    def call_in_order(
        self,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: float | None = None,
        results: Results = ONE_RESULT,
    ) -> ray.ObjectRef:
        """Submit a call with `call`, because no call to another actor has to precede it."""
        return self.call(method, args, kwargs, results)

    def wait_for_pool(self) -> None:
        """Return at once, because none of the calls goes to a pool."""
        return

    def has_moved(self) -> bool:
        """Return False, because a stand-alone actor never moves."""
        return False


class RemoteCalls(HandleCalls):
    """A client session whose calls go through Ray. It belongs to one handle, or to several handles of one pool."""

    def __init__(self, ref: CallTarget) -> None:
        self._ref = ref
        self.actor_id = ref.spec.origin
        self._monitor = InFlightMonitor(self)
        self.forked()
        forks.register(self)

    def forked(self) -> None:
        """Reset to having no session and no calls in flight, initially and in a forked child."""
        self._lock = threading.RLock()
        self._session = Session()
        self._nonce = ""  # the nonce that opened the session; empty if the session must not be used again
        self._last_call_at = 0.0
        self._connection: tuple[str, str] | None = None  # the connection to Ray through which the calls were made
        self._in_flight: deque[InFlightCall] = deque()
        self._read: ray.ObjectRef | None = None  # an unfinished read that bypasses the log
        self._read_has_references = False
        self._cancelled: set[tuple[int, int]] = set()  # the positions of the cancelled calls that may still execute
        self._unsent_batch: list[Command] = []  # the batch of commands that has not been sent to the leader yet
        self._prune_threshold = MIN_PRUNE_THRESHOLD
        self._last_fill_at = 0.0
        self._last_logged = 0  # the sequence number of the last call that is known to be in the log
        self._last_unordered = 0  # the sequence number of the last call that may reach the log late or never
        self._last_with_references = 0  # the sequence number of the last call that waits for an ObjectRef

    def call(
        self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], results: Results = ONE_RESULT
    ) -> ray.ObjectRef:
        """Submit a method call, and return an ObjectRef of its result.

        Raises:
            UsageError: this process was forked from one that is connected to Ray, so it cannot use Ray.
        """
        if held_by_this_thread(self._lock):
            return self._reentrant_calls.call(method, args, kwargs, results)
        after_pause = monotonic() > self._last_call_at + BATCH_GAP_S
        forks.require_ray()
        ray_args: tuple[Any, ...] = (*args, *kwargs.values())
        has_references = has_object_refs(args, kwargs)
        # Each Ray argument costs time, so pack them into one, unless Ray has to resolve ObjectRefs among them.
        arguments, names = (b"", tuple(kwargs)) if has_references else (self._ref.spec.pack(args, kwargs), ())
        ray_args = ray_args if has_references else ()
        gateways, callers = self._ref.gateways, self._ref.callers
        if callers is not None:
            callers.settle()
        gateway = gateways.current()
        with self._lock:
            self._forget_disconnected(gateways.connection)
            if self._ref.spec.skips_log(method) and not self._any_unfinished():
                # Not `Gateway.call`, whose only thread may be held by a later command that waits for this read.
                self._read = results.submit(
                    gateway.call_in_turn, ENCODE((ReadCall(method, arguments), names)), *ray_args
                )
                self._read_has_references = has_references
                return gateways.cancel_on_head_loss(self._read)
            follows_read = self._is_reading()
            waits, may_stall = has_references or follows_read, follows_read and self._read_has_references
            idle = monotonic() > self._last_call_at + SESSION_CHECK_AFTER_S
            if idle or len(self._in_flight) >= self._prune_threshold:
                self._prune_finished()
            if idle and not self._in_flight:
                self._resume_session()
            try:
                oldest = self._in_flight[0].command.number if self._in_flight else None
                command = self._session.next_untracked_command(method, arguments, oldest)
                # A call to a pool may have to be forwarded to an actor that has moved out. It takes the gateway's slow
                # path, so that it does not block other calls meanwhile.
                if has_references or may_stall or len(arguments) > MAX_INLINE_ARGUMENT_BYTES or self._ref.spec.is_pool:
                    self._last_unordered = command.number
                if waits:
                    self._last_with_references = command.number
                if follows_read:
                    # Every command waits for the read, because the one before it may fail or be cancelled.
                    result_ref = results.submit(
                        gateway.call_in_turn, ENCODE((command, names)), *ray_args, after=[self._read]
                    )
                elif callers is None or command.done_below <= self._last_unordered:
                    result_ref = results.submit(gateway.call_in_turn, ENCODE((command, names)), *ray_args)
                else:
                    result_ref = results.submit(gateway.call, ENCODE((command, names)))
                    self._unsent_batch.append(command)
                    if len(self._unsent_batch) == MAX_BATCHED_CALLS or after_pause:
                        batch, self._unsent_batch = self._unsent_batch, []
                        # Sent directly, the commands usually reach the log before Ray has reached the gateway.
                        callers.send_best_effort(batch)
                self._last_call_at = monotonic()
                self._in_flight.append(InFlightCall(command, result_ref, waits, self._last_call_at + OVERDUE_AFTER_S))
            # After Ctrl-C this sequence number may never reach the log, and later calls would wait for it. Record it,
            # so that the gap gets filled.
            except BaseException:
                self._last_unordered = self._session.last
                raise
            self._monitor.watch(self)
            on_cancel = partial(self._cancelled.add, self.position)
            cancel_callbacks.add(results.refs or [result_ref], gateways.connection, on_cancel)
            return gateways.cancel_on_head_loss(result_ref)

    def _resume_session(self) -> None:
        """Continue with the current session if the log still has it, or else open a new one.

        Each new session may evict another caller's, so an idle handle must not open one for every call.
        """
        self._unsent_batch.clear()  # no call is in flight, so the gateway has already submitted these commands
        if not (self._nonce and self._touch_session()):
            self._nonce, nonce = "", uuid.uuid4().hex
            self._session.open(self._open_session(nonce))
            self._nonce = nonce
        self._last_unordered, self._last_with_references, self._last_logged = 0, 0, self._session.last

    def _touch_session(self) -> bool:
        """Fill the gaps that failed calls have left in the session, and return whether the session still exists."""
        last = Command(self._session.id, self._session.last, self._session.last, "", b"")
        if (callers := self._ref.callers) is None:
            self._ref.gateways.query("fill", ENCODE(last))
            return self._open_session(self._nonce) == self._session.id
        with callers.borrow() as caller:
            return not isinstance(caller.fill(last), UnknownSession | RequestRefused)

    def _open_session(self, nonce: str) -> int:
        if (callers := self._ref.callers) is None:
            return self._ref.gateways.query("open", nonce)  # type: ignore[no-any-return]
        with callers.borrow() as caller:
            return caller.open(nonce)

    def _forget_disconnected(self, current: tuple[str, str] | None) -> None:
        """Drop the calls and the session of an earlier connection to Ray, whose ObjectRefs are invalid now."""
        if self._connection != current:
            self._in_flight.clear()
            self._cancelled.clear()
            self._unsent_batch.clear()
            self._connection, self._last_call_at, self._nonce, self._read = current, 0.0, "", None

    def _prune_finished(self) -> None:
        self._forget_disconnected(connection())
        result_refs = [call.answer for call in self._in_flight]
        done = set(ray.wait(result_refs, num_returns=len(result_refs), timeout=0)[0]) if result_refs else set()
        while self._in_flight and self._in_flight[0].answer in done:
            self._in_flight.popleft()
        self._prune_threshold = max(MIN_PRUNE_THRESHOLD, 2 * len(self._in_flight))

    def resend_overdue(self) -> bool:
        """Resend overdue commands, which may have been lost with a leader. Return whether to check again later.

        This avoids Ray's API where it can, because Ray kills the process if another thread shuts Ray down during a
        call. As a result, the ObjectRefs of a handle's last calls are kept until its next call.
        """
        callers = self._ref.callers
        with self._lock:
            waiting = [call for call in self._in_flight if call.command.number > self._last_logged]
            overdue = [call.command for call in waiting if call.until < monotonic()]
            # A call whose arguments Ray had to resolve may have failed before reaching the log, which blocks later
            # calls. A call that waits for a read must not be resent.
            may_have_gap = bool(waiting) and self._last_logged < max(self._last_unordered, self._last_with_references)
        if callers is None or may_have_gap:
            return ray.is_initialized() and self._fill_gaps()
        if not overdue:
            return bool(waiting)
        try:
            with callers.borrow() as caller:
                # A response to the last command proves that all earlier ones are in the log.
                caller.ask(overdue[-1], RESEND_TIMEOUT_S)
        except GetTimeoutError:  # there is no leader; move on, because other actors may have overdue calls too
            return True
        except AskAgain:
            if not self._resend_in_order(callers, overdue):  # an earlier call was cancelled before it reached the log
                with self._lock:
                    if self._session.id == overdue[0].session:
                        self._last_unordered = max(self._last_unordered, overdue[0].number)
            return True
        with self._lock:
            if self._session.id == overdue[-1].session:
                self._last_logged = overdue[-1].number
        return True

    def _fill_gaps(self) -> bool:
        """Fill the gaps before the oldest call in flight with no-ops. Return whether any call is still in flight.

        A call that was cancelled, or whose ObjectRef argument failed, never reaches the log, and later calls wait for
        its sequence number. Filling also keeps the session from being evicted while Ray resolves an argument. This step
        replaces resending when a gap is possible or when only Ray reaches the actor.
        """
        with self._lock:
            self._prune_finished()
            if not self._in_flight:
                return False
            if monotonic() < max(self._in_flight[0].until, self._last_fill_at + GAP_FILL_INTERVAL_S):
                return True
            self._last_fill_at = monotonic()
            overdue = [call.command for call in self._in_flight if not call.resolves]
            first = self._in_flight[0].command
            last_finished = msgspec.structs.replace(first, number=first.number - 1)
        if self._ref.callers is None:
            self._ref.gateways.query("fill", ENCODE(last_finished))
            return True
        with self._ref.callers.borrow() as caller:
            caller.fill(last_finished)
        with self._lock:
            if self._session.id == last_finished.session:
                self._last_logged = max(self._last_logged, last_finished.number)
        self._resend_in_order(self._ref.callers, overdue)
        if self._ref.spec.is_pool and self.has_slow_call:  # the gap may be in the log of an actor that has moved out
            self._ref.gateways.query("fill", ENCODE(last_finished))
        return True

    def _resend_in_order(self, callers: SessionPool, overdue: list[Command]) -> bool:
        """Send these commands to the leader in order, and stop at the first that has to wait for a missing one.

        After a gateway's death Ray may retry calls in a different order, and a call that arrives early blocks the rest.

        Returns:
            False if a command was missing.
        """
        try:
            with contextlib.suppress(GetTimeoutError), callers.borrow() as caller:
                for command in overdue:
                    caller.ask(command, RESEND_TIMEOUT_S)
        except AskAgain:
            return False
        return True

    @property
    def any_in_flight(self) -> bool:
        """Whether any call of this session is still in flight."""
        if held_by_this_thread(self._lock):
            return self._reentrant_calls.any_in_flight
        if not (self._in_flight or self._cancelled) and self._read is None:
            return False
        with self._lock:
            self._forget_disconnected(connection())
            return self._any_unfinished()

    def _any_unfinished(self) -> bool:
        # Check the last call first, so that a long series of calls does not poll all earlier ones each time.
        if self._in_flight and _is_ready(self._in_flight[-1].answer):
            self._prune_finished()
        if not self._in_flight:
            self._settle_cancelled()
        return self._is_reading() or bool(self._in_flight)

    def _settle_cancelled(self) -> None:
        """Decide the cancelled calls before the oldest call in flight, so that the next call may bypass the session.

        Ray reports such a call as finished, although its command may be on its way to the leader.
        """
        finished = self._in_flight[0].command.number - 1 if self._in_flight else self._session.last
        due = {
            (session, number)
            for session, number in self._cancelled.copy()
            if session != self._session.id or number <= finished
        }
        if not due:
            return
        last = Command(self._session.id, finished, finished, "", b"")
        with contextlib.suppress(*LOG_GONE_ERRORS):  # the command can no longer execute
            if self._ref.callers is None:
                self._ref.gateways.query("fill", ENCODE(last))
            else:
                with self._ref.callers.borrow() as caller:
                    caller.fill(last)
        self._cancelled.difference_update(due)

    def _is_reading(self) -> bool:
        if self._read is not None and _is_ready(self._read):
            self._read = None
        return self._read is not None

    @property
    def has_slow_call(self) -> bool:
        """Whether a call is long overdue. Until it ends, the log must keep the results of all later calls."""
        if held_by_this_thread(self._lock):
            return False
        with self._lock:
            self._prune_finished()
            return bool(self._in_flight) and monotonic() > self._in_flight[0].until + SLOW_CALL_S

    @property
    def awaits_argument(self) -> bool:
        """Whether Ray may still be resolving an ObjectRef argument of a call in flight."""
        try:
            return self._in_flight[0].command.number <= self._last_with_references
        except IndexError:
            return False

    @property
    def position(self) -> tuple[int, int]:
        """The session id and the sequence number of the latest command."""
        return self._session.id, self._session.last

    def last_unfinished(self, position: tuple[int, int]) -> Command | None:
        """Return the last unfinished command up to a `position` that is not held up by an ObjectRef, if any."""

        def can_be_logged(call: InFlightCall) -> bool:
            return call.command.number <= position[1] and (not call.resolves or _is_ready(call.answer))

        if not self._in_flight or held_by_this_thread(self._lock):
            return None
        with self._lock:
            self._forget_disconnected(connection())
            if self._session.id != position[0]:
                return None
            commands = {call.answer: call.command for call in takewhile(can_be_logged, self._in_flight)}
        if not commands:
            return None
        done = set(ray.wait([*commands], num_returns=len(commands), timeout=0, fetch_local=False)[0])
        return next((command for answer, command in reversed(commands.items()) if answer not in done), None)

    def mark(self, result_ref: ray.ObjectRef) -> CallMark:
        """Return the mark of the call that has just been submitted."""
        read = self._read
        return CallMark(self, self.position, (result_ref,) if read is None else (read, result_ref))

    def first_unfinished(self, position: tuple[int, int]) -> ray.ObjectRef | None:
        """Return the ObjectRef of the oldest unfinished command up to a `position`, if any."""
        if not (self._in_flight or self._cancelled) or held_by_this_thread(self._lock):
            return None
        with self._lock:
            self._forget_disconnected(connection())
            while self._in_flight and self._session.id == position[0]:
                oldest = self._in_flight[0]
                if oldest.command.number > position[1]:
                    break
                if not _is_ready(oldest.answer):
                    return oldest.answer
                self._in_flight.popleft()
            self._settle_cancelled()
        return None

    def is_finished(self, result_ref: ray.ObjectRef) -> bool:
        """Return whether a call of this session has finished, or never will because Ray was disconnected."""
        return self._connection != connection() or _is_ready(result_ref)

    @cached_property
    def _reentrant_calls(self) -> RemoteCalls:
        """A second session, for calls from a signal handler or ``__del__`` that interrupts a call on the same thread.

        Such a call cannot wait for the interrupted one to finish.
        """
        return RemoteCalls(self._ref)


def _is_ready(result_ref: ray.ObjectRef) -> bool:
    return bool(ray.wait([result_ref], timeout=0, fetch_local=False)[0])


def get_result(call: ray.ObjectRef, timeout: float | None = None) -> Any:
    """Wait for a call through Ray and return its result. Raise the method's own exception, without Ray's wrapper."""
    try:
        return get(call, timeout)
    except TaskCancelledError:
        head().check()  # if the call was cancelled because Ray's head is lost, raise HeadLost instead
        raise
    except RayTaskError as error:
        raise error.cause from error


def has_object_refs(args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    """Return whether any top-level argument is an ObjectRef, which Ray has to resolve."""
    for value in (*args, *kwargs.values()) if kwargs else args:
        if type(value) not in MSGPACK_TYPES and _is_reference(value):
            return True
    return False


class InFlightMonitor:
    """The background job that checks one session's calls in flight, so that none waits for a lost command.

    It refers to the session weakly. Otherwise a worker thread could free the session's ObjectRefs at a later time, and
    Ray kills the process if that coincides with a shutdown.
    """

    def __init__(self, calls: RemoteCalls) -> None:
        self._calls = weakref.ref(calls)
        # A session with an unresolved ObjectRef argument must stay monitored even if its handle is garbage-collected.
        self._pinned: RemoteCalls | None = None
        self._job = Job(calls.actor_id, "resending of .remote() calls", self._check, MONITOR_INTERVAL_S)

    def watch(self, calls: RemoteCalls) -> None:
        """Check the session periodically, until its calls have finished."""
        if calls.awaits_argument:
            self._pinned = calls
        self._job.run_in(MONITOR_INTERVAL_S)

    def _check(self) -> float:
        if (calls := self._calls()) is None:
            return NEVER
        self._pinned, in_flight = None, True
        try:
            in_flight = calls.resend_overdue()
        except LOG_GONE_ERRORS:
            in_flight = False  # the calls themselves fail with this error
        finally:
            if in_flight and calls.awaits_argument:
                self._pinned = calls
        return MONITOR_INTERVAL_S if in_flight else NEVER
