"""Operations that are written once, and run either on a thread or on an event loop.

An operation with several calls, such as waiting for a permit, is a generator without I/O. It yields a `Step` for each
call and receives the call's result. The blocking method passes the generator to `run`, and the async method passes it
to `run_async`.

An exception from a step is not thrown into the generator. The method that runs the generator must handle the exception,
because an interruption can also arrive after the generator has returned.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from typing import Any, NamedTuple, TypeVar, cast

T = TypeVar("T")


class Step(NamedTuple):
    """One call of an operation, in its blocking form and its async form. Only one of the two is executed."""

    call: Callable[[], Any]
    call_async: Callable[[], Awaitable[Any]]


Steps = Generator[Step, Any, T]
"""An operation whose result has the type ``T``."""


def run(steps: Steps[T]) -> T:
    """Execute an operation with blocking calls, and return its result."""
    result = None
    while True:
        try:
            step = steps.send(result)
        except StopIteration as stop:
            return cast(T, stop.value)
        result = step.call()


async def run_async(steps: Steps[T]) -> T:
    """Execute an operation without blocking the event loop, and return its result."""
    result = None
    while True:
        try:
            step = steps.send(result)
        except StopIteration as stop:
            return cast(T, stop.value)
        result = await step.call_async()
