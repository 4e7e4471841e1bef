"""Keeps a thread's calls to the actors of one pool in order, even if they go through different handles.

A method may call any actor of its pool. A call to one actor could therefore overtake the thread's earlier call to
another, if that call is still on its way through Ray. Calls in one session are ordered by the log. Before any other
call, the thread waits until the pool's log has the calls of the session that it used last.

Threads and locks: there are no locks. `PoolOrder` is thread-local.
"""

from __future__ import annotations

import contextlib
import threading

from ray.exceptions import GetTimeoutError, RayError, RayTaskError

from rayrdma.actors.objects.client.abandoned_calls import seconds_until
from rayrdma.actors.objects.refs.ray_calls import LOG_GONE_ERRORS, OVERDUE_AFTER_S, CallTarget, RemoteCalls
from rayrdma.actors.ray_support.head import get
from rayrdma.model.regions import ENCODE
from rayrdma.process_state import per_process
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.sessions import AskAgain
from rayrdma.steady_clock import monotonic


class PoolOrder(threading.local):
    """The session and the position of this thread's last call through Ray, for each pool's instance id."""

    def __init__(self) -> None:
        self._last: dict[str, tuple[RemoteCalls, tuple[int, int]]] = {}

    def record(self, pool: CallTarget, calls: RemoteCalls) -> None:
        """Record that this thread has just sent a call in the session ``calls``."""
        self._last[pool.spec.birth] = calls, calls.position

    def wait(self, pool: CallTarget, timeout: float | None, session: RemoteCalls | None = None) -> float | None:
        """Wait until the pool's log has this thread's calls through Ray, and return the remaining timeout.

        Calls that are held up by an ObjectRef argument are skipped, because that argument may depend on the next call.

        Args:
            session: the session of the next call, if it goes through Ray. Calls in that session need no wait.
        Raises:
            GetTimeoutError: a call has not reached the log after ``timeout`` seconds.
        """
        if not self._last or (last := self._last.get(pool.spec.birth)) is None or last[0] is session:
            return timeout
        (calls, position), deadline = last, None if timeout is None else monotonic() + timeout
        with contextlib.suppress(*LOG_GONE_ERRORS):  # the next call fails with this error, or restores the pool
            while (command := calls.last_unfinished(position)) and not _log(pool, command, seconds_until(deadline)):
                if seconds_until(deadline) == 0:
                    raise GetTimeoutError(f"the actor did not respond within {timeout} seconds")
        self._last.pop(pool.spec.birth, None)
        return seconds_until(deadline)


def _log(pool: CallTarget, command: Command, timeout: float | None) -> bool:
    """Resend a command, and return whether the log has it, and therefore all earlier commands of its session.

    Waiting for the call's ObjectRef would take longer if its gateway is paused or forwards it to a moved actor.
    """
    if (callers := pool.callers) is None:
        try:
            get(pool.gateways.cancel_on_head_loss(pool.gateways.current().call.remote(ENCODE((command, ())))), timeout)
        except RayError as error:  # the call's own ObjectRef reports any error but this timeout
            return isinstance(error, RayTaskError) or not isinstance(error, GetTimeoutError)
        return True
    with contextlib.suppress(AskAgain, GetTimeoutError), callers.borrow() as caller:
        caller.ask(command, timeout, reorder_timeout=OVERDUE_AFTER_S)
        return True
    return False


pool_order = per_process(PoolOrder)
