"""Makes ``asyncio.as_completed`` start a method's coroutines in their given order, and not in that of a set."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.determinism.in_place import redirect_code
from rayrdma.framework.determinism.patches import Patch


def as_completed_patches(tasks: ModuleType) -> Iterator[Patch]:
    """Yield the patch for ``as_completed``. On any other event loop, it behaves as before."""

    def wrap(real: Callable[..., Any]) -> Callable[..., Any]:
        def replacement(awaitables: Any, timeout: float | None) -> Any:
            is_single = tasks.futures.isfuture(awaitables) or tasks.coroutines.iscoroutine(awaitables)
            if isinstance(tasks.events._get_running_loop(), ReplicatedLoop) and not is_single:
                awaitables = [tasks.ensure_future(each) for each in dict.fromkeys(awaitables)]
            return real(awaitables, timeout=timeout)

        return replacement

    def as_completed(fs: Any, *, timeout: float | None = None) -> Any:
        return globals()["_rayrdma_as_completed"](fs, timeout)

    yield from redirect_code(tasks.as_completed, as_completed, wrap)
