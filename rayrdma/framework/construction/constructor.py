"""Runs a class's constructor in the caller's process, and rejects one that leaves a thread working on the instance."""

from __future__ import annotations

import inspect
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import Any

from rayrdma.framework.code.environment_check import refusing_local_dependence
from rayrdma.framework.code.stray_threads import end_stray_threads, recording_threads
from rayrdma.framework.construction.logging_check import warn_if_logging_is_configured
from rayrdma.framework.construction.settings_check import watching_settings
from rayrdma.framework.core.coroutines.construction import ConstructionLoop
from rayrdma.framework.core.serde.finalizers import disarm
from rayrdma.framework.core.state_machine.execution import THREAD_REMEDY, StrayThreads
from rayrdma.framework.core.state_machine.methods import offers_async_methods, uses_event_loop
from rayrdma.framework.determinism.install import constructing
from rayrdma.framework.watch.leftovers import FINALIZER_ADVICE, cancel_finalizers, newest_finalizer
from rayrdma.model.errors import UsageError
from rayrdma.system.ray_support.variables import with_variables


@contextmanager
def construction_loop(cls: type, is_atomic: bool) -> Iterator[ConstructionLoop | None]:
    """Yield the event loop for a class's constructor, or None if the class needs none."""
    loop = ConstructionLoop(time.time_ns) if offers_async_methods(cls) and not is_atomic else None
    try:
        yield loop
    finally:
        if loop is not None:
            loop.discard()


def construct(
    cls: type,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    env_vars: Mapping[str, str] | None = None,
    loop: ConstructionLoop | None = None,
) -> Any:
    """Return a new instance. Raise UsageError if a new thread refers to it or to one of its attributes.

    Args:
        env_vars: the actor's environment variables. This process has them and the job's while the constructor runs.
        loop: collects the tasks that the constructor creates.
    """
    if inspect.iscoroutinefunction(inspect.getattr_static(cls, "__init__")):
        raise UsageError(
            f"{cls.__name__}.__init__ is async, but runs in this process before the actor exists; define it with def, "
            "set self.ready = asyncio.create_task(self.setup()) there, and await self.ready in the methods"
        )
    running = nullcontext() if loop is None or not uses_event_loop(cls) else loop.running(loop)
    newest = newest_finalizer()
    with (
        warn_if_logging_is_configured(cls),
        with_variables(env_vars),
        refusing_local_dependence(cls),
        recording_threads() as threads,
        watching_settings(cls) as configured,
        constructing() as seeded,
        running,
    ):
        value = disarm(cls(*args, **kwargs))
        configured.append(value)
        seeded.append(value)
    if owner := cancel_finalizers(newest, [value]):
        raise UsageError(f"{cls.__name__}.__init__ registers a weakref.finalize of a {owner}, {FINALIZER_ADVICE}")
    # A thread of the creator's, such as a log shipper, may well hold a value that the constructor has passed to it.
    if end_stray_threads(threads, [value], depth=1) is StrayThreads.ENDED:
        raise UsageError(
            f"{cls.__name__}.__init__ started a thread, which would work on a copy in the calling process and not "
            f"on the actor; {THREAD_REMEDY}"
        )
    return value
