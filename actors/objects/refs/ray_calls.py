"""The calls of one handle that go through Ray, and give ObjectRefs.

What happens in `inventory.add.remote("apple", 3)`:
1. `RemoteCalls` makes a `Command` of it, with the next number of the handle's session, and sends that to the replica
   that leads, without waiting for an answer.
2. It asks one of Ray's actors that hold a replica for the answer, which is the ObjectRef's value: see `Gateway.call`.
3. That actor reads in the shared log what was decided, so it has the answer by itself. Only if the command is not
   there, for the leader has died, it asks who leads now. The log carries a command out once, however often it comes.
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
"""So many calls may be under way before it is looked which of them have ended."""
TOGETHER, SOON = 8, 0.0001
"""So many calls are handed to the leader together if no more than so many seconds are between them: it decides them at
once, and wakes up once. Ray's actor asks for those that come last."""
LONG = 1 << 16
"""Ray may send longer arguments through its object store, and has to resolve them: later calls overtake them then."""
SESSION_CHECK_AFTER_S = 1.0
"""Idle time after which a session is checked before its next use. The log may have evicted it meanwhile."""
LATE, LATER = 0.02, 0.5
"""Seconds without an answer after which a call may be waiting for one that never came into the log, and between two
times that this is seen to."""
_is_reference = partial(type.__instancecheck__, ray.ObjectRef)


class UnderWay(NamedTuple):
    """A call that may not have been answered yet.

    Attributes:
        resolves: whether Ray has to resolve its arguments first.
        until: when it is late.
    """

    command: Command
    answer: ray.ObjectRef
    resolves: bool
    until: float


