"""Delivery of a message to a Ray task or actor, which runs it at least once."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import lru_cache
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
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.serde.values import dump, load
from rayrdma.replication.state_machine.outbox_records import Message, Receipt, failure

CANCEL_POLL_SECONDS = 0.5
CANCEL_GRACE_SECONDS = 5.0
"""Time that a running call has to finish after its message was cancelled."""
DEATH_NOTICE_SECONDS, DEATH_POLL_SECONDS = 2.0, 0.05
"""How long and how often to ask Ray, after a call has lost its connection, whether the actor has died."""

_load_callee = lru_cache(maxsize=256)(cloudpickle.loads)  # else Ray would take each copy for another function


class Undelivered(EnvironmentProblem):
    """A delivery has failed, and it is certain that it has not completed and never will."""


def call_ray(message: Message, is_cancelled: Callable[[], bool]) -> Receipt:
    """Call a Ray task or actor and return the receipt. An exception of the callee is its result.

    Raises:
        Undelivered: the worker has died or could not load the call, which is to be retried.
        RayError: the call is to be retried, but it may still be running.
    """
    if message.cancelled:
        return failure(message, TaskCancelledError())
    callee = _load_callee(message.callee)
    before = actor_entry(callee) if message.method else {}
    if before.get("State") == "RESTARTING":
        raise Undelivered("the actor is restarting")
    try:
        args, kwargs = load(message.arguments)
        target, is_limited = _with_retries(callee, message.method)
        answer = target.remote(*args, **kwargs, number=message.number)
    except (TypeError, AttributeError, ImportError) as error:  # the arguments do not fit
        return failure(message, error)
    if not _wait(answer[0] if isinstance(answer, list) else answer, is_cancelled, is_task=not message.method):
        return failure(message, TaskCancelledError())
    try:
        value = ray.get(answer)
        return Receipt(message.number, dump(value, "the answer") if message.then else b"")
    except RayTaskError as error:
        if isinstance(error.cause, RaySystemError) or "failed to import on the worker" in str(error.cause):
            why = str(error.cause).strip().splitlines()[-1]  # it has not started, and can once its modules are there
            raise Undelivered(f"Ray's workers can not load the call: {why}") from error
        return failure(message, error.cause)
    except (RayActorError, WorkerCrashedError, NodeDiedError, OutOfMemoryError) as error:
        after = _entry_after_death(callee, before) if message.method else None
        if after is not None and after["State"] == "DEAD":
            return failure(message, ActorDiedError())
        if is_limited:
            return failure(message, error)
        if after is not None or isinstance(error, WorkerCrashedError | OutOfMemoryError):
            raise Undelivered(str(error)) from error
        raise
    except (LocalRayletDiedError, ObjectLostError):
        raise
    except (RayError, UsageError) as error:  # such as an exception that Ray cannot deserialize here
        return failure(message, error)


def _entry_after_death(actor: Any, before: dict[str, Any]) -> dict[str, Any] | None:
    """Return an actor's entry once it shows a death since ``before``; None if the process may still be running."""
    until = time.monotonic() + DEATH_NOTICE_SECONDS
    while time.monotonic() < until:
        entry = actor_entry(actor)
        if entry.get("State") == "DEAD" or entry.get("NumRestarts", 0) > before.get("NumRestarts", 0):
            return entry
        time.sleep(DEATH_POLL_SECONDS)
    return None


def _with_retries(callee: Any, method: str) -> tuple[Any, bool]:
    """Return what to call, and whether the user has limited its retries, so that a crash that Ray reports is final."""
    if method:
        target = getattr(callee, method)
        return target, getattr(target, "_max_task_retries", 0) > 0  # Ray does not distinguish 0 from the default
    options = getattr(callee, "_default_options", {})
    if options.get("max_retries") is not None:
        return callee, options["max_retries"] >= 0
    # Only the dispatcher retries, with pauses in which the message can be cancelled.
    return callee if options.get("retry_exceptions") else callee.options(max_retries=0), False


def _wait(call: Any, is_cancelled: Callable[[], bool], is_task: bool) -> bool:
    """Wait for a call, and return whether it has ended. Stop it if its message is cancelled and it takes too long."""
    while not ray.wait([call], timeout=CANCEL_POLL_SECONDS)[0]:
        if is_cancelled() and not ray.wait([call], timeout=CANCEL_GRACE_SECONDS)[0]:
            ray.cancel(call, force=is_task)
            return False
    return True
