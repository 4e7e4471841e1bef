"""Arguments, answers and exceptions of calls, as the log has them.

Those that are more than plain numbers and texts are pickled, as Ray does it: whoever may write to the log may run code
on its replicas.
"""

from __future__ import annotations

import pickle
import re
from collections.abc import Sequence
from contextlib import suppress
from traceback import walk_tb
from types import FrameType
from typing import Any

from rayrdma.model.errors import EnvironmentProblem, RayrdmaError, UsageError
from rayrdma.model.place import place
from rayrdma.model.regions import ENCODE, Record
from rayrdma.replication.serde.values import CHANGEABLE, PICKLED, PLAIN, dump, load

NO_ARGUMENTS = ENCODE(((), {}))
"""Those of a call that has none. Others begin like that, if they are plain."""
may_have_large = re.compile(b"[\xcd-\xcf]").search
"""Looks for how MessagePack begins numbers from 256 on; texts may have these bytes, too."""
SHORT = 100
"""Bytes at the beginning of arguments in which large numbers are looked for. Longer ones are large themselves."""
LONGEST = 1 << 48
"""Bytes of anything in memory: what is larger is a time in nanoseconds, or the like."""
LACKING = ImportError, AttributeError
"""What pickle raises where a module or a class is missing."""


class Raised(Record, frozen=True):
    """What is packed into the answer to a call that raised an exception.

    Attributes:
        text: type and message, for people.
        error: the exception, pickled; empty if it can not be.
    """

    text: str
    error: bytes


class MethodError(RayrdmaError, RuntimeError):
    """A replicated method raised an exception that can not travel; this one has its text. Exit code 65."""

    exit_code = 65


def pack(args: Sequence[Any] = (), kwargs: dict[str, Any] | None = None) -> bytes:
    """The arguments of a call as they go into the log.

    Raises:
        UsageError: one of them can not be pickled.
    """
    kwargs = kwargs or {}
    types = {*map(type, args), *map(type, kwargs.values())}
    return dump((tuple(args), kwargs), "the arguments", types <= PLAIN, CHANGEABLE)


def largest_number(arguments: bytes) -> int:
    """The largest whole number among plain arguments, by which a method may make something large; 0: it is small."""
    if arguments[:1] != NO_ARGUMENTS[:1] or may_have_large(arguments, 0, SHORT) is None:
        return 0
    args, kwargs = load(arguments)
    return max((each for each in (*args, *kwargs.values()) if type(each) is int and each < LONGEST), default=0)


def unpack(answer: bytes) -> Any:
    """What the method returned. What it raised is raised here.

    Equal answers need not be equal bytes: a set, for one, is packed in the order that it has in that process.
    """
    try:
        said = load(answer)
    except Exception as lacking:
        raise unreadable(lacking)(
            f"the call was carried out, but its answer can not be read here: {lacking}; install that here, or have the "
            "method return plain values"
        ) from None
    if isinstance(said, Raised):
        raise _exception(said)
    return said


def _exception(said: Raised) -> Exception:
    try:
        error = pickle.loads(said.error)
    except Exception:  # many exceptions can be pickled, but not made anew from that
        error = None
    return error if isinstance(error, Exception) else MethodError(said.text)


def make_portable(error: BaseException) -> None:
    """Make an exception that is about to be raised to Ray survive Ray's pickler, as it survives ours."""
    with suppress(UsageError):  # Ray reports that it cannot be pickled
        data = dump(error, "it")
        vars(error)["__reduce_ex__"] = lambda protocol: (load, (data,))


def may_import(data: bytes) -> bool:
    """Whether it may take a module to load something."""
    return data[:1] == PICKLED and data.find(pickle.STACK_GLOBAL) >= 0


def with_answer(arguments: tuple[Sequence[Any], dict[str, Any]], said: Any) -> bytes:
    """Arguments, packed with one more: what another call has returned, or the exception that it has `Raised`."""
    args, kwargs = arguments
    return pack((*args, _exception(said) if isinstance(said, Raised) else said), kwargs)


def _raised_record(answer: bytes) -> Raised | None:
    """Return the `Raised` record in a packed result, or None if the call returned a value."""
    with suppress(Exception):  # a result that cannot be loaded is a user's value, because a `Raised` always loads
        if answer.find(b"Raised", 0, SHORT) >= 0 and isinstance(record := load(answer), Raised):
            return record
    return None


def error_in(answer: bytes) -> str:
    """Return ``"ClassName: message"`` of the exception in a packed result, or an empty string if the call returned.

    The text is for people. To find out which exception was raised, use `raised_in`.
    """
    return "" if (record := _raised_record(answer)) is None else record.text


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


def unreadable(error: Exception) -> type[Exception]:
    """What to raise: an error of a class that has another version there looks as if the method had raised it."""
    return type(error) if isinstance(error, LACKING) else EnvironmentProblem


def _is_own(frame: FrameType) -> bool:
    # Generated code, as that of attrs, may have no module.
    return str(frame.f_globals.get("__name__")).startswith("rayrdma.")


def raised(error: BaseException, most: int | None = None) -> bytes:
    """The answer to a call that raised an exception, in at most so many bytes."""
    try:
        text = f"{type(error).__name__}: {error}".encode(errors="backslashreplace").decode()
    except Exception:
        text = type(error).__name__
    own = [line for line in walk_tb(error.__traceback__) if not _is_own(line[0])]
    if own and not hasattr(error, "__notes__"):  # whoever called sees no other trace of the class
        error.add_note(f"A replica raised it at {place(own)}")
    try:
        packed = dump(error, text)
    except UsageError:
        packed = b""
    if most is not None and len(text) + len(packed) > most:
        text, packed = text[: most // 4], b""
    return dump(Raised(text, packed), text)
