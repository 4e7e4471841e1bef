"""What crosses from a process to another one or to a memory: only a value of the declared type, and never an object.

Every engine of the laboratory passes each message and each stored value through a `Boundary`, which encodes it and
decodes it again. The engines therefore carry the same values, and refuse the others with the same error.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Sequence
from dataclasses import is_dataclass
from functools import cache, lru_cache, reduce
from operator import or_
from typing import Any

import msgspec
import msgspec.inspect

from .errors import ProtocolError, ValueTooLarge
from .operations import COMPARE_AND_SWAP, WRITE, WRITE_RANGE, Operation, map_stored_values
from .regions import ENCODE, Record, Region
from .source_location import caller_location
from .trace import encode_json, is_numpy_number, plain_number, snapshot

MAX_MESSAGE_BYTES = 16 * 2**20
MAX_NESTING = 200
"""The most levels of records and containers in a value. Python compares and pickles a value by recursion."""
MAX_BYZANTINE_NESTING = 100
"""A deeper value of a Byzantine process is malformed, so that a correct process can pass on whatever it accepts."""
RECENT_BYTES = 2**14
"""A boundary remembers about this much of the values that have crossed, and always the last one."""
ENTRY_BYTES, MIN_PRUNED_BYTES = 256, 2**20
"""About what an entry of `Copies` takes besides its data, and how much that table grows at least between prunings."""
UNFIT_ERRORS = (msgspec.DecodeError, TypeError, ValueError, OverflowError, RecursionError)
_NO_CONTAINER_HEADERS = bytes(byte for byte in range(256) if not (0x80 <= byte <= 0x9F or 0xDC <= byte <= 0xDF))

_encode_with_numpy = msgspec.msgpack.Encoder(enc_hook=plain_number).encode

Decode = Callable[[bytes], Any]


class Copies(dict[int, tuple[Any, Decode, bytes]]):
    """The mutable values that have crossed, by identity, for an engine that hands out one value several times."""

    _prune_at = 0  # the weight at which to look for values that are no longer in use
    _weight = 0

    def add(self, value: Any, decode: Decode, data: bytes) -> None:
        """Record a value that has crossed, with the bytes from which to copy it."""
        self[id(value)] = value, decode, data
        self._weight += ENTRY_BYTES + len(data)
        if self._weight > self._prune_at:
            self._prune()

    def _prune(self) -> None:
        """Drop the values that only this table holds, because nobody can ask for a copy of those."""
        probe = (object(),)  # a record or a list allows no weak reference
        unused = sys.getrefcount(probe[0])
        for key in [key for key, entry in self.items() if sys.getrefcount(entry[0]) <= unused]:
            del self[key]
        self._weight = sum(ENTRY_BYTES + len(entry[2]) for entry in self.values())
        self._prune_at = 2 * self._weight + MIN_PRUNED_BYTES

    def of(self, value: Any) -> Any:
        """Return a new copy of a value that has crossed, or the value itself if it is immutable."""
        entry = self.get(id(value))
        return value if entry is None else entry[1](entry[2])


class Boundary:
    """The boundary of correct processes, where a value that does not fit is an error.

    Args:
        messages: the types of messages that the protocol declares.
        copies: where to record mutable values. The caller must not give those to a process without copying them.

    Attributes:
        crossed_bytes: the total size of the values that it has decoded.
        last_sent, last_arrived: the latest message if it is immutable, and what `message` would return for it again.
    """

    max_nesting = MAX_NESTING

    def __init__(self, messages: Sequence[type[Record]], copies: Copies | None = None) -> None:
        self._messages = messages
        self._decode_message = message_decoder(tuple(messages))
        self._copies = copies
        # A process usually sends or writes one value many times, so remember the last. No protocol passes ``self``.
        self._value: Any = self
        self._decode: Decode | None = None
        self._arrived: Any = None
        self.last_sent: Any = self
        self.last_arrived: Any = None
        # Many processes send equal values, so decode those once. An entry has the decoder, the value as it arrived, and
        # whether that is equal and immutable, so that all may hold the one object.
        self._recent: dict[bytes, tuple[Decode, Any, bool]] = {}
        self.crossed_bytes = self._forget_at = 0

    def message(self, process: int, message: Record) -> Record | None:
        """Return a message as its receiver gets it.

        Raises:
            ProtocolError: its type is not declared, or it does not fit that type or the limits.
        """
        if type(message) not in self._messages:
            kind = type(message).__name__
            remedy = f"add it: messages = ({kind}, ...)" if isinstance(message, Record) else "send a rayrdma.Record"
            raise ProtocolError(
                f"p{process} sends a {kind}, which its protocol does not declare; {remedy} ({caller_location()})"
            )
        try:
            arrived: Record = self._cross(message, self._decode_message, None)
        except UNFIT_ERRORS as error:
            why = _explain(error)
            raise ProtocolError(f"p{process} cannot send this {type(message).__name__}: {why}") from None
        self.last_sent, self.last_arrived = self._value, arrived
        return arrived

    def stored(self, process: int, region: Region, value: Any) -> Any:
        """Return a value as the readers of a region get it. None empties a register of any type.

        Raises:
            ProtocolError: the value does not fit the region's type.
            ValueTooLarge: it is longer than the region's registers.
        """
        if value is self._value and self._decode is region.decode:
            return self._arrived
        try:
            return None if value is None else self._cross(value, region.decode, region)
        except ValueTooLarge as error:
            error.args = (f"{error} ({caller_location()})",)
            raise
        except UNFIT_ERRORS as error:
            why = _explain(error)
            raise ProtocolError(f"p{process} cannot store this value in region {region.name!r}: {why}") from None

    def argument(self, process: int, region: Region, operation: Operation) -> Any:
        """Return an operation's argument as its memory gets it."""
        kind, argument = operation.kind, operation.argument
        if kind is WRITE:
            return self.stored(process, region, argument)
        if kind is WRITE_RANGE or kind is COMPARE_AND_SWAP:
            return tuple([self.stored(process, region, value) for value in argument])
        return argument

    def recorded(self, process: int, what: str, value: Any) -> Any:
        """Return a decision or a note as the checks get it, which is a copy if it is mutable.

        Raises:
            ProtocolError: a trace cannot hold it.
        """
        if value is None or type(value) in (str, float) or (type(value) is int and -(2**63) <= value < 2**63):
            return value
        try:
            try:
                text = encode_json(value)
            except TypeError:  # a trace then holds the value as MessagePack
                self._check_encoded_nesting(ENCODE(value))
            else:
                if len(text) > MAX_NESTING and text.count(b"[") + text.count(b"{") > MAX_NESTING:
                    _check_nesting(msgspec.json.decode(text), MAX_NESTING)
        except UNFIT_ERRORS as error:
            why = _explain(error, "await it first" if isinstance(value, Operation) else "use plain values and records")
            raise ProtocolError(f"p{process}'s {what} cannot be recorded: {why}") from None
        return value.item() if is_numpy_number(value) else snapshot(value)

    def _cross(self, value: Any, decode: Decode, region: Region | None) -> Any:
        try:
            data = ENCODE(value)
        except TypeError:
            data = _encode_with_numpy(value)
        if region is not None and len(data) > region.register_bytes:
            raise ValueTooLarge(region.name, len(data), region.register_bytes)
        if region is None and len(data) > MAX_MESSAGE_BYTES:
            raise _Unfit(f"it has {len(data):,} bytes, and the limit is {MAX_MESSAGE_BYTES >> 20} MiB; split it")
        known = self._recent.get(data)
        if known is None or known[0] is not decode or known[1] != value:
            known = self._decode_anew(value, decode, data)
        self._decode, arrived, is_shared = known
        self._value, self._arrived = self, arrived
        if is_shared and type(value) is type(arrived):
            try:
                hash(value)  # a set, for example, arrives equal as a frozenset, and can change before it comes again
                self._value = value
            except TypeError:
                pass
        return arrived

    def _decode_anew(self, value: Any, decode: Decode, data: bytes) -> tuple[Decode, Any, bool]:
        """Decode and check a value, and return its new entry of ``_recent``."""
        arrived = decode(data)
        try:
            hash(arrived)
        except TypeError:
            is_immutable = False
        else:
            is_immutable = True
        # Nesting of no declared type arrives as lists and dicts, so a finite type bounds that of an immutable value.
        if len(data) > self.max_nesting and not (is_immutable and _decodes_finite_type(decode)):
            self._check_encoded_nesting(data)
        is_shared = (arrived == value or self._check_changed(value, arrived)) and is_immutable
        if not is_shared and self._copies is not None:
            self._copies.add(arrived, decode, data)
        if self.crossed_bytes > self._forget_at:
            self._recent.clear()
            self._forget_at = self.crossed_bytes + RECENT_BYTES
        self.crossed_bytes += len(data)
        known = self._recent[data] = decode, arrived, is_shared
        return known

    def _check_encoded_nesting(self, data: bytes) -> None:
        if len(data.translate(None, _NO_CONTAINER_HEADERS)) > self.max_nesting:
            _check_nesting(msgspec.msgpack.decode(data), self.max_nesting)

    def _check_changed(self, value: Any, arrived: Any) -> bool:
        """Raise an error if a value has arrived as an unequal one because a part lost its class, or return False."""
        if (lost := _lost_part(value, arrived)) is not None:
            raise _Unfit(
                f"its {lost[0].__name__} would arrive as {lost[1].__name__}; "
                "declare its type in the record's annotation or in Region(of=...)"
            )
        return False


