"""The replica that leads takes its object's messages to their receivers: see `rayrdma.replication.mail`."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import cloudpickle
import msgspec
import ray
from ray._private.state import actors
from ray.exceptions import ActorDiedError, RayTaskError

from rayrdma.actors.objects.callers import Callers
from rayrdma.actors.objects.lasting import expect_lasting
from rayrdma.actors.objects.local_replica import LocalReplica
from rayrdma.actors.objects.log_client import result
from rayrdma.actors.objects.log_folder import LogFolder, ObjectStopped
from rayrdma.actors.objects.object_info import ObjectInfo
from rayrdma.actors.objects.object_spec import ObjectSpec
from rayrdma.actors.objects.remote_calls import RemoteCalls
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.copies import dump, load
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
from rayrdma.replication.packing import pack

THREADS = 32
"""So many receivers are served at a time."""
TURN = 1.0
"""Seconds after which a receiver that has more and more messages leaves its thread to others."""
PATIENCE = 5.0
"""Seconds without an object's answer after which the status says so, and the courier begins again."""
PAUSE, LONGEST_PAUSE = 0.05, 5.0
"""Seconds between two tries; each time twice as many, up to the second number."""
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
        self._served: set[Receiver] = set()
        self._woken = threading.Event()
        self.start()

    def wake(self) -> None:
        """There may be something to do."""
        self._woken.set()

    def trouble(self, receiver: Receiver) -> str:
        """Why the messages for a receiver wait; empty if nothing has gone wrong."""
        why, tries, _ = self._troubles.get(receiver, Trouble())
        return why and f"try {tries} failed: {why}"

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
        for receiver in sorted(turns, key=turns.__getitem__)[: THREADS - len(self._served)]:
            if (pause := turns[receiver] - time.monotonic()) > 0:
                return min(seconds, pause, LOOK)
            self._served.add(receiver)
            threading.Thread(target=self._serve, args=(receiver,), name="courier", daemon=True).start()
        return min(seconds, LOOK)

    def _serve(self, receiver: Receiver) -> None:
        """Carry the messages for one receiver until there are none, or something goes wrong."""
        steps = carry(self._sender, receiver)
        try:
            command = steps.send(_read_messages(self._ask(ITSELF, next(steps))))
            until = time.monotonic() + TURN
            while self._replica.leads and time.monotonic() < until:
                assert isinstance(command, Receive)
                collect = steps.send(self._deliver(receiver, command))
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
            self._served.discard(receiver)
            self.wake()

    def _deliver(self, receiver: Receiver, command: Receive) -> Sequence[Receipt]:
        """The receipts of the first messages, or of all."""
        if receiver.plain:
            return [_call_ray(command.messages[0], self._spec.storage is not None)]
        if receiver != ITSELF and receiver not in self._found:
            if (info := self._find(receiver, self._spec)) is None:
                return [failure(message, ObjectStopped()) for message in command.messages]
            self._found[receiver] = info
        if self.trouble(receiver):  # it may have room for one
            command = Receive(command.sender, command.messages[:1])
        return _read_receipts(self._ask(receiver, command, command.messages[0].method))

    def _ask(self, receiver: Receiver, command: MailCommand, method: str = "") -> Any:
        """An object's answer to a command, which calls a method of it, or none."""
        callers = self._home if receiver == ITSELF else self._found[receiver].callers
        if callers is None:
            calls = RemoteCalls(self._found[receiver])
            return ray.get(calls.call(MAIL + method, (ENCODE(command),), {}), timeout=PATIENCE)
        return result(callers.call(MAIL + method, pack((ENCODE(command),)), False, PATIENCE))


def _call_ray(message: Message, stored: bool) -> Receipt:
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
        if message.then is None:
            return Receipt(message.number)
        data = dump(value, "the answer")
        expect_lasting(value, data, "the answer", stored)
    except RayTaskError as error:
        return failure(message, error.cause)
    except UsageError as error:
        return failure(message, error)
    except ActorDiedError:
        if actors(callee._actor_id.hex())["State"] != "DEAD":  # Ray starts it again
            raise
        return failure(message, ActorDiedError())
    return Receipt(message.number, data)
