"""Notices ``ray.cancel`` of a call through Ray.

Ray drops a task that has not started, but the call's command is already on its way to the log. It could execute after
the next call. An async method would also keep waiting without a caller, and could take an item that nobody receives.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import cache, partial, wraps
from typing import Any

import ray

from rayrdma.actors.ray_support import ray_private
from rayrdma.actors.ray_support.nodes import connection
from rayrdma.process_state import per_process

MIN_PRUNE_THRESHOLD = 4


class CancelCallbacks:
    """The function to call when ``ray.cancel`` gets the ObjectRef of an unfinished call of this process."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._callbacks: dict[ray.ObjectRef, Callable[[], object]] = {}
        self._connection: tuple[str, str] | None = None
        self._prune_threshold = MIN_PRUNE_THRESHOLD

    def add(
        self, refs: list[ray.ObjectRef], ray_connection: tuple[str, str] | None, callback: Callable[[], object]
    ) -> None:
        """Register the ObjectRefs of one call, which was made through this connection to Ray."""
        hook_ray_cancel()
        with self._lock:
            if self._connection != ray_connection:
                self._connection, self._callbacks = ray_connection, {}
            elif (count := len(self._callbacks)) > self._prune_threshold:
                unfinished = ray.wait([*self._callbacks], num_returns=count, timeout=0, fetch_local=False)[1]
                self._callbacks = {ref: self._callbacks[ref] for ref in unfinished}
                self._prune_threshold = max(MIN_PRUNE_THRESHOLD, 2 * len(unfinished))
            self._callbacks |= dict.fromkeys(refs, callback)

    def take(self, ref: object) -> Callable[[], object] | None:
        """Remove and return the callback of an ObjectRef, or return None if it has none."""
        with self._lock:
            is_known = isinstance(ref, ray.ObjectRef) and ref in self._callbacks and self._connection == connection()
            return self._callbacks.pop(ref) if is_known else None


cancel_callbacks = per_process(CancelCallbacks, reset_on_fork=True)


def cancel_and_call_back(real: Callable[..., None], *args: Any, **kwargs: Any) -> None:
    """Cancel a task with Ray's own function, and then call its ObjectRef's callback."""
    callbacks = [*map(cancel_callbacks.take, (*args, *kwargs.values()))]
    real(*args, **kwargs)
    for callback in filter(None, callbacks):
        callback()


@cache
def hook_ray_cancel() -> None:
    """Make ``ray.cancel`` call the `cancel_callbacks`. A name that was imported from ``ray`` earlier does not."""
    real = ray_private.find("ray.cancel")
    ray_private.replace("ray.cancel", wraps(real)(partial(cancel_and_call_back, real)))
