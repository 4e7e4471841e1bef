"""Recognizes a call that has failed because its actor was lost or has left its pool."""

from __future__ import annotations

import contextlib

import ray
from ray.exceptions import ActorDiedError, ActorUnschedulableError

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import MoveFailed, require_here
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.consensus.interface import CLASS_VERSION
from rayrdma.framework.core.pools.member_table import MISSING_IN_POOL_MARKER, NotHere
from rayrdma.framework.core.serde.calls import MISSING_CODE_ERRORS, NO_ARGUMENTS
from rayrdma.framework.node.errors import ActorStopped, MajorityLost
from rayrdma.framework.storage.journal import Moved

ACTOR_GONE_ERRORS = ActorDiedError, ActorUnschedulableError, MajorityLost
"""The errors that a call raises if its actor's processes are gone. The call may have been executed."""
NOT_IN_POOL_ERRORS = NotHere, *MISSING_CODE_ERRORS
"""The errors that a call raises if it may have to be repeated outside the actor's pool. The call was not executed."""
RECOVERABLE_ERRORS = *ACTOR_GONE_ERRORS, *NOT_IN_POOL_ERRORS


class ActorLost(ActorStopped):
    """A stored actor has lost its processes. It is not known to have been stopped, so a later call may succeed."""

    def __init__(self, message: str = "") -> None:
        super().__init__()
        self.error_msg = message


def can_restore(ref: ActorRef) -> bool:
    """Return whether the actor is stored and this process is connected to Ray. A restore never starts Ray itself."""
    return ref.spec.storage is not None and ray.is_initialized() and not forks.parent_had_ray


def is_final(ref: ActorRef, error: BaseException) -> bool:
    """Return whether an error that remains after recovery means that the actor will never respond again.

    A stored actor may come back once this process is connected to Ray again, or once its storage is reachable.
    """
    if ref.spec.storage is None:
        return isinstance(error, (*ACTOR_GONE_ERRORS, Moved))
    stopped = isinstance(error, ActorDiedError) and not isinstance(error, ActorLost) and can_restore(ref)
    return stopped or isinstance(error, Moved)


def probe(ref: ActorRef, timeout: float | None) -> None:
    """Check with a read that the actor's processes exist. Raise one of `ACTOR_GONE_ERRORS` if they are lost.

    Raises:
        NotHere: the actor has left its pool, so its stand-alone processes have to be probed instead.
    """
    method = CLASS_VERSION + ref.method_suffix
    try:
        require_here(ref.callers.call(method, NO_ARGUMENTS, True, timeout))
    except NotHere:
        with contextlib.suppress(MoveFailed):  # the call that follows the probe will raise MoveFailed itself
            if ref.follow(timeout) is not ref:
                raise


def reraise_if_from_method(error: Exception) -> None:
    """Raise one of `RECOVERABLE_ERRORS` again if the actor's own method raised it, so there is nothing to recover."""
    if isinstance(error, MISSING_CODE_ERRORS) and not hasattr(error, MISSING_IN_POOL_MARKER):
        raise error


def outcome_unknown_error(name: str) -> ActorStopped:
    """Return the error for a command that was in flight when its actor was lost."""
    return ActorLost(
        f"{name!r} was lost during this call and has been restored from storage; check whether the call was executed"
    )
