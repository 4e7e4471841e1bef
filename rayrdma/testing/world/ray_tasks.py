"""Calls to simulated Ray actors, and their execution in an actor's process."""

from __future__ import annotations

import asyncio
import inspect
import traceback
from collections import deque
from collections.abc import Callable, Mapping
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import cloudpickle
from ray.exceptions import RaySystemError, RayTaskError, TaskCancelledError

from rayrdma.framework.caller.remote.object_ref import task_argument
from rayrdma.framework.core.state_machine.methods import RAY_METHODS
from rayrdma.testing.world.kernel import Kernel, Process, WaitQueue
from rayrdma.testing.world.ray_objects import SimulatedObjectRef, check_simulated
from rayrdma.testing.world.ray_worker_setup import set_up_worker

DEFAULT_GROUP = "default"


class Arguments:
    """The arguments of a call, which are pickled when it is submitted.

    Attributes:
        dependencies: the ObjectRefs among the arguments, by position or keyword. The callee receives their values.
    """

    def __init__(self, kernel: Kernel, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        values: dict[Any, Any] = {key: task_argument(value) for key, value in (*enumerate(args), *kwargs.items())}
        self.dependencies = {key: value for key, value in values.items() if isinstance(value, SimulatedObjectRef)}
        for ref in self.dependencies.values():
            check_simulated(kernel, ref)
        self._data = cloudpickle.dumps(values | dict.fromkeys(self.dependencies))

    def call(self, function: Callable[..., Any]) -> Any:
        """Call `function` with a new copy of the arguments."""
        try:
            values = cloudpickle.loads(self._data)
        except Exception as error:
            raise RaySystemError(error, traceback.format_exc()) from None
        values |= {key: ref.load() for key, ref in self.dependencies.items()}
        args = [values.pop(key) for key in list(values) if isinstance(key, int)]
        return function(*args, **values)


@dataclass(eq=False)
class Task:
    """A call of an actor's method, across its retries.

    Attributes:
        retries: how many retries are left, or a negative number if they are unlimited.
        retried_errors: the exceptions of the method that lead to a retry.
        sent_to: the executor to which the current attempt was sent, if any.
        running: whether the current attempt has begun.
        interrupt: cancels the coroutine of the current attempt, if the method is async.
    """

    caller: Process
    method: str
    arguments: Arguments
    group: str
    retries: int
    retried_errors: tuple[type[BaseException], ...]
    result: SimulatedObjectRef
    sent_to: Executor | None = None
    running: bool = False
    cancelled: bool = False
    interrupt: Callable[[], object] | None = None

    def take_retry(self) -> bool:
        """Use up one retry, and return whether there was one."""
        if self.cancelled or not self.retries:
            return False
        self.retries -= 1
        return True


@dataclass
class _Group:
    """A concurrency group: its queue, how many more threads it may start, and the threads that are idle."""

    spare_threads: int
    queue: deque[Task] = field(default_factory=deque)
    idle: list[WaitQueue] = field(default_factory=list)


class Executor:
    """Runs one incarnation of an actor. Threads start on demand and then stay, because they hold thread-local state.

    If the class has an async method, all its methods run on one event loop, without a limit.

    Args:
        groups: the number of threads of each concurrency group besides the default one.
        respond: receives a task with its pickled outcome and whether that is an exception. The outcome is None if the
            method has raised an exception that leads to a retry.
    """

    def __init__(
        self,
        kernel: Kernel,
        process: Process,
        groups: Mapping[str, int],
        respond: Callable[[Executor, Task, bytes | None, bool], object],
    ) -> None:
        self._kernel, self.process, self._respond = kernel, process, respond
        self._groups = {DEFAULT_GROUP: _Group(0)} | {name: _Group(threads) for name, threads in groups.items()}
        self._instance: object = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._running: dict[asyncio.Task[None], None] = {}

    def run(self, cls: type, arguments: Arguments, created: Callable[[RayTaskError | None], object]) -> None:
        """Create the instance, report the outcome to `created`, and then serve the default group. Call on a fiber."""
        try:
            set_up_worker(self._kernel)
            self._instance = arguments.call(cls)
        except Exception as error:
            created(self._wrap(f"{cls.__name__}.__init__", error))
        else:
            self._loop = asyncio.new_event_loop() if inspect.getmembers(cls, inspect.iscoroutinefunction) else None
            created(None)
            if self._loop is not None:
                self._loop.run_forever()
            self._serve(self._groups[DEFAULT_GROUP])

    def enqueue(self, task: Task) -> None:
        """Accept a task that has arrived."""
        if self.process.alive and self._loop is not None:
            self._loop.call_soon_threadsafe(self._start, task, context=Context())
        elif self.process.alive:
            group = self._groups[task.group]
            group.queue.append(task)
            if group.idle:
                group.idle.pop().wake_all()
            elif group.spare_threads:
                group.spare_threads -= 1
                self._kernel.spawn(self.process, partial(self._serve, group), task.group)

    def _serve(self, group: _Group) -> None:
        work = WaitQueue()
        while True:
            if group.queue:
                self._execute(group.queue.popleft())
            else:
                group.idle.append(work)
                self._kernel.wait((work,), None, "a call through Ray")

    def _execute(self, task: Task) -> None:
        if task.cancelled and task.result.done:
            return
        task.running = task.sent_to is self or task.running
        try:
            data = cloudpickle.dumps(task.arguments.call(_method_of(self._instance, task.method)))
        except SystemExit:
            self._kernel.kill(self.process)  # Ray ends the worker too
        except Exception as error:
            self._respond_with_error(task, error)
        else:
            self._respond(self, task, data, False)

    def _start(self, task: Task) -> None:
        self._running[running := asyncio.create_task(self._execute_async(task))] = None
        running.add_done_callback(self._running.pop)

    async def _execute_async(self, task: Task) -> None:
        if task.cancelled and task.result.done:
            return
        if task.sent_to is self and (current := asyncio.current_task()) is not None:
            task.running, task.interrupt = True, partial(current.get_loop().call_soon_threadsafe, current.cancel)
        try:
            returned = task.arguments.call(_method_of(self._instance, task.method))
            data = cloudpickle.dumps(await returned if inspect.iscoroutine(returned) else returned)
        except asyncio.CancelledError:
            self._respond(self, task, cloudpickle.dumps(TaskCancelledError()), True)
        except Exception as error:
            self._respond_with_error(task, error)
        else:
            self._respond(self, task, data, False)

    def _respond_with_error(self, task: Task, error: Exception) -> None:
        is_retried = isinstance(error, task.retried_errors) and task.sent_to is self and task.take_retry()
        failure = None if is_retried else cloudpickle.dumps(self._wrap(task.result.description, error))
        self._respond(self, task, failure, True)

    def _wrap(self, function: str, error: Exception) -> RayTaskError:
        """Return the error that Ray reports for the exception that is being handled."""
        cause, process = error.cause if isinstance(error, RayTaskError) else error, self.process
        return RayTaskError(
            function, traceback.format_exc(), cause, f"ray::{function}", process.pid, process.node.address
        )


def _method_of(instance: Any, name: str) -> Any:
    """Return an actor's method, including those that Ray adds to every actor."""
    return partial(RAY_METHODS[name], instance) if name in RAY_METHODS else getattr(instance, name)
