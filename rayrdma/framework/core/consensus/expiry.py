"""The ttl of a stand-alone actor. Expiry is decided in the log, so a partitioned replica cannot delete the actor.

1. The actor's manager (the Ray actor that holds its name) sends the read `CHECK_TTL`, which only a leader with a quorum
   handles.
2. If the ttl has elapsed, the leader proposes `Expire`. It takes effect only if nothing else was decided meanwhile.
3. From then on no command is executed. The leader that has proposed it runs the actor's finalizers, so they run at most
   once, on the last state. The read's result then instructs the manager to delete the actor.

`EXPIRE_NOW` does the same for an actor with finalizers that is being stopped.
"""

from __future__ import annotations

from typing import Any

from rayrdma.framework.core.consensus.entries import UNCONDITIONAL, Expire
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.model.tasks import Event

CHECK_TTL = "check the ttl"
"""A read whose argument is the ttl. It returns 0 if the actor has expired, or else the seconds until the next check."""
EXPIRE_NOW = "expire now"
"""A read without arguments. It returns the failures of the finalizers as text, or None if it must be sent again."""
TTL_RECHECK_INTERVAL_S = 0.1


async def check_ttl(replica: Replica, ttl: float) -> float:
    """Expire the actor if its ttl has elapsed, and return the result of `CHECK_TTL`.

    The caller must be the leader, and must just have confirmed its leadership with a quorum.
    """
    state = replica.state
    if not state.sessions.expired:
        if (seconds := seconds_to_live(state, ttl)) > 0:
            return seconds
        await expire(replica, state.applied)
    return 0.0 if state.sessions.expired else TTL_RECHECK_INTERVAL_S


async def expire(replica: Replica, after: int = UNCONDITIONAL) -> str | None:
    """Propose `Expire`, and return the result of `EXPIRE_NOW`."""
    sessions = replica.state.sessions
    if sessions.expired:
        return ""
    decided: Event[Any] = replica.process.event()
    replica.submit(Expire(after), decided.set)
    return sessions.finalize() if await decided is True else None


def seconds_to_live(state: ReplicaState, ttl: float) -> float:
    """Return the seconds until the actor may expire if no call arrives. Pending messages and leases keep it alive."""
    moment = state.moment()
    idle_seconds = moment.service_ns(state.sessions.time) / 1e9
    return max(ttl - idle_seconds, min(ttl, state.sessions.machine.keep_alive_seconds(moment)))
