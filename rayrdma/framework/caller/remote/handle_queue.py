"""Keeps the direct ``.remote()`` calls of one handle in order while one of them cannot be sent yet.

A call is held, with all later ones, while an argument that is an ObjectRef is being resolved, and while the actor is
being found again after a move or a restore.

Threads and locks: there are no locks. Callers' threads run the public methods, and the sender thread runs the others.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeAlias

import ray

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.remote.call import DirectCall, wait_for
from rayrdma.framework.caller.remote.channel import MIN_WINDOW, Channel
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.framework.caller.remote.worker_exit import idle_guard
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.object_arguments import (
    await_values,
    has_object_refs,
    object_refs_in,
    with_nested_values_async,
    with_values,
)
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.threads import in_new_thread
from rayrdma.framework.core.coroutines.protocol import CallCancelled, CallSuspended
from rayrdma.framework.core.coroutines.scheduler import TOO_MANY_CALLS
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.serde.calls import may_have_raised, raised_in
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.system.ray_support.ray_private import current_task_id

MAX_BACKLOG_BYTES, MIN_PARKED_BYTES = 1 << 28, 1 << 17
"""While the unanswered calls of a process have more bytes of arguments than the first limit, arguments larger than the
second wait in Ray's object store, which can spill them to disk.
"""
NO_RESULT = dump(None, "the result")
"""The outcome of a barrier."""
MAY_OVERTAKE = ContextVar("whether blocking calls may overtake the .remote() calls of this process", default=False)

Recover: TypeAlias = Callable[[ActorRef, Exception], tuple[ActorRef, Exception | None]]
"""Takes a location and the error of a call to it. Returns the new location, and the error for commands that must not be
repeated there. It may block, and raises if the actor cannot be found.
"""

logger = logging.getLogger(__name__)


class HandleQueue:
    """The unanswered direct calls of one handle.

    Args:
        gone_errors: the errors after which the actor may have to be restored.
    """

    def __init__(self, gone_errors: tuple[type[Exception], ...]) -> None:
        self._gone_errors = gone_errors
        self.forked()
        forks.register(self)

    def forked(self) -> None:
        """Reset to having no calls, initially and in a forked child."""
        self.unanswered: dict[DirectCall, tuple[Channel, int, Recover]] = {}
        self._held: deque[DirectCall] = deque()
        self._bounced: list[tuple[DirectCall, Exception | None]] = []  # a barrier has no error
        self._channel: Channel | None = None  # the channel that has the calls that are not held
        self._in_channel = 0
        self._is_paused = False

    def is_busy(self, ref: ActorRef) -> bool:
        """Return whether a call that bypasses the sender could overtake one of this handle, or one to the same log."""
        if self.unanswered or ((channel := sender.channels.get(ref.spec.birth)) is not None and channel.unanswered):
            return not (sender.is_current or MAY_OVERTAKE.get())
        return False

    def submit(
        self,
        ref: ActorRef,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        recover: Recover,
        has_hooks: bool,
    ) -> DirectCall:
        """Start a call. Its arguments are serialized before this returns."""
        dependencies: dict[int | str | None, ray.ObjectRef] = {}
        if has_object_refs(args, kwargs):
            dependencies = object_refs_in(args, kwargs)
            args, kwargs = with_values(args, kwargs, dict.fromkeys(dependencies))
        arguments, nested = ref.spec.pack_call(args, kwargs, ref.callers.new_blob)
        # A pooled actor's call is not parked, because a call through one of its neighbours could then overtake it.
        if len(arguments) > MIN_PARKED_BYTES and sender.backlog_bytes > MAX_BACKLOG_BYTES and not ref.method_suffix:
            dependencies[None], arguments = ray.put(bytes(arguments)), b""
        call = DirectCall(ref, method, arguments, ref.spec.skips_log(method))
        call.dependencies = dependencies or None
        call.nested = nested or None
        # Without the hooks, Ray may lack this private id. It then cancels the relay's task with its parent.
        call.parent_task = current_task_id() if has_hooks else None
        return self._post(call, recover)

    def barrier(self, ref: ActorRef, recover: Recover) -> DirectCall:
        """Return a call that finishes when the calls that make this queue `is_busy` have been answered."""
        barrier = DirectCall(ref)
        barrier.is_seen = True
        return self._post(barrier, recover)

    def wait(self, ref: ActorRef, recover: Recover, timeout: float | None = None) -> None:
        """Block until a `barrier` has finished, or raise GetTimeoutError."""
        barrier = self.barrier(ref, recover)
        try:
            wait_for(barrier, timeout)
        except BaseException:
            sender.cancel(barrier)
            raise

    def _post(self, call: DirectCall, recover: Recover) -> DirectCall:
        try:
            self._register(call, recover)
            sender.post(self._accept, call)
        except BaseException:  # after Ctrl-C, the call may or may not have been posted
            sender.cancel(call)
            sender.post(self._accept_unless_sent, call)
            raise
        return call

    def _register(self, call: DirectCall, recover: Recover) -> None:
        channel = sender.channel(call.ref)
        self.unanswered[call] = channel, len(call.arguments), recover
        channel.unanswered[call] = None
        sender.backlog_bytes += len(call.arguments)

    def _release(self, call: DirectCall) -> None:
        if (entry := self.unanswered.pop(call, None)) is not None:
            entry[0].unanswered.pop(call, None)
            sender.backlog_bytes -= entry[1]

    def _accept_unless_sent(self, call: DirectCall) -> None:
        if not call.is_sent:
            self._release(call)

    def _accept(self, call: DirectCall) -> None:
        self._held.append(call)
        self._advance()
        if idle_guard.needs_start:
            idle_guard.start()

    def _advance(self) -> None:
        held = self._held
        while held and not (self._is_paused or self._bounced):
            if (call := held[0]).outcome is not None:
                self._release(held.popleft())
            elif call.dependencies or call.nested:
                if self._in_channel >= MIN_WINDOW:  # until it can be sent, a value is better kept in Ray's object store
                    break
                self._pause(self._resolve_arguments(call))
            elif (channel := self.unanswered[call][0]) is self._channel or not self._in_channel:
                self._channel, self._in_channel = channel, self._in_channel + 1
                channel.send(held.popleft(), self._on_response)
            else:
                break

    def _pause(self, step: Coroutine[Any, Any, None]) -> None:
        def on_done(_: object) -> None:
            self._is_paused = False
            self._resume()

        self._is_paused = True
        sender.start(step).add_done_callback(on_done)

    def _resume(self) -> None:
        if not self._bounced:
            self._advance()
        elif not (self._in_channel or self._is_paused):
            self._pause(self._recover())

    def _on_response(self, call: DirectCall, response: Any) -> None:
        self._in_channel -= 1
        if isinstance(response, bytes) and not may_have_raised(response):
            self._release(call)
            call.finish(response)
        elif response is None and self._bounced:
            self._bounced.append((call, None))
        else:
            self._on_unusual_response(call, NO_RESULT if response is None else response)
        if self._held or self._bounced:
            self._resume()

    def _on_unusual_response(self, call: DirectCall, response: Any) -> None:
        if isinstance(response, self._gone_errors) or (isinstance(response, bytes) and raised_in(response, NotHere)):
            call.is_sent = isinstance(response, Exception)
            if isinstance(response, bytes) and not call.is_read and self._channel is not None:
                self._channel.report_departure(call, response)
            return self._bounced.append((call, response if isinstance(response, Exception) else NotHere()))
        self._release(call)
        try:
            if not isinstance(response, bytes | BaseException) or (
                isinstance(response, bytes) and raised_in(response, CallSuspended)
            ):
                result(response)
        except CallSuspended as suspended:
            return sender.collect(call, suspended.ticket)
        except Exception as error:
            response = error
        call.finish(response)
        if isinstance(response, bytes) and raised_in(response, CallCancelled):
            self._refuse_backlog_if_over_limit(call, response)

    def _refuse_backlog_if_over_limit(self, cancelled: DirectCall, response: bytes) -> None:
        """Fail the unsent calls of a method that can no longer wait, instead of starting and cancelling each one."""
        try:
            result(response)
        except CallCancelled as error:
            if not error.is_over_limit:
                return
        unsent = [call for call in self.unanswered.copy() if call.method == cancelled.method and not call.is_sent]
        refusal = CallCancelled(f"a call of {cancelled.method} was not executed, because {TOO_MANY_CALLS}")
        for call in unsent:
            call.is_seen = True  # one warning replaces a report for each call that nobody waits for
            self._fail(call, refusal)
        if unsent:
            logger.warning(
                "%d calls of %s on %r were not executed, because %s",
                len(unsent),
                cancelled.method,
                cancelled.ref.name,
                TOO_MANY_CALLS,
            )

    async def _resolve_arguments(self, call: DirectCall) -> None:
        """Replace a call's ObjectRefs by their values. The call fails if one of them does."""
        values = asyncio.create_task(_complete_arguments(call))
        call.when_done(values.cancel)
        try:
            call.arguments = await values
            call.dependencies = call.nested = None
        except (Exception, asyncio.CancelledError) as error:
            self._fail(call, error)
        finally:
            call.forget(values.cancel)

    async def _recover(self) -> None:
        """Find the actor again. Repeat the bounced calls there, from after the last write that may have been executed.

        An earlier read fails too, because it could otherwise see that write.
        """
        # Responses may arrive in any order, but the calls are repeated in that of their submission.
        positions = {call: position for position, call in enumerate(self.unanswered.copy())}
        self._bounced.sort(key=lambda entry: positions.get(entry[0], -1))  # a call may have failed meanwhile
        # A pool may reject one call and be lost during another. Only the loss explains why calls have to fail.
        failures = [(call, error) for call, error in self._bounced if error is not None]
        first, cause = next((each for each in failures if isinstance(each[1], self._gone_errors)), failures[0])
        old, recover = first.ref, self.unanswered[first][2]
        try:
            new, unknown_outcome = await in_new_thread(partial(_recover, recover, old, cause))
        except Exception as error:
            new, unknown_outcome = None, error
        bounced, self._bounced = self._bounced, []
        may_have_written = False  # whether this call or a later one may have changed the state
        for call, bounce in reversed(bounced):
            may_have_written = may_have_written or (call.is_sent and not call.is_read)
            if not call.method and new is None:  # the call that follows the barrier gets the error itself
                self._release(call)
                call.finish(NO_RESULT)
            elif call.method and (new is None or may_have_written):
                self._fail(call, unknown_outcome or bounce or cause)
            elif call.is_cancelled:
                call.is_cancelled = False
                sender.cancel(call)
            # At the same location, only a command makes the pool's leader load the actor.
            call.is_sent, call.is_read = False, call.is_read and new is not old
            self._held.appendleft(call)
        for call in self._held:
            if new is not None and new is not old and call.ref is old and call.outcome is None:
                self._move(call, new)

    def _move(self, call: DirectCall, ref: ActorRef) -> None:
        channel, size, recover = self.unanswered[call]
        call.ref = ref
        self._register(call, recover)
        sender.backlog_bytes -= size
        if self.unanswered[call][0] is not channel:
            channel.unanswered.pop(call, None)

    def _fail(self, call: DirectCall, error: BaseException) -> None:
        self._release(call)
        call.finish(error)


async def _complete_arguments(call: DirectCall) -> bytes:
    resolved = await await_values(call.dependencies or {})
    arguments = await with_nested_values_async(resolved.pop(None, call.arguments), call.nested or {})
    if not resolved:
        return arguments
    args, kwargs = load(arguments)
    arguments, nested = call.ref.spec.pack_call(*with_values(args, kwargs, resolved), call.ref.callers.new_blob)
    return await with_nested_values_async(arguments, nested)


def _recover(recover: Recover, ref: ActorRef, error: Exception) -> tuple[ActorRef, Exception | None]:
    found, unknown_outcome = recover(ref, error)
    _ = found.callers  # its first use may block, which the sender thread must not
    return found, unknown_outcome
