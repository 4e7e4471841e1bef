"""Threads, locks, queues and executors on fibers, with the interfaces of the standard library."""

from __future__ import annotations

import _thread
import concurrent.futures
import os
import queue
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from types import FrameType
from typing import Any, Self

from rayrdma.testing.world.kernel import Fiber, Kernel, WaitQueue
from rayrdma.testing.world.linker import Linker


class Lock:
    """``threading.Lock``."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel, self._released = kernel, WaitQueue()
        self._owner: Fiber | None = None

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        kernel = self._kernel
        kernel.checkpoint()
        if self._owner is not None:
            seconds = 0.0 if not blocking else None if timeout < 0 else timeout
            if not kernel.wait_until(lambda: self._owner is None, self._released, seconds, f"a lock of {self._owner}"):
                return False
        self._owner = kernel.current
        return True

    __enter__ = acquire

    def release(self) -> None:
        if self._owner is None:
            raise RuntimeError("release unlocked lock")
        self._owner = None
        self._released.wake_all()

    def __exit__(self, *_: object) -> None:
        self.release()
        self._kernel.checkpoint()

    def locked(self) -> bool:
        return self._owner is not None

    def release_all(self) -> int:
        """Release the lock for `Condition.wait`, and return how often it must be acquired again."""
        self.release()
        return 1


class RLock(Lock):
    """``threading.RLock``."""

    _depth = 0

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        acquired = self._is_owned() or super().acquire(blocking, timeout)
        self._depth += acquired
        return acquired

    __enter__ = acquire

    def release(self) -> None:
        if not self._is_owned():
            raise RuntimeError("cannot release un-acquired lock")
        self._depth -= 1
        if not self._depth:
            super().release()

    def release_all(self) -> int:
        depth, self._depth = self._depth, 1
        self.release()
        return depth

    def _is_owned(self) -> bool:
        return self._owner is self._kernel.current


class Condition:
    """``threading.Condition``."""

    def __init__(self, kernel: Kernel, lock: Lock | None = None) -> None:
        self._kernel, self._lock = kernel, lock or RLock(kernel)
        self._waiters: deque[WaitQueue] = deque()
        self.acquire, self.release = self._lock.acquire, self._lock.release

    def __enter__(self) -> bool:
        return self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.__exit__()

    def wait(self, timeout: float | None = None) -> bool:
        self._waiters.append(waiter := WaitQueue())
        depth = self._lock.release_all()
        try:
            self._kernel.wait((waiter,), timeout, "a condition")
        finally:
            if not (notified := waiter not in self._waiters):
                self._waiters.remove(waiter)
            for _ in range(depth):
                self._lock.acquire()
        return notified

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        deadline = None if timeout is None else self._kernel.now + timeout
        while not (result := predicate()):
            if not self.wait(None if deadline is None else deadline - self._kernel.now):
                return predicate()
        return result

    def notify(self, n: int = 1) -> None:
        for _ in range(min(n, len(self._waiters))):
            self._waiters.popleft().wake_all()

    def notify_all(self) -> None:
        self.notify(len(self._waiters))


class Event:
    """``threading.Event``."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel, self._changed, self._flag = kernel, WaitQueue(), False

    def is_set(self) -> bool:
        return self._flag

    def set(self) -> None:
        self._flag = True
        self._changed.wake_all()
        self._kernel.checkpoint()

    def clear(self) -> None:
        self._kernel.checkpoint()
        self._flag = False

    def wait(self, timeout: float | None = None) -> bool:
        self._kernel.checkpoint()
        return self._flag or self._kernel.wait((self._changed,), timeout, "an event")


class SimpleQueue:
    """``queue.SimpleQueue``."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel, self._filled = kernel, WaitQueue()
        self._items: deque[Any] = deque()

    def put(self, item: object) -> None:
        self._items.append(item)
        self._filled.wake_all()

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        self._kernel.checkpoint()
        if not self._kernel.wait_until(lambda: self._items, self._filled, timeout if block else 0.0, "a queue's item"):
            raise queue.Empty
        return self._items.popleft()

    def get_nowait(self) -> Any:
        return self.get(block=False)

    def empty(self) -> bool:
        return not self._items

    def qsize(self) -> int:
        return len(self._items)


class Thread:
    """``threading.Thread``. It runs in the process that starts it."""

    def __init__(
        self,
        kernel: Kernel,
        target: Callable[..., object] | None = None,
        name: str = "thread",
        args: Iterable[object] = (),
        kwargs: Mapping[str, object] | None = None,
        daemon: bool = False,
    ) -> None:
        self._kernel, self.name, self.daemon = kernel, name, daemon
        self._function = target and partial(target, *args, **(kwargs or {}))
        self.fiber: Fiber | None = None

    def start(self) -> None:
        if self._function is None:
            raise RuntimeError("threads can only be started once")
        self.fiber, self._function = self._kernel.spawn(self._kernel.process, self._function, self.name), None
        self.fiber.state[Thread] = self
        self._kernel.checkpoint()

    @property
    def ident(self) -> int | None:
        return None if self.fiber is None else self.fiber.ident

    def is_alive(self) -> bool:
        return self.fiber is not None and not self.fiber.done

    def join(self, timeout: float | None = None) -> None:
        if (fiber := self.fiber) is None or fiber is self._kernel.current:
            raise RuntimeError("cannot join the current thread, or one that has not been started")
        self._kernel.wait_until(lambda: fiber.done, fiber.finished, timeout, f"the end of {fiber}")


class Future(concurrent.futures.Future[Any]):
    """``concurrent.futures.Future``, whose ``result`` blocks only the calling fiber."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__()
        self._condition = Condition(kernel)  # type: ignore[assignment]


