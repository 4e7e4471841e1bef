"""Keeps a Ray worker running while its direct ``.remote()`` calls are unanswered, as Ray does for its own calls.

Ray does not know of these calls. It does keep an idle worker that owns an object, and delays any worker's graceful exit
until its tasks have finished.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import ray

from rayrdma.framework.caller.remote.forwarding import forwarder
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.ray_private import is_worker, is_worker_exiting

CHECK_INTERVAL_S = 0.2
"""Ray stops a surplus worker once that has been idle for a second."""


def delay_exit(real: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Before a function of Ray that may end this worker, let a Ray task stand in for its last call to each actor."""
    if sender.channels and is_worker():
        for call in {call.ref.name: call for call in sender.unanswered()}.values():
            forwarder.forward(call, 0, 1)
    return real(*args, **kwargs)


class IdleGuard:
    """Owns an object while a worker that runs tasks has unanswered calls. Only the sender thread may use it.

    Attributes:
        needs_start: whether the next call must call `start`.
    """

    def __init__(self) -> None:
        self.needs_start = True
        self._owned: ray.ObjectRef | None = None

    def start(self) -> None:
        """Watch the calls until all are answered. Ray never stops a driver or an actor for being idle."""
        self.needs_start = False
        if is_worker() and not is_worker_exiting() and ray.get_runtime_context().get_actor_id() is None:
            sender.loop.call_later(CHECK_INTERVAL_S, self._check)

    def _check(self) -> None:
        if sender.unanswered() and not is_worker_exiting():
            self._owned = ray.put(None) if self._owned is None else self._owned
            sender.loop.call_later(CHECK_INTERVAL_S, self._check)
        else:
            self._owned, self.needs_start = None, True


idle_guard = per_process(IdleGuard, reset_on_fork=True)
