"""The event loop on which a replicated actor's coroutines run (rule W1 in `rayrdma.framework.core.coroutines.machine`).

The loop has no thread, no I/O and no clock of its own. A command runs it until it is idle, so every replica executes
the same steps in the same order.
"""

from __future__ import annotations

import asyncio
import math
import sys
from collections import deque
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, copy_context
from gc import is_finalized
from heapq import heapify, heappop, heappush
from typing import Any, Protocol
from weakref import WeakSet

from rayrdma.framework.core.coroutines.event_loop.compiled_calls import call_visibly, made_visible
from rayrdma.framework.core.coroutines.event_loop.origins import origin_of
from rayrdma.framework.core.coroutines.event_loop.refusals import RefusingLoop, refuse_waiting
from rayrdma.framework.core.coroutines.event_loop.tasks import Task, close_coroutine, discard_coroutine, state_of
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.rules import Rule
from rayrdma.model.errors import UsageError

MAX_PASSES = 256
"""How often one command goes through the ready callbacks. A task that keeps yielding continues in the next command."""
ROUNDING_NS = 1000
"""More than the error of a log time that has been converted to seconds and back."""


class Host(Protocol):
    """What a loop needs from the state machine that is running it."""

    def now_ns(self, is_reading: bool) -> int:
        """Return the command's time. With ``is_reading``, also advance it slightly, so that two readings differ."""

    def follows(self, rule: Rule) -> bool:
        """Return whether a rule holds for the running command."""

    def mark_beginning(self, task: Task) -> Any:
        """Record that a task starts now, and return the value for its `Task.began`."""

    def run_user_code(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a step of a coroutine, or a callback."""

    def close_abandoned_generators(self) -> None:
        """Start the cleanup of those of `ReplicatedLoop.outlived` and `collected` that nothing refers to."""

    def before_step(self) -> None:
        """Record that a task's coroutine is about to run."""

    def after_step(self, task: Task) -> None:
        """Record what that coroutine has done until it waited or ended."""

    def eviction_error(self, task: Task) -> Exception | None:
        """Return the error of a task whose coroutine has ended, if it was evicted and must not be restarted."""

    def on_task_end(self, task: Task, outcome: BaseException) -> bool:
        """Handle the end of a task, and return whether to free the frames of its ``outcome`` now.

        That is a StopIteration if the task has returned.
        """

    def on_callback_error(self, error: BaseException) -> None:
        """Handle an exception that a callback has raised."""

    def is_interruption(self, error: BaseException) -> bool:
        """Return whether an exception has occurred on this replica only, as one from a signal handler has."""


class StepWatcher(Protocol):
    """Observes the steps of tasks in one process. If it changes the state, it must prevent a replay."""

    @property
    def culprit(self) -> object:
        """What has made the command's refusal certain; None if nothing has."""

    def before_step(self, task: Task) -> None:
        """Record that a task's coroutine is about to run."""

    def after_step(self, children: list[int]) -> None:
        """Record that the step has ended, and has created the tasks with these numbers."""

    def on_callback(self, handle: asyncio.Handle) -> None:
        """Record that a callback has become due."""

    def run_callback(self, handle: asyncio.Handle) -> None:
        """Run a callback that is due, or skip it."""

    def check_refusal(self) -> None:
        """Set `culprit` if the step or the callback that has just run makes the command's refusal certain."""


class Timer(asyncio.TimerHandle):
    """A timer of asyncio's own functions, such as ``sleep`` and ``wait_for``.

    Attributes:
        number: orders timers with the same deadline.
        owner: the number of the task that has created the timer; 0 if a callback has.
        delay: for how many seconds the code has asked to wait. A restored timer has its stored deadline instead.
    """

    number: int
    owner: int
    delay: float


class DelayedCall:
    """The handle that ``call_later`` returns to the user's code. A task makes the call, so that it can be stored."""

    def __init__(self, task: Task, when: float) -> None:
        self._task, self._when, self._is_cancelled = task, when, False

    def cancel(self) -> None:
        """Cancel the call."""
        self._is_cancelled = True
        self._task.cancel()

    def cancelled(self) -> bool:
        """Return whether the call was cancelled."""
        return self._is_cancelled

    def when(self) -> float:
        """Return the time at which the call is due."""
        return self._when


class ReplicatedLoop(RefusingLoop):  # type: ignore[misc]
    """An event loop whose time and progress come from the commands of a log.

    Args:
        context: the context variables with which the actor's calls start.
        stopped: in a guarded copy, the numbers of the roots that would repeat an effect if they ran again.
    Attributes:
        tasks: the unfinished tasks, by number.
        parked: those that wait to be started.
        ready: the callbacks that are due.
        timers: the timers that have neither fired nor been cancelled, by number.
        next_number: the number of the next task or timer.
        steps: how many steps of tasks have run in this process.
        current: the task that is running.
        watcher: set only while the leader executes a command for the first time.
        generators: the async generators that have started, and still exist.
        outlived: those whose call or background task has just ended.
        collected: those that await their cleanup, and that each replica's garbage collector finds at another time.
        loaded_frames: the other generators and the coroutines that were loaded from their frames, and still exist.
        unlinked: the steps that remain before such coroutines can continue.
        semaphores: enforce ``max_concurrency``, by the name of the concurrency group.
        stored_children, stored_timers: while a snapshot is restored, the numbers of the tasks, and the deadlines and
            numbers of the timers, that each task is about to create again.
    """

    def __init__(self, context: Context | None = None) -> None:
        self.context = Context() if context is None else context
        self.stopped: set[int] = set()
        self.tasks: dict[int, Task] = {}
        self.parked: dict[int, Task] = {}
        self.ready: deque[asyncio.Handle] = deque()
        self.timers: dict[int, Timer] = {}
        self.next_number, self.steps = 1, 0
        self.current: Task | None = None
        self.watcher: StepWatcher | None = None
        self.stored_children: dict[int, deque[int]] = {}
        self.stored_timers: dict[int, deque[tuple[float, int]]] = {}
        self.generators: WeakSet[Any] = WeakSet()
        self.outlived: WeakSet[Any] = WeakSet()
        self.collected: list[Any] = []
        self.loaded_frames: WeakSet[Any] = WeakSet()
        self.unlinked: list[Callable[[], object]] = []
        self.semaphores: dict[str, asyncio.Semaphore] = {}
        self.host: Any = None
        self._deadlines: list[tuple[float, int]] = []  # a heap, which may still have entries of cancelled timers
        self._interruption: BaseException | None = None
        self._last_time_ns, self._is_closed = 0, False

    # What the state machine calls

    @contextmanager
    def running(self, host: Any) -> Iterator[None]:
        """Make this the thread's running loop for the ``with`` block. ``host`` is a `Host`."""
        outer, hooks = asyncio._get_running_loop(), sys.get_asyncgen_hooks()
        # From Python 3.14, a thread has one current task for all its loops, and no other task may run meanwhile.
        outer_task = None if outer is None else asyncio.current_task(outer)
        self.host = host
        try:
            if outer is not None and outer_task is not None:
                asyncio._leave_task(outer, outer_task)
            asyncio._set_running_loop(self)
            sys.set_asyncgen_hooks(self._add_generator, self.finalize_generator)
            yield
        finally:
            self._last_time_ns, self.host = host.now_ns(False), None
            asyncio._set_running_loop(outer)
            sys.set_asyncgen_hooks(*hooks)
            if outer is not None and outer_task is not None:
                asyncio._enter_task(outer, outer_task)

    def run_until_idle(self) -> bool:
        """Run the ready callbacks and those that they schedule. Return False if `MAX_PASSES` were not enough."""
        ready, watcher = self.ready, self.watcher
        for _ in range(MAX_PASSES):
            if not ready and (self.outlived or self.collected):
                self.host.close_abandoned_generators()
            if not ready:
                return True
            for _ in range(len(ready)):
                if watcher is not None and watcher.culprit is not None:
                    return False  # the command will be rolled back, and the other tasks would repeat their I/O
                handle: Any = ready.popleft()
                if handle.cancelled():
                    continue
                if type(getattr(handle._callback, "__self__", None)) is Task:  # it reports its own step
                    handle._run()
                elif watcher is None:
                    self.run_callback(handle)
                else:
                    watcher.run_callback(handle)
                if self._interruption is not None:
                    raise self._interruption
                if watcher is not None:
                    watcher.check_refusal()
        return not ready

    def run_callback(self, handle: Any) -> None:
        """Run a callback that is due."""
        handle._callback, handle._args = made_visible(handle._callback, handle._args)
        self.host.run_user_code(handle._run)

    def _add_generator(self, generator: Any) -> None:
        self.generators.add(generator)
        if self.current is not None:
            state = state_of(self.current)
            state.generators = state.generators or WeakSet()
            state.generators.add(generator)

    def finalize_generator(self, generator: Any) -> None:
        """Let an async generator that a method has abandoned run its ``finally`` blocks, as asyncio does."""
        # Only the cyclic collector marks an object before it finalizes it.
        if self.host is not None and asyncio._get_running_loop() is self and not is_finalized(generator):
            self.close_generator(generator)
        elif not self._is_closed:
            self.collected.append(generator)

    def close_generator(self, generator: Any, context: Context | None = None) -> None:
        """Start a task that runs an async generator's cleanup."""
        state_of(self.create_task(generator.aclose(), context=context)).label = generator.__name__

    def fire_timers(self, now: float, skipped: Container[int], is_last: Callable[[list[Task]], bool]) -> None:
        """Fire the timers that are due, the earliest first. The loop becomes idle between different deadlines.

        Args:
            skipped: the numbers of the tasks whose timers must wait.
            is_last: gets the tasks whose timers have just fired, and returns whether the later timers must wait.
        """
        first_new, has_skipped, is_idle = self.next_number, False, not self.ready
        while (when := self.next_deadline) <= now and self._deadlines[0][1] < first_new:
            owners: list[Task] = []
            # If a task never stops yielding, fire all timers together, so that the command still ends soon.
            while self.next_deadline <= (when if is_idle else now) and self._deadlines[0][1] < first_new:
                timer = self.timers[heappop(self._deadlines)[1]]
                if timer.owner in skipped:
                    has_skipped = True
                else:
                    owners += [self.tasks[timer.owner]] if timer.owner in self.tasks else []
                    self.ready.append(self.timers.pop(timer.number))
            is_idle = self.run_until_idle()
            if is_last(owners):
                break
        if has_skipped:  # put those timers back into the heap
            self.replace_timers(self.timers)

    @property
    def next_deadline(self) -> float:
        """The time of the earliest timer; infinite if there is none."""
        deadlines = self._deadlines
        while deadlines and deadlines[0][1] not in self.timers:
            heappop(deadlines)
        return deadlines[0][0] if deadlines else math.inf

    @property
    def is_idle(self) -> bool:
        """Whether the loop holds nothing, so that the actor's instance is its whole state."""
        return not (self.tasks or self.ready or self.timers)

    @property
    def runs_waiters_again(self) -> bool:
        """Whether a restore may add asyncio's callbacks to the futures again, by running a task."""
        return bool(self.tasks)

    def task_numbered(self, number: int) -> Task:
        """Return the unfinished task with this number. If there is none, create a parked one."""
        return self.tasks.get(number) or Task(self, number, self.context.copy())

    def take_number(self) -> int:
        """Return the number for a new task or timer."""
        self.next_number += 1
        return self.next_number - 1

    def check_interruption(self, error: BaseException) -> None:
        """End the command with ``error`` if it is an interruption, which must not become a task's result."""
        if self.host is not None and self.host.is_interruption(error):
            self._interruption = error

    def discard(self) -> None:
        """Close all coroutines. Their ``finally`` blocks run, but nothing that those schedule."""
        outer, self._is_closed = asyncio._get_running_loop(), True
        # The tasks' contexts lead to the live state machine, which the caller has replaced in its own.
        variables = {variable: variable.get(value) for variable, value in self.context.items()}
        try:
            asyncio._set_running_loop(self)
            while self.tasks:
                _, task = self.tasks.popitem()
                if task.coroutine is not None:
                    # A ``finally`` block can reset a context variable only in the task's own context.
                    task.context.run(self._discard_with_variables, task.coroutine, variables)
                state_of(task).origin = None  # otherwise the finalizers of its arguments would run at any time
            for generator in [*self.loaded_frames]:  # one that is part of a cycle would be collected at any time
                close_coroutine(generator)
        finally:
            asyncio._set_running_loop(outer)
        for container in self.parked, self.ready, self.timers, self.collected:
            container.clear()

    def _discard_with_variables(self, coroutine: Any, variables: dict[ContextVar[Any], Any]) -> None:
        for variable, value in variables.items():
            variable.set(value)
        self.discard_running(coroutine)

    def discard_running(self, coroutine: Any) -> None:
        """End a coroutine from inside its task's context, and drop the values that it has put there."""
        if coroutine is not None:
            discard_coroutine(coroutine)
        for variable in set(copy_context()) - set(self.context):  # otherwise they would be finalized at any time
            variable.set(None)

    def add_timer(self, when: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Timer:
        """Schedule a callback. Unlike a `DelayedCall`, it lasts only as long as the task that waits for it."""
        owner = 0 if self.current is None else self.current.number
        delay = when - self._now(is_reading=False)
        if stored := self.stored_timers.get(owner):
            when, number = stored.popleft()
            if isinstance(timeout := getattr(callback, "__self__", None), asyncio.Timeout):
                timeout._when = when  # type: ignore[attr-defined]
        else:
            when, number = 0.0 if math.isnan(when) else float(when), self.take_number()
        timer = self.timers[number] = Timer(when, callback, args, self, self._within_actor(context))
        timer.number, timer.owner, timer.delay = number, owner, delay
        if len(self._deadlines) > 2 * len(self.timers):
            self.replace_timers(self.timers)
        else:
            heappush(self._deadlines, (when, number))
        return timer

    def replace_timers(self, timers: dict[int, Timer]) -> None:
        """Make these the only timers, given by number."""
        self.timers = timers
        self._deadlines = [(each.when(), each.number) for each in timers.values()]
        heapify(self._deadlines)

    def _within_actor(self, context: Context | None) -> Context:
        """Return the context for a task or a callback. An empty one gets the variables with which calls start."""
        if context is None:
            return copy_context()
        for variable, value in self.context.items():
            if variable not in context:
                context.run(variable.set, value)
        return context

    # What asyncio and the user's code call

    def time(self) -> float:
        return self._now(is_reading=True)

    def _now(self, is_reading: bool) -> float:
        return (self._last_time_ns if self.host is None else int(self.host.now_ns(is_reading))) / 1e9

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        if (owner := type(getattr(callback, "__self__", None))) is asyncio.Task:
            raise UsageError("a replicated method cannot instantiate asyncio.Task; use asyncio.create_task")
        self.ready.append(handle := asyncio.Handle(callback, args, self, self._within_actor(context)))
        if owner is not Task and self.watcher is not None:
            self.watcher.on_callback(handle)
        return handle

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Any = None) -> Any:
        if asyncio._get_running_loop() is not self:
            refuse_waiting(self, "another thread")
        return self.call_soon(callback, *args, context=context)

    def call_later(self, delay: float, callback: Any, *args: Any, context: Any = None) -> Any:
        return self._schedule(self._now(is_reading=False) + delay, callback, args, context)

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        return self._schedule(when, callback, args, context)

    def _schedule(self, when: float, callback: Any, args: tuple[Any, ...], context: Any) -> Timer | DelayedCall:
        if str(sys._getframe(2).f_globals.get("__name__")).startswith("asyncio."):
            return self.add_timer(when, callback, *args, context=context)
        function, args = made_visible(callback, args)
        task = self.create_task(call_when_due(when, function, *args), context=context)
        state_of(task).label = getattr(callback, "__name__", "a callback")
        return DelayedCall(task, when)

    def _timer_handle_cancelled(self, handle: Any) -> None:
        self.timers.pop(handle.number, None)

    def create_future(self) -> asyncio.Future[Any]:
        if sys._getframe(1).f_code is asyncio.wrap_future.__code__:  # also used to await an ObjectRef
            refuse_waiting(self, "Ray or another thread")
        return asyncio.Future(loop=self)

    def create_task(self, coro: Any, *, name: Any = None, context: Any = None, **_: Any) -> Task:
        if not asyncio.iscoroutine(coro):
            raise TypeError(f"a coroutine was expected, got {coro!r}")
        parent = self.current
        stored = None if parent is None else self.stored_children.get(parent.number)
        number = stored.popleft() if stored else self.take_number()
        if (task := self.tasks.get(number)) is None:
            task = Task(self, number, self._within_actor(context), coro)
        else:  # the restored state refers to this task, so it was created with the state
            state_of(task).coroutine = coro
            task.release()
        state_of(task).origin = origin_of(coro)
        state_of(task).label = getattr(coro, "__name__", "a task")
        if name is not None:
            task.set_name(name)
        if parent is not None:
            parent.children.append(number)
            state_of(task).ticket = state_of(parent).ticket
        return task

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:
        """Call the function at once, because a thread would finish at a different point on each replica."""
        future = self.create_future()
        if self.host is None or self.host.follows(rules.VISIBLE_EXECUTOR_CALLS):
            func, args = call_visibly, (func, *args)
        try:
            future.set_result(func(*args))
        except Exception as error:
            self.check_interruption(error)
            future.set_exception(RuntimeError(repr(error)) if isinstance(error, StopIteration) else error)
        return future

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        # asyncio's other reports come from the garbage collector, which runs at different times on each replica.
        if "handle" in context and self.host is not None:
            self.check_interruption(context["exception"])
            self.host.on_callback_error(context["exception"])

    def is_running(self) -> bool:
        return not self._is_closed

    def is_closed(self) -> bool:
        return self._is_closed

    def get_debug(self) -> bool:
        return False

    def set_debug(self, enabled: bool) -> None:
        """Do nothing, because there is no debug mode."""

    def set_default_executor(self, executor: Any) -> None:
        """Do nothing, because `run_in_executor` uses no executor."""

    def get_task_factory(self) -> None:
        return None


async def call_when_due(when: float, callback: Callable[..., object], *args: Any) -> None:
    """Call a callback at the loop's time ``when``. Stored pickles refer to this function by name."""
    loop: Any = asyncio.get_running_loop()
    timer = loop.add_timer(when, _set_unless_done, due := loop.create_future())
    try:
        await due
    finally:
        timer.cancel()
    callback(*args)


def _set_unless_done(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
