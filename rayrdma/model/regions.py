"""Regions, which are named arrays of registers that share one permission, and the encoding of their values."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from types import UnionType
from typing import Any, TypeVar, get_args

import msgspec

from .errors import NoSuchRegister, UsageError, ValueTooLarge
from .permissions import LegalChange, Permission, static

T = TypeVar("T")
Value = Any
"""The type of a proposed or decided value: text, bytes or a number. It is `Any` because msgspec lacks that union."""

Piece = bytes | memoryview
"""A part of a long byte string. A view is valid only until its memory changes, so copy one in order to keep it."""

MIN_TAIL_BYTES = 1 << 16
"""The size from which MessagePack gives a byte string the header that `Pieces` writes."""
DEFAULT_REGISTER_BYTES = 256
UNLIMITED_BYTES = 1 << 62
"""A value for ``register_bytes`` that sets no limit other than the memory's own capacity."""

MALFORMED_DATA_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""The exceptions that decoding malformed bytes can raise."""
STACK_HEADROOM_FRAMES = 100
"""How many stack levels must remain free when a value is decoded, so that it can be re-encoded or compared later."""
_check_nesting = msgspec.msgpack.Decoder(msgspec.Raw).decode
# MessagePack headers that wrap a value in STACK_HEADROOM_FRAMES one-element lists, to test for that headroom.
_NESTING_PREFIX = b"\x91" * STACK_HEADROOM_FRAMES


class Record(msgspec.Struct, frozen=True, tag=True, array_like=True, gc=False):
    """Base class of register values and messages. A record is immutable and is decoded only as a declared type.

    An encodable value contains no reference cycles, so the garbage collector does not track records.
    """


@dataclass(frozen=True)
class Region:
    """The declaration of a region. Every memory of a run has its own instance of the region.

    Args:
        name: the region's name within a memory.
        registers: the number of registers.
        permission: the initial permission.
        of: the type of a register's value, which can be anything that msgspec decodes.
        legal_change: the policy for changing the permission, which the memory evaluates.
        register_bytes: the maximum size of an encoded value.
        short_bytes: the size that most values stay within, if a few are much larger. The shm transport stores the
            larger ones in files. 0 means that no value is stored that way.
        covers: for a `view`, the names of the regions that it spans. A view has no registers of its own.
    Raises:
        UsageError: ``registers`` or ``register_bytes`` is less than 1.
    """

    name: str
    registers: int
    permission: Permission
    of: Any = Value
    legal_change: LegalChange = static
    register_bytes: int = DEFAULT_REGISTER_BYTES
    covers: tuple[str, ...] = ()
    short_bytes: int = 0
    decode: Any = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if self.registers < 1 or self.register_bytes < 1:
            raise UsageError(f"region {self.name!r} needs at least one register of at least one byte")
        object.__setattr__(self, "decode", msgspec.msgpack.Decoder(self.of).decode)

    @property
    def one_writer(self) -> bool:
        """Whether the region has at most one writer, both initially and after any legal permission change."""
        return len(self.permission.writers) < 2 and getattr(self.legal_change, "one_writer", False)

    def encode(self, value: Any) -> bytes:
        """Encode ``value`` for storage in one of this region's registers.

        Raises:
            ValueTooLarge: the encoding is longer than ``register_bytes``.
        """
        data = ENCODE(value)
        if len(data) > self.register_bytes:
            raise ValueTooLarge(self.name, len(data), self.register_bytes)
        return data

    def encode_pieces(self, value: Any) -> Sequence[Piece]:
        """Encode ``value`` as a sequence of byte strings, without copying a large last field."""
        if (pieces := encode_without_copy(value)) is None or sum(map(len, pieces)) > self.register_bytes:
            return (self.encode(value),)
        return pieces

    def value_of(self, answer: Any) -> Any:
        """Decode the response to a read. A response that is not bytes (None or NAK) is returned unchanged.

        Undecodable bytes cannot come from a correct process, so they read as None, like a register that was never
        written.
        """
        if not isinstance(answer, bytes):
            return answer
        try:
            return decode_checked(self.decode, answer)
        except MALFORMED_DATA_ERRORS:
            return None

    def values_of(self, answers: Sequence[bytes | None]) -> tuple[Any, ...]:
        """Return `value_of` for each register of a range."""
        if _has_flat_values(self.of):  # those need no check of their nesting, which costs more than decoding them
            decode = self.decode
            with suppress(*MALFORMED_DATA_ERRORS):
                return tuple([None if answer is None else decode(answer) for answer in answers])
        return tuple([None if answer is None else self.value_of(answer) for answer in answers])

    def check_register(self, register: int) -> None:
        """Raise NoSuchRegister if ``register`` is not a valid index into this region."""
        if not 0 <= register < self.registers:
            raise NoSuchRegister(
                f"region {self.name!r} has registers 0 to {self.registers - 1}, there is no register {register}"
            )

    def __reduce__(self) -> tuple[Any, ...]:
        # Leave the decoder out of the pickle: the constructor rebuilds it.
        return Region, (
            self.name,
            self.registers,
            self.permission,
            self.of,
            self.legal_change,
            self.register_bytes,
            self.covers,
            self.short_bytes,
        )


def view(name: str, regions: Sequence[Region]) -> Region:
    """Return a region that spans ``regions``, so that one operation can read them all (P19, section 3).

    A view supports only `read_region`, which returns the registers of all ``regions`` in order if the reader may read
    each of them. Like any block read, it is atomic per register and not as a whole.
    """
    return Region(
        name,
        registers=sum(region.registers for region in regions),
        permission=Permission(),
        register_bytes=max(region.register_bytes for region in regions),
        covers=tuple(region.name for region in regions),
    )


class Pieces:
    """A large byte string that is kept in chunks to avoid copying. Use it only as the last field of a record.

    A reader decodes the field as plain bytes.
    """

    __slots__ = ("pieces", "size")

    def __init__(self, pieces: Sequence[Piece]) -> None:
        self.pieces = pieces
        self.size = sum(map(len, pieces))

    def __len__(self) -> int:
        return self.size

    @property
    def header(self) -> bytes:
        """The MessagePack header that precedes the pieces."""
        return struct.pack(">BI", 0xC6, self.size)

    @property
    def encoded(self) -> tuple[Piece, ...]:
        """The MessagePack encoding, in chunks."""
        return self.header, *self.pieces


def _join(value: Any) -> Piece:
    if isinstance(value, Pieces):
        value.pieces = (joined := b"".join(value.pieces),)  # each remote memory encodes the value again
        return joined
    if isinstance(value, bytes):  # msgspec rejects subclasses, such as a bundle of blobs
        return bytes(value)
    raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")


ENCODE = msgspec.msgpack.Encoder(enc_hook=_join).encode


def encode_without_copy(record: Any) -> tuple[Piece, ...] | None:
    """Return a record's encoding in chunks if its last field is `Pieces` or a large byte string, and else None."""
    if (tail := large_tail(record)) is None:
        return None
    return ENCODE(with_tail(record, None))[:-1], *(tail if type(tail) is Pieces else Pieces([bytes(tail)])).encoded


