"""What a replicated method says to have a call made elsewhere, or later.

What happens after `rayrdma.send(account.charge, 10)`:
1. The message enters the object's `Mail` when the method ends, at every replica.
2. The `Courier` of the replica that leads collects it by a command, and hands it to the receiver by another one.
3. It takes the receipt back to the sender, which forgets the message then. Until then any courier repeats step 2.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from typing import Any
from zlib import crc32

import cloudpickle
from ray.actor import ActorMethod
from ray.remote_function import RemoteFunction

from rayrdma.actors.objects.api.call_targets import as_call
from rayrdma.actors.objects.api.handle import Method
from rayrdma.actors.objects.code.reference_check import expect_lasting
from rayrdma.actors.objects.directory.lookup import NamedMethod, receiver_of
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.serde.calls import pack
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.values import PICKLED, load
from rayrdma.replication.state_machine.context import MethodContext, running
from rayrdma.replication.state_machine.outbox import MOST
from rayrdma.replication.state_machine.outbox_records import ITSELF, Message, Receiver, Timer

SHORTEST, LONGEST = 0.001, 1e9
"""The least seconds between two repetitions, and the most until a message falls due."""


def send(
    method: Any,
    /,
    *args: Any,
    after: float | None = None,
    every: float | None = None,
    then: Callable[..., Any] | None = None,
    **kwargs: Any,
) -> str:
    """Inside a replicated method: have a call made when this one has ended, as ``send(self.account.charge, 10)``.

    A replicated object carries it out exactly once. A function or an actor of Ray does so at least once, and gets the
    argument ``number``, which is the same each time. A function whose worker dies is retried until the message is
    cancelled, unless it sets ``max_retries``.

    Args:
        method: of this object, of a handle or of an actor of Ray; or a function with ``@ray.remote``.
        after: seconds until it is due. By default it is at once, or with ``every`` after that time.
        every: seconds after which it is due again, until it is cancelled.
        then: a method of this object, which gets what the call returned or raised as its last argument.
            `functools.partial` gives it others before that.
    Returns:
        The name that `cancel` takes.
    Raises:
        UsageError: this is no replicated method, that one can get no message, or 100,000 messages wait already.
    """
    machine = _sender("send()")
    period = 0 if every is None else _nanoseconds("every", every, SHORTEST)
    delay = period if after is None else _nanoseconds("after", after, 0)
    receiver, message = _message(machine, *as_call(method, args, kwargs), _then(machine, then))
    if machine.waiting + len(machine.outgoing) >= MOST:
        raise UsageError(f"{MOST:,} messages of this object wait already; rayrdma status says for whom")
    time, seed = machine.moment.time_ns, machine.moment.seed
    name = f"{time:016x}-{seed:020x}-{len(machine.outgoing):05x}"
    machine.outgoing.append(Timer(name, time + delay, period, receiver, message, _digest(receiver, message)))
    return name


def cancel(name: str) -> bool:
    """Inside a replicated method: remove a message or timer of this actor, and return whether that has worked.

    True means that no receiver has completed the message or ever will, and that its ``then`` is not called. A repeating
    timer does not fire again. If the calling method is rolled back, so is the cancellation.

    False means that the name is unknown or was cancelled before, or that it is too late: the message was delivered, or
    a delivery to another actor or a task has started and its outcome is not known. Then ``then`` is called as usual.
    A replicated actor executes such a message exactly once. A Ray task or actor is not retried: unless the running
    call ends within 5 seconds, it is cancelled and the result is ``ray.exceptions.TaskCancelledError``. A repeating
    timer stops after that last delivery.

    Args:
        name: as `send` returned it.
    Raises:
        UsageError: the caller is not a replicated method that may change its actor.
    """
    machine = _sender("cancel()")
    if not isinstance(name, str):
        raise UsageError(f"cancel takes what send has returned, not {name!r}")
    if machine.moment.legacy:  # replay must repeat what format 3 did: remove only a timer, and return nothing
        machine.outgoing.append(name)
        return None  # type: ignore[return-value]
    return machine.mail.cancel(name, machine.outgoing)


def _sender(what: str) -> MethodContext:
    if (machine := running(what)) is None:
        raise UsageError(f"{what} must be called from a method of a replicated actor, other than __init__")
    return machine


def _nanoseconds(option: str, seconds: float, least: float) -> int:
    if not (isinstance(seconds, int | float) and least <= seconds <= LONGEST):
        raise UsageError(f"{option} is a number of seconds from {least:g} to {LONGEST:,.0f}, not {seconds!r}")
    return int(seconds * 1e9)


def _own(machine: MethodContext, method: Any) -> str:
    """The name of a method of the sender; empty if it is something else."""
    if not inspect.ismethod(method) or method.__self__ is not machine.value:
        return ""
    kind = type(machine.value)
    for name in method.__name__, *dir(kind):  # a decorator may have given it another name
        if not name.startswith("_") and getattr(kind, name, None) is method.__func__:
            return name
    raise UsageError(f"only public methods get messages; give {method.__name__} a name that does not begin with _")


def _then(machine: MethodContext, then: Any) -> tuple[str, bytes] | None:
    if then is None:
        return None
    method, args, kwargs = (then.func, then.args, then.keywords) if isinstance(then, partial) else (then, (), {})
    if not (name := _own(machine, method)):
        raise UsageError("then is a method of this object, as self.paid or functools.partial(self.paid, order)")
    _expect_fit(method, (*args, None), kwargs, ", of which the answer is the last")
    return name, pack(args, kwargs)


def _expect_fit(method: Any, args: tuple[Any, ...], kwargs: dict[str, Any], hint: str = "") -> None:
    try:
        inspect.signature(method, follow_wrapped=False).bind(*args, **kwargs)
    except TypeError as error:
        raise UsageError(f"{method.__qualname__} does not take these arguments{hint}: {error}") from None


def _message(
    machine: MethodContext, method: Any, args: tuple[Any, ...], kwargs: dict[str, Any], then: tuple[str, bytes] | None
) -> tuple[Receiver, Message]:
    callee = b""
    if name := _own(machine, method):
        receiver = ITSELF
        _expect_fit(method, args, kwargs)
    elif isinstance(method, Method):
        receiver, name = receiver_of(method._handle._info), method._name
    elif isinstance(method, NamedMethod):
        receiver, name = Receiver(method.object), method.name
    elif isinstance(method, RemoteFunction):
        receiver, callee = Receiver(method._function_name, plain=True), cloudpickle.dumps(method)
        _expect_number(receiver.name, inspect.signature(method._function).parameters.values(), kwargs)
    elif isinstance(method, ActorMethod):
        receiver, name = Receiver(repr(method._actor), plain=True), method._method_name
        callee = cloudpickle.dumps(method._actor)
        _expect_number(name, method._signature, kwargs)
    else:
        raise UsageError(
            f"a {type(method).__name__} gets no messages; send to a method as self.remind or account.charge, or to a "
            "function with @ray.remote, and leave out .remote and .options"
        )
    arguments = pack(args, kwargs)
    if receiver != ITSELF and not receiver.plain:  # which may be stored
        expect_lasting((args, kwargs), arguments, "a message", stored=True)
    return receiver, Message(name, arguments, then, callee)


def _digest(receiver: Receiver, message: Message) -> int:
    """Replicas compare these, and so notice a method that sends in the order of a set."""
    data = message.arguments
    if data[:1] == PICKLED:  # whose bytes differ between processes, as all that Ray says of a handle does
        data = b"" if b"ActorHandle" in data else digest(load(data)).to_bytes(8)
    return crc32(ENCODE((receiver, message.method, data)))


def _expect_number(name: str, parameters: Any, kwargs: dict[str, Any]) -> None:
    if "number" in kwargs or not any(each.name == "number" or each.kind is each.VAR_KEYWORD for each in parameters):
        raise UsageError(
            f"{name} may get a message twice; give it a last parameter 'number', and leave that to rayrdma to set"
        )
