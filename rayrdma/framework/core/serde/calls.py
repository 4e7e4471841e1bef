"""Packs the arguments, results and exceptions of calls into the bytes that the log holds.

Anything other than plain numbers and strings is pickled, as in Ray. Anyone who can write to the log can therefore run
code on its replicas.
"""

from __future__ import annotations

import pickle
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.serde.array_arguments import ARGUMENT_REDUCERS
from rayrdma.framework.core.serde.payloads import mentions, ranges_without_payloads
from rayrdma.framework.core.serde.records import repacking
from rayrdma.framework.core.serde.references import follows
from rayrdma.framework.core.serde.script_classes import Misfit
from rayrdma.framework.core.serde.tracebacks import attach_traceback, error_text, format_traceback, shortened
from rayrdma.framework.core.serde.values import (
    MSGPACK_TYPES,
    PICKLE_PREFIX,
    PICKLE_PREFIXES,
    dump,
    load,
    load_own,
    load_received,
)
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.added_fields import hashed_without
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError, UsageError
from rayrdma.model.regions import ENCODE, Record
from rayrdma.transports.blobs.blob import NewBlob
from rayrdma.transports.blobs.bundle import as_bundle, is_bundle

NO_ARGUMENTS = ENCODE(((), {}))
"""The packed form of an empty argument list. All arguments that are packed as MessagePack share its first byte."""
search_large_integer = re.compile(b"[\xcd-\xcf]").search
"""Search bytes for the MessagePack prefix of an integer of 256 or more. Strings can cause false positives."""
INTEGER_SCAN_BYTES = 100
"""How much of the packed arguments `largest_number` scans for large integers.

The scan guesses whether a call with small arguments allocates much memory. Long arguments are large anyway.
"""
RAISED_TAG_SCAN_BYTES = 100
"""How much of a packed result is scanned for the class name of a `Raised` record."""
MAX_PLAUSIBLE_SIZE_BYTES = 1 << 48
"""The limit above which `largest_number` ignores an integer argument.

That function guesses how many bytes a call such as ``allocate(n)`` may add to the state. No node has this much memory,
so a larger integer must be something else, such as a timestamp.
"""
MISSING_CODE_ERRORS = ImportError, AttributeError
"""The exceptions that pickle raises if a module or a class is missing."""


class Raised(Record, frozen=True):
    """The result of a call that raised an exception.

    Attributes:
        text: ``"ClassName: message"``, for display.
        error: the pickled exception; empty if it cannot be pickled or is too large.
    """

    text: str
    error: bytes


@hashed_without("traceback")
class RaisedAt(Raised, frozen=True):
    """A `Raised` from the user's code, with the result of `format_traceback`."""

    traceback: str


class MethodError(RayrdmaError, RuntimeError):
    """Replaces an exception of a replicated method if it cannot be pickled, and carries its text. Exit code 65."""

    exit_code = 65


def pack(args: Sequence[Any] = (), kwargs: dict[str, Any] | None = None, new_blob: NewBlob | None = None) -> bytes:
    """Serialize the arguments of a call for the log.

    Raises:
        UsageError: an argument cannot be pickled.
    """
    is_plain = MSGPACK_TYPES.issuperset(map(type, (*args, *kwargs.values()) if kwargs else args))
    return dump((tuple(args), kwargs or {}), "the arguments", is_plain, ARGUMENT_REDUCERS, new_blob)


def largest_number(arguments: bytes) -> int:
    """Return the largest integer argument, which a method might use as the size of an allocation.

    Return 0 without decoding if the arguments are pickled, or if a quick scan finds no integer of 256 or more.
    """
    if search_large_integer(arguments, 0, INTEGER_SCAN_BYTES) is None or arguments[:1] != NO_ARGUMENTS[:1]:
        return 0
    args, kwargs = load(arguments)
    return max(
        (each for each in (*args, *kwargs.values()) if type(each) is int and each < MAX_PLAUSIBLE_SIZE_BYTES), default=0
    )


def unpack(answer: bytes, kind: type | None = None) -> Any:
    """Return the value in a packed result, or raise the exception in it.

    Equal results need not have equal bytes. For example, a set is packed in the order that it has in that process.

    Args:
        kind: as in `load_received`.
    """
    try:
        value = load_received(answer, kind)
    except Misfit as error:
        raise AttributeError(f"the call was executed, but its result cannot be loaded, because {error}") from None
    except Exception as error:
        raise load_error_type(error)(
            f"the call was executed, but this process cannot load its result: {error}; install the result's classes "
            "here, or make the method return plain values"
        ) from None
    if isinstance(value, Raised):
        raise _exception(value, kind)
    return value


def _exception(record: Raised, kind: type | None = None) -> Exception:
    try:
        error = load_received(record.error, kind)
    except Exception:  # many exceptions can be pickled but not unpickled
        error = None
    loaded = error if isinstance(error, Exception) else MethodError(record.text)
    if isinstance(record, RaisedAt):
        attach_traceback(loaded, record.traceback)
    return loaded


