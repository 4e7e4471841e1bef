"""The leader delivers its actor's messages to their receivers. See `rayrdma.replication.state_machine.outbox`."""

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
from rayrdma.actors.objects.client.session_pool import Callers
from rayrdma.actors.objects.code.reference_check import expect_lasting
from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.node.dialing import LocalDialer
from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.objects.refs.pooled_ref import remote_calls_of
from rayrdma.actors.objects.refs.ray_calls import answer_of
from rayrdma.actors.objects.replica.local_calls import LocalCalls
from rayrdma.actors.objects.replica.outbox_view import OutboxView
from rayrdma.actors.objects.services.ray_delivery import Undelivered, call_ray
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import CLASS_VERSION, REFUSE, StateTooLarge
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.serde.calls import LACKING, may_import, pack, raised
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.delivery_attempt import Outcome, carry
from rayrdma.replication.state_machine.outbox_records import (
    ITSELF,
    MAIL,
    Collect,
    FallDue,
    Forget,
    MailCommand,
    Message,
    Receipt,
    Receive,
    Receiver,
    failure,
)

THREADS = 32
"""So many receivers are served at a time."""
TURN = 1.0
"""Seconds after which a receiver that has more and more messages leaves its thread to others."""
PATIENCE = 5.0
"""Seconds without an object's answer after which the status says so, and the courier begins again."""
PAUSE, LONGEST_PAUSE = 0.05, 5.0
"""Seconds between two tries; each time twice as many, up to the second number."""
QUICK = 0.02
"""If a receiver takes fewer seconds for some messages, it gets twice as many next. Its callers wait meanwhile."""
HELD = 60.0
"""Seconds that a restored object has to be upgraded in, before it gets a message that may have ended its last epoch."""
PROBE_VALID_SECONDS = 0.1
"""Time for which a receiver that has responded to a probe is assumed to be available."""
TIMERS_JOB = "firing timers"
LOOK = 1.0
"""Seconds after which a courier sees at the latest that its replica has left, or that the clock was set."""
LOOKS, RINGS = 4, 200
"""A pool's courier spends one part in so many of its time on looking, and lets so many senders' timers ring a look."""
FOUND = 100_000
"""So many receivers are remembered."""
Route = tuple[str, Receiver]
"""A sender, as `OutboxView` identifies it, and a receiver."""

Ask = Callable[..., Any]
"""Sends a `MailCommand`, with the name of the method that it calls, to one actor and returns the result."""

_read_messages = msgspec.msgpack.Decoder(list[Message] | None).decode
_read_receipts = msgspec.msgpack.Decoder(list[Receipt]).decode


class Trouble(NamedTuple):
    """Why the messages for a receiver wait, how often they were tried, and when that is done again."""

    why: str = ""
    tries: int = 0
    again: float = 0.0


