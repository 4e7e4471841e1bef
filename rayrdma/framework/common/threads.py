"""Runs blocking steps on background threads, which must survive a concurrent ``ray.shutdown()``."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import copy_context
from functools import cache, partial
from typing import Any, TypeVar

import ray

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support import ray_private

T = TypeVar("T")

DISCONNECT = "ray._private.worker.disconnect"
"""If Ray lacks this name, a background thread that frees an ObjectRef during ``ray.shutdown()`` may end the process."""


def prepare_for_shutdown() -> None:
    """Keep this background thread or task from ending the process, or starting a Ray, when the program stops Ray."""
    ray_private.never_start_ray()
    _hook_disconnect()


@cache
def _hook_disconnect() -> None:
    ray_private.hook_in_place({DISCONNECT: _disconnect})


def _disconnect(real: Callable[..., None], *args: Any, **kwargs: Any) -> None:
    """Disconnect a driver, and then remove its core worker before stopping it.

    Ray takes those two steps in the other order, and ends the process if another thread uses it between them.
    """
    real(*args, **kwargs)
    worker = ray_private.find(ray_private.GLOBAL_WORKER)
    core_worker: Any = getattr(worker, "core_worker", None)
    if hasattr(core_worker, "shutdown_driver") and worker.mode == ray.SCRIPT_MODE:
        del worker.core_worker
        core_worker.shutdown_driver()


@contextmanager
def exit_as_error() -> Iterator[None]:
    """Replace SystemExit by EnvironmentProblem, except on the main thread, where a signal handler may have raised it.

    `ray.get` and `ray.wait` raise SystemExit if another thread calls ``ray.shutdown()`` meanwhile. That would bypass
    ``except Exception``, and silently end the thread and its event loop.
    """
    try:
        yield
    except SystemExit as error:
        if threading.current_thread() is threading.main_thread():
            raise
        raise EnvironmentProblem("this process has disconnected from Ray; call ray.init() to continue") from error


def in_new_thread(function: Callable[..., T], *args: Any) -> asyncio.Future[T]:
    """Call a function on a new thread with a copy of this context, and return a future for its result.

    The loop's default executor could deadlock, because all of its threads may be waiting for the call that needs this
    step.
    """
    executor = ThreadPoolExecutor(1, "rayrdma")
    try:
        step = partial(exit_as_error()(function), *args)
        return asyncio.get_running_loop().run_in_executor(executor, copy_context().run, step)
    finally:
        executor.shutdown(wait=False)
