"""Structured concurrency for protocol code: completions, tasks and nurseries, without an event loop.

A protocol is a coroutine that awaits only `Completion` objects: a memory operation, a message, a quorum of them, or
another task. Awaiting a completion that is already done does not suspend the task. Otherwise the task is parked on it
until `Completion.complete` puts the task on its process's ready queue. The *engine* (the simulator's kernel, or the
live loop of an actor) completes completions and then drains the ready queue.

A `Nursery` owns the tasks started in it, and leaving its ``with`` block **fences** them. The event that a fenced task
awaited may still happen, but the task never resumes, and operations that it had queued are never issued. This matters
because an abandoned attempt that acts late is the classic way to break Protected Memory Paxos.

Every task tracks its causal **depth** in delays (P19's metric: a message costs 1, a memory operation 2 and a local step
0). A completion has the depth of the event that caused it, and awaiting it raises the task's depth to at least that
value.
"""

from __future__ import annotations

import inspect
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Generator, Iterable, Sequence
from types import FunctionType, TracebackType
from typing import Any, Generic, TypeVar

from rayrdma.model.source_location import protocol_source_location

from .errors import ProtocolError, RayrdmaError

T = TypeVar("T")


class Shortfall(str):
    """The description of a wait that reports an unmet quorum ("needs 2 of 3"), and not just the awaited event.

    Attributes:
        brief: the description without its details, for tables.
        is_limit: whether the process has used up the rounds that its implementation allows, and so is not blocked.
    """

    brief: str
    is_limit: bool

    def __new__(cls, text: str, brief: str = "", is_limit: bool = False) -> Shortfall:
        shortfall = super().__new__(cls, text)
        shortfall.brief = brief or (text.brief if isinstance(text, Shortfall) else text)
        shortfall.is_limit = is_limit or (isinstance(text, Shortfall) and text.is_limit)
        return shortfall


class Scheduler(ABC):
    """The part of a process that runs its tasks.

    Attributes:
        id: the process id.
        ready: the tasks that can resume, in the order in which they became ready.
        current: the task that is running.
    """

    __slots__ = ("current", "id", "ready")

    id: int
    ready: list[Task[Any]]  # it rarely has more than one, and a deque would take 760 bytes for each process
    current: Task[Any]

    def run_ready(self) -> None:
        """Run ready tasks until every task is waiting or finished."""
        ready = self.ready
        while ready:
            ready.pop(0).step()

    def _on_error(self, error: BaseException) -> None:  # noqa: B027
        """Inspect an exception before it is reported as a protocol error.

        A Byzantine behaviour overrides this hook to raise a different error if the behaviour itself is at fault.
        """

    @abstractmethod
    def describe_wait(self, need: int, members: Sequence[Completion[Any]]) -> str:
        """Describe what a wait for ``need`` of ``members`` is still missing, to explain a blocked run."""


class Completion(Generic[T]):
    """A one-time result with a value and a causal depth, like a future. Only one task may await it."""

    __slots__ = ("depth", "done", "process", "value", "waiter")

    value: T

    def __init_subclass__(cls) -> None:
        """Give a subclass its own copies of the methods that run for every event.

        CPython specializes a function's attribute accesses for one class, and other classes take a slow path.
        """
        super().__init_subclass__()
        for name in "__init__", "complete", "__await__", "park":
            method = vars(Completion)[name]
            if getattr(getattr(cls, name), "__code__", None) == method.__code__:  # it is not overridden
                setattr(cls, name, FunctionType(method.__code__.replace(), method.__globals__))

    def __init__(self, process: Scheduler) -> None:
        self.process = process
        self.done = False
        self.depth = 0
        self.waiter: Any = None

    def complete(self, value: T, depth: int) -> None:
        """Store the result and wake the waiter, if there is one."""
        self.value = value
        self.depth = depth
        self.done = True
        waiter = self.waiter
        if type(waiter) is Task:
            waiter.process.ready.append(waiter)
        elif waiter is not None:  # it combines several completions
            waiter.wake(self)

    def __await__(self) -> Generator[Completion[Any], None, T]:
        if not self.done:
            yield self
        task = self.process.current
        if self.depth > task.depth:
            task.depth = self.depth
        return self.value

    def park(self, task: Task[Any]) -> None:
        """Register ``task`` to be woken on completion."""
        self.waiter = task

    def leave(self, task: Task[Any]) -> None:
        """Unregister ``task``, which no longer waits for this completion."""
        self.detach()

    def detach(self) -> None:
        """Drop the waiter, which may be a task or a wait for several completions."""
        self.waiter = None

    def waiting_for(self) -> str:
        """Describe the awaited event, to explain a blocked run. Return a `Shortfall` if a quorum is not met."""
        return "an event"

    def awaited_memory(self) -> int | None:
        """Return the memory whose response would complete this wait, or None if it does not wait for one memory."""
        return None