class ByzantineBoundary(Boundary):
    """The boundary of Byzantine processes. A malformed message is dropped, and a malformed value reads as None.

    Attributes:
        skips_decoding: whether swaps and range writes store their values as they are, as in replay files up to 0.4.0.
    """

    max_nesting = MAX_BYZANTINE_NESTING
    skips_decoding = False

    def message(self, process: int, message: Record) -> Record | None:
        return self._cross_or_drop(message, self._decode_message, None)  # type: ignore[no-any-return]

    def stored(self, process: int, region: Region, value: Any) -> Any:
        return self._cross_or_drop(value, region.decode, region)

    def argument(self, process: int, region: Region, operation: Operation) -> Any:
        if self.skips_decoding and operation.kind is not WRITE:
            return operation.argument
        return map_stored_values(operation.kind, operation.argument, lambda value: self.stored(process, region, value))

    def recorded(self, process: int, what: str, value: Any) -> Any:
        return snapshot(value)

    def _cross_or_drop(self, value: Any, decode: Decode, region: Region | None) -> Any:
        if value is self._value and decode is self._decode:
            return self._arrived
        try:
            return self._cross(value, decode, region)
        except (TypeError, ValueTooLarge):  # the behaviour has a bug: no process can even emit such a value
            raise
        except UNFIT_ERRORS:
            return None

    def _check_changed(self, value: Any, arrived: Any) -> bool:
        return False