class ThreadPoolExecutor(concurrent.futures.Executor):
    """``concurrent.futures.ThreadPoolExecutor``, with workers that exit as soon as they are idle."""

    def __init__(self, kernel: Kernel, max_workers: int | None = None, thread_name_prefix: str = "executor") -> None:
        self._kernel, self._max_workers, self._name = kernel, max_workers or 32, thread_name_prefix
        self._work: deque[tuple[Future, Callable[[], object]]] = deque()
        self._workers, self._idle = 0, WaitQueue()

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future:
        self._work.append((future := Future(self._kernel), partial(fn, *args, **kwargs)))
        if self._workers < self._max_workers:
            self._workers += 1
            self._kernel.spawn(self._kernel.process, self._run, self._name)
        return future

    def map(self, fn: Callable[..., Any], *iterables: Iterable[Any], **_: Any) -> Iterator[Any]:
        futures = [self.submit(fn, *args) for args in zip(*iterables, strict=False)]
        return (future.result() for future in futures)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        while cancel_futures and self._work:
            self._work.popleft()[0].cancel()
        if wait:
            self._kernel.wait_until(lambda: not self._workers, self._idle, None, "an executor's work")

    def _run(self) -> None:
        while self._work:
            future, function = self._work.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    value = function()
                except BaseException as error:
                    if self._kernel.closed:
                        raise
                    future.set_exception(error)
                else:
                    future.set_result(value)
        self._workers -= 1
        self._idle.wake_all()


def fiber_local_class(kernel: Kernel) -> type:
    """Return the counterpart of ``threading.local``."""

    def select_attributes(local: object) -> None:
        key = object.__getattribute__(local, "_key")
        is_new = key not in kernel.current.state
        object.__setattr__(local, "__dict__", kernel.current.state.setdefault(key, {}))
        if is_new:
            type(local).__init__(local)

    class Local:
        __slots__ = ("__dict__", "_key")

        def __new__(cls) -> Self:
            local = object.__new__(cls)
            object.__setattr__(local, "_key", object())
            return local

        def __getattribute__(self, name: str) -> Any:
            select_attributes(self)
            return object.__getattribute__(self, name)

        def __setattr__(self, name: str, value: object) -> None:
            select_attributes(self)
            object.__setattr__(self, name, value)

    return Local


def install(kernel: Kernel, linker: Linker) -> None:
    """Replace the framework's threads and synchronization."""
    local = fiber_local_class(kernel)

    def thread_of(fiber: Fiber | None) -> Thread:
        assert fiber is not None
        thread: Thread = fiber.state.setdefault(Thread, Thread(kernel, name=fiber.name))
        thread.fiber = fiber
        return thread

    def timer(interval: float, function: Callable[[], object]) -> Thread:
        return Thread(kernel, lambda: kernel.wait((), interval, "a timer") or function(), "timer")

    def start_new_thread(function: Callable[..., object], args: tuple[object, ...]) -> int:
        return kernel.spawn(kernel.process, partial(function, *args), function.__name__).ident

    def current_frames() -> dict[int, FrameType]:
        """Return the innermost frame of each other thread of this process that has started."""
        return {fiber.ident: fiber.greenlet.gr_frame for fiber in kernel.process.fibers if fiber.greenlet.gr_frame}

    def per_fiber(value: object) -> object:
        """Give a declared subclass of ``threading.local`` the simulated base class."""
        if not isinstance(value, threading.local):
            return value
        members = {
            name: member for name, member in vars(type(value)).items() if name not in ("__dict__", "__weakref__")
        }
        return (local if type(value) is threading.local else type(type(value).__name__, (local,), members))()

    for kind in (Lock, RLock, Condition, Event, Thread):
        linker.replace(threading, kind.__name__, partial(kind, kernel))
    linker.replace(threading, "Timer", timer)
    linker.replace(threading, "local", local)
    linker.replace(threading, "get_ident", lambda: kernel.current.ident)
    linker.replace(threading, "current_thread", lambda: thread_of(kernel.current))
    linker.replace(threading, "main_thread", lambda: thread_of(kernel.process.main))
    linker.replace(_thread, "start_new_thread", start_new_thread)
    linker.substitute(sys._current_frames, current_frames)  # only where a module has imported it by name
    linker.replace(queue, "SimpleQueue", partial(SimpleQueue, kernel))
    linker.replace(concurrent.futures, "Future", partial(Future, kernel))
    linker.replace(concurrent.futures, "ThreadPoolExecutor", partial(ThreadPoolExecutor, kernel))
    linker.replace(os, "register_at_fork", lambda **hooks: None)  # a simulated process never forks
    linker.adapt_state = per_fiber
