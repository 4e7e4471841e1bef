"""The library's exceptions, grouped by cause: the user's input, a protocol's code, or the environment."""

from __future__ import annotations

from operator import index
from typing import Any, SupportsIndex


class RayrdmaError(Exception):
    """Base class of every error that this library raises on purpose. The message is one human-readable line.

    Attributes:
        exit_code: the exit code of a CLI command that fails with this error, following sysexits(3). It is never 1 (a
            check failed) or 2 (a run blocked, or the verdict is unknown).
    """

    exit_code = 70

    def __reduce__(self) -> tuple[Any, ...]:
        # Pickle the message and attributes without calling __init__, so that a subclass with any constructor signature
        # can be sent between actors.
        return _remake, (type(self), str(self)), self.__dict__


def _remake(kind: type[RayrdmaError], text: str) -> RayrdmaError:
    return kind.__new__(kind, text)


class UsageError(RayrdmaError, ValueError):
    """An invalid argument or request, such as an unknown name or a wrong count. Exit code 64."""

    exit_code = 64


def require_flags(**flags: object) -> None:
    """Raise UsageError unless each argument is a `bool`. A string such as "false" would otherwise count as true."""
    for name, value in flags.items():
        if not isinstance(value, bool):
            raise UsageError(f"{name} must be True or False, not {value!r:.80}")


def require_integer(number: Any, what: str, least: int | None = None) -> int:
    """Validate an integer argument and return it as an `int`. NumPy integers are accepted.

    Args:
        number: the value that the user passed.
        what: how the error message refers to the argument.
        least: the smallest allowed value, or None for no lower bound.
    Raises:
        UsageError: ``number`` is not an integer, or is below ``least``.
    """
    if isinstance(number, SupportsIndex) and (least is None or index(number) >= least):
        return index(number)
    raise UsageError(f"{what} must be an integer{'' if least is None else f' >= {least}'}, not {number!r}")


class EnvironmentProblem(RayrdmaError, RuntimeError):
    """Something that the library needs is missing or broken: Ray, space in /dev/shm, a device. Exit code 69."""

    exit_code = 69


class NotWritten(EnvironmentProblem):
    """A CLI command cannot write its output: standard output is closed, or a disk is full. Exit code 74."""

    exit_code = 74


class NoSuchRegister(UsageError):
    """A protocol accessed a region or register that it did not declare."""


class ProtocolError(RayrdmaError, RuntimeError):
    """A protocol's code raised an exception or broke a rule of the model, such as deciding twice. Exit code 65."""

    exit_code = 65


class NoTime(ProtocolError):
    """A protocol read its clock in a run that has none. A search must not take this for a bug that it has found."""


class NotGivingWay(RayrdmaError, RuntimeError):
    """One step of a protocol ran too long without yielding, and was interrupted. Exit code 65.

    The simulator has a single thread, so such a step would hang the whole simulation.
    """

    exit_code = 65


class ValueTooLarge(UsageError):
    """An encoded value is larger than the register that it is written to."""

    def __init__(self, region: str, size: int, limit: int) -> None:
        super().__init__(
            f"a value of {size} bytes does not fit a register of region {region!r}, which holds {limit}; "
            f"use a smaller value or raise register_bytes (--register-bytes) to {size} or more"
        )
