"""Tracks calls whose caller stopped waiting: they timed out, were interrupted, or were cancelled.

Such a call must not execute after a later call of the same thread or task, so the next call first settles a direct
command, or waits for a call through Ray.

An *instance id* identifies one log of an actor. The actor gets a new one when it is restored, recreated or moved.

Threads and locks: there are no locks. `AbandonedRayCalls` is thread-local.
"""

from __future__ import annotations

import asyncio
import os
import threading
from typing import NamedTuple
from weakref import WeakValueDictionary

import ray
from ray.exceptions import GetTimeoutError

from rayrdma.actors.ray_support.nodes import connection
from rayrdma.process_state import per_process
from rayrdma.replication.client.session import AbandonedCommands, with_pending
from rayrdma.steady_clock import monotonic

_by_log: WeakValueDictionary[str, AbandonedCommands] = per_process(WeakValueDictionary)


def abandoned_commands(instance_id: str) -> AbandonedCommands:
    """Return the process-wide `AbandonedCommands` of the log with this instance id; a new one if the id is empty."""
    return _by_log.setdefault(instance_id, AbandonedCommands()) if instance_id else AbandonedCommands()


class RayCall(NamedTuple):
    """An abandoned call that went through Ray.

    Attributes:
        result: the reference to the call's result.
        sender: the Python object that sent the call. It orders its own later calls, so those need not wait for this
            one.
        connection: identifies the connection to Ray that ``result`` belongs to.
    """

    result: ray.ObjectRef
    sender: object
    connection: tuple[str, str] | None


class AbandonedRayCalls(threading.local):
    """The last call through Ray that this thread has abandoned, for each actor id.

    Such a call may be waiting for an argument, so it cannot be settled early, and other threads must not wait for it.
    """

    def __init__(self) -> None:
        self.pending: dict[str, RayCall] = {}

    def add(self, actor_id: str, result: ray.ObjectRef, sender: object) -> None:
        """Record an abandoned call to an actor, replacing any earlier one."""
        self.pending[actor_id] = RayCall(result, sender, connection())

    def wait(self, actor_id: str, timeout: float | None = None, sender: object = None) -> float | None:
        """Wait until the abandoned call to an actor finishes, unless ``sender`` sent it. Return the remaining timeout.

        Raises:
            GetTimeoutError: the call is still in flight after ``timeout`` seconds.
        """
        deadline = None if timeout is None else monotonic() + timeout
        result = self._in_flight(actor_id, sender)
        if result is not None and not ray.wait([result], timeout=timeout, fetch_local=False)[0]:
            raise GetTimeoutError(f"the actor did not respond within {timeout} seconds")
        return seconds_until(deadline)

    async def wait_async(self, actor_id: str, sender: object) -> None:
        """Wait for the abandoned call to an actor as `wait` does, without blocking the event loop."""
        if (result := self._in_flight(actor_id, sender)) is not None:
            await asyncio.gather(asyncio.wrap_future(result.future()), return_exceptions=True)

    def _in_flight(self, actor_id: str, sender: object) -> ray.ObjectRef | None:
        if (call := self.pending.get(actor_id)) is None:
            return None
        if call.connection != connection() or ray.wait([call.result], timeout=0, fetch_local=False)[0]:
            self.pending.pop(actor_id, None)
            return None
        return None if call.sender is sender else call.result


ray_calls = per_process(AbandonedRayCalls)


def seconds_until(deadline: float | None) -> float | None:
    """Return the seconds until a deadline on the monotonic clock: 0 if it has passed, and None if there is none."""
    return None if deadline is None else max(0.0, deadline - monotonic())


def _reset_in_child() -> None:
    for commands in list(with_pending):
        commands.clear()
    _inherited.extend(ray_calls.pending.values())
    ray_calls.pending.clear()


_inherited: list[RayCall] = []
"""The parent's calls, kept alive in a forked child. Freeing their ObjectRefs would call Ray, which does not work there.
"""
os.register_at_fork(after_in_child=_reset_in_child)
