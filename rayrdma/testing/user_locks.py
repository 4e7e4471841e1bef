"""The standard library's locks, events and queues on virtual time, if the test's own code creates them.

A real lock would block the one thread on which all fibers run. Conditions, events, semaphores, barriers and queues are
built from ``threading.Lock``, so only the locks and the clock need replacing. Libraries and real threads get real ones.
"""

from __future__ import annotations

import _thread
import math
import queue
import sys
import threading
import weakref
from time import monotonic
from types import FrameType, GenericAlias
from typing import Any

from rayrdma.actors.objects.code.bundle import INSTALL_DIRECTORIES
from rayrdma.testing.world.kernel import Kernel, WaitQueue
from rayrdma.testing.world.linker import Linker

USER_LOCK = "a lock of the test"
REAL_WAIT_S = 0.01
"""While a real thread that the test started is alive, a wait alternates this much real and virtual time."""
_REAL_RLOCK, _REAL_SIMPLE_QUEUE = threading.RLock, queue.SimpleQueue
_simulations: list[tuple[Kernel, weakref.WeakSet[threading.Thread]]] = []
"""The running simulation, if there is one, and the real threads that are older than it."""


def install(kernel: Kernel, linker: Linker) -> None:
    """Replace the standard library's locks until the simulation ends."""
    _simulations.append((kernel, weakref.WeakSet(threading.enumerate())))
    linker.on_unlink(_simulations.clear)
    linker.patch(threading, "Lock", _AnyLock)
    linker.patch(threading, "RLock", _create_rlock)
    linker.patch(threading, "_allocate_lock", _create_waiter)
    linker.patch(threading, "_time", _read_clock)
    linker.patch(queue, "time", _read_clock)
    linker.patch(queue, "SimpleQueue", _AnySimpleQueue)


class Lock:
    """A lock that blocks only the calling fiber. On other threads and after the simulation, it is a real lock."""

    def __init__(self) -> None:
        self._real, self._released = _thread.allocate_lock(), WaitQueue()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if not blocking or (kernel := _current_kernel()) is None:
            return self._real.acquire(blocking, timeout)
        deadline = math.inf if timeout < 0 else kernel.now + timeout
        while True:
            has_threads = any(thread not in _simulations[0][1] for thread in threading.enumerate())
            left_s = max(0.0, min(deadline - kernel.now, REAL_WAIT_S if has_threads else math.inf))
            if (acquired := self._real.acquire(timeout=left_s if has_threads else 0)) or not left_s:
                return acquired
            kernel.wait((self._released,), left_s, USER_LOCK)

    def release(self) -> None:
        self._real.release()
        if _current_kernel() is not None:
            self._released.wake_all()

    def locked(self) -> bool:
        return self._real.locked()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class RLock(Lock):
    """A reentrant `Lock`."""

    _owner: object = None
    _depth = 0

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if acquired := self._is_owned() or super().acquire(blocking, timeout):
            self._owner, self._depth = _current_thread(), self._depth + 1
        return acquired

    def release(self) -> None:
        if not self._is_owned():
            raise RuntimeError("cannot release un-acquired lock")
        self._depth -= 1
        if not self._depth:
            self._release_save()

    # threading.Condition calls these three methods.
    def _is_owned(self) -> bool:
        return self._owner == _current_thread()

    def _release_save(self) -> int:
        depth, self._owner, self._depth = self._depth, None, 0
        super().release()
        return depth

    def _acquire_restore(self, depth: int) -> None:
        self.acquire()
        self._depth = depth


class _LockType(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, Lock | _thread.LockType)


class _AnyLock(metaclass=_LockType):
    """Stands in for ``threading.Lock``, which is a class from Python 3.13 on."""

    def __new__(cls) -> Any:
        return Lock() if _is_created_by_test(sys._getframe(1)) else _thread.allocate_lock()


class _SimpleQueueType(type):
    def __instancecheck__(cls, instance: object) -> bool:
        kinds = _REAL_SIMPLE_QUEUE, vars(queue)["_PySimpleQueue"]
        return isinstance(instance, kinds) if cls is _AnySimpleQueue else super().__instancecheck__(instance)


class _AnySimpleQueue(queue.SimpleQueue[Any], metaclass=_SimpleQueueType):
    """Stands in for ``queue.SimpleQueue``. The test gets the pure Python version, which is built from a lock."""

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        if cls is not _AnySimpleQueue:
            return super().__new__(cls)
        kind = vars(queue)["_PySimpleQueue"] if _is_created_by_test(sys._getframe(1)) else _REAL_SIMPLE_QUEUE
        return kind(*args, **kwargs)

    def __class_getitem__(cls, item: object) -> GenericAlias:
        return GenericAlias(cls, item)


def _create_rlock() -> object:
    return RLock() if _is_created_by_test(sys._getframe(1)) else _REAL_RLOCK()


def _create_waiter() -> object:
    """Return the lock on which ``Condition.wait`` blocks."""
    return Lock() if _is_virtual(sys._getframe(1)) else _thread.allocate_lock()


def _read_clock() -> float:
    """Return the time from which a condition, a semaphore or a queue computes the rest of a timeout."""
    return _simulations[0][0].read_clock() / 1e9 if _is_virtual(sys._getframe(1)) else monotonic()


def _current_kernel() -> Kernel | None:
    """Return the kernel if the caller runs on its thread."""
    return next((kernel for kernel, _ in _simulations if kernel.real_thread == _thread.get_ident()), None)


def _current_thread() -> object:
    """Identify the calling fiber or real thread. The main fiber is its real thread, also after the simulation."""
    kernel = _current_kernel()
    return _thread.get_ident() if kernel is None or kernel.current is kernel.main else kernel.current


def _is_virtual(frame: FrameType) -> bool:
    """Return whether a fiber runs a method of a condition, a semaphore or a queue that is built from a `Lock`."""
    if _current_kernel() is None:
        return False
    owner = frame.f_locals.get("self")
    condition = getattr(owner, "not_empty", None) or getattr(owner, "_cond", owner)
    return isinstance(getattr(condition, "_lock", None), Lock)


def _is_created_by_test(frame: FrameType) -> bool:
    """Return whether the user's code, in the test's process, calls the constructor that runs in a frame."""
    if (kernel := _current_kernel()) is None or kernel.process is not kernel.main.process:
        return False
    while (module := frame.f_globals.get("__name__", "")) in ("threading", "queue", __name__) and frame.f_back:
        if isinstance(frame.f_locals.get("self"), threading.Thread):
            return False
        frame = frame.f_back
    package, file = module.partition(".")[0], frame.f_globals.get("__file__") or ""
    is_library = package == "rayrdma" or package in sys.stdlib_module_names
    return not is_library and not any(directory in file for directory in INSTALL_DIRECTORIES)
