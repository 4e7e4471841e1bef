"""The step worker: the Ray actor in which a leader's awaited steps run (rule S4).

Async steps share its event loop, and so can share a connection pool. Each ``def`` step gets a thread.
A call through Ray costs more than a quick step, so the steps that start together travel as one *group*.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from functools import cached_property, lru_cache, partial
from typing import Any, TypeAlias

import cloudpickle
import ray

from rayrdma.framework.core.serde.inputs import load_for_ray
from rayrdma.framework.core.serde.values import load_received
from rayrdma.framework.determinism.install import record_variables
from rayrdma.framework.outside.shared_puts import SharedPuts
from rayrdma.framework.steps.answers import pack_error, pack_result
from rayrdma.framework.steps.functions import StepFunctions

MAX_RUNNING_STEPS = 10_000
MAX_THREADS = 1024
"""How many steps run at once, and how many of those may be ``def`` steps. Further ones wait."""

StepCall: TypeAlias = tuple[str, bytes, bytes, dict[str, bytes]]
"""A step's name, its pickle, its packed arguments and their inputs."""


class Group:
    """Steps that have started together, and those of their answers that have yet to be returned."""

    def __init__(self, size: int) -> None:
        self.unfinished = size
        self.answers: dict[str, bytes] = {}
        self.has_answers = asyncio.Event()


class StepWorker:
    """Runs the steps of one version of an actor's class, given that class's pickle."""

    def __init__(self, pickled_class: bytes) -> None:
        record_variables()  # before the import of the class, which may read a key
        self._pickled_class = pickled_class
        self._function_of = lru_cache(maxsize=256)(self._load_function)
        # The pool itself has no limit, because a cancelled step that hangs keeps its thread.
        self._threads = ThreadPoolExecutor(sys.maxsize, "rayrdma-step")
        self._thread_permits = asyncio.Semaphore(MAX_THREADS)
        self._running: dict[str, asyncio.Task[bytes]] = {}
        self._puts = SharedPuts()
        self._groups: dict[int, Group] = {}

    async def start(self, number: int, steps: dict[str, StepCall]) -> dict[str, bytes]:
        """Start a group of steps, given by the names of their calls, and return what `collect` does."""
        group = self._groups[number] = Group(len(steps))
        for call, step in steps.items():
            task = self._running[call] = asyncio.create_task(self._run(*step))
            task.add_done_callback(partial(self._finish, group, call, step[0]))
        return await self.collect(number)

    async def collect(self, number: int) -> dict[str, bytes]:
        """Wait for a group's next answers, and return them by the names of their calls."""
        group = self._groups[number]
        await group.has_answers.wait()
        group.has_answers.clear()
        answers = group.answers
        group.answers = {}
        if not group.unfinished:
            del self._groups[number]
        return answers

    def _finish(self, group: Group, call: str, name: str, task: asyncio.Task[bytes]) -> None:
        if self._running.get(call) is task:  # a later attempt may have started while this one's thread hung
            del self._running[call]
        self._puts.release_unused()
        try:
            group.answers[call] = task.result()
        except BaseException as error:  # every step needs an answer, even if it was cancelled before its first line
            group.answers[call] = pack_error(name, error)
        group.unfinished -= 1
        group.has_answers.set()

    async def _run(self, name: str, callee: bytes, arguments: bytes, inputs: dict[str, bytes]) -> bytes:
        try:
            function = self._function_of(callee)
            with self._puts.sharing() as _held_until_return:
                args, kwargs = load_for_ray(arguments, inputs)
            args = [await _value_of(each) for each in args]
            kwargs = {key: await _value_of(each) for key, each in kwargs.items()}
            if inspect.iscoroutinefunction(function):
                return pack_result(name, await function(*args, **kwargs))
            return await self._run_in_thread(partial(_run_def, name, function, args, kwargs))
        except (SystemExit, KeyboardInterrupt) as error:  # these would stop the event loop
            return pack_error(name, error)

    async def _run_in_thread(self, run: Callable[[], bytes]) -> bytes:
        async with self._thread_permits:
            answer = asyncio.get_running_loop().run_in_executor(self._threads, Context().run, run)
            with suppress(asyncio.CancelledError):
                await asyncio.shield(answer)
        # A cancelled step gives up its permit, but answers only when it ends, so that the leader knows what still runs.
        return await answer

    async def cancel(self, calls: list[str]) -> None:
        """Cancel the steps of some calls, if they are running. A thread runs to its end all the same."""
        for call in calls:
            if call in self._running:
                self._running.pop(call).cancel()

    @cached_property
    def _functions(self) -> StepFunctions:
        # The constructor does not load this, so that a failed import becomes the error of a step.
        self._class = cloudpickle.loads(self._pickled_class)
        return StepFunctions(self._pickled_class)

    def _load_function(self, callee: bytes) -> Callable[..., Any]:
        return self._functions.find(load_received(callee))


async def _value_of(argument: Any) -> Any:
    return await argument if isinstance(argument, ray.ObjectRef) else argument


def _run_def(name: str, function: Callable[..., Any], args: Any, kwargs: Any) -> bytes:
    try:
        return pack_result(name, function(*args, **kwargs))
    except Exception as error:  # an asyncio future would replace or reject some classes
        return pack_error(name, error)


# Ray's own limit is higher, so that a cancellation does not wait behind the steps.
_OPTIONS = {"num_cpus": 0, "max_concurrency": 2 * MAX_RUNNING_STEPS, "enable_task_events": False}
StepWorkerActor: Any = ray.remote(**_OPTIONS)(StepWorker)
"""`StepWorker` as a Ray actor."""
