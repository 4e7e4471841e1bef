"""The request and the outcome of one call that the sender thread makes for a caller.

Threads and locks: only the sender thread finishes a call. Any thread may wait for it. There is no lock, so a callback
may run twice if it is added at the moment when the call finishes.
"""

from __future__ import annotations

import logging
import math
import os
import threading
from collections.abc import Callable, Sequence
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayError, RayTaskError

from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.core.serde.calls import error_in, make_portable, may_have_raised, traceback_in, unpack
from rayrdma.framework.core.serde.tracebacks import HEADING, error_text, is_traceback, with_traceback
from rayrdma.system.steady_clock import monotonic

WAIT_SLICE_S = 0.1
"""The longest uninterrupted wait. Ray cancels a task by an exception that a thread notices only between waits."""

logger = logging.getLogger(__name__)


class DirectCall:
    """A call of an actor's method. A call without a method is a *barrier*, which finishes after all earlier calls.

    Attributes:
        ref: the location of the actor to which the call is sent.
        dependencies: the arguments that are ObjectRefs, by position or keyword. ``arguments`` has None in their places.
        nested: the ObjectRefs inside the arguments whose values ``arguments`` still lacks, by name.
        is_read: whether the call may bypass the log.
        outcome: None until the call has finished. Then its packed result, or the error that prevented a result.
        is_seen: whether anybody has fetched the outcome. If nobody does, an exception of the method is logged.
        is_sent: whether the leader may have received the call.
        is_cancelled: whether the caller has asked to cancel the call.
        parent_task: the id of the Ray task that has made the call; None if a driver has.
        ticket: identifies the call in the actor, once it has been suspended there.
    """

    __slots__ = (
        *("__weakref__", "_callbacks", "arguments", "dependencies", "is_cancelled", "is_read", "is_seen", "is_sent"),
        *("method", "nested", "outcome", "parent_task", "ref", "ticket"),
    )

    def __init__(self, ref: ActorRef, method: str = "", arguments: bytes = b"", is_read: bool = False) -> None:
        self.is_seen = self.is_sent = self.is_cancelled = False
        self.outcome: bytes | BaseException | None = None
        self.ref, self.method, self.arguments, self.is_read = ref, method, arguments, is_read
        self.dependencies: dict[int | str | None, ray.ObjectRef] | None = None
        self.nested: dict[str, ray.ObjectRef] | None = None
        self.ticket: int | None = None
        self.parent_task: object = None
        self._callbacks: list[Callable[[], object]] = []

    def finish(self, outcome: bytes | BaseException) -> None:
        """Set the outcome unless there is one, and run the callbacks."""
        if self.outcome is None:
            self.outcome, self.arguments, self.dependencies = outcome, b"", None
            self.nested = None
            for callback in self._callbacks.copy():
                callback()
            self._callbacks.clear()

    def when_done(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` once or twice when the call has finished. It must neither block nor raise."""
        if self.outcome is None:
            self._callbacks.append(callback)
        if self.outcome is not None:
            self.forget(callback)
            callback()

    def forget(self, callback: Callable[[], object]) -> None:
        """Remove a callback, unless it has run."""
        try:
            if self._callbacks:
                self._callbacks.remove(callback)
        except ValueError:
            pass

    @property
    def has_failed(self) -> bool:
        """Whether the call has finished with an exception."""
        if isinstance(outcome := self.outcome, bytes):
            return may_have_raised(outcome) and bool(error_in(outcome))
        return outcome is not None

    def value(self, index: int = 0, count: int = 1) -> Any:
        """Return item ``index`` of the result of a finished call, or raise its exception as ``ray.get`` does."""
        self.is_seen, outcome = True, self.outcome
        assert outcome is not None
        try:
            if isinstance(outcome, bytes):
                return item_of(outcome, index, count)
            raise outcome.with_traceback(None)
        except Exception as error:
            if error is outcome and isinstance(error, RayError):
                raise
            task_error = self.as_task_error(error)
        raise task_error.as_instanceof_cause()

    def as_task_error(self, error: BaseException) -> RayTaskError:
        """Return an exception in the wrapper that Ray gives to those of a task."""
        notes = vars(error).pop("__notes__", ())
        lines = [note.removeprefix(HEADING) for note in notes if is_traceback(note)]
        other_notes = [note for note in notes if not is_traceback(note)]
        if other_notes:  # Python prints the notes after the text, which has the traceback already
            vars(error)["__notes__"] = other_notes
        # A call that the method has made may have raised it. That error's text has the callee's frames.
        lines += [str(error) if isinstance(error, RayTaskError) else error_text(error), *map(str, other_notes)]
        error = error.cause if isinstance(error, RayTaskError) else error
        make_portable(error, self.outcome)
        name = f"{(kind := self.ref.spec.kind.rpartition('.')[2])}.{self.method}"
        # Ray replaces the first line of the traceback by a line that names the task.
        text = "\n".join(["Traceback (most recent call last):", *lines])
        return RayTaskError(name, text, error, f"ray::{name}", os.getpid(), ray.util.get_node_ip_address(), kind)

    def __del__(self) -> None:
        # Ctrl-C may have interrupted the constructor.
        if getattr(self, "outcome", None) is None or self.is_seen or isinstance(self.outcome, RayError):
            return
        outcome = self.outcome
        text = with_traceback(error_in(outcome), traceback_in(outcome)) if isinstance(outcome, bytes) else repr(outcome)
        if text and os.environ.get("RAY_IGNORE_UNHANDLED_ERRORS") != "1":
            logger.error(
                "Unhandled error (suppress with 'RAY_IGNORE_UNHANDLED_ERRORS=1') in %s of %r: %s",
                *(self.method, self.ref.name, text),
            )


def item_of(packed: bytes, index: int, count: int) -> Any:
    """Return item ``index`` of the ``count`` values in a packed result, or raise the exception in it."""
    if count <= 1:
        return unpack(packed)
    if len(items := tuple(unpack(packed))) != count:
        raise ValueError(f"the method returned {len(items)} values, but num_returns is {count}")
    return items[index]


def wait_for_any(calls: Sequence[DirectCall], timeout: float) -> None:
    """Block until one of the calls has finished, but for at most ``timeout`` seconds."""
    blocker = threading.Lock()
    blocker.acquire()

    def wake() -> None:
        try:  # noqa: SIM105
            blocker.release()
        except RuntimeError:  # another call has finished first
            pass

    try:
        for call in calls:
            call.when_done(wake)
        blocker.acquire(timeout=timeout)
    finally:
        for call in calls:
            call.forget(wake)


def wait_for(call: DirectCall, timeout: float | None) -> None:
    """Block until a call has finished, and raise GetTimeoutError after ``timeout`` seconds."""
    deadline = monotonic() + (math.inf if timeout is None else timeout)
    while call.outcome is None:
        if (left := deadline - monotonic()) <= 0:
            raise GetTimeoutError(f"the actor did not respond within {timeout} seconds")
        wait_for_any((call,), min(left, WAIT_SLICE_S))