class RemoteCalls:
    """Those of one handle."""

    def __init__(self, info: ObjectInfo) -> None:
        self._info = info
        self.actor_id = info.spec.origin
        self.forked()
        forks.tell(self)

    def forked(self) -> None:
        """Nothing is under way."""
        self._turn = threading.RLock()
        self._session = self._last = 0
        self._nonce = ""  # that opened the session; empty if the session must not be used again
        self._called = 0.0
        self._connection: tuple[str, str] | None = None  # to Ray, that the calls went by
        self._under_way: deque[UnderWay] = deque()
        self._untold: list[Command] = []  # which the leader has not been handed yet
        self._look_at = FEW
        self._looked_after = 0.0
        self._in_log = 0  # the number of the last call that is known to be there
        self.watched = False  # whether the thread that looks after late calls will look at these
        self._resolves = 0  # the number of the last call whose arguments Ray has to resolve
        self._has_references = 0  # the number of the last call with an ObjectRef among its arguments

    def call(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> ray.ObjectRef:
        """Call a method.

        Raises:
            UsageError: this process was forked from one that has Ray.
        """
        if within(self._turn):
            return self._inner.call(method, args, kwargs)
        paused = time.monotonic() > self._called + SOON
        forks.expect_ray()
        apart: tuple[Any, ...] = (*args, *kwargs.values())
        resolves = references(args, kwargs)
        # Ray takes long for every argument, and resolves those that are references.
        arguments, names = (b"", tuple(kwargs)) if resolves else (self._info.spec.pack(args, kwargs), ())
        apart = apart if resolves else ()
        gateways, callers = self._info.gateways, self._info.callers
        if callers is not None:
            callers.settle()
        gateway = gateways.present()
        if self._info.spec.skips_log(method) and not self._some_wait:  # else it has its place in the log, behind them
            take = gateway.call_in_turn if resolves or callers is None or self._info.spec.is_pool else gateway.call
            return gateways.watched(take.remote(ENCODE((ReadCall(method, arguments), names)), *apart))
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
                # A call of a pool may have to follow its object, and must not hold up the others meanwhile.
                if resolves or len(arguments) > LONG or self._info.spec.is_pool:
                    self._resolves = number
                if resolves:
                    self._has_references = number
                if callers is None or done_below <= self._resolves:
                    answer = gateway.call_in_turn.remote(ENCODE((command, names)), *apart)
                else:
                    answer = gateway.call.remote(ENCODE((command, names)))
                    self._untold.append(command)
                    if len(self._untold) == TOGETHER or paused:
                        untold, self._untold = self._untold, []
                        callers.tell(untold)  # they are in the log before Ray has found the actor
                self._called = time.monotonic()
                self._under_way.append(UnderWay(command, answer, resolves, self._called + LATE))
            except BaseException:  # Ctrl-C: like one whose argument fails, it may never come, and the next ones wait
                self._resolves = number
                raise
            if resolves or not self.watched:
                _watch.add(self)
            return gateways.watched(answer)

    def _resume_session(self) -> None:
        """Continue with the present session if the log still has it, or else open one.

        Each new session may evict another caller's, so an idle handle must not open one for every call.
        """
        self._untold.clear()  # they have ended
        if not (self._nonce and self._touch_session()):
            self._nonce, nonce = "", uuid.uuid4().hex
            self._session, self._last = self._open(nonce), 0
            self._nonce = nonce
        self._resolves, self._has_references, self._in_log = 0, 0, self._last

    def _touch_session(self) -> bool:
        """Close the gaps that failed calls have left in the session, and return whether it still exists."""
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

    def _forget_disconnected(self, present: tuple[str, str] | None) -> None:
        """After `ray.shutdown()` nobody can ask for the answers of earlier calls, nor whether there are any."""
        if self._connection != present:
            self._under_way.clear()
            self._untold.clear()
            self._connection, self._called, self._nonce = present, 0.0, ""

    def _forget_answered(self) -> None:
        self._forget_disconnected(connection())
        answers = [call.answer for call in self._under_way]
        done = set(ray.wait(answers, num_returns=len(answers), timeout=0)[0]) if answers else set()
        while self._under_way and self._under_way[0].answer in done:
            self._under_way.popleft()
        self._look_at = max(FEW, 2 * len(self._under_way))

    def look_after(self) -> bool:
        """See to it that late calls are in the log, for some may be lost with a leader: whether there are others.

        Ray is asked only if it must be, for it ends this process if another thread shuts it down meanwhile. So the
        ObjectRefs of a handle's last calls are kept until its next one.
        """
        callers = self._info.callers
        with self._turn:
            waiting = [call for call in self._under_way if call.command.number > self._in_log]
            late = [call.command for call in waiting if call.until < time.monotonic()]
            # One whose arguments Ray had to resolve may have failed, and never come: the others wait for it.
            missing = bool(waiting) and self._in_log < self._resolves
        if callers is None or missing:
            return ray.is_initialized() and self._fill()
        if not late:
            return bool(waiting)
        try:
            with callers.one() as caller:
                caller.client.ask(late[-1], LATER)  # which is there only if those before it are
        except GetTimeoutError:  # nobody leads; other objects have late calls, too
            return True
        except AskAgain:
            self._hand_over(callers, late)
            return True
        with self._turn:
            if self._session == late[-1].session:
                self._in_log = late[-1].number
        return True

    def _fill(self) -> bool:
        """The same where arguments have to be resolved by Ray, or only Ray reaches the object.

        Those before the first call that has not ended may be missing in the log: one that was cancelled, or whose
        argument failed. The others wait for them. Filling also keeps the session from being evicted while Ray resolves
        an argument.
        """
        with self._turn:
            self._forget_answered()
            if not self._under_way:
                return False
            if time.monotonic() < max(self._under_way[0].until, self._looked_after + LATER):
                return True
            self._looked_after = time.monotonic()
            late = [call.command for call in self._under_way if not call.resolves]
            first = self._under_way[0].command
            ended = msgspec.structs.replace(first, number=first.number - 1)
        if self._info.callers is None:
            get(self._info.gateways.present().fill.remote(ENCODE(ended)))
            return True
        with self._info.callers.one() as caller:
            caller.client.fill(ended)
        with self._turn:
            if self._session == ended.session:
                self._in_log = max(self._in_log, ended.number)
        self._hand_over(self._info.callers, late)
        return True

    def _hand_over(self, callers: Callers, late: list[Command]) -> None:
        """Have these in the log, one after the other, up to one that has to wait for another call.

        Ray may have made them again in another order when an actor had died, and the first to come holds up the others.
        """
        with contextlib.suppress(AskAgain, GetTimeoutError), callers.one() as caller:
            for command in late:
                caller.client.ask(command, LATER)

    @property
    def any_under_way(self) -> bool:
        """Whether a call has not been answered yet."""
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
            return bool(self._under_way) and time.monotonic() > self._under_way[0].until + LATER

    @property
    def awaits_argument(self) -> bool:
        """Whether Ray may still be resolving an argument of a call."""
        try:
            return self._under_way[0].command.number <= self._has_references
        except IndexError:
            return False

    def is_answered(self, answer: ray.ObjectRef) -> bool:
        """Whether one of these calls has been answered, or never will be."""
        return self._connection != connection() or bool(ray.wait([answer], timeout=0)[0])

    @property
    def _some_wait(self) -> bool:
        """Whether a call under way may come into the log after a read that is made now."""
        if not self._resolves and self._info.callers is not None:
            return False
        with self._turn:
            self._forget_answered()
            first = self._under_way[0].command.number if self._under_way else math.inf
            return first <= self._resolves or (self._info.callers is None and first < math.inf)

    @cached_property
    def _inner(self) -> RemoteCalls:
        """Those that a signal handler or a ``__del__`` makes in the midst of another one, which can not wait for it."""
        return RemoteCalls(self._info)


def answer_of(call: ray.ObjectRef, timeout: float | None = None) -> Any:
    """What a method has returned that was called through Ray. What it has raised is raised here."""
    try:
        return get(call, timeout)
    except TaskCancelledError:
        head().check()  # which says why
        raise
    except RayTaskError as error:
        raise error.cause from error


def references(args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    """Whether Ray has to resolve an argument."""
    return any(map(_is_reference, (*args, *kwargs.values()) if kwargs else args))


class Watch:
    """Sees to it every now and then that no call of this process waits in vain, as long as there are any under way."""

    def __init__(self) -> None:
        self._none = threading.Lock()  # is held until there are some; unlike an event's, its methods can be interrupted
        self._none.acquire()
        self._calls: WeakSet[RemoteCalls] = WeakSet()
        self._kept: set[RemoteCalls] = set()  # their sessions must stay alive even if their handles are dropped
        self._thread: threading.Thread | None = None

    def add(self, calls: RemoteCalls) -> None:
        """Look after these until they are answered."""
        calls.watched = True
        self._calls.add(calls)
        if calls.awaits_argument:
            self._kept.add(calls)
        with contextlib.suppress(RuntimeError):  # it is free
            self._none.release()
        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self._run, name="calls under way", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        never_start_ray()
        while self._none.acquire():
            time.sleep(LATE)
            self._look()

    def _look(self) -> None:
        """Look after all once, and keep none of them afterwards.

        Else this thread would free their ObjectRefs later, and Ray ends the process if it is being shut down just then.
        """
        for calls in list(self._calls):
            self._calls.discard(calls)
            self._kept.discard(calls)
            calls.watched = False  # before the look, which sees every call that was made until now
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
