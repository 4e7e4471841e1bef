"""The Ray actor that resolves the ObjectRefs of an actor's async methods.

A gateway has a thread for each call in progress, so it must not wait for a suspended call. It passes the command's
response to the *waiter*, an asyncio actor, whose own result is the caller's ObjectRef. The waiter holds no state. If it
dies, Ray restarts it and retries its calls, and the replicated actor still has their results.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import ray
from ray.exceptions import ActorDiedError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.objects.client.blocking import result
from rayrdma.actors.objects.client.suspended_calls import ResultCollector, cancellation
from rayrdma.actors.objects.common.scheduler import Job
from rayrdma.actors.objects.common.threads import in_new_thread
from rayrdma.actors.objects.hosting.gateway import portable_result
from rayrdma.actors.objects.hosting.placement import WAITER_SUFFIX
from rayrdma.actors.objects.hosting.reservation import environment_options
from rayrdma.actors.objects.node.errors import ActorStopped, MajorityLost
from rayrdma.actors.objects.refs.actor_ref import ActorRef
from rayrdma.actors.objects.refs.early_cancel import cancel_callbacks
from rayrdma.actors.objects.refs.ray_calls import Results
from rayrdma.actors.ray_support import ray_private
from rayrdma.actors.ray_support.nodes import pinned_actor_options
from rayrdma.process_state import per_process
from rayrdma.replication.consensus.interface import TICK
from rayrdma.replication.coroutines.call_table import MAX_SUSPENDED_CALLS
from rayrdma.replication.coroutines.protocol import CallSuspended, Tick
from rayrdma.replication.serde.calls import error_in, raised_in, unpack
from rayrdma.storage.journal import Moved

STOP_CHECK_INTERVAL_S = 2.0
"""How often a waiter checks whether its actor is gone, because a caller may have started it after the actor's end."""
_collectors: dict[tuple[asyncio.AbstractEventLoop, str], ResultCollector] = per_process(dict, reset_on_fork=True)
"""The collectors that have calls, by event loop and instance id."""


class PackedResponses(Results):
    """Makes a gateway return a command's packed response, for the waiter."""

    def submit(self, gateway_method: Any, *args: Any, **kwargs: Any) -> ray.ObjectRef:
        return gateway_method.remote(*args, is_packed=True, **kwargs)


PACKED_RESPONSE = PackedResponses(1)


class LoadsAsResult:
    """A packed result that only the caller unpacks, because the waiter may lack its classes."""

    def __init__(self, packed: bytes, index: int, count: int) -> None:
        self._arguments = packed, index, count

    def __reduce__(self) -> tuple[Any, ...]:
        return item_of, self._arguments


def item_of(packed: bytes, index: int, count: int) -> Any:
    """Return item ``index`` of the ``count`` values in a packed result, or raise the exception in it."""
    if count <= 1:
        return unpack(packed)
    if len(items := tuple(unpack(packed))) != count:
        raise ValueError(f"the method returned {len(items)} values, but num_returns is {count}")
    return items[index]


def _ticket_in(packed: bytes) -> int | None:
    """Return the ticket in a command's response, or None if the call has not been suspended."""
    try:
        if raised_in(packed, CallSuspended):
            unpack(packed)
    except CallSuspended as suspended:
        return suspended.ticket
    return None


class ResultWaiter:
    """The waiter of one instance of a replicated actor."""

    def __init__(self, ref: ActorRef) -> None:
        self._ref, self._is_connected = ref, False
        ray_private.replace(ray_private.HAS_WARNED_OF_BLOCKING, True)
        Job(ref.spec.origin, "stop check of a waiter", self._exit_if_gone, STOP_CHECK_INTERVAL_S).run_in(0)

    def __repr__(self) -> str:
        return f"{self._ref.spec.kind.rpartition('.')[2]} (waiter)" if "_ref" in vars(self) else "waiter"

    async def resolve(self, packed: bytes, count: int) -> Any:
        """Return the result of a call, given its command's response and its ``num_returns``."""
        if (ticket := _ticket_in(packed)) is not None:
            await self._connect()
            packed = await collect_result(self._ref, ticket)
        if error_in(packed):
            return portable_result(packed)
        items = [LoadsAsResult(packed, index, count) for index in range(max(1, count))]
        return items if count > 1 else items[0]

    async def cancel(self, packed: bytes) -> None:
        """Cancel a call, given its command's response. Nothing happens if the call has finished."""
        if (ticket := _ticket_in(packed)) is not None:
            await self._connect()
            await submit_tick(self._ref, cancellation(ticket))

    async def _connect(self) -> None:
        if not self._is_connected:  # the first use of the reference blocks
            await in_new_thread(getattr, self._ref, "callers")
            self._is_connected = True

    def _exit_if_gone(self) -> None:
        try:
            self._ref.follow()
        except (ActorDiedError, MajorityLost, Moved):
            ray.kill(ray.get_runtime_context().current_actor)


ResultWaiterActor = ray.remote(
    num_cpus=0, max_restarts=-1, max_task_retries=-1, max_concurrency=2 * MAX_SUSPENDED_CALLS, enable_task_events=False,
    allow_out_of_order_execution=True,
)(ResultWaiter)  # fmt: skip


def start_waiter(ref: ActorRef) -> Any:
    """Return the Ray actor handle of an actor's waiter, and start it unless it is running."""
    spec, node, gateways = ref.spec, ref.spec.machines[0], ref.gateways
    if gateways.waiter is not None:
        return gateways.waiter
    options = pinned_actor_options(node) | {"scheduling_strategy": NodeAffinitySchedulingStrategy(node, soft=True)}
    name = f"{ref.name}{WAITER_SUFFIX}{spec.birth[:8]}"
    gateways.waiter = ResultWaiterActor.options(name=name, **options, **environment_options(spec)).remote(ref)
    return gateways.waiter


def resolve_when_finished(ref: ActorRef, response: ray.ObjectRef, results: Results) -> ray.ObjectRef:
    """Return the ObjectRef of an async method's result, given that of its command's `PACKED_RESPONSE`."""
    waiter = start_waiter(ref)
    result_ref = results.submit(waiter.resolve, response, results.count)
    cancel_callbacks.add(results.refs or [result_ref], ref.gateways.connection, lambda: waiter.cancel.remote(response))
    return ref.gateways.cancel_on_head_loss(result_ref)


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
        advice = "call it again, which restores a lost actor; what this call changed before it waited may remain"
        raise ActorStopped(why, advice) from (error if isinstance(error, MajorityLost) else None)
    finally:
        if collector.is_idle:
            _collectors.pop(key, None)


async def submit_tick(ref: ActorRef, tick: Tick) -> None:
    """Execute a tick in an actor."""
    if (callers := ref.callers) is None:
        await ref.new_remote_calls().call(TICK, tick.args, {})
        return
    session = callers.async_session()
    response = session.call(TICK, tick.arguments, False, False)
    try:
        result(await response)
    finally:
        session.abandon(response)
