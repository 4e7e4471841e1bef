"""Tells a failure of one of the library's Byzantine behaviours from a failure of a user's protocol.

The library's behaviours assume the messages and regions of the library's protocols. A user's protocol may derive from
one of those and change them. If a behaviour then raises, that says nothing about the user's protocol.
"""

from __future__ import annotations

import traceback

from rayrdma.model.errors import ProtocolError, RayrdmaError, UsageError, ValueTooLarge
from rayrdma.model.protocol import Protocol
from rayrdma.model.tasks import Task, describe

FACADE_PACKAGE = "rayrdma.faults."
LIBRARY_PACKAGE = "rayrdma.faults.byzantine."


class BehaviourMisfit(UsageError):
    """A behaviour of the library cannot run against a user's protocol. A search skips the schedule.

    Attributes:
        behaviour: its name.
    """

    def __init__(self, behaviour: str, protocol: str, cause: str) -> None:
        super().__init__(
            f"the behaviour {behaviour} does not fit {protocol}, so choose another or write your own: it raised {cause}"
        )
        self.behaviour = behaviour


def can_misfit(behaviour: type, protocol: type[Protocol]) -> bool:
    """Return whether this pairs a library behaviour with a user's protocol. In any other pair an error is a bug."""
    return behaviour.__module__.startswith(LIBRARY_PACKAGE) and not protocol.__module__.startswith("rayrdma.")


def raise_if_misfit(behaviour: str, protocol: str, error: BaseException) -> None:
    """Raise BehaviourMisfit if an error in a Byzantine process was caused by its behaviour."""
    if not isinstance(error, BehaviourMisfit) and _caused_by_behaviour(error):
        raise BehaviourMisfit(behaviour, protocol, " ".join(describe(error).split())) from error


def _caused_by_behaviour(error: BaseException) -> bool:
    """A behaviour runs the user's protocol, too, in tasks of its own. So only the task that raised is examined."""
    if isinstance(error, ValueTooLarge):  # a tampered value is measured after the behaviour has returned it
        return True
    if not isinstance(error, RayrdmaError):
        package = FACADE_PACKAGE  # for example, a tampered message cannot be encoded
    elif isinstance(error, ProtocolError | UsageError):
        package = LIBRARY_PACKAGE  # a facade only passes on the protocol's own misuse of the process
    else:
        return False
    caused = False
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if frame.f_code is Task.step.__code__:
            caused = False
        elif frame.f_globals.get("__name__", "").startswith(package):
            caused = True
    return caused