def make_portable(error: BaseException, answer: object = None) -> None:
    """Make Ray pickle an exception with rayrdma's pickler, so that one with a custom ``__init__`` arrives intact.

    If the exception comes from the packed result ``answer``, the caller loads it from there. The caller may have a
    class that this process lacks, or could not import at that moment.
    """
    if "__reduce_ex__" in vars(error):  # calls may share an exception, and each new pickle would contain the last one
        return
    if isinstance(answer, bytes) and isinstance(error, MethodError) and (record := _raised_record(answer)):
        vars(error)["__reduce_ex__"] = lambda protocol: (_exception, (record,))
        return
    with suppress(UsageError):  # if we cannot pickle it either, let Ray report the problem
        data = dump(error, "it")
        vars(error)["__reduce_ex__"] = lambda protocol: (unpack, (data,))


def may_import(data: bytes) -> bool:
    """Return whether loading ``data`` may import a module, because it is a pickle that may name a class or function."""
    return data[:1] in PICKLE_PREFIXES and mentions(data, pickle.STACK_GLOBAL)


def small_object_bytes(data: bytes) -> int:
    """Return the size of packed arguments without their large buffers and strings, which are quick to load."""
    if is_bundle(data):
        return len(as_bundle(data).outline())
    return sum(stop - start for start, stop in ranges_without_payloads(data)) if data[:1] == PICKLE_PREFIX else 0


@repacking()
def pack_with_result(arguments: tuple[Sequence[Any], dict[str, Any]], result: Any, kind: type) -> bytes:
    """Pack the arguments of a message's ``then`` callback, adding the message's result or exception as the last one."""
    args, kwargs = arguments
    return pack((*args, _exception(result, kind) if isinstance(result, Raised) else result), kwargs)


@repacking()
def with_names(answer: bytes) -> bytes:
    """Return a retained result with the names of its Enum members and fields, which releases up to 0.5.0 left out.

    The classes of the actor that has produced it must be in use.
    """
    if not may_import(answer) or _has_names(answer) or not follows(rules.PICKLES_BY_NAME):
        return answer
    with suppress(Exception):  # the caller may have a class that this process lacks
        value = load_own(answer)
        if isinstance(value, Raised):
            value = replace(value, error=with_names(value.error))
        if _has_names(named := dump(value, "the result")):
            return named
    return answer


def _has_names(data: bytes) -> bool:
    return any(mentions(data, name) for name in (b"find_member", b"join_flags", b"new_record", b"set_fields"))


def may_have_raised(answer: bytes) -> bool:
    """Return False if a quick scan shows that a packed result holds no exception."""
    return answer.find(b"Raised", 0, RAISED_TAG_SCAN_BYTES) >= 0


def _raised_record(answer: bytes) -> Raised | None:
    """Return the `Raised` record in a packed result, or None if the call returned a value."""
    if may_have_raised(answer):
        with suppress(Exception):  # a result that cannot be loaded is a user's value, because a `Raised` always loads
            if isinstance(record := load(answer), Raised):
                return record
    return None


def error_in(answer: bytes) -> str:
    """Return ``"ClassName: message"`` of the exception in a packed result, or an empty string if the call returned.

    The text is for display. To find out which exception was raised, use `raised_in`.
    """
    return "" if (record := _raised_record(answer)) is None else record.text


def traceback_in(answer: bytes) -> str:
    """Return the traceback of the exception in a packed result, or an empty string."""
    return record.traceback if isinstance(record := _raised_record(answer), RaisedAt) else ""


def error_class_name(text: str) -> str:
    """Return the exception's class name in a text that `error_in` returned."""
    return text.partition(":")[0]


def raised_in(answer: bytes, error_type: type[Exception]) -> bool:
    """Return whether a packed result holds an exception of the given type. Subclasses with other names do not count.

    Exceptions with other class names are not unpickled, because that could run the user's code.
    """
    if (record := _raised_record(answer)) is None or error_class_name(record.text) != error_type.__name__:
        return False
    try:
        return isinstance(pickle.loads(record.error), error_type)
    except Exception:  # the exception was too large or cannot be pickled, so only its class name was kept
        return True


def load_error_type(error: Exception) -> type[Exception]:
    """Return the exception class with which to report that loading a call's arguments or result raised ``error``.

    A missing module or class keeps its exception class. Any other error, for example from another version of a class,
    becomes an EnvironmentProblem, because it would otherwise look as if the method had raised it.
    """
    return type(error) if isinstance(error, MISSING_CODE_ERRORS) else EnvironmentProblem


def pack_exception(error: BaseException, max_bytes: int | None = None) -> bytes:
    """Return the packed result of a call that raised ``error``.

    If the exception is larger than ``max_bytes``, only the start of its text is kept.
    """
    text = error_text(error)
    traceback = format_traceback(error)
    try:
        packed = dump(error, text)
    except UsageError:
        packed = b""
    if max_bytes is not None and len(text) + len(packed) > max_bytes:
        text, packed = text[: max_bytes // 4], b""
    if max_bytes is not None:
        traceback = shortened(traceback, max_bytes)
    return dump(RaisedAt(text, packed, traceback) if traceback else Raised(text, packed), text)
