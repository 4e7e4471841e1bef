"""Keeps pending messages working across an upgrade: the old class version pickled them, and the new one loads them."""

from __future__ import annotations

import inspect
import pickle
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.serde.array_arguments import ARGUMENT_REDUCERS
from rayrdma.framework.core.serde.calls import Raised, may_import
from rayrdma.framework.core.serde.conversion import members_in, missing_field_error, parts_of, with_classes_of
from rayrdma.framework.core.serde.records import fill_fields, repacking
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import ITSELF, Message, Receiver
from rayrdma.lazy_annotations import signature_of
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.pickles import without_buffers

MAX_REASON_CHARS = 200
_CLASS_BY_VALUE = b"_make_skeleton_"
"""A marker in every pickle that contains a class by value, which is how cloudpickle writes a script's classes."""


def check_pending_messages(
    outbox: Outbox, value: Any, use_new: Callable[[], object], use_old: Callable[[], object]
) -> None:
    """Check that every pending message, timer, callback and result still works after an upgrade.

    A message that the old version cannot load either is ignored. So are messages to other replicated actors: their
    receivers load them, so the sender's version does not matter.

    Args:
        value: the upgraded state.
        use_new: switches this process to the new version's modules.
        use_old: switches this process to the old version's modules.
    Raises:
        UsageError: a pending call would fail with the new version.
    """
    use_new()
    upgraded: Any = current_context()
    upgraded.check_results(use_new, use_old)
    calls = [*_distinct_pending_calls(outbox)]
    changed = _changed_members([message for _, message in calls], use_new, use_old)
    for receiver, message in calls:
        if not (reason := _incompatibility(receiver, message, value) or changed.get(message)):
            continue
        use_old()
        was_loadable = _is_loadable(message)
        use_new()
        if was_loadable:
            owner = type(value).__name__ if receiver == ITSELF else receiver.name
            called = ".".join(filter(None, (owner, message.method)))
            raise UsageError(
                f"nothing was upgraded: a message for {called} is still pending, and {reason[:MAX_REASON_CHARS]}; keep "
                "the new version compatible until that message is delivered, or cancel it first"
            )


def _distinct_pending_calls(outbox: Outbox) -> Iterator[tuple[Receiver, Message]]:
    """Return the distinct pending calls that the sender loads itself: those to itself, Ray tasks and Ray actors."""
    calls = ((receiver, replace(message, number=0, then=None)) for receiver, message in outbox.pending_calls())
    return iter(dict.fromkeys(call for call in calls if call[0] == ITSELF or call[0].plain))


def _changed_members(
    messages: list[Message], use_new: Callable[[], object], use_old: Callable[[], object]
) -> dict[Message, str]:
    """Return the messages in which an Enum member that was pickled by value would become another, with the reasons."""
    after = {message: members for message in messages if (members := _members_of(message))}
    if not after:
        return {}
    use_old()
    before = {message: _members_of(message) for message in after}
    use_new()
    return {
        message: f"its {type(old).__name__}.{old.name} would become {new.name}"
        for message, members in after.items()
        for old, new in zip(before[message], members, strict=False)
        if old.name != new.name and type(new).__members__.get(old.name) is not new
    }


def _members_of(message: Message) -> list[Enum]:
    if may_import(message.arguments) or may_import(message.answer):
        with suppress(Exception):  # `_incompatibility` reports that
            return members_in(_load_call_arguments(message))
    return []


def _incompatibility(receiver: Receiver, message: Message, value: Any) -> str:
    """Return why a message would fail with the upgraded state ``value``, or an empty string if it would work."""
    cls = type(value)
    if receiver == ITSELF and not inspect.isroutine(getattr(cls, message.method, None)):
        return "the new version has no such method"
    has_classes = may_import(message.arguments) or may_import(message.answer)
    try:
        args, kwargs = _load_call_arguments(message, cls if receiver == ITSELF else None)
        if has_classes:
            fill_fields(parts_of((args, kwargs)))
    except Exception as error:
        return f"the new version cannot load it ({type(error).__name__}: {' '.join(str(error).split())})"
    if receiver == ITSELF:
        method = inspect.getattr_static(cls, message.method).__get__(value, cls)
        try:
            _bind(method, args, kwargs)
        except TypeError as error:
            return f"its arguments do not fit the new signature ({error})"
    return missing_field_error((args, kwargs)) if has_classes else ""


def _bind(method: Any, args: list[Any], kwargs: dict[str, Any]) -> None:
    """Raise TypeError if a method does not take these arguments."""
    with suppress(ValueError):  # a built-in method may have no signature
        signature = signature_of(method, follow_wrapped=False)
        if all(each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD) for each in signature.parameters.values()):
            signature = signature_of(method)  # look through a decorator that only forwards its arguments
        signature.bind(*args, **kwargs)


def _load_call_arguments(message: Message, kind: type | None = None) -> tuple[list[Any], dict[str, Any]]:
    """Load a message as its delivery would, and return the call's positional and keyword arguments.

    If the actor's class ``kind`` is given, classes that were pickled by value are replaced with those that it uses.
    """
    # Load the callee only if it is a Ray task. The handle of a Ray actor contains no user code.
    if message.callee and not message.method:
        pickle.loads(message.callee)
    args, kwargs = _load(message.arguments, kind)
    if not message.answer:
        return [*args], kwargs
    answer = _load(message.answer, kind)
    if isinstance(answer, Raised) and answer.error:
        answer = pickle.loads(answer.error)
    return [*args, answer], kwargs


def _load(data: bytes, kind: type | None) -> Any:
    value = load(data)
    return with_classes_of(kind, value) if kind is not None and _CLASS_BY_VALUE in without_buffers(data) else value


def _is_loadable(message: Message) -> bool:
    try:
        _load_call_arguments(message)
    except Exception:
        return False
    return True


@repacking()
def for_current_version(message: Message, kind: type) -> Message:
    """Return a message from an actor to itself, rewritten to use the classes of the actor's current version.

    Importable classes are looked up by name anyway. A script's classes are part of the pickle, so after an upgrade an
    enum member would not equal the new one, and a dataclass would lack its new defaults and methods.
    """
    for field in "arguments", "answer":
        if _CLASS_BY_VALUE in without_buffers(data := getattr(message, field)):
            # On failure, keep the original bytes. The call then uses the value as it was sent, or fails to load it.
            with suppress(Exception):
                message = replace(message, **{field: dump(_load(data, kind), "a message", reducers=ARGUMENT_REDUCERS)})
    return message
