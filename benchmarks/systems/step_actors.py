"""The plain and replicated actors whose steps, awaited tasks and awaited calls are timed."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import ray

from rayrdma.framework.api.decorator import replicated
from rayrdma.framework.steps.step import step

Workflow = Callable[[int], int]
"""A function that runs the given number of steps, and returns how many were completed."""


@step
def blocking_increment(value: int) -> int:
    """Perform one blocking step."""
    return value + 1


@step
async def awaited_increment(value: int) -> int:
    """Perform one awaited step."""
    return value + 1


def _step_class() -> type:
    class Steps:
        """Runs steps, each of which is synced before the next one of its workflow starts."""

        __module__ = "__main__"

        def block(self, value: int) -> int:
            return blocking_increment(value)

        async def run(self, count: int) -> int:
            value = 0
            for _ in range(count):
                value = await awaited_increment(value)
            return value

    return Steps


def _stepper_class() -> type:
    def increment(value: int) -> int:
        return value + 1

    task = ray.remote(increment)

    class Stepper:
        """Awaits one task after another."""

        __module__ = "__main__"  # a class of rayrdma would be spared the checks that a user's class gets

        async def run(self, count: int) -> int:
            value = 0
            for _ in range(count):
                value = await task.remote(value)
            return value

    return Stepper


def _pair_classes() -> tuple[type, type]:
    class Sender:
        """Awaits many calls to a counter at once."""

        __module__ = "__main__"

        def __init__(self, counter: Any) -> None:
            self.counter = counter

        async def run(self, count: int) -> int:
            totals = await asyncio.gather(*[self.counter.add.remote(1) for _ in range(count)])
            return len(set(totals))

    class Counter:
        """Returns a new total for each call."""

        __module__ = "__main__"

        def __init__(self) -> None:
            self.total = 0

        def add(self, amount: int) -> int:
            self.total += amount
            return self.total

    return Sender, Counter


def _workflow(actor: Any) -> Workflow:
    return lambda count: int(ray.get(actor.run.remote(count)))


@contextlib.contextmanager
def task_workflows(folder: Path) -> Iterator[tuple[Workflow, Workflow]]:
    """Yield a loop of awaited tasks in a plain actor, and in a replicated actor that syncs each step to ``folder``."""
    with contextlib.ExitStack() as stack:
        plain: Any = ray.remote(_stepper_class()).remote()
        stack.callback(ray.kill, plain)
        stored_class: Any = replicated(storage_path=folder, flush_seconds=0)(_stepper_class())
        stored = stored_class.options(name="stored workflow").remote()
        stack.callback(stored.stop, delete=True)
        yield _workflow(plain), _workflow(stored)


@contextlib.contextmanager
def step_workflows(folder: Path, at_once: int) -> Iterator[tuple[Workflow, Workflow, Workflow]]:
    """Yield a loop of blocking steps, one of awaited steps, and ``at_once`` of those, in a stored actor."""
    stored_class: Any = replicated(storage_path=folder, flush_seconds=0)(_step_class())
    actor = stored_class.options(name="stored steps").remote()

    def blocking(count: int) -> int:
        value = 0
        for _ in range(count):  # the steps of one call would share a sync
            value = ray.get(actor.block.remote(value))
        return value

    def concurrent(count: int) -> int:
        return sum(ray.get([actor.run.remote(count // at_once) for _ in range(at_once)]))

    try:
        yield blocking, _workflow(actor), concurrent
    finally:
        actor.stop(delete=True)


@contextlib.contextmanager
def call_workflows() -> Iterator[tuple[Workflow, Workflow]]:
    """Yield a burst of awaited calls between two plain actors, and between two replicated actors without storage."""
    with contextlib.ExitStack() as stack:

        def start_pair(decorate: Callable[[type], Any], stop: Callable[[Any], object]) -> Workflow:
            sender_class, counter_class = _pair_classes()
            counter = decorate(counter_class).remote()
            stack.callback(stop, counter)
            sender = decorate(sender_class).remote(counter)
            stack.callback(stop, sender)
            return _workflow(sender)

        yield start_pair(ray.remote, ray.kill), start_pair(replicated, lambda actor: actor.stop(delete=True))
