"""Sends a handle's ``.remote()`` calls through Ray, in order and exactly once, and returns their ObjectRefs.

`inventory.add.remote("apple", 3)` takes these steps:
1. `RemoteCalls` builds a `Command` with the next sequence number of the handle's session, and sends it straight to the
   leader without waiting for a response.
2. It also passes the command to a gateway, one of the Ray actors that host a replica. The result of that Ray call
   (`Gateway.call`) is the ObjectRef's value.
3. The gateway's replica reads the committed command from the shared log, and so computes the result itself. Only if the
   command is missing, because the leader has died, does the gateway send it to the new leader. The log executes a
   command once, however often it arrives.

A command with ObjectRef arguments, with large arguments or for a pool goes only to the gateway, which restores the
order (`Gateway.call_in_turn`).

Calls are sent on the caller's thread, under a reentrant lock per `RemoteCalls`. One daemon thread per process (`Watch`)
resends overdue commands and fills the gaps that failed calls leave in a session. It takes the same locks, one at a
time, and releases them before it waits for the log.
"""

from __future__ import annotations

import contextlib
import math
import threading
import time
import uuid
from collections import deque
from functools import partial
from typing import Any, NamedTuple
from weakref import WeakSet

import msgspec
import ray
from ray.exceptions import ActorDiedError, ActorUnschedulableError, GetTimeoutError, RayTaskError, TaskCancelledError

from rayrdma.actors.objects.client.blocking import within
from rayrdma.actors.objects.client.session_pool import Callers
from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.node.errors import MajorityLost
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.ray_support.head import HeadLost, get, head
from rayrdma.actors.ray_support.nodes import connection
from rayrdma.actors.ray_support.ray_private import never_start_ray
from rayrdma.model.cached import cached_property
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused, UnknownSession
from rayrdma.storage.journal import Moved

FEW = 64
"""The number of tracked calls at which finished ones are first pruned. The threshold then grows with the backlog."""
TOGETHER, SOON = 8, 0.0001
"""Up to `TOGETHER` calls that are at most `SOON` apart go to the leader as one batch, so that it wakes and commits
once. The gateway submits the calls of a final, incomplete batch.
"""
LONG = 1 << 16
"""Ray may pass larger arguments through its object store. It then has to resolve them, and later calls can overtake."""
SESSION_CHECK_AFTER_S = 1.0
"""Idle time after which a session is checked before its next use. The log may have evicted it meanwhile."""
LATE = 0.02
"""The time after which an unfinished call is overdue: it may be waiting for a command that never reached the log."""
MONITOR_INTERVAL_S = 0.02
"""The interval between the background thread's checks for overdue calls."""
RESEND_TIMEOUT_S = 0.5
"""How long to wait for the response to a command that was resent to the leader."""
GAP_FILL_INTERVAL_S = 0.5
"""The minimum interval between attempts to fill the gaps in one session."""
SLOW_CALL_S = 0.5
"""How long a call must have been overdue to count as slow."""
_is_reference = partial(type.__instancecheck__, ray.ObjectRef)


class UnderWay(NamedTuple):
    """A call that was sent through Ray and may still be in flight.

    Attributes:
        command: the command that was sent.
        answer: the ObjectRef of the call's result.
        resolves: whether Ray has to resolve ObjectRefs among the arguments first.
        until: the monotonic time at which the call becomes overdue.
    """

    command: Command
    answer: ray.ObjectRef
    resolves: bool
    until: float


