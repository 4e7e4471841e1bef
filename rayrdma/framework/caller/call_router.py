"""Routes the calls of one handle, and follows its actor when the actor leaves its pool or is restored from storage.

When a call fails because the actor is elsewhere, `resolve` finds the new location. The call is then repeated, unless it
is a command that may already have been executed.

Any number of threads may share a router, which has no thread lock. Calls from an event loop run their probes and
recoveries on a temporary thread, and `AsyncCallOrder` keeps those calls in order.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import ray
from ray.exceptions import GetTimeoutError, RayError, RayTaskError

from rayrdma.framework.caller.async_order import AsyncCallOrder
from rayrdma.framework.caller.lost_actors import (
    ACTOR_GONE_ERRORS,
    NOT_IN_POOL_ERRORS,
    RECOVERABLE_ERRORS,
    can_restore,
    outcome_unknown_error,
    probe,
    reraise_if_from_method,
)
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.suspended_results import collect_result
from rayrdma.framework.caller.remote.handle_queue import HandleQueue
from rayrdma.framework.caller.remote.object_ref import DirectObjectRef
from rayrdma.framework.caller.remote.ray_hooks import has_hooks
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.framework.caller.remote.without_hooks import prepare_relaying, relayed_refs
from rayrdma.framework.caller.sessions.abandoned_calls import seconds_until
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.object_arguments import (
    Arguments,
    fetch_arguments,
    fetch_arguments_async,
    has_object_refs,
    with_nested_values,
)
from rayrdma.framework.caller.sessions.suspended_calls import wait_for_result
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.threads import in_new_thread
from rayrdma.framework.core.consensus.interface import CALL_ID, CLASS_VERSION, TICK
from rayrdma.framework.core.coroutines.protocol import THROUGH_RAY, CallSuspended, Tick
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.serde.calls import unpack
from rayrdma.framework.core.serde.inputs import pack_settled
from rayrdma.framework.core.state_machine.context import (
    call_within_pool,
    current_context,
    forbid_call_in_method,
    in_replicated_method,
)
from rayrdma.framework.outside.step_context import blocked_actor, forbid_own_actor
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.steady_clock import monotonic

T = TypeVar("T")
VERSION_READ_TIMEOUT_S = 2.0
"""How long to wait for an actor to report the current version of its class."""
PROBE_AFTER_IDLE_S = 2.0
"""A router that has been idle for longer than this probes its stored actor before it sends a command."""
ASYNC_PROBE_TIMEOUT_S = 2.0
"""The timeout of each probe on behalf of an event loop. It is short because the process cannot exit during a probe."""


class CallRouter:
    """The implementation behind a `Handle`: it sends the handle's calls in order, and recovers when they fail.

    Normally a router updates `ref` when its actor has moved. If earlier calls are still in flight to the old location,
    it keeps `ref`, and a second router repeats the failed call at the new location. Methods that take or return a
    router therefore mean the one that reaches the actor now, which may not be ``self``.

    Args:
        resolve: returns the actor's current location, given the one that has failed, its error and a timeout.
    Attributes:
        ref: the actor's last known location.
        load_result: turns a packed result into what a call returns. A proxy replaces it.
    """

    def __init__(self, ref: ActorRef, resolve: Callable[[ActorRef, Exception, float | None], ActorRef]) -> None:
        self.ref = ref
        self._resolve = resolve
        self.load_result: Callable[[bytes], Any] = unpack
        self._last_used = -math.inf  # the monotonic time of the last probe of, or command to, a stored actor

    @cached_property
    def _queue(self) -> HandleQueue:
        """The calls that the sender thread makes for this handle."""
        return HandleQueue(ACTOR_GONE_ERRORS)

    @cached_property
    def _order(self) -> AsyncCallOrder:
        return AsyncCallOrder()

    def call(
        self,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: float | None,
        stale: bool,
        repeatable: bool = False,
    ) -> Any:
        """Call a method wherever the actor is, and return its result.

        This is `with_recovery` around `call_once`, inlined for speed.

        Args:
            stale: whether any replica may serve the read, without checking that it is up to date.
            repeatable: whether the method is safe to execute twice even though it is a command.
        """
        if in_replicated_method():
            arguments = pack_settled(args, kwargs, "a call within a pool")
            packed = call_within_pool(self.ref.name, self.ref.method_suffix[1:], method, arguments)
            return unpack(packed, type(current_context().value))
        if blocked_actor(None):
            forbid_own_actor(self.ref.spec.origin)
        if has_object_refs(args, kwargs):
            deadline = None if timeout is None else monotonic() + timeout
            args, kwargs = fetch_arguments(args, kwargs, deadline)
            timeout = seconds_until(deadline)
        router = self
        failed = None
        first_ref = self.ref
        if sender.channels and not stale:
            timeout = self.wait_for_remote_calls(timeout)
        while True:
            if (spec := router.ref.spec).storage is not None and not (repeatable or spec.is_read_only(method)):
                router.probe_if_idle(timeout)
            # Other handles may have found a restored pool first, and still have calls queued for it.
            if router.ref is not first_ref and not stale:
                timeout = router.wait_for_remote_calls(timeout)
            ref = router.ref
            try:
                return router.call_once(method, args, kwargs, timeout, stale, ref is failed)
            except RECOVERABLE_ERRORS as error:
                router = router.recover(ref, error, repeatable or spec.is_read_only(method), timeout)
                failed = ref

    def call_once(
        self,
        method: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        timeout: float | None,
        stale: bool,
        logged: bool = False,
    ) -> Any:
        """Call a method at the last known location, without recovery, and return its result.

        Args:
            logged: whether to send even a read as a command. A second attempt at the same location needs this: the
                pool's leader could not load the actor, and only a command loads it or raises the reason.
        """
        ref = self.ref
        callers = ref.callers
        spec = ref.spec
        deadline = None if timeout is None else monotonic() + timeout
        try:
            reads = (stale or spec.skips_log(method)) and not logged
            arguments, nested = spec.pack_call(args, kwargs, callers.new_blob)
            if nested:
                arguments = with_nested_values(arguments, nested, deadline)
                timeout = seconds_until(deadline)
            return result(callers.call(method + ref.method_suffix, arguments, reads, timeout, stale), self.load_result)
        except CallSuspended as suspended:
            ticket = suspended.ticket
        submit = CallRouter(ref, self._resolve)._submit_tick
        return wait_for_result(ticket, ref.wait, submit, seconds_until(deadline), CALL_ID in kwargs, self.load_result)

    def _submit_tick(self, tick: Tick, timeout: float) -> None:
        self.call_once(TICK, tick.args, {}, timeout, False)

    async def call_async(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], stale: bool) -> Any:
        """Call a method wherever the actor is and return its result, without blocking the event loop."""
        forbid_call_in_method()
        if blocked_actor(None):
            forbid_own_actor(self.ref.spec.origin)

        async def attempt(router: CallRouter, logged: bool) -> Any:
            ref = router.ref
            reads = (stale or ref.spec.skips_log(method)) and not logged
            session = ref.callers.async_session()
            arguments, nested = ref.spec.pack_call(args, kwargs, ref.callers.new_blob)
            if nested:
                return await router._call_through_queue(method, args, kwargs)
            response = session.call(method + ref.method_suffix, arguments, reads, stale)
            try:
                await response
            except asyncio.CancelledError:
                session.abandon(response)
                raise
            try:
                return result(response.result(), self.load_result)
            except CallSuspended as suspended:
                ticket = suspended.ticket
            return self.load_result(await collect_result(ref, ticket))

        if stale:
            args, kwargs = await fetch_arguments_async(args, kwargs)
        elif self._order.waiting or has_object_refs(args, kwargs) or (sender.channels and self._queue.unanswered):
            args, kwargs = await self._wait_until_sendable(args, kwargs)
        return await self.with_recovery_async(attempt, self.ref.spec.is_read_only(method))

    async def _call_through_queue(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Make a call whose arguments contain ObjectRefs. The queue holds later calls back while it fetches those."""
        call = self._queue.submit(self.ref, method, args, kwargs, self._find_again, has_hooks=False)
        try:
            value = await DirectObjectRef(call)
        except asyncio.CancelledError:
            sender.cancel(call)
            raise
        except RayTaskError as error:
            raise error.cause from None
        assert isinstance(call.outcome, bytes)
        return value if self.load_result is unpack else self.load_result(call.outcome)

    async def _wait_until_sendable(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Arguments:
        """Wait for this handle's ``.remote()`` calls, and return the arguments' values. Later calls wait too."""
        order = self._order
        order.waiting += 1
        try:
            async with order.entry_lock():
                if self._queue.unanswered:
                    await DirectObjectRef(self._queue.barrier(self.ref, self._find_again))
                return await fetch_arguments_async(args, kwargs)
        finally:
            order.waiting -= 1

    def submit(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any], count: int = 1) -> list[ray.ObjectRef]:
        """Submit a ``.remote()`` call, and return an ObjectRef for each of its ``count`` results, but at least one."""
        forbid_call_in_method()
        if blocked_actor(None):
            forbid_own_actor(self.ref.spec.origin)
        forks.require_ray()
        router = self
        while True:  # `with_recovery`, inlined for speed
            ref = router.ref
            try:
                if not ray.is_initialized():  # as with Ray's own actors, this connects, unless the actor is gone
                    ref.require_gateways()
                if can_restore(ref) and not router.probe_if_idle():
                    router.ref.gateways.check_alive()
                is_relayed = not has_hooks()
                if is_relayed:
                    prepare_relaying()
                marked = {**kwargs, THROUGH_RAY: False} if method in ref.spec.waits else kwargs
                call = self._queue.submit(router.ref, method, args, marked, self._find_again, has_hooks=not is_relayed)
                break
            except RECOVERABLE_ERRORS as error:  # safe to repeat, because an attempt that raises has sent nothing
                router = router.recover(ref, error, repeatable=True)
        if is_relayed:
            return relayed_refs(call, count)
        return [DirectObjectRef(call)] if count <= 1 else [DirectObjectRef(call, item, count) for item in range(count)]

    def _find_again(self, ref: ActorRef, error: Exception) -> tuple[ActorRef, Exception | None]:
        """Recover for the sender thread. Return the new location, and the error of commands that were in flight."""
        found = self.recover(ref, error, repeatable=True).ref
        return found, outcome_unknown_error(ref.name) if isinstance(error, ACTOR_GONE_ERRORS) else None

    def wait_for_remote_calls(self, timeout: float | None = None) -> float | None:
        """Wait for the ``.remote()`` calls that another call must not overtake. Return the remaining timeout."""
        if not (sender.channels and self._queue.is_busy(ref := self.ref)):
            return timeout
        deadline = None if timeout is None else monotonic() + timeout
        self._queue.wait(ref, self._find_again, timeout)
        return seconds_until(deadline)

    def read_version(self, timeout: float | None = None) -> bytes:
        """Read the version of the actor's class, and update the method table in `ref`, which an upgrade may change.

        Returns:
            The encoded version. It is empty if the actor was never upgraded.
        """
        version: bytes = self.call(CLASS_VERSION, (), {}, timeout, False)
        self.ref.spec = self.ref.spec.upgraded(version)
        return version

    def refresh_version(self) -> bytes:
        """Try `read_version` briefly. The result is also empty if that fails, so no decision may depend on it."""
        with contextlib.suppress(EnvironmentProblem, GetTimeoutError, RayError):
            return self.read_version(VERSION_READ_TIMEOUT_S)
        return b""

    def with_recovery(
        self, attempt: Callable[[CallRouter], T], repeatable: bool = False, timeout: float | None = None
    ) -> T:
        """Return the result of ``attempt``, and repeat it at the new location whenever the actor has moved.

        Args:
            attempt: takes the router that reaches the actor now.
            repeatable: whether ``attempt`` may run again if the actor was lost while it ran. If not, the actor is
                restored and ActorStopped is raised, because the outcome is unknown.
            timeout: seconds for each step of the recovery that waits for the actor.
        """
        router = self
        while True:
            if not repeatable:
                router.probe_if_idle(timeout)
            ref = router.ref
            try:
                return attempt(router)
            except RECOVERABLE_ERRORS as error:
                router = router.recover(ref, error, repeatable, timeout)

    async def with_recovery_async(
        self, attempt: Callable[[CallRouter, bool], Awaitable[T]], repeatable: bool = False
    ) -> T:
        """Await ``attempt``, and repeat it at the new location whenever the actor has moved.

        Recovery does not block the event loop, and calls keep their order through it.

        Args:
            attempt: takes the router that reaches the actor now, and whether the previous attempt has failed there.
            repeatable: whether ``attempt`` may run again if the actor was lost while it ran.
        """
        if self.ref.spec.storage is not None:
            await self._probe_if_idle_async(repeatable)
        return await self._attempt_async(attempt, repeatable, False)

    async def _attempt_async(
        self, attempt: Callable[[CallRouter, bool], Awaitable[T]], repeatable: bool, again: bool
    ) -> T:
        ref = self.ref
        ref.async_calls_in_flight += 1
        try:
            return await attempt(self, again)
        except RECOVERABLE_ERRORS as error:
            reraise_if_from_method(error)
            async with self._order.recovery_lock():
                router = await in_new_thread(self.recover, ref, error, repeatable)
                await router._probe_in_thread(repeatable)  # queueing for the lock again would let later calls overtake
        finally:
            ref.async_calls_in_flight -= 1
        if router is not self and not ref.async_calls_in_flight:
            self.switch_to(router.ref)
        return await router._attempt_async(attempt, repeatable, router.ref is ref)

    def recover(self, ref: ActorRef, error: Exception, repeatable: bool, timeout: float | None = None) -> CallRouter:
        """Return the router with which to repeat a call through ``ref`` that has raised one of `RECOVERABLE_ERRORS`.

        Raises:
            ActorStopped: the actor was lost during a call that is not ``repeatable``, so its outcome is unknown.
        """
        reraise_if_from_method(error)
        router = self
        if self.ref is ref:  # otherwise another thread has already switched the location
            found = self._resolve(ref, error, timeout)
            if found is not ref and isinstance(error, NOT_IN_POOL_ERRORS) and self.ref.async_calls_in_flight:
                # This router keeps the old location, because otherwise its next calls would overtake those in flight.
                router = CallRouter(found, self._resolve)
                router._order = self._order
                router.load_result = self.load_result
                # `setdefault` is atomic, so all threads get the same second router.
                router = vars(self).setdefault("_successor", router)
            elif self.ref is ref:
                self.switch_to(found)
        if isinstance(error, ACTOR_GONE_ERRORS) and not repeatable:
            raise outcome_unknown_error(ref.name) from None
        return router

    def switch_to(self, ref: ActorRef) -> None:
        """Send all later calls to a new location."""
        if ref is not self.ref:
            self.ref = ref
            self.require_probe()  # a pool may report a location that has been lost since

    def require_probe(self) -> None:
        """Probe a stored actor before the next command, however recently it has responded."""
        self._last_used = -math.inf

    def locate(self, timeout: float | None = None) -> CallRouter:
        """Return the router that reaches the actor now, even if this one has not noticed a move or a loss."""

        def check(router: CallRouter) -> CallRouter:
            if (ref := router.ref).follow(timeout) is not ref:
                raise NotHere
            return router

        return self.with_recovery(check, True, timeout)

    def probe_if_idle(self, timeout: float | None = None) -> bool:
        """Restore a stored actor if it was lost while this router was idle. Return whether a probe has reached it.

        The probe is a read. If a command failed instead, we could not know whether it had been applied.
        """
        if self.ref.spec.storage is None:
            return False
        was_idle = monotonic() > self._last_used + PROBE_AFTER_IDLE_S
        if was_idle:
            self.with_recovery(lambda router: probe(router.ref, timeout), True, timeout)
        self._last_used = monotonic()
        return was_idle

    async def _probe_if_idle_async(self, repeatable: bool) -> None:
        """Run `probe_if_idle` for an event loop. Later calls wait for the probe, so that they keep their order."""
        order = self._order
        if not order.probing:
            if repeatable:
                return
            if monotonic() <= self._last_used + PROBE_AFTER_IDLE_S:
                self._last_used = monotonic()
                return
        order.probing += 1
        try:
            async with order.recovery_lock():
                await self._probe_in_thread(repeatable)
        finally:
            order.probing -= 1

    async def _probe_in_thread(self, repeatable: bool) -> None:
        is_needed = not repeatable and self.ref.spec.storage is not None
        while is_needed and monotonic() > self._last_used + PROBE_AFTER_IDLE_S:
            with contextlib.suppress(GetTimeoutError):
                await in_new_thread(self.probe_if_idle, ASYNC_PROBE_TIMEOUT_S)
                return
