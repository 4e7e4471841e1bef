"""The replica that leads takes its object's messages to their receivers: see `rayrdma.replication.mail`."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import cloudpickle
import msgspec
import ray
from ray._private.state import actors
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
from rayrdma.actors.objects.object_info import ObjectInfo
from rayrdma.actors.objects.object_spec import ObjectSpec
from rayrdma.actors.objects.remote_calls import RemoteCalls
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
        # A backup that is restored under another name has the same origin, and is another sender.
        self._sender = f"{spec.origin} {spec.storage.name if spec.storage else ''}"
        self._found: dict[Receiver, ObjectInfo] = {}
        self._troubles: dict[Receiver, Trouble] = {}
        self._served: dict[Receiver, float] = {}  # since when each has the messages that it has not answered
        if spec.storage is not None and spec.storage.stuck:
            why = f"the last cluster never got past this message, so there are {HELD:g} s to upgrade the object"
            self._troubles[ITSELF] = Trouble(why, 1, time.monotonic() + HELD)
        self._woken = threading.Event()
        self.start()

    def wake(self) -> None:
        """There may be something to do."""
        self._woken.set()

    def trouble(self, receiver: Receiver) -> str:
        """Why the messages for a receiver wait; empty if nothing has gone wrong."""
        why, tries, _ = self._troubles.get(receiver, Trouble())
        waited = time.monotonic() - self._served.get(receiver, math.inf)
        return f"try {tries} failed: {why}" if why else f"no answer for {waited:.0f} s" if waited > PATIENCE else ""

    def run(self) -> None:
        """Work until the replica has left."""
        while not self._replica.left:
            self._woken.clear()
            self._woken.wait(self._look() if self._replica.leads else LOOK)
        self._home.close()

    def _look(self) -> float:
        """Begin what is due, and return in how many seconds more will be."""
        receivers, seconds = self._replica.mail_due()
        if seconds <= 0:
            try:
                self._ask(ITSELF, FallDue())
            except Exception:  # the object is stopped, or waits for its storage, as its status says
                seconds = PAUSE
        turns = {each: self._troubles.get(each, Trouble()).again for each in receivers if each not in self._served}
        for receiver in sorted(turns, key=turns.__getitem__):
            if (pause := turns[receiver] - time.monotonic()) > 0:
                return min(seconds, pause, LOOK)
            if len(self._served) < THREADS or receiver == ITSELF:
                self._served[receiver] = time.monotonic()
                threading.Thread(target=self._serve, args=(receiver,), name="courier", daemon=True).start()
        return min(seconds, LOOK)

    def _serve(self, receiver: Receiver) -> None:
        """Carry the messages for one receiver until there are none, or something goes wrong."""
        steps = carry(self._sender, receiver)
        try:
            began = time.monotonic()
            command = steps.send(_read_messages(self._ask(ITSELF, next(steps))))
            bare = time.monotonic() - began  # a command without any method, which may wait for a bucket
            until, together = time.monotonic() + TURN, dict[str, int]()
            while self._replica.leads and (began := time.monotonic()) < until:
                assert isinstance(command, Receive)
                self._served[receiver], method = began, command.messages[0].method
                messages = command.messages[: together.get(method, 1)]
                receipts = self._deliver(receiver, Receive(command.sender, messages))
                quick = time.monotonic() < began + max(QUICK, 2 * bare)
                together[method] = 2 * len(messages) if quick else max(1, len(messages) // 2)
                collect = steps.send(list(map(self._readable, messages, receipts)))
                self._troubles[receiver] = Trouble(again=time.monotonic())
                command = steps.send(_read_messages(self._ask(ITSELF, collect)))
        except StopIteration:
            self._troubles.pop(receiver, None)
        except Exception as error:  # whatever it is, the messages stay with their sender
            tries = self._troubles.get(receiver, Trouble()).tries
            again = time.monotonic() + min(PAUSE * 2 ** min(tries, 10), LONGEST_PAUSE)
            self._troubles[receiver] = Trouble(str(error).partition("\n")[0] or type(error).__name__, tries + 1, again)
            self._found.pop(receiver, None)
        finally:
            del self._served[receiver]
            self.wake()

    def _deliver(self, receiver: Receiver, command: Receive) -> Sequence[Receipt]:
        """The receipts of these messages."""
        if receiver.plain:
            return [_call_ray(command.messages[0])]
        if receiver != ITSELF and receiver not in self._found:
            if (info := self._find(receiver, self._spec)) is None:
                return [failure(message, ObjectStopped()) for message in command.messages]
            if not receiver.origin and info.spec.kind.endswith(")"):  # its state has other methods than its users know
                why = UsageError(f"a {info.spec.kind} gets no messages by its name; give the sender the object itself")
                return [failure(message, why) for message in command.messages]
            self._found[receiver] = info
        first, *others = command.messages
        try:
            return _read_receipts(self._ask(receiver, command, first.method))
        except (UsageError, *LACKING) as refusal:
            if others or (isinstance(refusal, StateTooLarge) and receiver != ITSELF):
                raise  # the next try begins with one alone, and another object may be emptied
            # The refusal takes the message's number at the receiver, so that no other courier has it carried out.
            instead = Message(REFUSE, pack((raised(refusal),)), first.then, number=first.number)
        return _read_receipts(self._ask(receiver, Receive(command.sender, [instead])))

    def _readable(self, message: Message, receipt: Receipt) -> Receipt:
        """A receipt, or in its place the reason why the sender can not keep its answer."""
        try:
            if may_import(receipt.answer):
                expect_lasting(load(receipt.answer), receipt.answer, "it", self._spec.storage is not None)
        except Exception as error:
            return failure(message, UsageError(f"the message was carried out, but its answer can not be kept: {error}"))
        return receipt

    def _ask(self, receiver: Receiver, command: MailCommand, method: str = "") -> Any:
        """An object's answer to a command, which calls a method of it, or none."""
        callers = self._home if receiver == ITSELF else self._found[receiver].callers
        if callers is None:
            calls = RemoteCalls(self._found[receiver])
            return ray.get(calls.call(MAIL + method, (ENCODE(command),), {}), timeout=PATIENCE)
        return result(callers.call(MAIL + method, pack((ENCODE(command),)), False, PATIENCE))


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
        if not message.method or actors(callee._actor_id.hex())["State"] != "DEAD":
            raise
        return failure(message, ActorDiedError())
    except (RayError, UsageError) as error:  # as for an exception that Ray can not bring here
        return failure(message, error)