class RemoteCalls:
    """A client session whose calls go through Ray. It belongs to one handle, or to several handles of one pool."""

    def __init__(self, ref: ObjectInfo) -> None:
        self._info = ref
        self.actor_id = ref.spec.origin
        self.forked()
        forks.tell(self)

    def forked(self) -> None:
        """Reset to having no session and no calls in flight, initially and in a forked child."""
        self._turn = threading.RLock()
        self._session = self._last = 0
        self._nonce = ""  # the nonce that opened the session; empty if the session must not be used again
        self._called = 0.0
        self._connection: tuple[str, str] | None = None  # the connection to Ray through which the calls were made
        self._under_way: deque[UnderWay] = deque()
        self._untold: list[Command] = []  # the batch of commands that has not been sent to the leader yet
        self._look_at = FEW
        self._looked_after = 0.0
        self._in_log = 0  # the sequence number of the last call that is known to be in the log
        self.watched = False  # whether this session is registered for the background thread's next check
        self._resolves = 0  # the sequence number of the last call that may reach the log late or never
        self._has_references = 0  # the sequence number of the last call with an ObjectRef among its arguments

    def call(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> ray.ObjectRef:
        """Submit a method call, and return an ObjectRef of its result.

        Raises:
            UsageError: this process was forked from one that is connected to Ray, so it cannot use Ray.
        """
        if within(self._turn):
            return self._inner.call(method, args, kwargs)
        after_pause = time.monotonic() > self._called + SOON
        forks.expect_ray()
        ray_args: tuple[Any, ...] = (*args, *kwargs.values())
        has_references = references(args, kwargs)
        # Each Ray argument costs time, so pack them into one, unless Ray has to resolve ObjectRefs among them.
        arguments, names = (b"", tuple(kwargs)) if has_references else (self._info.spec.pack(args, kwargs), ())
        ray_args = ray_args if has_references else ()
        gateways, callers = self._info.gateways, self._info.callers
        if callers is not None:
            callers.settle()
        gateway = gateways.present()
        # A read bypasses the log, unless it could overtake earlier commands. Then it is sent as a command too.
        if self._info.spec.skips_log(method) and not self._some_wait:
            gateway_method = (
                gateway.call_in_turn if has_references or callers is None or self._info.spec.is_pool else gateway.call
            )
            return gateways.watched(gateway_method.remote(ENCODE((ReadCall(method, arguments), names)), *ray_args))
        with self._turn:
            self._forget_disconnected(gateways.connection)
            idle = time.monotonic() > self._called + SESSION_CHECK_AFTER_S
            if idle or len(self._under_way) >= self._look_at:
                self._forget_answered()
            if idle and not self._under_way:
                self._resume_session()
            self._last = number = self._last + 1
            try:
                done_below = self._under_way[0].command.number if self._under_way else number
                command = Command(self._session, number, done_below, method, arguments)
                # A call to a pool may have to be forwarded to an actor that has moved out. It takes the gateway's slow
                # path, so that it does not block other calls meanwhile.
                if has_references or len(arguments) > LONG or self._info.spec.is_pool:
                    self._resolves = number
                if has_references:
                    self._has_references = number
                if callers is None or done_below <= self._resolves:
                    result_ref = gateway.call_in_turn.remote(ENCODE((command, names)), *ray_args)
                else:
                    result_ref = gateway.call.remote(ENCODE((command, names)))
                    self._untold.append(command)
                    if len(self._untold) == TOGETHER or after_pause:
                        batch, self._untold = self._untold, []
                        callers.tell(batch)  # the commands usually reach the log before Ray has reached the gateway
                self._called = time.monotonic()
                self._under_way.append(UnderWay(command, result_ref, has_references, self._called + LATE))
            # After Ctrl-C this sequence number may never reach the log, and later calls would wait for the gap.
            except BaseException:
                self._resolves = number
                raise
            if has_references or not self.watched:
                _watch.add(self)
            return gateways.watched(result_ref)

    def _resume_session(self) -> None:
        """Continue with the current session if the log still has it, or else open a new one.

        Each new session may evict another caller's, so an idle handle must not open one for every call.
        """
        self._untold.clear()  # no call is in flight, so the gateway has already submitted these commands
        if not (self._nonce and self._touch_session()):
            self._nonce, nonce = "", uuid.uuid4().hex
            self._session, self._last = self._open(nonce), 0
            self._nonce = nonce
        self._resolves, self._has_references, self._in_log = 0, 0, self._last

    def _touch_session(self) -> bool:
        """Fill the gaps that failed calls have left in the session, and return whether the session still exists."""
        last = Command(self._session, self._last, self._last, "", b"")
        if (callers := self._info.callers) is None:
            get(self._info.gateways.present().fill.remote(ENCODE(last)))
            return self._open(self._nonce) == self._session
        with callers.one() as caller:
            return not isinstance(caller.client.fill(last), UnknownSession | RequestRefused)

    def _open(self, nonce: str) -> int:
        if (callers := self._info.callers) is None:
            return get(self._info.gateways.present().open.remote(nonce))  # type: ignore[no-any-return]
        with callers.one() as caller:
            return caller.client.open(nonce)

    def _forget_disconnected(self, current: tuple[str, str] | None) -> None:
        """Drop the calls and the session of an earlier connection to Ray, whose ObjectRefs are invalid now."""
        if self._connection != current:
            self._under_way.clear()
            self._untold.clear()
            self._connection, self._called, self._nonce = current, 0.0, ""

    def _forget_answered(self) -> None:
        self._forget_disconnected(connection())
        result_refs = [call.answer for call in self._under_way]
        done = set(ray.wait(result_refs, num_returns=len(result_refs), timeout=0)[0]) if result_refs else set()
        while self._under_way and self._under_way[0].answer in done:
            self._under_way.popleft()
        self._look_at = max(FEW, 2 * len(self._under_way))

    def look_after(self) -> bool:
        """Resend overdue commands, which may have been lost with a leader. Return whether to check again later.

        This avoids Ray's API where it can, because Ray kills the process if another thread shuts Ray down during a
        call. As a result, the ObjectRefs of a handle's last calls are kept until its next call.
        """
        callers = self._info.callers
        with self._turn:
            waiting = [call for call in self._under_way if call.command.number > self._in_log]
            overdue = [call.command for call in waiting if call.until < time.monotonic()]
            # A call whose arguments Ray had to resolve may have failed before reaching the log, which blocks later
            # calls.
            may_have_gap = bool(waiting) and self._in_log < self._resolves
        if callers is None or may_have_gap:
            return ray.is_initialized() and self._fill()
        if not overdue:
            return bool(waiting)
        try:
            with callers.one() as caller:
                # A response to the last command proves that all earlier ones are in the log.
                caller.client.ask(overdue[-1], RESEND_TIMEOUT_S)
        except GetTimeoutError:  # there is no leader; move on, because other actors may have overdue calls too
            return True
        except AskAgain:
            self._hand_over(callers, overdue)
            return True
        with self._turn:
            if self._session == overdue[-1].session:
                self._in_log = overdue[-1].number
        return True

    def _fill(self) -> bool:
        """Fill the gaps before the oldest call in flight with no-ops. Return whether any call is still in flight.

        A call that was cancelled, or whose ObjectRef argument failed, never reaches the log, and later calls wait for
        its sequence number. Filling also keeps the session from being evicted while Ray resolves an argument. This step
        replaces resending when a gap is possible or when only Ray reaches the actor.
        """
        with self._turn:
            self._forget_answered()
            if not self._under_way:
                return False
            if time.monotonic() < max(self._under_way[0].until, self._looked_after + GAP_FILL_INTERVAL_S):
                return True
            self._looked_after = time.monotonic()
            overdue = [call.command for call in self._under_way if not call.resolves]
            first = self._under_way[0].command
            last_finished = msgspec.structs.replace(first, number=first.number - 1)
        if self._info.callers is None:
            get(self._info.gateways.present().fill.remote(ENCODE(last_finished)))
            return True
        with self._info.callers.one() as caller:
            caller.client.fill(last_finished)
        with self._turn:
            if self._session == last_finished.session:
                self._in_log = max(self._in_log, last_finished.number)
        self._hand_over(self._info.callers, overdue)
        return True

    def _hand_over(self, callers: Callers, overdue: list[Command]) -> None:
        """Send these commands to the leader in order, and stop at the first that has to wait for a missing one.

        After a gateway's death Ray may retry calls in a different order, and a call that arrives early blocks the rest.
        """
        with contextlib.suppress(AskAgain, GetTimeoutError), callers.one() as caller:
            for command in overdue:
                caller.client.ask(command, RESEND_TIMEOUT_S)

    @property
    def any_under_way(self) -> bool:
        """Whether any call of this session is still in flight."""
        if within(self._turn):
            return self._inner.any_under_way
        if not self._under_way:
            return False
        with self._turn:
            self._forget_answered()
            return bool(self._under_way)

    @property
    def has_slow_call(self) -> bool:
        """Whether a call has been in flight for so long that it keeps the session from forgetting later results."""
        if within(self._turn):
            return False
        with self._turn:
            self._forget_answered()
            return bool(self._under_way) and time.monotonic() > self._under_way[0].until + SLOW_CALL_S

    @property
    def awaits_argument(self) -> bool:
        """Whether Ray may still be resolving an ObjectRef argument of a call in flight."""
        try:
            return self._under_way[0].command.number <= self._has_references
        except IndexError:
            return False

    def is_answered(self, result_ref: ray.ObjectRef) -> bool:
        """Return whether a call of this session has finished, or never will because Ray was disconnected."""
        return self._connection != connection() or bool(ray.wait([result_ref], timeout=0)[0])

    @property
    def _some_wait(self) -> bool:
        """Whether a command in flight might reach the log only after a read that is sent now."""
        if not self._resolves and self._info.callers is not None:
            return False
        with self._turn:
            self._forget_answered()
            first = self._under_way[0].command.number if self._under_way else math.inf
            return first <= self._resolves or (self._info.callers is None and first < math.inf)

    @cached_property
    def _inner(self) -> RemoteCalls:
        """A second session, for calls from a signal handler or ``__del__`` that interrupts a call on the same thread.

        Such a call cannot wait for the interrupted one to finish.
        """
        return RemoteCalls(self._info)


def answer_of(call: ray.ObjectRef, timeout: float | None = None) -> Any:
    """Wait for a call through Ray and return its result. Raise the method's own exception, without Ray's wrapper."""
    try:
        return get(call, timeout)
    except TaskCancelledError:
        head().check()  # if the call was cancelled because Ray's head is lost, raise HeadLost instead
        raise
    except RayTaskError as error:
        raise error.cause from error


def references(args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    """Return whether any top-level argument is an ObjectRef, which Ray has to resolve."""
    return any(map(_is_reference, (*args, *kwargs.values()) if kwargs else args))


class Watch:
    """The background thread that checks this process's calls in flight, so that none waits for a lost command."""

    def __init__(self) -> None:
        # A wake-up signal, locked while there is no work. Unlike an Event, a Lock is safe to interrupt with Ctrl-C.
        self._none = threading.Lock()
        self._none.acquire()
        self._calls: WeakSet[RemoteCalls] = WeakSet()
        # Strong references: a session that awaits an argument must outlive its handle.
        self._kept: set[RemoteCalls] = set()
        self._thread: threading.Thread | None = None

    def add(self, calls: RemoteCalls) -> None:
        """Monitor a session until its calls have finished, and start the thread if it is not running."""
        calls.watched = True
        self._calls.add(calls)
        if calls.awaits_argument:
            self._kept.add(calls)
        with contextlib.suppress(RuntimeError):  # the lock is already released, so the thread will wake anyway
            self._none.release()
        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self._run, name="in-flight call monitor", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        never_start_ray()
        while self._none.acquire():
            time.sleep(MONITOR_INTERVAL_S)
            self._look()

    def _look(self) -> None:
        """Check each registered session once, and keep no local reference to any of them afterwards.

        Otherwise this thread could free their ObjectRefs at a later time, and Ray kills the process if that coincides
        with a shutdown.
        """
        for calls in list(self._calls):
            self._calls.discard(calls)
            self._kept.discard(calls)
            # Clear the flag first: the check sees earlier calls, and a later call registers again.
            calls.watched = False
            with background_failures.attempt(calls.actor_id, "resending of .remote() calls"):
                in_flight = True
                try:
                    in_flight = calls.look_after()
                except (ActorDiedError, ActorUnschedulableError, MajorityLost, Moved, HeadLost):
                    in_flight = False  # the calls themselves fail with this error
                finally:
                    if in_flight:
                        self.add(calls)


_watch = Watch()
