"""Stops a stand-alone actor that has had no call for its ttl. The check is a job of the actor's manager.

The log decides whether the actor has expired: see `rayrdma.framework.core.consensus.expiry`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from ray.exceptions import GetTimeoutError

from rayrdma.framework.caller.refs.ray_actors import SHUTDOWN_TIMEOUT_S
from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.common.scheduler import NEVER
from rayrdma.framework.core.consensus.expiry import CHECK_TTL, EXPIRE_NOW
from rayrdma.framework.core.consensus.serving import ReadCall
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, pack, unpack
from rayrdma.framework.core.serde.finalizers import FINALIZER_TIMEOUT_S
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.steady_clock import monotonic

TTL_CHECK_TIMEOUT_S = 10.0
TTL_RETRY_DELAY_S = 1.0
CREATION_GRACE_S = 10.0
"""How long a new multi-node actor does not expire, because its creator may still be waiting for a silent node."""


def run_finalizers(client: Callable[[], LogClient]) -> str:
    """Make the leader reject all further calls, and run the actor's finalizers. Return their failures, or nothing."""
    deadline = monotonic() + FINALIZER_TIMEOUT_S + SHUTDOWN_TIMEOUT_S
    with suppress(GetTimeoutError, EnvironmentProblem):
        while (remaining_s := deadline - monotonic()) > 0:
            failures: str | None = unpack(client().ask(ReadCall(EXPIRE_NOW, NO_ARGUMENTS), remaining_s))
            if failures is not None:
                return failures
    return "the actor did not respond, and has ended without its finalizers; do work that must succeed in a method"


def check_ttl(ttl_s: float, client: Callable[[], LogClient], stop_actor: Callable[[], None]) -> float:
    """Call ``stop_actor`` if the log decides that the actor has expired. Return the seconds until the next check."""
    remaining_s: float = unpack(client().ask(ReadCall(CHECK_TTL, pack((ttl_s,))), TTL_CHECK_TIMEOUT_S))
    if remaining_s > 0:
        return remaining_s
    stop_actor()
    return NEVER
