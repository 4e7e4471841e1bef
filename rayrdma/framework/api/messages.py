"""`send` and `cancel`, with which a replicated method schedules calls to other actors, to Ray, or to itself.

What happens after `rayrdma.send(account.charge, 10)`:
1. When the method ends, every replica adds the message to the sender's `Outbox`, which is part of its state.
2. The leader's dispatcher (`OutboxDispatcher`) collects the message with one command, and delivers it with another.
3. The dispatcher returns a receipt to the sender, which then deletes the message.

Until the receipt arrives, the dispatcher repeats step 2, and so does its successor after a failover.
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

from rayrdma.framework.api.call_targets import resolve_call_target
from rayrdma.framework.api.handle import Method
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.inputs import pack_settled
from rayrdma.framework.core.serde.references import follows
from rayrdma.framework.core.serde.values import PICKLE_PREFIX, load
from rayrdma.framework.core.state_machine.context import (
    MethodContext,
    check_outbox_capacity,
    command_context,
    next_message_name,
)
from rayrdma.framework.core.state_machine.outbox_records import ITSELF, Message, Receiver, Timer
from rayrdma.framework.directory.lookup import NamedMethod
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.early_pickles import imitating_release
from rayrdma.framework.outside.handles import DurableMethod, durable_handle
from rayrdma.framework.outside.task_variables import task_without_credentials
from rayrdma.lazy_annotations import signature_of
from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.system.ray_support.ray_private import accepts_number

MIN_PERIOD_S, MAX_SEND_DELAY_S = 0.001, 1e9
"""The shortest allowed ``every``, and the longest allowed ``after`` or ``every``, in seconds."""


def send(
    method: Any,
    /,
    *args: Any,
    after: float | None = None,
    every: float | None = None,
    then: Callable[..., Any] | None = None,
    **kwargs: Any,
) -> str:
    """Schedule a call from inside a replicated method, as in ``send(self.account.charge, 10)``.

    The message becomes part of the actor's state, and is delivered after the calling method has ended. A replicated
    actor executes it exactly once. A Ray task or a plain Ray actor executes it at least once, and must accept a keyword
    argument ``number``, which is the same for each delivery of one message. A task whose worker dies is retried until
    the message is cancelled, unless its function sets ``max_retries``.

    Args:
        method: the receiver. It is a public method of this actor, a method of another replicated actor, of a primitive
            or of a plain Ray actor, or a function with ``@ray.remote``.
        *args: positional arguments for the receiver.
        after: the seconds until the message is due. None means immediately, or after one period if ``every`` is given.
        every: repeats the message with this period, in seconds (at least 0.001), until it is cancelled. None sends it
            once.
        then: a public method of this actor, which is called with the receiver's result or exception as its last
            positional argument. Use `functools.partial` to pass other arguments. None discards the result.
        **kwargs: keyword arguments for the receiver.
    Returns:
        The message's name, which can be passed to `cancel`.
    Raises:
        UsageError: the caller is not a replicated method, or is read-only or ``__init__``; ``method`` or ``then`` is
            not a valid receiver, or does not accept the arguments; ``after`` or ``every`` is out of range; or the actor
            already has 100,000 pending messages.
    """
    context = _sender_context("send()")
    period = 0 if every is None else _nanoseconds("every", every, MIN_PERIOD_S)
    delay = period if after is None else _nanoseconds("after", after, 0)
    with imitating_release(not follows(rules.REGISTERED_SERIALIZERS)):
        receiver, message = _build_message(
            context, *resolve_call_target(method, args, kwargs), _pack_callback(context, then)
        )
        check_outbox_capacity(context)
        checksum = _digest(receiver, message)
    name = next_message_name(context)
    due_ns = context.moment.time_ns + delay
    context.outgoing.append(Timer(name, due_ns, period, receiver, message, checksum))
    return name


def cancel(name: str) -> bool:
    """Cancel a message or timer of this actor from inside a replicated method.

    If the calling method is rolled back, so is the cancellation.

    It is too late to cancel once the message has been delivered, or while a delivery to another actor or a task has
    started and its outcome is unknown. The message's ``then`` is called as usual in that case. A replicated actor
    executes such a message exactly once. A Ray task or actor is not retried: unless the running call ends within 5
    seconds, it is cancelled and the result is ``ray.exceptions.TaskCancelledError``. A repeating timer stops after that
    last delivery.

    Args:
        name: the string that `send` returned.
    Returns:
        True if the message was cancelled. No receiver has then completed it or ever will, its ``then`` is not called,
        and a repeating timer does not fire again. False if the name is unknown, the message was already cancelled, or
        it is too late.
    Raises:
        UsageError: the caller is not a replicated method, or is read-only or ``__init__``; or ``name`` is not a string.
    """
    context = _sender_context("cancel()")
    if not isinstance(name, str):
        raise UsageError(f"cancel() takes the name that send() returned, not {name!r}")
    if not follows(rules.CANCELLED_MESSAGES):
        context.outgoing.append(name)
        return None  # type: ignore[return-value]
    return context.outbox.cancel(name, context.outgoing)


def _sender_context(what: str) -> MethodContext:
    if (context := command_context(what)) is None:
        raise UsageError(f"{what} must be called from a method of a replicated actor, other than __init__")
    return context


def _nanoseconds(option: str, seconds: float, min_seconds: float) -> int:
    if not (isinstance(seconds, int | float) and min_seconds <= seconds <= MAX_SEND_DELAY_S):
        raise UsageError(
            f"{option} must be a number of seconds from {min_seconds:g} to {MAX_SEND_DELAY_S:,.0f}, not {seconds!r}"
        )
    return int(seconds * 1e9)


def _own_method_name(context: MethodContext, method: Any) -> str:
    """Return the public name of ``method`` if it is a method of the sending actor, or "" if it is anything else.

    Raises:
        UsageError: it is a private method of the sending actor.
    """
    if not inspect.ismethod(method) or method.__self__ is not context.value:
        return ""
    cls = type(context.value)
    for name in method.__name__, *dir(cls):  # a decorator may have made `__name__` differ from the attribute's name
        if not name.startswith("_") and getattr(cls, name, None) is method.__func__:
            return name
    raise UsageError(f"only public methods can receive messages. Rename {method.__name__} without the leading _.")


def _pack_callback(context: MethodContext, then: Any) -> tuple[str, bytes] | None:
    if then is None:
        return None
    method, args, kwargs = (then.func, then.args, then.keywords) if isinstance(then, partial) else (then, (), {})
    if not (name := _own_method_name(context, method)):
        raise UsageError(
            "then= must be a method of this actor, such as self.paid or functools.partial(self.paid, order)"
        )
    _check_signature(method, (*args, None), kwargs, " followed by the message's result")
    return name, pack_settled(args, kwargs, "then=")


def _check_signature(method: Any, args: tuple[Any, ...], kwargs: dict[str, Any], hint: str = "") -> None:
    try:
        signature_of(method, follow_wrapped=False).bind(*args, **kwargs)
    except TypeError as error:
        raise UsageError(f"{method.__qualname__} does not take these arguments{hint}: {error}") from None


def _build_message(
    context: MethodContext, method: Any, args: tuple[Any, ...], kwargs: dict[str, Any], then: tuple[str, bytes] | None
) -> tuple[Receiver, Message]:
    callee = b""
    if isinstance(method, ActorMethod):
        method = getattr(durable_handle(method._actor), method._method_name)
    if name := _own_method_name(context, method):
        receiver = ITSELF
        _check_signature(method, args, kwargs)
    elif isinstance(method, Method):
        receiver, name = method._handle._receiver, method._name
        if method._id_options and then:
            raise UsageError("a message with then= cannot have a call_id; await the call's .remote() instead")
        kwargs = kwargs | (method._id_options or {})
    elif isinstance(method, NamedMethod):
        receiver, name = Receiver(method.object), method.name
    elif isinstance(method, RemoteFunction):
        receiver = Receiver(method._function_name, plain=True)
        callee = cloudpickle.dumps(task_without_credentials(method))
        _check_number_parameter(
            receiver.name, accepts_number(signature_of(method._function).parameters.values()), kwargs
        )
    elif isinstance(method, DurableMethod):
        receiver, name = Receiver(repr(method.handle), plain=True), method.name
        callee = cloudpickle.dumps(method.handle)
        _check_number_parameter(name, method.handle._rayrdma_facts.methods[name].takes_number, kwargs)
    else:
        raise UsageError(
            f"cannot send a message to this {type(method).__name__}. Pass an actor's method, such as self.remind or "
            "account.charge, or a function with @ray.remote, without .remote or .options."
        )
    arguments = pack_settled(args, kwargs, "rayrdma.send")
    return receiver, Message(name, arguments, then, callee)


def _digest(receiver: Receiver, message: Message) -> int:
    """Return a checksum of a message.

    Replicas compare these checksums to detect nondeterministic sends, such as a loop over a set.
    """
    data = message.arguments
    # Equal values can have different pickles in different processes, so hash the value instead. Arguments with a Ray
    # actor handle are left out, because everything about a handle differs between processes.
    if data[:1] == PICKLE_PREFIX:
        data = b"" if b"ActorHandle" in data else digest(load(data)).to_bytes(8)
    return crc32(ENCODE((receiver, message.method, data)))


def _check_number_parameter(name: str, takes_number: bool, kwargs: dict[str, Any]) -> None:
    if "number" in kwargs or not takes_number:
        raise UsageError(
            f"{name} may receive a message twice, so rayrdma passes the message's number to it. Give it a last "
            "parameter 'number', and do not pass that to send()."
        )
