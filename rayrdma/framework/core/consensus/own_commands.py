"""Proposes the commands that a leader logs without a client, such as the ticks of an actor's event loop."""

from __future__ import annotations

import math
from collections.abc import Callable

from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.leader import Leader
from rayrdma.framework.core.consensus.requests import ResultCallback, discard_result
from rayrdma.model.tasks import Signal

UPGRADE_POLL_MS = 20.0
"""How often an active leader checks whether an upgrade has given its sessions such commands."""
PAUSE_MS = 0.5
"""The pause after each command, in which the leader serves clients even if the next one is already due."""
MIN_SLEEP_MS, MAX_SLEEP_MS = 0.1, 1000.0
"""The bounds of the sleep until a command is due. Log time need not run at the pace of the process's timers."""


async def propose_own_commands(leader: Leader, submit: Callable[[Command, ResultCallback], None]) -> None:
    """Propose each `Sessions.next_own_command` during a term. Never returns."""
    process, state = leader.process, leader.state
    await leader.prepared
    while state.applied < leader.tail:
        await state.advanced.next()
    while not state.sessions.has_own_commands:
        await state.advanced.next()
        await process.sleep(UPGRADE_POLL_MS)
    with process.nursery() as nursery:
        # Only one task can pass an event to `first`, and the blocking reads do that with `advanced`.
        nursery.start(_relay(state.advanced, advanced := process.signal()))
        alarm, alarm_ns = process.sleep(0), 0.0
        while True:
            command, due_ns = state.sessions.next_own_command() if state.uncommitted is None else (None, math.inf)
            if command is not None:
                submit(command, discard_result)
                while leader.requests.is_queued(command):
                    await state.advanced.next()
                await process.sleep(PAUSE_MS)
                continue
            if due_ns < math.inf and (alarm.done or due_ns < alarm_ns):
                delay_ms = (due_ns - state.clock.peek()) / 1e6
                alarm, alarm_ns = process.sleep(min(max(delay_ms, MIN_SLEEP_MS), MAX_SLEEP_MS)), due_ns
            await process.first(1, [advanced.next()] if alarm.done else [advanced.next(), alarm])


async def _relay(source: Signal, target: Signal) -> None:
    while True:
        await source.next()
        target.happens()
