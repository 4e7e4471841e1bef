"""The replica that leads takes its object's messages to their receivers: see `rayrdma.replication.mail`."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any, NamedTuple

import cloudpickle
import msgspec
import ray
from ray.exceptions import (
    ActorDiedError,
    LocalRayletDiedError,
    NodeDiedError,
    ObjectLostError,
    OutOfMemoryError,
    RayActorError,
    RayError,
    RaySystemError,
    RayTaskError,
    WorkerCrashedError,
)

from rayrdma.actors.objects.callers import Callers
from rayrdma.actors.objects.lasting import expect_lasting
from rayrdma.actors.objects.local_replica import LocalReplica
from rayrdma.actors.objects.log_client import result
from rayrdma.actors.objects.log_folder import LogFolder, ObjectStopped
from rayrdma.actors.objects.member_info import remote_calls_of
from rayrdma.actors.objects.object_info import ObjectInfo
from rayrdma.actors.objects.object_spec import ObjectSpec
from rayrdma.actors.objects.remote_calls import answer_of
from rayrdma.actors.ray_private import actor_entry
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.copies import dump, load
from rayrdma.replication.machine import REFUSE, StateTooLarge
from rayrdma.replication.mail import (
    ITSELF,
    MAIL,
    FallDue,
    MailCommand,
    Message,
    Receipt,
    Receive,
    Receiver,
    carry,
    failure,
)
from rayrdma.replication.packing import LACKING, may_import, pack, raised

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
DEATHS = RayActorError, WorkerCrashedError, NodeDiedError, LocalRayletDiedError, ObjectLostError, OutOfMemoryError
"""After these a function or an actor is called again."""
LOOK = 1.0
"""Seconds after which a courier sees at the latest that its replica has left, or that the clock was set."""
LOOKS, RINGS = 4, 200
"""A pool's courier spends one part in so many of its time on looking, and lets so many senders' timers ring a look."""
FOUND = 100_000
"""So many receivers are remembered."""
Route = tuple[str, Receiver]
"""A sender, as `LocalReplica.mail_due` names it, and a receiver."""

_read_messages = msgspec.msgpack.Decoder(list[Message]).decode
_read_receipts = msgspec.msgpack.Decoder(list[Receipt]).decode
_load_callee = lru_cache(maxsize=256)(cloudpickle.loads)  # else Ray would take each copy for another function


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
        replica: LocalReplica,
        folder: LogFolder,
        spec: ObjectSpec,
    ) -> None:
        super().__init__(name="courier", daemon=True)
        self._find, self._replica, self._spec = find, replica, spec
        self._home = Callers(spec.kind, folder, replica)
        self._found: dict[tuple[Receiver, str | None], ObjectInfo] = {}  # as the senders of a namespace mean them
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
        while not self._replica.left:
            self._woken.clear()
            began = time.thread_time()
            seconds = self._look() if self._replica.leads else LOOK
            if self._spec.is_pool:  # a look goes through all senders, and callers wait meanwhile
                time.sleep(rest := min(LOOKS * (time.thread_time() - began), LOOK / 4))
                seconds -= rest
            self._woken.wait(seconds)
        self._home.close()

    def _look(self) -> float:
        """Begin what is due, and return in how many seconds more will be."""
        routes, ringing, seconds = self._replica.mail_due()
        for sender in ringing[:RINGS]:
            try:
                self._ask_home(sender, FallDue())
                seconds = 0.0
            except Exception:  # the object is stopped, or waits for its storage, as its status says
                seconds = min(seconds, PAUSE)
        now, troubles = time.monotonic(), self._troubles.copy()
        for route in troubles.keys() - {*routes}:  # its sender has ended, or left the pool
            if route[0]:
                self._troubles.pop(route, None)
        turns = {route: troubles.get(route, Trouble()).again for route in routes}
        later = min((again for again in turns.values() if again > now), default=math.inf)
        self._queue = deque(route for route in sorted(turns, key=turns.__getitem__) if turns[route] <= now)
        if ("", ITSELF) in self._queue:  # other receivers may keep all threads
            self._queue.appendleft(("", ITSELF))
        while len(self._served) < THREADS + (("", ITSELF) in turns) and (taken := self._take()) is not None:
            threading.Thread(target=self._work, args=(taken,), name="courier", daemon=True).start()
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
            route = self._take() if self._replica.leads else None

    def _serve(self, route: Route) -> None:
        """Carry a sender's messages for one receiver until there are none, or something goes wrong."""
        sender, receiver = route
        try:
            spec = self._replica.spec_of(sender)
            # A backup that is restored under another name has the same origin, and is another sender.
            steps = carry(f"{spec.origin} {spec.storage.name if spec.storage else ''}", receiver)
            began = time.monotonic()
            command = steps.send(_read_messages(self._ask_home(sender, next(steps))))
            bare = time.monotonic() - began  # a command without any method, which may wait for a bucket
            until, together = time.monotonic() + TURN, dict[str, int]()
            while self._replica.leads and (began := time.monotonic()) < until:
                assert isinstance(command, Receive)
                self._served[route], method = began, command.messages[0].method
                messages = command.messages[: together.get(method, 1)]
                receipts = self._deliver(route, spec, Receive(command.sender, messages))
                quick = time.monotonic() < began + max(QUICK, 2 * bare)
                together[method] = 2 * len(messages) if quick else max(1, len(messages) // 2)
                collect = steps.send(list(map(self._readable, messages, receipts)))
                self._troubles[route] = Trouble(again=time.monotonic())
                command = steps.send(_read_messages(self._ask_home(sender, collect)))
        except StopIteration:
            self._troubles.pop(route, None)
        except Exception as error:  # whatever it is, the messages stay with their sender
            tries = self._troubles.get(route, Trouble()).tries
            again = time.monotonic() + min(PAUSE * 2 ** min(tries, 10), LONGEST_PAUSE)
            self._troubles[route] = Trouble(str(error).partition("\n")[0] or type(error).__name__, tries + 1, again)

    def _deliver(self, route: Route, spec: ObjectSpec, command: Receive) -> Sequence[Receipt]:
        """The receipts of these messages, whose sender is made of ``spec``."""
        sender, receiver = route
        if receiver.plain:
            return [_call_ray(command.messages[0])]
        if receiver == ITSELF:
            return _receipts(partial(self._ask_home, sender), receiver, command)
        if receiver.origin and self._replica.has_member(receiver.origin):
            return _receipts(partial(self._ask_home, receiver.origin), receiver, command)
        known = receiver, None if receiver.origin else spec.namespace
        info = self._found.get(known) or self._find(receiver, spec)
        if info is None:
            return [failure(message, ObjectStopped()) for message in command.messages]
        if not receiver.origin and info.spec.kind.endswith(")"):  # its state has other methods than its users know
            why = UsageError(f"a {info.spec.kind} gets no messages by its name; give the sender the object itself")
            return [failure(message, why) for message in command.messages]
        if len(self._found) > FOUND:
            self._found = {}
        self._found[known] = info
        try:
            return _receipts(partial(_ask, info), receiver, command)
        except Exception:
            self._found.pop(known, None)
            raise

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


def _ask(receiver: ObjectInfo, command: MailCommand, method: str = "") -> Any:
    """The same of a receiver."""
    if (callers := receiver.callers) is None:
        return answer_of(remote_calls_of(receiver).call(MAIL + method, (ENCODE(command),), {}), PATIENCE)
    return result(callers.call(MAIL + method + receiver.address, pack((ENCODE(command),)), False, PATIENCE))


def _receipts(ask: Callable[..., Any], receiver: Receiver, command: Receive) -> Sequence[Receipt]:
    """What an object says to some messages."""
    first, *others = command.messages
    try:
        return _read_receipts(ask(command, first.method))
    except (UsageError, *LACKING) as refusal:
        if others or (isinstance(refusal, StateTooLarge) and receiver != ITSELF):
            raise  # the next try begins with one alone, and another object may be emptied
        # The refusal takes the message's number at the receiver, so that no other courier has it carried out.
        instead = Message(REFUSE, pack((raised(refusal),)), first.then, number=first.number)
    return _read_receipts(ask(Receive(command.sender, [instead])))


def _call_ray(message: Message) -> Receipt:
    """Call a function or an actor of Ray. What it raises is an answer; the death of its process is raised."""
    callee = _load_callee(message.callee)
    try:
        args, kwargs = load(message.arguments)
        call = (getattr(callee, message.method) if message.method else callee).remote
        answer = call(*args, **kwargs, number=message.number)
    except (TypeError, AttributeError, ImportError) as error:  # the arguments do not fit
        return failure(message, error)
    try:
        value = ray.get(answer)
        return Receipt(message.number, dump(value, "the answer") if message.then else b"")
    except RayTaskError as error:
        if isinstance(error.cause, RaySystemError) or "failed to import on the worker" in str(error.cause):
            why = str(error.cause).strip().splitlines()[-1]  # it has not begun, and may where its modules are
            raise EnvironmentProblem(f"Ray's workers can not load the call: {why}") from error
        return failure(message, error.cause)
    except DEATHS:
        if not message.method or actor_entry(callee).get("State") != "DEAD":
            raise
        return failure(message, ActorDiedError())
    except (RayError, UsageError) as error:  # as for an exception that Ray can not bring here
        return failure(message, error)
