"""Stops a stand-alone actor that has had no call for its ttl. The check is a job of the actor's manager.

The log decides whether the actor has expired: see `rayrdma.replication.consensus.expiry`.
"""

from __future__ import annotations

from collections.abc import Callable

from rayrdma.actors.replicated.caller.sessions.blocking import LogClient
from rayrdma.actors.replicated.common.scheduler import NEVER
from rayrdma.replication.consensus.expiry import CHECK_TTL
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.serde.calls import pack, unpack

TTL_CHECK_TIMEOUT_S = 10.0
TTL_RETRY_DELAY_S = 1.0
CREATION_GRACE_S = 10.0
"""How long a new multi-node actor does not expire, because its creator may still be waiting for a silent node."""


def check_ttl(ttl_s: float, client: Callable[[], LogClient], stop_actor: Callable[[], None]) -> float:
    """Call ``stop_actor`` if the log decides that the actor has expired. Return the seconds until the next check."""
    remaining_s: float = unpack(client().ask(ReadCall(CHECK_TTL, pack((ttl_s,))), TTL_CHECK_TIMEOUT_S))
    if remaining_s > 0:
        return remaining_s
    stop_actor()
    return NEVER
