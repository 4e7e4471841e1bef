"""``ray.get``, ``ray.wait`` and ``ray.cancel`` for arguments that may include a `DirectObjectRef`.

Each function takes Ray's own as its first argument, and leaves everything to it unless one of our references is
involved (rule R2). No event covers both kinds of references, so a wait for a mixed list polls the real ones.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import ray
from ray.exceptions import GetTimeoutError

from rayrdma.framework.caller.remote.call import WAIT_SLICE_S, DirectCall, wait_for_any
from rayrdma.framework.caller.remote.object_ref import DirectObjectRef, real_ref
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.model.errors import UsageError
from rayrdma.system.ray_support import ray_private
from rayrdma.system.steady_clock import monotonic

MIN_POLL_S, MAX_POLL_S = 0.0002, 0.005
"""The bounds on the interval at which ``ray.wait`` checks the real references of a mixed list."""
FIRST_WAIT_S = 0.02
"""How long ``ray.get`` waits for a single call before it does the bookkeeping of a long wait."""
RAY_WAIT_SLICE_S = 1.0
"""How long a task waits inside Ray for one call, before it checks whether another has failed."""
TIMED_OUT = "Get timed out: some object(s) not ready."


def get(real: Callable[..., Any], object_refs: Any, *, timeout: float | None = None, **options: Any) -> Any:
    """Implement ``ray.get``. For a list, it raises soon after any of the calls has failed."""
    if type(object_refs) is DirectObjectRef:
        if (call := object_refs.call).outcome is None and timeout is None:
            _block([call], FIRST_WAIT_S)
        if call.outcome is None:
            _wait_for_all(real, [object_refs], [], _deadline(timeout))
        return object_refs.value()
    if not _has_direct_refs(object_refs):
        return real(object_refs, timeout=timeout, **options)
    others, deadline = _others(object_refs), _deadline(timeout)
    _wait_for_all(real, [ref for ref in object_refs if type(ref) is DirectObjectRef], others, deadline)
    values = [ref.value() if type(ref) is DirectObjectRef else None for ref in object_refs]
    if others:
        fetched = iter(real(others, timeout=_left(deadline), **options))
        values = [
            v if type(ref) is DirectObjectRef else next(fetched) for ref, v in zip(object_refs, values, strict=True)
        ]
    return values


def _wait_for_all(real: Callable[..., Any], refs: list[DirectObjectRef], others: list[Any], deadline: float) -> None:
    """Block until all of ``refs`` have finished. Meanwhile raise the exception of any failed one, or of ``others``."""
    check_at = monotonic() + WAIT_SLICE_S
    while refs:
        if (last := refs[-1]).call.outcome is not None:
            refs.pop()
            if last.call.has_failed:
                next(ref for ref in (*refs, last) if ref.call.has_failed).value()
            continue
        _block([last.call], min(check_at, deadline) - monotonic())
        if last.call.outcome is None and (now := monotonic()) >= min(check_at, deadline):
            for ref in refs:
                if ref.call.has_failed:
                    ref.value()
            refs, check_at = [ref for ref in refs if ref.call.outcome is None] or [last], now + WAIT_SLICE_S
            if others:
                ready, others = ray.wait([*{*others}], num_returns=len({*others}), timeout=0)
                real(ready)
            if now >= deadline:
                raise GetTimeoutError(TIMED_OUT)
            _release_cpu(refs[-1], deadline)


def wait(
    real: Callable[..., Any], ray_waitables: Any, *, num_returns: int = 1, timeout: float | None = None, **options: Any
) -> Any:
    """Implement ``ray.wait``."""
    if not _has_direct_refs(ray_waitables):
        return real(ray_waitables, num_returns=num_returns, timeout=timeout, **options)
    if len({*ray_waitables}) < len(ray_waitables):
        raise ValueError("Wait requires a list of unique ray_waitables.")
    if not 0 < num_returns <= len(ray_waitables):
        raise ValueError(f"num_returns must be between 1 and the number of ray_waitables, not {num_returns}.")
    deadline, started_at, poll_s = _deadline(timeout), monotonic(), MIN_POLL_S
    others, ready_others = _others(ray_waitables), set[Any]()
    pending = [ref for ref in ray_waitables if type(ref) is DirectObjectRef]
    while True:
        if others:
            ready, others = real(others, num_returns=min(num_returns, len(others)), timeout=0, **options)
            ready_others.update(ready)
        pending = [ref for ref in pending if ref.call.outcome is None]
        missing, now = num_returns - len(ray_waitables) + len(pending) + len(others), monotonic()
        if missing <= 0 or now >= deadline:
            break
        if not pending or (now > started_at + WAIT_SLICE_S and ray_private.holds_cpu_while_blocked()):
            refs = [*others, *map(real_ref, pending)]
            ready, _ = real(refs, num_returns=missing, timeout=_left(deadline), **options)
            ready_others.update(ready)
            ready_others.update(ref for ref in pending if ref.real in ready_others)
            break
        # If every call is needed, waiting for the last one avoids a wake-up for each.
        awaited = pending[-1:] if missing == len(pending) + len(others) else pending
        _block([ref.call for ref in awaited], min(deadline - now, poll_s if others else WAIT_SLICE_S))
        poll_s = min(2 * poll_s, MAX_POLL_S)
    ready, rest = list[Any](), list[Any]()
    for ref in ray_waitables:
        is_ready = len(ready) < num_returns and (
            (type(ref) is DirectObjectRef and ref.call.outcome is not None) or ref in ready_others
        )
        (ready if is_ready else rest).append(ref)
    return ready, rest


def cancel(real: Callable[..., None], ray_waitable: Any, *, force: bool = False, **options: Any) -> None:
    """Implement ``ray.cancel``."""
    if type(ray_waitable) is not DirectObjectRef:
        return real(ray_waitable, force=force, **options)
    if force:
        raise ValueError("force=True is not supported for actor tasks.")
    return sender.cancel(ray_waitable.call)


def _block(calls: list[DirectCall], timeout: float) -> None:
    forks.require_ray()
    if timeout > 0:
        if sender.is_current:
            raise UsageError("this code runs on the thread that would deliver the result; wait on another thread")
        wait_for_any(calls, timeout)


def _release_cpu(ref: DirectObjectRef, deadline: float) -> None:
    """In a Ray task, wait through Ray. Ray then lends the task's CPU to others, which the call may be waiting for."""
    if ray_private.holds_cpu_while_blocked():
        ray.wait([ref.real], timeout=_left(min(deadline, monotonic() + RAY_WAIT_SLICE_S)), fetch_local=False)


def _has_direct_refs(refs: Any) -> bool:
    return isinstance(refs, list) and DirectObjectRef in map(type, refs)


def _others(refs: list[Any]) -> list[Any]:
    return [ref for ref in refs if type(ref) is not DirectObjectRef]


def _deadline(timeout: float | None) -> float:
    if timeout is not None and timeout < 0:
        raise ValueError(f"The 'timeout' argument must be nonnegative. Received {timeout}")
    return math.inf if timeout is None else monotonic() + timeout


def _left(deadline: float) -> float | None:
    return None if deadline == math.inf else max(0.0, deadline - monotonic())
