"""Cancels calls to gateways on other nodes when Ray's head node is lost.

Ray retries such a call until the head declares the Ray actor dead. Without a head that never happens, and `ray.get`
would block until Ray kills the process. So these calls are cancelled instead, and the cause is logged. A call that was
already sent to an unresponsive node ends only when its connection does, as with any Ray actor.

One background job per connection to Ray polls the head. A reentrant lock guards the list of calls.
"""

from __future__ import annotations

import threading
from functools import partial

import ray

from rayrdma.actors.objects.common.scheduler import NEVER, Job
from rayrdma.actors.ray_support.head import HEAD_PROBE_INTERVAL_S, Head, HeadLost, head
from rayrdma.actors.ray_support.nodes import connection
from rayrdma.process_state import per_process


class HeadLossCanceller:
    """Tracks this process's calls to remote gateways. A finished call's ObjectRef is kept until a later `add`."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._calls: list[ray.ObjectRef] = []
        self._connection: tuple[str, str] | None = None  # the connection to Ray through which the calls were made
        self._prune_threshold = 0

    def add(self, call: ray.ObjectRef, ray_connection: tuple[str, str] | None) -> None:
        """Register a call made through this connection to Ray, so that it is cancelled if the head is lost."""
        with self._lock:
            if self._connection != ray_connection:
                self._connection, self._calls = ray_connection, []
                # The empty actor id means that a failure is only logged, and appears in no actor's status.
                check = partial(self._check, ray_connection, head())
                Job("", "check of Ray's head", check, HEAD_PROBE_INTERVAL_S).run_in(0)
            elif len(self._calls) > self._prune_threshold:
                self._calls = ray.wait(self._calls, num_returns=len(self._calls), timeout=0, fetch_local=False)[1]
                self._prune_threshold = 2 * len(self._calls)
            self._calls.append(call)

    def _check(self, ray_connection: tuple[str, str] | None, ray_head: Head) -> float:
        if not ray.is_initialized() or self._connection != ray_connection:
            return NEVER
        try:
            ray_head.check()  # this check avoids Ray's API, because another thread may be shutting Ray down
        except HeadLost:
            with self._lock:
                calls, self._calls = self._calls if connection() == ray_connection else [], []
            for call in calls:
                ray.cancel(call, recursive=False)
        return HEAD_PROBE_INTERVAL_S


head_loss_canceller = per_process(HeadLossCanceller, reset_on_fork=True)