class Courier(threading.Thread):
    """That of one replica. It works while the replica leads, with one more thread for each receiver that it serves.

    Args:
        find: gives a receiver for a sender; None: it is gone for ever.
    """

    def __init__(
        self,
        find: Callable[[Receiver, ObjectSpec], ObjectInfo | None],
        outboxes: OutboxView,
        calls: LocalCalls,
        folder: LogDirectory,
        spec: ObjectSpec,
    ) -> None:
        super().__init__(name="courier", daemon=True)
        self._find, self._outboxes, self._spec = find, outboxes, spec
        self._home = Callers(spec.kind, LocalDialer(folder), calls)
        # Receivers as the senders of a namespace mean them, each with the time of its last probe.
        self._found: dict[tuple[Receiver, str | None], tuple[ObjectInfo, float]] = {}
        self._failing: dict[Route, str] = {}  # the background job that is reported for each
        self._timer_retries: dict[str, tuple[float, float]] = {}  # by sender: when to retry, and the last pause
        self._troubles: dict[Route, Trouble] = {}
        self._served: dict[Route, float] = {}  # since when each has the messages that it has not answered
        self._queue: deque[Route] = deque()  # of those that wait for a thread
        self._taking = threading.Lock()
        if spec.storage is not None and spec.storage.stuck:
            why = f"the last cluster never got past this message, so there are {HELD:g} s to upgrade the object"
            self._troubles["", ITSELF] = Trouble(why, 1, time.monotonic() + HELD)
        self._woken = threading.Event()
        self.start()

    def wake(self) -> None:
        """There may be something to do."""
        self._woken.set()

    def trouble(self, route: Route) -> str:
        """Why a sender's messages for a receiver wait; empty if nothing has gone wrong."""
        why, tries, _ = self._troubles.get(route, Trouble())
        waited = time.monotonic() - self._served.get(route, math.inf)
        return f"try {tries} failed: {why}" if why else f"no answer for {waited:.0f} s" if waited > PATIENCE else ""

    def run(self) -> None:
        """Work until the replica has left."""
        while not self._outboxes.is_stopped:
            self._woken.clear()
            began = time.thread_time()
            seconds = LOOK
            with background_failures.attempt(self._spec.origin, "message dispatch"):
                if self._outboxes.is_leader:
                    seconds = self._look()
                else:
                    self._clear_failures()
            if self._spec.is_pool:  # a look goes through all senders, and callers wait meanwhile
                time.sleep(rest := min(LOOKS * (time.thread_time() - began), LOOK / 4))
                seconds -= rest
            self._woken.wait(seconds)
        self._clear_failures()
        self._home.close()

    def _clear_failures(self) -> None:
        """Withdraw what this dispatcher has reported, because another replica leads now."""
        background_failures.resolve(self._spec.origin, TIMERS_JOB)
        for route in self._failing.copy():
            self._resolve(route)

    def _resolve(self, route: Route) -> None:
        if (job := self._failing.pop(route, None)) is not None:
            background_failures.resolve(route[0] or self._spec.origin, job)

    def _is_serving(self, sender: str) -> bool:
        """Return whether this dispatcher is still responsible for a sender. If not, failures are expected."""
        return self._outboxes.is_leader and not self._outboxes.is_stopped and self._outboxes.outbox(sender) is not None

    def _look(self) -> float:
        """Begin what is due, and return in how many seconds more will be."""
        routes, ringing, seconds = self._outboxes.due()
        began = time.monotonic()
        self._timer_retries = retries = {
            each: self._timer_retries[each] for each in ringing if each in self._timer_retries
        }
        for sender in [each for each in ringing if retries.get(each, (0.0, 0.0))[0] <= began][:RINGS]:
            try:
                self._ask_home(sender, FallDue())
                retries.pop(sender, None)
                seconds = 0.0
            except Exception as error:
                pause = min(2 * retries[sender][1], LONGEST_PAUSE) if sender in retries else PAUSE
                retries[sender] = time.monotonic() + pause, pause
                if self._is_serving(sender) and not isinstance(error, ObjectStopped):
                    background_failures.report(self._spec.origin, TIMERS_JOB, error)
        if retries:
            seconds = min(seconds, max(PAUSE, min(again for again, _ in retries.values()) - time.monotonic()))
        else:
            background_failures.resolve(self._spec.origin, TIMERS_JOB)
        now, troubles = time.monotonic(), self._troubles.copy()
        for route in (troubles.keys() | self._failing.copy()) - {*routes}:  # no message waits any more
            self._troubles.pop(route, None)
            self._resolve(route)
        turns = {route: troubles.get(route, Trouble()).again for route in routes}
        later = min((again for again in turns.values() if again > now), default=math.inf)
        self._queue = deque(route for route in sorted(turns, key=turns.__getitem__) if turns[route] <= now)
        if ("", ITSELF) in self._queue:  # other receivers may keep all threads
            self._queue.appendleft(("", ITSELF))
        while len(self._served) < THREADS + (("", ITSELF) in turns) and (taken := self._take()) is not None:
            try:
                threading.Thread(target=self._work, args=(taken,), name="courier", daemon=True).start()
            except RuntimeError:  # the process has no thread to spare; the next round tries again
                del self._served[taken]
                raise
        return min(seconds, later - now, LOOK)

    def _take(self) -> Route | None:
        """The next route that nobody serves, and that does not have to wait after a failure."""
        with self._taking:
            queue, now = self._queue, time.monotonic()
            while queue:
                route = queue.popleft()
                if route not in self._served and self._troubles.get(route, Trouble()).again <= now:
                    self._served[route] = now
                    return route
        return None

    def _work(self, route: Route | None) -> None:
        """Serve one route after the other."""
        while route is not None:
            try:
                self._serve(route)
            finally:
                del self._served[route]
                self.wake()
            route = self._take() if self._outboxes.is_leader else None

    def _serve(self, route: Route) -> None:
        """Make one attempt to deliver a sender's messages for one receiver, and schedule a retry if it fails."""
        sender, receiver = route
        try:
            spec = self._outboxes.sender_spec(sender)
            self._attempt(route, spec, self._connect(route, spec))
            self._resolve(route)
        except Exception as error:  # whatever it is, the messages stay with their sender
            tries = self._troubles.get(route, Trouble()).tries
            again = time.monotonic() + min(PAUSE * 2 ** min(tries, 10), LONGEST_PAUSE)
            self._troubles[route] = Trouble(str(error).partition("\n")[0] or type(error).__name__, tries + 1, again)
            # A receiver that was stopped or has left its pool is looked up again by the first retry.
            is_expected = not tries and isinstance(error.__cause__ or error, ObjectStopped | NotHere)
            if self._is_serving(sender) and not is_expected:
                job = self._failing[route] = f"message delivery to {receiver.name or 'self'}"
                background_failures.report(sender or self._spec.origin, job, error)

    def _attempt(self, route: Route, spec: ObjectSpec, ask: Ask | Exception) -> None:
        """Run `carry` until no message waits, the route has had its turn, or a delivery fails.

        Args:
            spec: of the sender.
            ask: as `_connect` returned it.
        """
        sender, receiver = route
        limits: dict[str, int] = {}
        # A backup that is restored under another name has the same origin, and is another sender.
        name = f"{spec.origin} {spec.storage.name if spec.storage else ''}"
        steps = carry(name, receiver, 1 + secrets.randbits(62), limits, spec.storage is not None)
        until, bare = time.monotonic() + TURN, math.inf
        answer: Any = None
        undelivered = None
        while True:
            try:
                command = steps.send(answer)
            except StopIteration:
                break
            began = self._served[route] = time.monotonic()
            if isinstance(command, Collect):
                answer = _read_messages(self._ask_home(sender, command))
                bare = min(bare, time.monotonic() - began)  # a command without any method, which may wait for a bucket
            elif isinstance(command, Forget):
                answer = None if isinstance(ask, Exception) else ask(command)
            else:
                messages = command.messages
                try:
                    receipts = self._deliver(route, ask, command)
                except Undelivered as error:
                    answer, undelivered = Outcome((), last=True), error  # so the messages can be cancelled again
                    continue
                now = time.monotonic()
                quick = now < began + max(QUICK, 2 * bare)
                limits[messages[0].method] = 2 * len(messages) if quick else max(1, len(messages) // 2)
                answer = Outcome(
                    [*map(self._readable, messages, receipts)], now > until or not self._outboxes.is_leader
                )
                self._troubles[route] = Trouble(again=now)
        if undelivered is not None:
            raise undelivered

    def _connect(self, route: Route, spec: ObjectSpec) -> Ask | Exception:
        """Return how to reach a replicated receiver, or the error that is the result of all its messages.

        This runs before any message is collected, so those for a receiver that is missing or down can be cancelled.
        """
        sender, receiver = route
        if receiver == ITSELF or receiver.plain:
            return partial(self._ask_home, sender)
        if receiver.origin and self._outboxes.has_member(receiver.origin):
            return partial(self._ask_home, receiver.origin)
        known = receiver, None if receiver.origin else spec.namespace
        info, probed = self._found.pop(known, (None, 0.0))
        if info is not None and time.monotonic() > probed + PROBE_VALID_SECONDS:
            try:
                probed = _probe(info)
            except GetTimeoutError:
                raise
            except Exception:  # it was stopped, moved or restored: the lookup finds out which
                info = None
        if info is None:
            try:
                info = self._find(receiver, spec)
            except ValueError as missing:
                raise EnvironmentProblem(str(missing)) from None
            if info is None:
                return ObjectStopped()
            if not receiver.origin and info.spec.is_primitive:  # its state class lacks the methods that users call
                return UsageError(f"a {info.spec.kind} gets no messages by its name; give the sender the object itself")
            probed = _probe(info)
        if len(self._found) > FOUND:
            self._found = {}
        self._found[known] = info, probed
        return partial(self._ask_found, known, info)

    def _ask_found(
        self, known: tuple[Receiver, str | None], info: ObjectInfo, command: MailCommand, method: str = ""
    ) -> Any:
        """Return a receiver's result of a command. After a failure the receiver is looked up again."""
        try:
            return _call(info, MAIL + method, ENCODE(command))
        except Exception:
            self._found.pop(known, None)
            raise

    def _deliver(self, route: Route, ask: Ask | Exception, command: Receive) -> Sequence[Receipt]:
        """Return the receipts of these messages.

        Raises:
            Undelivered: none was completed. After any other exception that is unknown.
        """
        _, receiver = route
        if isinstance(ask, Exception):
            return [failure(message, ask) for message in command.messages]
        if receiver.plain:
            (message,) = command.messages
            return [call_ray(message, partial(self._is_cancelled, route, message.number))]
        return _receipts(ask, receiver, command)

    def _is_cancelled(self, route: Route, number: int) -> bool:
        mail = self._outboxes.outbox(route[0])
        return mail is not None and mail.is_cancelled(route[1], number)

    def _readable(self, message: Message, receipt: Receipt) -> Receipt:
        """A receipt, or in its place the reason why the sender can not keep its answer."""
        try:
            if may_import(receipt.answer):
                expect_lasting(load(receipt.answer), receipt.answer, "it", self._spec.storage is not None)
        except Exception as error:
            return failure(message, UsageError(f"the message was carried out, but its answer can not be kept: {error}"))
        return receipt

    def _ask_home(self, sender: str, command: MailCommand, method: str = "") -> Any:
        """A sender's answer to a command, which calls a method of it, or none."""
        address = sender and f"@{sender}"
        return result(self._home.call(MAIL + method + address, pack((ENCODE(command),)), False, PATIENCE))


def _call(receiver: ObjectInfo, method: str, command: bytes | None = None) -> Any:
    """Return the result of a command of another actor, or of a read if there is no command."""
    args = () if command is None else (command,)
    if (callers := receiver.callers) is None:
        return answer_of(remote_calls_of(receiver).call(method, args, {}), PATIENCE)
    return result(callers.call(method + receiver.address, pack(args), command is None, PATIENCE))


def _probe(receiver: ObjectInfo) -> float:
    """Check that an actor responds, and return the time. If a delivery failed instead, its outcome would be unknown."""
    _call(receiver, CLASS_VERSION)
    return time.monotonic()


def _receipts(ask: Ask, receiver: Receiver, command: Receive) -> Sequence[Receipt]:
    """Deliver messages to a replicated actor. Raises as `Courier._deliver` does."""
    first, *others = command.messages
    try:
        return _read_receipts(ask(command, first.method))
    except NotHere as moved:
        raise Undelivered(str(moved)) from moved
    except (UsageError, *LACKING) as refusal:
        if others or (isinstance(refusal, StateTooLarge) and receiver != ITSELF):
            # The next attempt starts with a single message, and a full receiver may have room by then.
            raise Undelivered(str(refusal)) from refusal
        # The refusal takes the message's number at the receiver, so that no other dispatcher has it executed.
        instead = Message(REFUSE, pack((raised(refusal),)), first.then, number=first.number, in_doubt=first.in_doubt)
    return _read_receipts(ask(Receive(command.sender, [instead])))
