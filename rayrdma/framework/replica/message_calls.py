"""The retry rules of a message to Ray, which the launcher starts like any other call (rule O7).

The dispatcher retries a message, and not Ray, so that ``rayrdma.cancel`` can succeed between two attempts. Each failure
must therefore say whether the call may still be running.

Threads and locks: `deliver` blocks one of the dispatcher's workers, which holds the replica's lock only to load values.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Protocol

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
    TaskUnschedulableError,
    WorkerCrashedError,
)

from rayrdma.framework.core.serde.pickling import dumps
from rayrdma.framework.core.state_machine.outbox_records import Message, OutsideCall, Receipt, Receiver, failure_receipt
from rayrdma.framework.outside.answers import NotReady, pack_results
from rayrdma.framework.outside.handles import durable_handle, read_record, real_handle
from rayrdma.framework.replica.call_code import CallCode
from rayrdma.framework.replica.call_settler import CallKey, CallSettler
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.head_requests import call_with_lock
from rayrdma.system.ray_support.ray_private import actor_entry
from rayrdma.system.steady_clock import monotonic

CANCEL_POLL_INTERVAL_S = 0.5
CANCEL_GRACE_S = 5.0
"""How long a running call gets to finish after its message was cancelled."""
DEATH_NOTICE_TIMEOUT_S, DEATH_POLL_INTERVAL_S = 2.0, 0.05
"""After a call has lost its connection: how long, and at what interval, to poll Ray for the Ray actor's death."""
IMPORT_FAILURE = "failed to import on the worker"
"""A part of the error that Ray raises for each call if it cannot load an actor's class."""


class Undelivered(EnvironmentProblem):
    """A delivery attempt has failed, and that attempt has definitely not completed the message and never will."""


class MessageLauncher(Protocol):
    """What a message needs of the `CallLauncher`. All of it requires the replica's lock."""

    code: CallCode
    settler: CallSettler

    def submit(self, key: CallKey, call: OutsideCall, **extra: Any) -> list[ray.ObjectRef]:
        """Hand a call to Ray."""


def _convert_callee(callee: bytes, method: str) -> tuple[bytes, bool]:
    """Return a message's callee in the form of a call's, and whether the user has left its retries unlimited."""
    loaded = cloudpickle.loads(callee)
    if method:
        record = durable_handle(loaded)._rayrdma_record
        # Ray does not distinguish an explicit ``max_task_retries=0`` from the default, so 0 does not count as a limit.
        return record, read_record(record).facts.methods[method].retries <= 0
    options = dict(loaded._default_options)
    max_retries = options.get("max_retries")
    if max_retries is None and not options.get("retry_exceptions"):
        options["max_retries"] = 0
    return dumps((loaded._function, options)), max_retries is None or max_retries < 0


_callee_of = per_process(lambda: lru_cache(maxsize=256)(_convert_callee))


def deliver(
    supervisor: ReplicaSupervisor,
    launcher: MessageLauncher,
    key: CallKey,
    receiver: Receiver,
    message: Message,
    is_cancelled: Callable[[], bool],
) -> Receipt:
    """Have the launcher start a message's call, and return its receipt.

    Raises:
        Undelivered: the worker has died or could not load the call. The dispatcher should retry.
        RayError: the dispatcher should retry, but this call may still be running.
    """
    if message.cancelled:
        return failure_receipt(message, TaskCancelledError())

    def load_callee() -> tuple[bytes, bool]:
        with launcher.code.importing(*key):
            return _callee_of(message.callee, message.method)

    def fetch_receipt() -> Receipt:
        with launcher.code.importing(key[0]):
            if message.then:
                return Receipt(message.number, pack_results(refs, timeout=0))
            ray.get(refs)
            return Receipt(message.number)

    callee, is_retried = call_with_lock(supervisor.lock, load_callee)
    call = OutsideCall(receiver, message.method, key[1], message.arguments, callee=callee, is_retried=is_retried)
    try:
        restarts = _count_restarts(call)
        refs = call_with_lock(supervisor.lock, partial(launcher.submit, key, call, number=message.number))
    except (TypeError, AttributeError, ImportError, ActorDiedError, TaskUnschedulableError) as error:
        return failure_receipt(message, error)  # no retry would fare better
    awaited = refs
    while all(_wait(ref, is_cancelled) for ref in awaited):
        try:
            return call_with_lock(supervisor.lock, fetch_receipt)
        except NotReady as missing:  # a reference in the result
            awaited = [missing.ref]
        except (RayError, UsageError) as error:
            with supervisor.lock:
                reason = launcher.settler.reason_to_wait(key, call, str(error))
            if reason:
                raise Undelivered(reason) from error
            return failure_receipt(message, _final_error(call, error, restarts))
    ray.cancel(refs[0], force=not call.method)
    return failure_receipt(message, TaskCancelledError())


