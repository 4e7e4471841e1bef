"""The events in the trace of a run. Checks and diagrams read the trace, and a replay reproduces it byte for byte."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from dataclasses import is_dataclass
from typing import Any

import msgspec

from .errors import ProtocolError
from .operations import Kind
from .permissions import Permission
from .regions import ENCODE

CONTAINERS = (msgspec.Struct, dict, list, tuple)
EVENTS_PER_PIECE = 32


class Event(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Base class of trace events. ``time`` is in delays in the simulator and in seconds in a live run.

    An event holds only plain values, so the garbage collector does not track it.
    """

    time: float


class Issued(Event, frozen=True):
    """A process issued a memory operation. ``number`` is the operation's sequence number within that process."""

    process: int
    memory: int
    number: int
    operation: Kind
    region: str
    register: int
    argument: Any


class TookEffect(Event, frozen=True):
    """An operation took effect at its memory, with this response."""

    process: int
    memory: int
    number: int
    operation: Kind
    region: str
    register: int
    argument: Any
    response: Any


class Responded(Event, frozen=True):
    """An operation's response reached the process, at a causal depth of ``depth`` delays."""

    process: int
    memory: int
    number: int
    response: Any
    depth: int


class Sent(Event, frozen=True):
    """A process sent a message."""

    process: int
    to: int
    message: Any


class Delivered(Event, frozen=True):
    """A message reached a process."""

    process: int
    sender: int
    message: Any


class Lost(Event, frozen=True):
    """A message that ``process`` had sent was lost, on its link or because its receiver was down."""

    process: int
    to: int
    message: Any


class Refused(Event, frozen=True):
    """A process rejected another process's data as invalid or equivocating. ``liar`` is that other process's id."""

    process: int
    liar: int
    why: str


class Noted(Event, frozen=True):
    """A process recorded a labelled value for the checks or a reader, such as an abort and its value."""

    process: int
    what: str
    value: Any


class LeaderChanged(Event, frozen=True):
    """Omega's output at a process changed."""

    process: int
    leader: int


class Crashed(Event, frozen=True):
    """A process or a memory crashed permanently. ``what`` says which of the two, and ``number`` is its id."""

    what: str
    number: int


class Restarted(Event, frozen=True):
    """A process crashed and restarted. ``writes`` is how many of its first writes to stable storage survived."""

    process: int
    writes: int


class Paused(Event, frozen=True):
    """A process was suspended temporarily."""

    process: int


class Resumed(Event, frozen=True):
    """A paused process resumed."""

    process: int


class WentDown(Event, frozen=True):
    """A process stopped for a while, or is not there yet. The messages that reach it are lost."""

    process: int


class CameUp(Event, frozen=True):
    """A process that was down is up. Unless it joins late, a `Restarted` follows."""

    process: int


class Decided(Event, frozen=True, omit_defaults=True):
    """A process decided ``value`` at a causal depth of ``depth`` delays. ``slot`` is 0 unless it runs a log."""

    process: int
    value: Any
    depth: int
    slot: int = 0


def is_immutable(value: Any) -> bool:
    """Return whether a value has no part that can change, judging by whether it is hashed by its content."""
    try:
        hash(value)
    except TypeError:
        return False
    # A dataclass with eq=False is hashed by its identity.
    return not is_dataclass(value) or hash(value) != object.__hash__(value)


def snapshot(value: Any) -> Any:
    """Return the value to keep in an event. A mutable one is copied, because the protocol may change it later."""
    return value if is_immutable(value) else _copy_from_inside(value)


def _copy_from_inside(value: Any) -> Any:
    """Copy a value, inner parts first, because a Byzantine process can nest one too deeply for a plain `deepcopy`."""
    parts, seen = [value], {id(value)}
    for part in parts:  # this breadth-first search extends the list
        for inner in _parts_of(part):
            if isinstance(inner, CONTAINERS) and id(inner) not in seen:
                seen.add(id(inner))
                parts.append(inner)
    copies: dict[int, Any] = {}
    for part in reversed(parts):
        copies[id(part)] = deepcopy(part, copies)  # by itself, it does not remember a tuple that needs no copy
    return copies[id(value)]


def _parts_of(value: Any) -> Iterable[Any]:
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.astuple(value)
    if isinstance(value, dict):
        return *value, *value.values()
    return value if isinstance(value, list | tuple) else ()


def is_same(one: Any, other: Any) -> bool:
    """Return whether two values of a trace are equal, where a NaN equals another."""
    return bool(one == other) or repr(one) == repr(other)


def remove_same(values: list[Any], value: Any) -> bool:
    """Remove the first item that `is_same` as ``value``, and return whether there was one."""
    for position, each in enumerate(values):
        if each == value:
            del values[position]
            return True
    texts = [repr(each) for each in values]
    if repr(value) not in texts:
        return False
    del values[texts.index(repr(value))]
    return True


def is_numpy_number(value: Any) -> bool:
    """Return whether a value is one of NumPy's scalars, without importing NumPy."""
    return type(value).__module__ == "numpy" and getattr(value, "ndim", None) == 0


def plain_number(value: Any) -> Any:
    """Convert one of NumPy's scalars for an encoder, and raise TypeError for any other value."""
    if is_numpy_number(value):
        return value.item()
    raise TypeError(f"the type {type(value).__name__} cannot be encoded")


def _encode_other(value: Any) -> Any:
    if isinstance(value, Permission):
        return {name: sorted(getattr(value, name)) for name in ("read", "write", "readwrite")}
    return plain_number(value)


_JSON_ENCODER = msgspec.json.Encoder(enc_hook=_encode_other)
encode_json = _JSON_ENCODER.encode


def as_json_value(value: Any) -> Any:
    """Return a value for any JSON encoder: its JSON text, or its MessagePack encoding if JSON cannot hold it.

    MessagePack also has extension types, and keys that are tuples.
    """
    try:
        return msgspec.Raw(encode_json(value))
    except TypeError:
        return {"msgpack": ENCODE(value)}


def _encode_event(event: Event) -> bytes:
    try:
        return encode_json(event)
    except TypeError:
        return encode_json(type(event)(*map(as_json_value, msgspec.structs.astuple(event))))


def encode_trace(events: Sequence[Any]) -> bytes:
    """Encode a trace as JSON lines. The same run always produces the same bytes.

    Raises:
        ProtocolError: a protocol passed a value to `Process.note` that cannot be encoded.
    """
    try:
        try:
            return _JSON_ENCODER.encode_lines(events)
        except TypeError:
            return b"".join(_encode_event(event) + b"\n" for event in events)
    except (TypeError, ValueError, RecursionError) as error:
        raise ProtocolError(
            f"a note cannot be written to the trace ({error}); pass only strings, numbers and tuples of them to note()"
        ) from error


def encode_in_pieces(events: Sequence[Any]) -> Iterator[bytes]:
    """Yield the result of `encode_trace` in pieces of whole lines.

    Events share their values, and their text does not. It can therefore be a hundred times as large as the trace.
    """
    for start in range(0, len(events), EVENTS_PER_PIECE):
        yield encode_trace(events[start : start + EVENTS_PER_PIECE])
