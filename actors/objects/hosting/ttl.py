"""Stops a stand-alone actor that has had no call for its ttl. The loop runs on a thread of the actor's manager.

The log decides whether the actor has expired: see `rayrdma.replication.consensus.expiry`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from rayrdma.actors.objects.client.blocking import LogClient
from rayrdma.actors.objects.common.background_failures import attempt
from rayrdma.actors.objects.spec.actor_spec import ActorSpec
from rayrdma.replication.consensus.expiry import CHECK_TTL
from rayrdma.replication.consensus.serving import ReadCall
from rayrdma.replication.serde.calls import pack, unpack

TTL_CHECK_TIMEOUT_S = 10.0
TTL_RETRY_DELAY_S = 1.0


def stop_after_ttl(
    spec: ActorSpec, client: Callable[[], LogClient], stopped: threading.Event, stop_actor: Callable[[], None]
) -> None:
    """Call ``stop_actor`` once the log has decided that the actor has expired. Return when ``stopped`` is set."""
    check, seconds = ReadCall(CHECK_TTL, pack((spec.ttl,))), 0.0
    while not stopped.wait(min(seconds, threading.TIMEOUT_MAX)):
        seconds = TTL_RETRY_DELAY_S
        with attempt(spec.origin, "ttl check"):
            try:
                remaining = unpack(client().ask(check, TTL_CHECK_TIMEOUT_S))
            except Exception:
                if stopped.is_set():
                    return
                raise
            if remaining > 0:
                seconds = remaining
            else:
                stop_actor()