@lru_cache(maxsize=256)
def _last_field(kind: Any) -> str:
    """Return the name of the last field of a kind of record, and an empty string for any other type."""
    return kind.__struct_fields__[-1] if issubclass(kind, Record) and kind.__struct_fields__ else ""


def large_tail(record: Any) -> Any:
    """Return the `Pieces` or the large byte string with which a record, or the last record in it, ends; else None."""
    value = None
    while name := _last_field(type(record)):  # type: ignore[arg-type]
        record = value = getattr(record, name)
    return value if (isinstance(value, bytes) and len(value) >= MIN_TAIL_BYTES) or type(value) is Pieces else None


def with_tail(value: Any, tail: Any) -> Any:
    """Return a copy of a record in which ``tail`` replaces the field that `large_tail` looks at."""
    if not isinstance(value, Record):
        return tail
    name = value.__struct_fields__[-1]
    return msgspec.structs.replace(value, **{name: with_tail(getattr(value, name), tail)})


def _is_flat(value: Any) -> bool:
    return isinstance(value, Record) and {int, bytes}.issuperset(map(type, msgspec.structs.astuple(value)))


@lru_cache(maxsize=256)
def _has_flat_values(kind: Any) -> bool:
    """Return whether a type allows only integers, byte strings and records of those."""
    if isinstance(kind, UnionType):
        return all(map(_has_flat_values, get_args(kind)))
    if isinstance(kind, type) and issubclass(kind, Record):
        return all(each.type in (int, bytes) for each in msgspec.structs.fields(kind))
    return kind in (int, bytes)


def decode_checked(decode: Callable[[bytes], T], data: bytes) -> T:
    """Return ``decode(data)``, after checking that the data is not nested too deeply.

    Raises:
        MALFORMED_DATA_ERRORS: the bytes are malformed, or they are nested so deeply that the decoded value could
            overflow the stack when it is later encoded or compared from a slightly deeper call.
    """
    try:
        if len(data) > STACK_HEADROOM_FRAMES:
            if len(data) >= MIN_TAIL_BYTES and _is_flat(value := decode(data)):  # the check would copy the data
                return value
            _check_nesting(_NESTING_PREFIX + data)
        return decode(data)
    except MALFORMED_DATA_ERRORS:
        raise
    except ValueError as error:  # msgspec passes on that of `datetime`, for a timestamp that rounds to the year 10000
        raise msgspec.DecodeError(str(error)) from None
