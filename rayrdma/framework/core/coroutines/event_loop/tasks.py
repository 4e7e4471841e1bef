"""The tasks of a replicated event loop. They can be parked before their first line, and restarted from it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import suppress
from contextvars import Context
from operator import attrgetter
from typing import Any, Protocol
from weakref import WeakSet

from rayrdma.framework.core.coroutines.event_loop.failed_frames import drop_tracebacks
from rayrdma.model.errors import UsageError

MAX_CLOSE_ATTEMPTS = 8
"""How often a coroutine is closed. Each ``await`` in its ``finally`` blocks takes another attempt."""
MAX_DISCARDED_AWAITS = 32
"""How many awaits in the cleanup of a discarded coroutine are interrupted before it is closed."""


class Startable(Protocol):
    """What a task needs to create its coroutine."""

    def start(self) -> Coroutine[Any, Any, Any]:
        """Return a new coroutine."""


class TaskState:
    """What a loop keeps about a task. It is apart from the task, on which users may set attributes of their own.

    Attributes:
        label: the name of the task's method or function, for messages.
        origin: how to create the coroutine again; None if that is impossible.
        gate: the future that a parked task waits for; None once the task has been released.
        began: what the loop's host recorded at the task's first step; None until then.
        last_step: the loop's step counter at the task's latest step.
        children: the numbers of the tasks that this one has created in its latest step.
        restarts: whether the task is parked again when its coroutine ends.
        is_doomed: whether the coroutine is closed at its next step, because it has ignored its cancellation.
        ticket: that of the call from which the task descends; 0 if there is none.
        generators: the async generators that it has started, or its call's finished tasks have; None if there are none.
        first_step, stored_wait: see `Task.continue_after`.
    """

    label = ""
    origin: Startable | None = None
    gate: asyncio.Future[None] | None = None
    began: Any = None
    last_step = 0
    restarts = False
    is_doomed = False
    ticket = 0
    generators: WeakSet[Any] | None = None
    first_step: asyncio.Handle
    stored_wait: Iterator[Any] | None = None

    def __init__(self, number: int, context: Context, coroutine: Coroutine[Any, Any, Any] | None) -> None:
        self.number = number
        self.context = context
        self.coroutine = coroutine
        self.children: list[int] = []

    def open_generators(self) -> list[Any]:
        """Return those of `generators` that have yet to clean up. The task may no longer refer to them."""
        return [each for each in self.generators or () if each.ag_frame is not None]


def _read_only(name: str) -> Any:
    """Return a property of a task that reads an attribute of its `TaskState`."""

    def refuse(task: Task, value: object) -> None:
        raise UsageError(f"rayrdma uses the attribute {name} of an actor's tasks; give yours another name")

    return property(attrgetter(f"_rayrdma.{name}"), refuse)


class Task(asyncio.Task[Any]):
    """A task whose hash is its number, so that a set of tasks has the same order on every replica.

    Args:
        loop: the `ReplicatedLoop`.
        coroutine: None parks the task. Once it is released, it gets a coroutine from ``origin``.
    """

    # The instance's dictionary holds only the user's attributes.
    __slots__ = ("_rayrdma",)

    number: int = _read_only("number")
    context: Context = _read_only("context")
    coroutine: Coroutine[Any, Any, Any] | None = _read_only("coroutine")
    children: list[int] = _read_only("children")
    label: str = _read_only("label")
    origin: Startable | None = _read_only("origin")
    gate: asyncio.Future[None] | None = _read_only("gate")
    began: Any = _read_only("began")
    last_step: int = _read_only("last_step")
    restarts: bool = _read_only("restarts")
    is_doomed: bool = _read_only("is_doomed")

    def __init__(
        self, loop: Any, number: int, context: Context, coroutine: Coroutine[Any, Any, Any] | None = None
    ) -> None:
        self._rayrdma = TaskState(number, context, coroutine)
        super().__init__(_Driver(self, loop), loop=loop, name=f"Task-{number}", context=context)
        self._log_destroy_pending = False
        loop.tasks[number] = self
        if coroutine is None:
            self._park(loop)

    def __hash__(self) -> int:
        return self._rayrdma.number

    def get_coro(self) -> Any:
        return super().get_coro() if self.coroutine is None else self.coroutine

    def cancel(self, msg: Any = None) -> bool:
        self._rayrdma.restarts = False
        return super().cancel(msg)

    def restart(self) -> None:
        """Cancel the coroutine, and park the task when it has ended. References to the task remain valid."""
        self._rayrdma.restarts = super().cancel()

    def release(self) -> None:
        """Let a parked task start."""
        loop: Any = self.get_loop()
        if loop.parked.pop(self.number, None) is not None and self.gate is not None and not self.gate.done():
            self.gate.set_result(None)

    def continue_after(self, future: asyncio.Future[Any] | None, cancelling: int, message: Sequence[Any]) -> None:
        """Make a task whose frames were loaded wait for a future again, or for the loop's next pass.

        asyncio offers no way to set a task's state, so the task takes one step in which its coroutine does not run.

        Args:
            cancelling: the result that the method of this name is to have.
            message: the message of a cancellation that the coroutine has yet to see, as one item; otherwise empty.
        """
        for _ in range(cancelling):
            super().cancel()
        self._rayrdma.stored_wait = iter([None]) if future is None else future.__await__()
        self._rayrdma.first_step._run()
        self._rayrdma.stored_wait = None
        del self._rayrdma.first_step
        if message:
            super().cancel(*message)
            self.uncancel()

    def _park(self, loop: Any) -> None:
        state = self._rayrdma
        state.gate = asyncio.Future(loop=loop)
        state.coroutine = state.began = None
        state.restarts = state.is_doomed = False
        state.children = []
        loop.parked[state.number] = self


state_of: Callable[[Task], TaskState] = attrgetter("_rayrdma")
"""Return the state of a task, in order to change it."""


class FinishedTask(asyncio.Future[Any]):
    """The copy of a task that had finished when the state was pickled."""

    __slots__ = "_name", "number"

    def __init__(self, loop: asyncio.AbstractEventLoop, number: int) -> None:
        super().__init__(loop=loop)
        self.number, self._name = number, f"Task-{number}"

    def __hash__(self) -> int:
        return self.number

    def get_name(self) -> str:
        """Return the task's name."""
        return self._name

    def set_name(self, value: object) -> None:
        """Set the task's name."""
        self._name = str(value)

    def cancelling(self) -> int:
        """Return the number of pending cancellations."""
        return int(self.cancelled())


