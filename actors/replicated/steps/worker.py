"""The step worker: the Ray actor in which a leader's awaited steps run (rule S4).

Async steps share its event loop, and so can share a connection pool. Each ``def`` step gets a thread.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from functools import cached_property, lru_cache
from typing import Any

import cloudpickle
import ray

from rayrdma.actors.replicated.steps.answers import pack_error, pack_result
from rayrdma.actors.replicated.steps.functions import StepFunctions
from rayrdma.replication.serde.values import load_received

MAX_RUNNING_STEPS = 10_000
MAX_THREADS = 1024
"""How many steps run at once, and how many of those may be ``def`` steps. Further ones wait."""


class StepWorker:
    """Runs the steps of one version of an actor's class, given that class's pickle."""

    def __init__(self, pickled_class: bytes) -> None:
        self._pickled_class = pickled_class
        self._function_of = lru_cache(maxsize=256)(self._load_function)
        self._threads = ThreadPoolExecutor(MAX_THREADS, "rayrdma-step")
        self._running: dict[str, Any] = {}

    async def run(self, call: str, name: str, callee: bytes, arguments: bytes) -> bytes:
        """Run the step ``name`` for the outside call ``call``, and return its answer."""
        self._running[call] = asyncio.current_task()
        try:
            function = self._function_of(callee)
            args, kwargs = load_received(arguments)
            args = [await _value_of(each) for each in args]
            kwargs = {key: await _value_of(each) for key, each in kwargs.items()}
            if inspect.iscoroutinefunction(function):
                return pack_result(name, await function(*args, **kwargs))
            loop = asyncio.get_running_loop()
            return await loop.run_in_executor(self._threads, Context().run, _run_def, name, function, args, kwargs)
        except (Exception, SystemExit, KeyboardInterrupt, asyncio.CancelledError) as error:
            return pack_error(name, error)
        finally:
            self._running.pop(call, None)

    async def cancel(self, calls: list[str]) -> None:
        """Cancel the steps of some calls, if they are running. A thread runs to its end all the same."""
        for call in calls:
            if call in self._running:
                self._running[call].cancel()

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
