"""Running a test's callers concurrently, in an order that the seed chooses."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import types
from collections.abc import Callable, Coroutine, Generator, Sequence
from functools import partial
from typing import Any

from rayrdma.testing.deadlock import DeadlockDetector
from rayrdma.testing.world.kernel import Kernel, WaitQueue

MAX_DELAY_S = 0.004
"""The longest delay before a caller starts or resumes. It spans a few calls, so that callers overtake each other."""
CANCEL_TIMEOUT_S = 10.0


class _Cancelled(BaseException):
    """Interrupts a blocking caller after another caller has failed."""


def run_interleaved(kernel: Kernel, deadlocks: DeadlockDetector, callers: Sequence[Any]) -> list[Any]:
    """Run the coroutines in one fiber's event loop, and each function in a fiber of its own; return their results."""
    results: list[Any] = [None] * len(callers)
    errors: list[BaseException] = []
    changed, tasks = WaitQueue(), list[asyncio.Task[None]]()
    coroutines = {index: caller for index, caller in enumerate(callers) if inspect.iscoroutine(caller)}

    @contextlib.contextmanager
    def recording() -> Generator[None]:
        try:
            yield
        except BaseException as error:
            if kernel.closed:
                raise
            errors.append(error)
            changed.wake_all()

    def call(index: int, function: Callable[[], Any]) -> None:
        with recording():
            kernel.sleep(_draw_delay(kernel))
            results[index] = function()

    async def finish(index: int) -> None:
        with recording():
            results[index] = await _with_delays(kernel, coroutines[index])

    async def finish_all() -> None:
        tasks.extend(asyncio.create_task(finish(index)) for index in coroutines)
        await asyncio.wait(tasks)

    names = [getattr(caller, "__name__", "caller") for caller in callers]
    names = [name if names.count(name) == 1 else f"{name} #{number}" for number, name in enumerate(names, 1)]
    threads = [
        kernel.spawn(kernel.process, partial(call, index, caller), names[index])
        for index, caller in enumerate(callers)
        if index not in coroutines
    ]
    loop = [kernel.spawn(kernel.process, lambda: asyncio.run(finish_all()), "event loop")] if coroutines else []

    def wait(timeout_s: float | None, stop_at_error: bool) -> None:
        while (running := [fiber.finished for fiber in threads + loop if not fiber.done]) and not (
            stop_at_error and errors
        ):
            if not kernel.wait([changed, *running], timeout_s, "the callers of cluster.run"):
                return

    try:
        with deadlocks.watching(threads + loop, list(coroutines.values())):
            wait(None, stop_at_error=True)
        if errors:
            raise errors[0]
    except BaseException:
        for fiber in threads:
            kernel.interrupt(fiber, _Cancelled())
        for task in tasks:
            if not task.done():
                task.get_loop().call_soon_threadsafe(task.cancel)
        wait(CANCEL_TIMEOUT_S, stop_at_error=False)
        raise
    return results


def _draw_delay(kernel: Kernel) -> float:
    return kernel.random.choice((0.0, MAX_DELAY_S * kernel.random.random()))


@types.coroutine
def _with_delays(kernel: Kernel, coroutine: Coroutine[Any, Any, Any]) -> Generator[Any, None, Any]:
    """Await a coroutine, but delay its start and each of its resumptions by a random time."""
    error: BaseException | None = None
    while True:
        if error is None and (delay_s := _draw_delay(kernel)):
            try:
                yield from asyncio.sleep(delay_s).__await__()
            except BaseException as interruption:
                error = interruption
        try:
            awaited = coroutine.send(None) if error is None else coroutine.throw(error)
        except StopIteration as stop:
            return stop.value
        try:
            error = None
            yield awaited
        except BaseException as interruption:
            error = interruption