class Event(Completion[T]):
    """A completion that protocol code sets, and that many tasks may await. Only the first `set` has an effect."""

    __slots__ = ("waiters",)

    def __init__(self, process: Scheduler) -> None:
        super().__init__(process)
        self.waiters: list[Task[Any]] = []

    def park(self, task: Task[Any]) -> None:
        self.waiters.append(task)

    def leave(self, task: Task[Any]) -> None:
        self.waiters.remove(task)

    def set(self, value: T) -> None:
        """Complete the event with ``value`` at the calling task's causal depth, and wake all waiters."""
        if not self.done:
            for waiter in self.waiter, *self.waiters:
                self.waiter = waiter
                self.complete(value, self.process.current.depth)

    def waiting_for(self) -> str:
        return "another task of its own"


class Signal:
    """A repeatable notification. A task that awaits ``next()`` wakes at the next call of ``happens()``."""

    __slots__ = ("_next", "_process")

    def __init__(self, process: Scheduler) -> None:
        self._process = process
        self._next: Event[None] | None = None

    def next(self) -> Event[None]:
        """Return an event that is set by the next call of `happens`."""
        if self._next is None:
            self._next = Event(self._process)
        return self._next

    def happens(self) -> None:
        """Wake all tasks that are currently waiting."""
        event, self._next = self._next, None
        if event is not None:
            event.set(None)


class Task(Completion[T]):
    """A running coroutine. The task completes with the coroutine's return value."""

    __slots__ = ("awaiting", "coroutine", "fenced")

    def __init__(self, process: Scheduler, coroutine: Coroutine[Completion[Any], None, T], depth: int) -> None:
        self.process = process
        self.done = False
        self.depth = depth
        self.waiter = None
        self.coroutine = coroutine
        self.fenced = False
        self.awaiting: Completion[Any] | None = None

    def step(self) -> None:
        """Run the coroutine until it awaits a pending completion or returns. Do nothing if the task is fenced."""
        if self.fenced:
            return
        process = self.process
        outer = process.current
        process.current = self
        self.awaiting = None
        try:
            awaiting = self.coroutine.send(None)
        except StopIteration as stop:
            if not self.fenced:
                self.complete(stop.value, self.depth)
        except (Exception, SystemExit) as error:
            process._on_error(error)
            if isinstance(error, RayrdmaError):
                raise
            raise ProtocolError(f"p{process.id}'s protocol raised {describe_protocol_error(error)}") from error
        else:
            if self.fenced:  # it was fenced during this step, for example by a task that it started
                self._close()
            elif isinstance(awaiting, Completion):
                self.awaiting = awaiting
                awaiting.park(self)
            else:
                raise ProtocolError(
                    f"p{process.id}'s protocol awaits something that did not come from its Process; "
                    "await only the results of Process methods"
                )
        finally:
            process.current = outer

    def fence(self) -> None:
        """Stop the task permanently: it never resumes, and its queued operations are never issued."""
        if self.done or self.fenced:
            return
        self.fenced = True
        self.waiter = None  # it will never be woken, and would form a cycle with this task
        if self.awaiting is not None:
            self.awaiting.leave(self)
            self._close()
        # The task was interrupted before its first step, so close it here.
        elif inspect.getcoroutinestate(self.coroutine) == inspect.CORO_CREATED:
            # By contrast, a coroutine that is running now cannot be closed. `step` closes it at its next wait.
            self._close()

    def _close(self) -> None:
        try:
            self.coroutine.close()
        except (Exception, SystemExit) as error:  # the coroutine ignored GeneratorExit, or its cleanup failed
            raise ProtocolError(
                f"p{self.process.id}'s protocol, while a task was being stopped, "
                f"raised {describe_protocol_error(error)}"
            ) from error

    def waiting_for(self) -> str:
        return self.awaiting.waiting_for() if self.awaiting is not None else "nothing"

    def awaited_memory(self) -> int | None:
        return self.awaiting.awaited_memory() if self.awaiting is not None else None


