"""Errors that report why a replicated actor cannot be reached or cannot start on a node."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator

from ray.exceptions import ActorDiedError

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports import SHARED_MEMORY
from rayrdma.transports.shared_space import REMEDY
from rayrdma.transports.shm import NoRoom


class MajorityLost(EnvironmentProblem):
    """A majority of an actor's memories (the copies of its log) is lost, so no command can commit any more.

    The actor's in-memory state is gone.
    """


class ActorStopped(EnvironmentProblem, ActorDiedError):  # type: ignore[misc]
    """The actor was stopped, or Ray has shut down on this node. Code that catches Ray's `ActorDiedError` catches it."""

    def __init__(
        self,
        why: str = "the actor was stopped, or Ray has shut down on this node",
        advice: str = "create it again, or use rayrdma.get_actor() if it has been recreated",
    ) -> None:
        ActorDiedError.__init__(self)
        self.why, self.error_msg = why, f"{why}; {advice}"


def unstored_advice(name: str) -> str:
    """Return the advice for an `ActorStopped` of an actor without storage, whose handle a stored one may have kept."""
    return f"create a new actor in place of {name!r}, which had no storage (that takes a name and a storage path)"


class DirectoryGone(ActorStopped):
    """This node no longer has its part of the log: the actor was stopped or has moved, or /dev/shm was emptied.

    A multi-node actor may still run on its other nodes, so this error must not reach its callers.
    """


class SharedMemoryFull(EnvironmentProblem):
    """/dev/shm has too little free space for a process to start."""


@contextlib.contextmanager
def explain_full_shared_memory() -> Iterator[None]:
    """Convert an out-of-space error in the block into `SharedMemoryFull`, whose message names the fix."""
    try:
        yield
    except (NoRoom, OSError) as error:
        if isinstance(error, OSError) and error.errno != errno.ENOSPC:
            raise
        raise SharedMemoryFull(f"{SHARED_MEMORY} is full on {os.uname().nodename}; {REMEDY}") from error
