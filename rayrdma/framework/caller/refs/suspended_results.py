"""Collects the results of suspended calls on an event loop, with one `ResultCollector` for each loop and actor."""

from __future__ import annotations

import asyncio
from functools import partial

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.suspended_calls import ResultCollector
from rayrdma.framework.core.consensus.interface import TICK
from rayrdma.framework.core.coroutines.protocol import Tick
from rayrdma.framework.node.errors import ActorStopped, MajorityLost
from rayrdma.process_state import per_process

_collectors: dict[tuple[asyncio.AbstractEventLoop, str], ResultCollector] = per_process(dict, reset_on_fork=True)
"""The collectors that have calls, by event loop and instance id."""


async def collect_result(ref: ActorRef, ticket: int) -> bytes:
    """Return the packed result of a suspended call. If this coroutine is cancelled, cancel the call."""
    key = asyncio.get_running_loop(), ref.spec.birth
    if (collector := _collectors.get(key)) is None:
        collector = _collectors[key] = ResultCollector(ref.wait_async, partial(submit_tick, ref))
    try:
        return await collector.collect(ticket)
    except (ActorStopped, MajorityLost) as error:
        if ref.spec.storage is None:
            raise
        why = f"{ref.name!r} was stopped or lost while the call was waiting"
        advice = (
            "a restore continues a .remote() call, and cancels a direct one but keeps its earlier changes; "
            "give calls a call_id to repeat them safely"
        )
        raise ActorStopped(why, advice) from (error if isinstance(error, MajorityLost) else None)
    finally:
        if collector.is_idle:
            _collectors.pop(key, None)


async def submit_tick(ref: ActorRef, tick: Tick) -> None:
    """Execute a tick in an actor."""
    session = ref.callers.async_session()
    response = session.call(TICK, tick.arguments, False, False)
    try:
        result(await response)
    finally:
        session.abandon(response)
