"""Applies the patches of this package: all of them in a process that runs methods, and a few around a constructor."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from rayrdma.framework.determinism import (
    clock,
    completion_order,
    current_actor,
    effects,
    entropy,
    finalizers,
    generators,
    output,
    readings,
    retries,
    torch_generator,
)
from rayrdma.framework.determinism.construction import CONSTRUCTION
from rayrdma.framework.determinism.patches import PatchGroup
from rayrdma.framework.determinism.seeded import keep_generator

_FOR_CONSTRUCTORS = PatchGroup({
    "time": clock.monotonic_patches,
    "random": generators.seeding_patches,
    "numpy.random": generators.seeding_patches,
    "ray.runtime_context": current_actor.current_actor_patches,
})  # fmt: skip
_FOR_READINGS = PatchGroup({
    "time": readings.counter_patches,
    "posix": readings.pid_patches,
})  # fmt: skip
_FOR_VARIABLES = PatchGroup({"os": readings.environment_patches})
_FOR_METHODS = PatchGroup({
    "time": clock.time_patches,
    "datetime": clock.datetime_patches,
    "posix": entropy.os_patches,
    "os": generators.fork_patches,
    "sys": effects.audit_patches,
    "_random": entropy.unseeded_generator_patches,
    "uuid": entropy.uuid_patches,
    "random": generators.drawing_patches,
    "numpy.random": generators.drawing_patches,
    "torch": torch_generator.torch_patches,
    "asyncio.tasks": completion_order.as_completed_patches,
    "tenacity": retries.tenacity_patches,
    "gc": finalizers.gc_patches,
    "builtins": output.print_patches,
    "contextlib": output.redirection_patches,
    "logging": output.logging_patches,
    "warnings": output.warning_patches,
    "ray.util.metrics": output.metric_patches,
})  # fmt: skip


@cache
def install() -> None:
    """Patch this process for good. Outside replicated methods, everything behaves as before."""
    _FOR_CONSTRUCTORS.acquire()
    _FOR_METHODS.acquire()
    _FOR_READINGS.acquire()
    _FOR_VARIABLES.acquire()


@cache
def record_variables() -> None:
    """Make a process that runs only steps fill `readings.READ_VARIABLES`."""
    _FOR_VARIABLES.acquire()


@contextmanager
def installed() -> Iterator[None]:
    """Do what `install` does, but only for the duration of the ``with`` block."""
    with _FOR_CONSTRUCTORS.applied(), _FOR_METHODS.applied(), _FOR_READINGS.applied(), _FOR_VARIABLES.applied():
        yield


@contextmanager
def constructing() -> Iterator[list[Any]]:
    """Patch this process while the ``with`` block runs a constructor. Append the new instance to the yielded list.

    The constructor's monotonic clock is comparable with that of the methods, and the generators that it seeds are
    stored in the instance.
    """
    instances: list[Any] = []
    seeded: dict[str, int] = {}
    with _FOR_CONSTRUCTORS.applied():
        token, torch_seeds = CONSTRUCTION.set(seeded), torch_generator.SeedDetector()
        try:
            yield instances
        finally:
            CONSTRUCTION.reset(token)
            torch_state = torch_seeds.stop()
    for value in instances:
        generators.keep_constructor_seeds(value, seeded)
        if torch_state is not None:
            keep_generator(value, torch_generator.LIBRARY, torch_state)