def _wait(ref: ray.ObjectRef, is_cancelled: Callable[[], bool]) -> bool:
    """Wait for a result and return True. If its message is cancelled and it outlasts the grace period, return False."""
    while not ray.wait([ref], timeout=CANCEL_POLL_INTERVAL_S)[0]:
        if is_cancelled():
            return bool(ray.wait([ref], timeout=CANCEL_GRACE_S)[0])
    return True


def _count_restarts(call: OutsideCall) -> int:
    """Return how often a call's Ray actor has restarted; 0 for a task. Raise `Undelivered` during a restart."""
    entry = actor_entry(real_handle(call.callee)) if call.method else {}
    if entry.get("State") == "RESTARTING":
        raise Undelivered("the actor is restarting")
    return int(entry.get("NumRestarts", 0))


def _final_error(call: OutsideCall, error: Exception, restarts: int) -> BaseException:
    """Return the result of a message whose call has failed, or raise as `deliver` does."""
    if isinstance(error, RayTaskError):
        cause: BaseException = error.cause
        if _has_failed_to_load(call, error):
            # The call never started, so it is safe to retry until the workers have the missing modules.
            raise Undelivered(f"Ray's workers cannot load the call: {str(cause).strip().splitlines()[-1]}") from error
        return cause
    if isinstance(error, ObjectLostError | LocalRayletDiedError):
        raise error
    if not isinstance(error, RayActorError | WorkerCrashedError | NodeDiedError | OutOfMemoryError):
        return error
    entry = _entry_after_death(call, restarts) if call.method else None
    if entry is not None and entry["State"] == "DEAD":
        return ActorDiedError()  # type: ignore[no-any-return]
    if not call.is_retried:
        return error  # type: ignore[no-any-return]
    if entry is not None or isinstance(error, WorkerCrashedError | OutOfMemoryError):
        raise Undelivered(str(error)) from error
    raise error


def _has_failed_to_load(call: OutsideCall, error: RayTaskError) -> bool:
    """Return whether the worker could not load a call. The callee may raise the same errors, but has a frame then."""
    if isinstance(error.cause, RaySystemError) and error.cause.traceback_str:
        heading = "System error: "
    elif IMPORT_FAILURE in str(error.cause):
        heading = IMPORT_FAILURE
    else:
        return False
    # The traceback of the loading follows the heading, and may have another function of the same name.
    frames = str(error).partition(heading)[0]
    return f", in {call.method or call.receiver.name.rpartition('.')[2]}\n" not in frames


def _entry_after_death(call: OutsideCall, restarts: int) -> dict[str, Any] | None:
    """Return a Ray actor's entry once it shows a death or another restart, or None if its process may still run."""
    deadline = monotonic() + DEATH_NOTICE_TIMEOUT_S
    while monotonic() < deadline:
        entry = actor_entry(real_handle(call.callee))
        if entry.get("State") == "DEAD" or entry.get("NumRestarts", 0) > restarts:
            return entry
        time.sleep(DEATH_POLL_INTERVAL_S)
    return None
