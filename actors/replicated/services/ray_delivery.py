"""Delivers a message to a plain Ray task or Ray actor, which runs it at least once.

The functions run on a worker that serves only this route, and block it until the call ends. They take the replica's
lock while they load the user's values.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any

import cloudpickle
import ray
from ray.exceptions import (
    ActorDiedError,
    LocalRayletDiedError,
    NodeDiedError,
    ObjectLostError,
    OutOfMemoryError,
    RayActorError,
    RayError,
    RaySystemError,
    RayTaskError,
    TaskCancelledError,
    WorkerCrashedError,
)

from rayrdma.actors.ray_support.ray_private import actor_entry
from rayrdma.actors.replicated.outside.answers import fetch_answer
from rayrdma.actors.replicated.outside.handles import DurableHandle, real_handle
from rayrdma.actors.replicated.outside.options import Variables, environment_option
from rayrdma.actors.replicated.replica.outbox_view import OutboxView
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.process_state import per_process
from rayrdma.replication.serde.array_arguments import RESULT_REDUCERS
from rayrdma.replication.serde.inputs import with_inputs
from rayrdma.replication.serde.references import noting_pending
from rayrdma.replication.serde.values import dump, load_received
from rayrdma.replication.state_machine.outbox_records import Message, Receipt, Receiver, failure_receipt
from rayrdma.steady_clock import monotonic

CANCEL_POLL_INTERVAL_S = 0.5
CANCEL_GRACE_S = 5.0
"""How long a running call gets to finish after its message was cancelled."""
DEATH_NOTICE_TIMEOUT_S, DEATH_POLL_INTERVAL_S = 2.0, 0.05
"""After a call has lost its connection: how long, and at what interval, to poll Ray for the Ray actor's death."""

# Cached, because Ray would treat each unpickled copy as a new function and export it again. The variables are part of
# the key, because equal pickles refer to other modules in another version.
_load_callee = per_process(lambda: lru_cache(maxsize=256)(lambda callee, variables: cloudpickle.loads(callee)))


class Undelivered(EnvironmentProblem):
    """A delivery attempt has failed, and that attempt has definitely not completed the message and never will."""


def deliver_to_ray(message: Message, outboxes: OutboxView, sender: str, receiver: Receiver) -> Receipt:
    """Call a message's Ray task or Ray actor, and return the receipt. An exception from the callee becomes the result.

    Raises:
        Undelivered: the worker has died or could not load the call. The caller should retry.
        RayError: the caller should retry, but this call may still be running.
    """
    if message.cancelled:
        return failure_receipt(message, TaskCancelledError())
    with outboxes.importing(sender, message.number) as worker_variables:
        variables = () if message.method else worker_variables()
        callee = _load_callee(message.callee, variables)
    try:
        callee = real_handle(callee._rayrdma_record) if type(callee) is DurableHandle else callee
    except ActorDiedError as error:
        return failure_receipt(message, error)
    before = actor_entry(callee) if message.method else {}
    if before.get("State") == "RESTARTING":
        raise Undelivered("the actor is restarting")
    try:
        with outboxes.importing(sender, message.number):
            args, kwargs = load_received(message.arguments)
            target, is_limited = _with_options(callee, message.method, variables)
            result_ref = target.remote(*args, **kwargs, number=message.number)
    # The arguments cannot be loaded, or do not match the callee.
    except (TypeError, AttributeError, ImportError) as error:
        return failure_receipt(message, error)
    is_cancelled = partial(outboxes.is_cancelled, sender, receiver, message.number)
    # Wait for every result here, because they are loaded under the replica's lock.
    refs = result_ref if isinstance(result_ref, list) else [result_ref]
    if not all(_wait(ref, is_cancelled, is_task=not message.method) for ref in refs):
        return failure_receipt(message, TaskCancelledError())
    try:
        with outboxes.importing(sender):
            value = ray.get(result_ref)
            if not message.then:
                return Receipt(message.number)
            answer, nested = noting_pending(dump, value, "the answer", False, RESULT_REDUCERS)
        # The values of ObjectRefs in the result may take long, so the lock is free meanwhile.
        return Receipt(message.number, with_inputs(answer, {name: fetch_answer([ref]) for name, ref in nested.items()}))
    except RayTaskError as error:
        if not (message.method or is_limited) and (reason := outboxes.reason_to_wait(sender, str(error))):
            raise Undelivered(reason) from error
        if isinstance(error.cause, RaySystemError) or "failed to import on the worker" in str(error.cause):
            # The call never started, so it is safe to retry until the workers have the missing modules.
            cause = str(error.cause).strip().splitlines()[-1]
            raise Undelivered(f"Ray's workers cannot load the call: {cause}") from error
        return failure_receipt(message, error.cause)
    except (RayActorError, WorkerCrashedError, NodeDiedError, OutOfMemoryError) as error:
        after = _entry_after_death(callee, before) if message.method else None
        if after is not None and after["State"] == "DEAD":
            return failure_receipt(message, ActorDiedError())
        if is_limited:
            return failure_receipt(message, error)
        if after is not None or isinstance(error, WorkerCrashedError | OutOfMemoryError):
            raise Undelivered(str(error)) from error
        raise
    except (LocalRayletDiedError, ObjectLostError):
        raise
    except (RayError, UsageError) as error:  # such as an exception that Ray cannot deserialize here
        return failure_receipt(message, error)


def _entry_after_death(actor: Any, before: dict[str, Any]) -> dict[str, Any] | None:
    """Return a Ray actor's entry in Ray's actor table once it shows a death or restart since the entry ``before``.

    Return None if that does not happen in time, because the process may then still be running.
    """
    deadline = monotonic() + DEATH_NOTICE_TIMEOUT_S
    while monotonic() < deadline:
        entry = actor_entry(actor)
        if entry.get("State") == "DEAD" or entry.get("NumRestarts", 0) > before.get("NumRestarts", 0):
            return entry
        time.sleep(DEATH_POLL_INTERVAL_S)
    return None


def _with_options(callee: Any, method: str, variables: Variables) -> tuple[Any, bool]:
    """Return the Ray function or method to call, and whether the user has limited its retries.

    With a limit, a crash that Ray reports is final, and the dispatcher does not retry it.
    """
    if method:
        target = getattr(callee, method)
        # Ray does not distinguish an explicit ``max_task_retries=0`` from the default, so 0 does not count as a limit.
        return target, getattr(target, "_max_task_retries", 0) > 0
    options = getattr(callee, "_default_options", {})
    changed = environment_option(options, variables)
    max_retries = options.get("max_retries")
    # Turn off Ray's retries. The dispatcher retries instead, with pauses in which the message can be cancelled.
    if max_retries is None and not options.get("retry_exceptions"):
        changed["max_retries"] = 0
    return callee.options(**changed), max_retries is not None and max_retries >= 0


def _wait(call: Any, is_cancelled: Callable[[], bool], is_task: bool) -> bool:
    """Wait for a call and return True. If its message is cancelled and it outlasts the grace period, return False.

    In that case the call is cancelled in Ray as well.
    """
    while not ray.wait([call], timeout=CANCEL_POLL_INTERVAL_S)[0]:
        if is_cancelled() and not ray.wait([call], timeout=CANCEL_GRACE_S)[0]:
            ray.cancel(call, force=is_task)
            return False
    return True
