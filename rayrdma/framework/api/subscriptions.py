"""Implements `Method.on_change`: watches that call a callback when the result of a read changes.

One background thread serves all watches of a process.

A watch follows an actor that leaves its pool.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Callable
from typing import Any

import msgspec

from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS, is_final
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import MOVE_POLL_INTERVAL_S, require_here
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.loop_thread import LoopThread
from rayrdma.framework.common.threads import exit_as_error, prepare_for_shutdown
from rayrdma.framework.core.consensus.waits import WaitCall, digest_of
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.directory.recovery import resolve
from rayrdma.process_state import per_process

MIN_BACKOFF_S, MAX_BACKOFF_S = 0.2, 5.0
"""The bounds of the retry delay after a failure. The delay doubles with each consecutive failure."""

logger = logging.getLogger(__name__)


class WatchThread(LoopThread):
    """The thread that serves all watches of a process."""

    name = "changes"


_thread = per_process(WatchThread, reset_on_fork=True)


def watch(info: ActorRef, call: WaitCall, present: bytes, callback: Callable[[Any], None]) -> Callable[[], None]:
    """Start a watch, and return the function that ends it.

    Args:
        call: the read to watch.
        present: the read's current encoded response, which is not reported.
        callback: receives each later result.
    """
    running = _thread.run(ChangeWatch(info, call, present, callback).run())

    def stop() -> None:
        running.cancel()

    return stop


class ChangeWatch:
    """A single watch. It follows its actor through moves and restores, and retries until the actor is gone for good."""

    def __init__(self, info: ActorRef, call: WaitCall, present: bytes, callback: Callable[[Any], None]) -> None:
        self._info, self._callback = info, callback
        self._call = msgspec.structs.replace(call, seen=digest_of(present))
        self._actor_id = info.spec.origin
        self._job = f"on_change of {info.name}.{call.method}"
        self._callback_job = f"on_change callback of {info.name}.{call.method}"

    async def run(self) -> None:
        """Pass each new result to the callback, until the task is cancelled or the actor is gone."""
        prepare_for_shutdown()
        try:
            while (response := await self._next()) is not None:
                self._call = msgspec.structs.replace(self._call, seen=digest_of(response))
                try:
                    self._callback(result(response))
                except BaseException as error:  # even SystemExit, which would end the watch
                    background_failures.report(self._actor_id, self._callback_job, error)
                else:
                    background_failures.resolve(self._actor_id, self._callback_job)
        finally:
            background_failures.resolve(self._actor_id, self._job)
            background_failures.resolve(self._actor_id, self._callback_job)

    async def _next(self) -> bytes | None:
        """Return the next response that differs from the last one, or None if the watch has ended."""
        backoff, was_final = 0.0, False
        while True:
            try:
                # After a failure, ask for the current value instead of waiting for a change. Otherwise the failure
                # would stay reported until the value happens to change.
                call = msgspec.structs.replace(self._call, seen=b"") if backoff else self._call
                with exit_as_error():
                    response = await self._wait(call)
            except Exception as error:
                if not threading.main_thread().is_alive():  # the program is exiting, and Ray with it
                    return None
                # Confirm a final error with a second attempt, because it may concern only the gateway that was asked.
                if (final := is_final(self._info, error)) and was_final:
                    logger.warning("%s has ended: %s", self._job, background_failures.describe(error))
                    return None
                if not (was_final := final):
                    background_failures.report(self._actor_id, self._job, error)
                backoff = min(max(2 * backoff, MIN_BACKOFF_S), MAX_BACKOFF_S)
                await asyncio.sleep(backoff)
                continue
            backoff, was_final = 0.0, False
            background_failures.resolve(self._actor_id, self._job)
            if digest_of(response) != self._call.seen:
                return response

    async def _wait(self, call: WaitCall) -> bytes:
        while True:
            ref = self._info
            try:
                return require_here(await ref.wait_async(call))
            except (NotHere, *ACTOR_GONE_ERRORS) as error:
                self._info = await asyncio.to_thread(resolve, ref, error)
            # The actor has not moved, but its pool's leader cannot load it yet. Pause before retrying.
            if self._info is ref:
                await asyncio.sleep(MOVE_POLL_INTERVAL_S)