class First(Completion[Any]):
    """A wait for the first ``need`` of several completions. Its result lists their values in order of completion."""

    __slots__ = ("lacking", "members", "need", "values")

    def __init__(
        self,
        process: Scheduler,
        need: int,
        members: Iterable[Completion[Any]],
        lacking: Callable[[], str] | None = None,
    ) -> None:
        super().__init__(process)
        self.need = need
        self.lacking = lacking
        self.values: list[Any] = []
        self.members = list(members)
        if need == 0:
            self.complete([], process.current.depth)
        for member in self.members:
            if member.done:
                self.wake(member)
            else:
                member.waiter = self

    def wake(self, completion: Completion[Any]) -> None:
        if self.done:
            return
        self.values.append(completion.value)
        if completion.depth > self.depth:
            self.depth = completion.depth
        if len(self.values) == self.need:
            for member in self.members:  # detach from the members that are still pending
                member.detach()
            self.complete(self.values, self.depth)

    def waiting_for(self) -> str:
        return Shortfall(self.lacking()) if self.lacking else self.process.describe_wait(self.need, self.members)


class Winner(First):
    """A wait for the first of several tasks to finish.

    The others are fenced at that instant, so that two tasks that are ready at the same time cannot both act.
    """

    __slots__ = ("tasks",)

    def __init__(self, process: Scheduler, tasks: list[Task[Any]]) -> None:
        self.tasks = tasks
        super().__init__(process, 1, tasks)

    def complete(self, value: Any, depth: int) -> None:
        for task in self.tasks:
            task.fence()
        super().complete(value, depth)


class Nursery:
    """A scope for tasks. Tasks that are still running when its ``with`` block ends are fenced."""

    __slots__ = ("awaited", "cancelled", "children", "process")

    def __init__(self, process: Scheduler) -> None:
        self.process = process
        self.children: list[Task[Any]] = []
        self.cancelled = False
        self.awaited: First | None = None

    def start(self, coroutine: Coroutine[Completion[Any], None, T]) -> Task[T]:
        """Start a task and run it up to its first wait. In a cancelled nursery, the task is fenced without running."""
        process = self.process
        task = Task(process, coroutine, process.current.depth)
        if self.cancelled:
            task.fenced = True
            coroutine.close()
        else:
            self.children.append(task)
            task.step()
        return task

    def first(self, need: int, lacking: Callable[[], str] | None = None) -> First:
        """Wait for the first ``need`` tasks. The result lists their results in order, or is None after `cancel`.

        ``lacking`` describes what is missing if the run blocks. Pass it if some of the tasks do not wait for memories.
        """
        first = self.awaited = First(self.process, need, self.children, lacking)
        if self.cancelled:
            first.complete(None, self.process.current.depth)
        return first

    def tidy(self) -> None:
        """Drop finished tasks, so that a long-lived nursery does not grow. Do not combine this with `first`."""
        self.children = [child for child in self.children if not child.done]

    def cancel(self) -> None:
        """Fence all tasks of the nursery, and make `first` return None.

        If the caller is one of those tasks, it keeps running until its next wait.
        """
        if not self.cancelled:
            self.cancelled = True
            self._fence()
            if self.awaited is not None and not self.awaited.done:
                self.awaited.complete(None, self.process.current.depth)

    def __enter__(self) -> Nursery:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._fence()

    def _fence(self) -> None:
        for child in self.children:
            child.fence()


def describe_protocol_error(error: BaseException) -> str:
    """Return an exception's type and message, with the line of protocol code that raised it."""
    what = f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
    return f"{what} ({protocol_source_location(traceback.walk_tb(error.__traceback__))})"
