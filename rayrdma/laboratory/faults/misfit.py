"""Distinguishes a failure of a built-in Byzantine behaviour from a failure of a user's protocol.

The built-in behaviours assume the messages and regions of the built-in protocols. A user's protocol may derive from one
of those and change them. If a behaviour then raises an exception, that is not a bug in the user's protocol.
"""

from __future__ import annotations

import traceback

from rayrdma.model.errors import ProtocolError, RayrdmaError, UsageError, ValueTooLarge
from rayrdma.model.protocol import Protocol
from rayrdma.model.tasks import Task, describe_protocol_error

FACADE_PACKAGE = "rayrdma.laboratory.faults."
LIBRARY_PACKAGE = "rayrdma.laboratory.faults.byzantine."


class BehaviourMisfit(UsageError):
    """A built-in behaviour cannot run against a user's protocol. A search skips the schedule.

    Attributes:
        behaviour: the behaviour's name.
    """

    def __init__(self, behaviour: str, protocol: str, cause: str) -> None:
        super().__init__(
            f"the behaviour {behaviour} does not fit {protocol}, so choose another or write your own: it raised {cause}"
        )
        self.behaviour = behaviour


class BehaviourFailed(ProtocolError):
    """A user's behaviour has raised an exception, which says nothing about the protocol."""


def raise_if_failed(behaviour: str, error: BaseException) -> None:
    """Raise BehaviourFailed if an error in a Byzantine process came from the code of a user's behaviour or facade."""
    caused = False
    for frame, _ in traceback.walk_tb(error.__traceback__):
        owner = type(frame.f_locals.get("self"))
        if frame.f_code is Task.step.__code__:
            caused = False
        elif not frame.f_globals.get("__name__", "").startswith("rayrdma."):
            caused |= any(base.__module__.startswith(FACADE_PACKAGE) for base in owner.__mro__)
    if caused and not isinstance(error, BehaviourFailed):
        raise BehaviourFailed(f"the behaviour {behaviour} raised {describe_protocol_error(error)}") from error


def can_misfit(behaviour: type, protocol: type[Protocol]) -> bool:
    """Return whether this pairs a library behaviour with a user's protocol. In any other pair an error is a bug."""
    return behaviour.__module__.startswith(LIBRARY_PACKAGE) and not protocol.__module__.startswith("rayrdma.")


def raise_if_misfit(behaviour: str, protocol: str, error: BaseException) -> None:
    """Raise BehaviourMisfit if an error in a Byzantine process was caused by its behaviour."""
    if not isinstance(error, BehaviourMisfit) and _caused_by_behaviour(error):
        raise BehaviourMisfit(behaviour, protocol, " ".join(describe_protocol_error(error).split())) from error


def _caused_by_behaviour(error: BaseException) -> bool:
    """Return whether an error came from the behaviour's code rather than from the user's protocol.

    A behaviour also runs the user's protocol, in separate tasks, so only the frames of the task that raised are
    examined.
    """
    # A tampered value's size is checked after the behaviour has returned it, so the traceback would not show the
    # behaviour.
    if isinstance(error, ValueTooLarge):
        return True
    if not isinstance(error, RayrdmaError):
        # An unexpected exception in any fault code counts, for example if a tampered message cannot be encoded.
        package = FACADE_PACKAGE
    elif isinstance(error, ProtocolError | UsageError):
        # Only the behaviours' own frames count. A facade, the wrapper on which the protocol runs, merely passes on the
        # protocol's invalid calls.
        package = LIBRARY_PACKAGE
    else:
        return False
    caused = False
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if frame.f_code is Task.step.__code__:
            caused = False
        elif frame.f_globals.get("__name__", "").startswith(package):
            caused = True
    return caused