class _Unfit(ValueError):
    """A value cannot cross. The message says why, and what to do."""


@cache
def message_decoder(messages: tuple[type[Record], ...]) -> Decode:
    """Return the function that decodes a message of one of these types."""
    # The key is not the protocol's class: each incarnation of a replica has its own, which the cache would keep alive.
    return msgspec.msgpack.Decoder(reduce(or_, messages)).decode if messages else _decode_nothing


@lru_cache(maxsize=64)
def check_declared_types(*types: Any) -> None:
    """Raise ProtocolError if a type has a part that is hashable but can change. The engines would share it."""
    parts: list[Any] = [*msgspec.inspect.multi_type_info(types)]
    seen = set()
    for part in parts:  # this search extends the list
        if isinstance(part, msgspec.inspect.DataclassType) and is_dataclass(kind := part.cls):
            options = kind.__dataclass_params__  # type: ignore[attr-defined]
            if options.eq and not options.frozen and kind.__hash__ is not None:
                raise ProtocolError(f"{part.cls.__name__} is hashable but can change; declare it with frozen=True")
        if id(part) not in seen:
            seen.add(id(part))
            parts += _parts_of_type(part)


@lru_cache(maxsize=256)  # hashing the type for each value would take as long as decoding it
def _decodes_finite_type(decode: Decode) -> bool:
    return _is_finite(decode.__self__.type)  # type: ignore[attr-defined]


@lru_cache(maxsize=256)
def _is_finite(kind: Any) -> bool:
    """Return whether no part of a type contains itself."""

    def is_finite(part: Any, outer: tuple[int, ...]) -> bool:
        return id(part) not in outer and all(is_finite(each, (*outer, id(part))) for each in _parts_of_type(part))

    return is_finite(msgspec.inspect.type_info(kind), ())


def _parts_of_type(part: Any) -> list[Any]:
    inner = msgspec.structs.astuple(part) if isinstance(part, msgspec.Struct) else part
    return [each for each in inner if isinstance(each, msgspec.inspect.Type | msgspec.inspect.Field | tuple)]


def _decode_nothing(data: bytes) -> Any:
    raise msgspec.DecodeError("the protocol declares no messages")


def _check_nesting(plain: Any, limit: int) -> None:
    """Raise RecursionError if lists and dicts are nested more deeply than ``limit``."""
    level = [plain]
    for _ in range(limit + 1):
        if not (level := gc.get_referents(*level)):
            return
    raise RecursionError


def _explain(error: BaseException, remedy: str = "correct the value, or its declared type") -> str:
    if isinstance(error, _Unfit):
        why = str(error)
    elif isinstance(error, RecursionError):
        why = f"it is nested more than {MAX_NESTING} deep; flatten it"
    elif isinstance(error, OverflowError):
        why = "an integer has more than 64 bits; pass it as bytes or as a string"
    else:
        why = f"{error}; {remedy}"
    return f"{why} ({caller_location()})"


def _lost_part(sent: Any, arrived: Any) -> tuple[type, type] | None:
    """Return the class of the first part of a value that has arrived as something else, and the class that it has now.

    A tuple of undeclared type arrives as a list, and a declared type may convert a list or a tuple. Neither is a loss.
    ``__class__`` sees through a write trap, and ``type`` does not.
    """
    if type(sent) is type(arrived) and isinstance(sent, msgspec.Struct):
        parts = zip(msgspec.structs.astuple(sent), msgspec.structs.astuple(arrived), strict=True)
    elif sent.__class__ in (list, tuple) and isinstance(arrived, list | tuple):
        parts = zip(sent, arrived, strict=False)
    elif isinstance(sent, dict) and isinstance(arrived, dict):
        parts = zip([*sent, *sent.values()], [*arrived, *arrived.values()], strict=False)
    else:
        is_converted = sent.__class__ in (list, tuple, dict, type(arrived)) or isinstance(arrived, bytes | float)
        return None if is_converted or arrived == sent else (type(sent), type(arrived))
    return next(filter(None, (_lost_part(*pair) for pair in parts)), None)