class _Driver(Coroutine[Any, Any, Any]):
    """The coroutine that asyncio sees. It passes each step on to the task's own, and reports the end to the loop."""

    # `Task.get_coro` returns this object while the task has no coroutine, and libraries inspect what it returns.
    cr_frame = cr_await = None
    cr_running = cr_suspended = False

    def __init__(self, task: Task, loop: Any) -> None:
        self._task, self._loop = task, loop

    def send(self, value: None) -> Any:
        return self._step(None)

    def throw(self, error: Any, *_: Any) -> Any:
        return self._step(error() if isinstance(error, type) else error)

    def close(self) -> None:
        """Do nothing. The loop closes the task's own coroutine."""

    def __await__(self) -> Generator[Any, None, Any]:
        raise TypeError("await the task instead of its coroutine")

    def _step(self, error: BaseException | None) -> Any:
        state = self._task._rayrdma
        loop = self._loop
        if state.stored_wait is not None:
            return next(state.stored_wait)
        if state.gate is not None:
            if error is None and not state.gate.done():
                return next(state.gate.__await__())
            state.gate = None
            loop.parked.pop(state.number, None)
        loop.steps += 1
        state.last_step = loop.steps
        state.children = []
        loop.current = self._task
        loop.host.before_step()
        if loop.watcher is not None:
            loop.watcher.before_step(self._task)
        try:
            if state.began is None:
                state.began = loop.host.mark_beginning(self._task)
            if state.is_doomed and state.coroutine is not None:
                close_coroutine(state.coroutine)
                raise asyncio.CancelledError
            if state.coroutine is None:
                if error is not None or state.origin is None:
                    raise error or asyncio.CancelledError
                state.coroutine = loop.host.run_user_code(state.origin.start)
            awaited = loop.host.run_user_code(state.coroutine.send if error is None else state.coroutine.throw, error)
        except BaseException as outcome:
            loop.host.after_step(self._task)
            return self._end(outcome)
        else:
            loop.host.after_step(self._task)
            return awaited
        finally:
            loop.current = None
            if loop.watcher is not None:
                loop.watcher.after_step(state.children)

    def _end(self, outcome: BaseException) -> Any:
        task, loop = self._task, self._loop
        loop.check_interruption(outcome)
        eviction_error = loop.host.eviction_error(task)
        if task.restarts and eviction_error is None:
            while task.uncancel():
                pass
            task._park(loop)
            return self._step(None)
        del loop.tasks[task.number], self._task
        frees_frames = loop.host.on_task_end(task, outcome)
        task._rayrdma.coroutine = task._rayrdma.origin = None
        # The traceback is about to become part of a cycle with the task. That of an interruption is logged instead.
        if frees_frames and loop._interruption is None:
            loop.host.run_user_code(drop_tracebacks, outcome)
        if eviction_error is not None and isinstance(outcome, asyncio.CancelledError):
            raise eviction_error from None  # a cancellation would silently end the tasks that await this one
        if isinstance(outcome, Exception | asyncio.CancelledError):
            raise outcome
        raise RuntimeError(f"the task raised {outcome!r}")  # asyncio would stop the loop for a SystemExit


def close_coroutine(coroutine: Any) -> None:
    """Close a coroutine, and any that it has as arguments but has not started. Python would warn about those."""
    if inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
        for argument in filter(inspect.iscoroutine, inspect.getcoroutinelocals(coroutine).values()):
            close_coroutine(argument)
    for _ in range(MAX_CLOSE_ATTEMPTS):
        with suppress(Discarded, Exception, asyncio.CancelledError):
            return coroutine.close()  # type: ignore[no-any-return]
    return None


class Discarded(BaseException):
    """Ends a coroutine whose loop is discarded, or that cannot continue in a replay."""


def discard_coroutine(coroutine: Any) -> None:
    """End a coroutine and all that it awaits, the innermost first.

    Closing alone would abandon an inner coroutine that awaits in its cleanup, as an ``AsyncExitStack`` does. The
    garbage collector would then run the rest of that cleanup at any time.
    """
    for _ in range(MAX_DISCARDED_AWAITS):
        if not getattr(coroutine, "cr_suspended", False):
            break
        with suppress(Discarded, Exception, asyncio.CancelledError, BaseExceptionGroup):
            coroutine.throw(Discarded())
    close_coroutine(coroutine)
