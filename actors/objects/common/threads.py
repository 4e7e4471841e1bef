"""Runs a blocking step of an async call without blocking the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar

T = TypeVar("T")


def in_new_thread(function: Callable[..., T], *args: Any) -> asyncio.Future[T]:
    """Call a function on a new thread, and return a future for its result.

    The loop's default executor could deadlock, because all of its threads may be waiting for the call that needs this
    step.
    """
    executor = ThreadPoolExecutor(1, "rayrdma")
    try:
        return asyncio.get_running_loop().run_in_executor(executor, function, *args)
    finally:
        executor.shutdown(wait=False)
