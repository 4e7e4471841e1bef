"""The *sender*: the one thread of a process that makes its direct ``.remote()`` calls, and waits for their results.

The caller's thread only packs a call and posts it. Ctrl-C therefore cannot interrupt the client protocol, and a call
continues through a failover while its caller does something else.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Coroutine
from typing import Any

from ray.exceptions import TaskCancelledError

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.suspended_results import collect_result, submit_tick
from rayrdma.framework.caller.remote.call import DirectCall
from rayrdma.framework.caller.remote.channel import Channel
from rayrdma.framework.caller.sessions.suspended_calls import cancellation
from rayrdma.framework.common.loop_thread import LoopThread
from rayrdma.framework.common.threads import prepare_for_shutdown
from rayrdma.framework.core.coroutines.protocol import CallCancelled
from rayrdma.framework.core.serde.calls import raised_in, unpack
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.ray_private import is_worker, without_core_worker
from rayrdma.system.steady_clock import monotonic

EXIT_TIMEOUT_S, UNSENT_EXIT_TIMEOUT_S, EXIT_POLL_S = 2.0, 10.0, 0.002
"""How long a driver that disconnects from Ray waits for the next response: if it has sent all calls, and if not."""
DRAIN_POLL_S = 0.02
CANCEL_RETRY_S = 0.5
"""The pause before a cancellation that the actor has refused is sent again."""
MIN_PRUNE_THRESHOLD = 16
"""The number of channels at which those of stopped actors are first removed."""

logger = logging.getLogger(__name__)


class Sender(LoopThread):
    """The sender of this process.

    Attributes:
        channels: the channel of each log, by instance id.
        backlog_bytes: the size of the arguments of the unanswered calls. Concurrent updates can make it inexact.
    """

    name = "rayrdma sender"

    def __init__(self) -> None:
        super().__init__()
        self.channels: dict[str, Channel] = {}
        self.backlog_bytes = 0
        self._prune_threshold = MIN_PRUNE_THRESHOLD
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._suspended: dict[DirectCall, None] = {}

    def channel(self, ref: ActorRef) -> Channel:
        """Return the channel of an actor's log. Any thread may call this."""
        if (channel := self.channels.get(ref.spec.birth)) is not None:
            return channel
        if len(self.channels) >= self._prune_threshold:
            for key, idle in self.channels.copy().items():
                if not idle.unanswered and idle.callers.close_if_gone():
                    self.channels.pop(key, None)
            self._prune_threshold = max(MIN_PRUNE_THRESHOLD, 2 * len(self.channels))
        channel = Channel(ref.log.name, ref.spec.storage, ref.callers, self._inbox.defer)
        return self.channels.setdefault(ref.spec.birth, channel)

    def start(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a coroutine as a task. Only the sender thread may call this."""
        prepare_for_shutdown()
        self._tasks[task := asyncio.create_task(coroutine)] = None
        task.add_done_callback(self._tasks.pop)
        return task

    def collect(self, call: DirectCall, ticket: int) -> None:
        """Finish a call that the actor has suspended, once it has its result."""
        call.ticket, call.arguments, self._suspended[call] = ticket, b"", None
        self.start(self._collect(call, ticket))
        if call.is_cancelled:
            self.start(self._cancel_suspended(call, ticket))

    async def _collect(self, call: DirectCall, ticket: int) -> None:
        try:
            packed = await collect_result(call.ref, ticket)
        except Exception as error:
            call.finish(error)
        else:
            call.finish(_after_cancellation(call, packed) if call.is_cancelled else packed)
        finally:
            self._suspended.pop(call, None)

    def cancel(self, call: DirectCall) -> None:
        """Cancel a call if it has not been sent or is suspended. Otherwise it keeps its result. Any thread may call."""
        self.post(self._cancel, call)

    def cancel_calls_of(self, task_id: object) -> None:
        """Cancel the calls that a Ray task has made, as `cancel` does. Any thread may call this."""
        if self.channels:
            for call in (*self.unanswered(), *self._suspended.copy()):
                if call.parent_task == task_id:
                    self.cancel(call)

    def _cancel(self, call: DirectCall) -> None:
        if call.outcome is None and not call.is_cancelled:
            call.is_cancelled = True
            if not call.is_sent:
                call.finish(_cancelled(call))
            elif call.ticket is not None:
                self.start(self._cancel_suspended(call, call.ticket))

    async def _cancel_suspended(self, call: DirectCall, ticket: int) -> None:
        while call.outcome is None:
            try:
                return await submit_tick(call.ref, cancellation(ticket))
            except Exception:  # the log may be full for now. If the actor is gone, `_collect` finishes the call.
                await asyncio.sleep(CANCEL_RETRY_S)

    def disconnect(self) -> None:
        """Send the remaining calls, and fail those that do not finish. Call this before Ray disconnects."""
        if not self.channels or self.is_current:
            return
        if is_worker():
            with without_core_worker():
                self._drain()
        else:
            self._wait_while_responses_arrive()
        self.run(self._fail_unfinished()).result()

    def _drain(self) -> None:
        """Wait for the calls of a worker whose exit `worker_exit` could not delay, such as an actor's last ones."""
        # If it has lost its parent, Ray has ended on this node, and nobody would stop this process.
        parent = os.getppid()
        while os.getppid() == parent:
            oldest_calls = {call.ref.name: call for call in reversed(self.unanswered())}
            # Ray no longer delivers the value of an ObjectRef, so a call that still waits for one is never sent.
            if all(call.dependencies for call in oldest_calls.values()):
                return
            time.sleep(DRAIN_POLL_S)

    def _wait_while_responses_arrive(self) -> None:
        remaining, answered_at = -1, 0.0
        while count := sum(len(channel.unanswered) for channel in self.channels.copy().values()):
            if count < remaining or remaining < 0:
                remaining, answered_at = count, monotonic()
            elif (silent_s := monotonic() - answered_at) > EXIT_TIMEOUT_S and (
                silent_s > UNSENT_EXIT_TIMEOUT_S or all(call.is_sent for call in self.unanswered())
            ):
                break
            time.sleep(EXIT_POLL_S)

    def unanswered(self) -> list[DirectCall]:
        """Return the calls that have no response yet, in order for each actor. Any thread may call this."""
        calls = (call for channel in self.channels.copy().values() for call in channel.unanswered.copy())
        return [call for call in calls if call.method and call.outcome is None]

    async def _fail_unfinished(self) -> None:
        calls = self.unanswered()
        if unsent := [call for call in calls if not call.is_sent]:
            logger.warning(
                "%d .remote() calls to %r were never sent, and %d earlier ones have no response, because this process "
                "has disconnected from Ray; wait for the last call with ray.get()",
                *(len(unsent), unsent[0].ref.name, len(calls) - len(unsent)),
            )
        error = ActorStopped("this process has disconnected from Ray during the call", "call ray.get() earlier")
        for call in (*calls, *self._suspended):
            call.finish(error)
        self._inbox.run()  # forwarded results are passed to Ray now, because that is unsafe while Ray disconnects


def _after_cancellation(call: DirectCall, packed: bytes) -> bytes | TaskCancelledError:
    """Return the outcome of a suspended call that this process has cancelled, given its packed result."""
    try:
        if raised_in(packed, CallCancelled):
            unpack(packed)
    except Exception as error:
        return TaskCancelledError(error_message=str(error)) if getattr(error, "continues", False) else _cancelled(call)
    return packed


def _cancelled(call: DirectCall) -> TaskCancelledError:
    return TaskCancelledError(error_message=f"the call of {call.method} on {call.ref.name!r} was cancelled")


sender = per_process(Sender, reset_on_fork=True)
