"""Creates a real ObjectRef for the result of a direct call.

A finished call's result is stored with ``ray.put``. For an unfinished one, a task on the actor's waiter waits until the
sender thread passes it the result. The caller's process owns the ObjectRef in both cases, as with a Ray actor's call.
"""

from __future__ import annotations

import uuid
from concurrent.futures import Future
from typing import Any

import ray
from ray.exceptions import RayError, RayTaskError, TaskCancelledError

from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.direct.call import DirectCall, wait_for, wait_for_any
from rayrdma.actors.objects.direct.sender import sender
from rayrdma.actors.objects.refs.waiter_actor import start_waiter
from rayrdma.actors.ray_support import ray_private
from rayrdma.actors.ray_support.nodes import connection
from rayrdma.process_state import per_process
from rayrdma.replication.serde.calls import pack_exception

GRACE_S = 0.005
"""How long to wait for an unfinished call before using the waiter, whose process may have to be started."""

_unfinished: set[bytes] = per_process(set, reset_on_fork=True)
"""The keys of the results that the waiter has yet to be given."""


def forward(call: DirectCall, index: int, count: int) -> ray.ObjectRef:
    """Return a real ObjectRef of item ``index`` of the ``count`` results of a call."""
    forks.require_ray()
    # While one forwarded call is unfinished, later ones do not wait: each would delay the caller again.
    if call.outcome is None and call.ticket is None and not (sender.is_current or _unfinished):
        wait_for_any((call,), GRACE_S)
    call.is_seen = True
    with ray_private.nested_serialization():
        if call.outcome is None:
            try:
                return _through_waiter(call, index, count)
            except RayError:  # the actor is gone, so the call is about to fail
                wait_for(call, None)
        return _stored(call, index, count)


def _stored(call: DirectCall, index: int, count: int) -> ray.ObjectRef:
    try:
        value = call.value(index, count)
    except RayError as error:
        value = call.as_task_error(error.cause if isinstance(error, RayTaskError) else error)
    if isinstance(value, ray.ObjectRef):  # Ray refuses to store a bare ObjectRef
        return _through_waiter(call, index, count)
    return ray.put(value)


def _through_waiter(call: DirectCall, index: int, count: int) -> ray.ObjectRef:
    waiter, key = start_waiter(call.ref.log), uuid.uuid4().bytes
    result_ref, receipt = waiter.take.options(num_returns=2).remote(key, index, count)
    _unfinished.add(key)
    connected = connection()

    def give(_: object) -> None:
        is_due, outcome = key in _unfinished, call.outcome
        _unfinished.discard(key)
        if is_due and outcome is not None and connection() == connected:
            waiter.give.remote(key, outcome if isinstance(outcome, bytes) else pack_exception(outcome), [receipt])

    def on_taken(future: Future[Any]) -> None:
        if isinstance(future.exception(), TaskCancelledError):  # another process has cancelled the real ObjectRef
            sender.cancel(call)

    call.when_done(lambda: sender.post(give, None))
    receipt.future().add_done_callback(on_taken)
    return result_ref
