"""The standard library's locks, events and queues on virtual time, for the test's own code.

A real lock would block the one thread on which all fibers run. Conditions, events, semaphores, barriers and queues are
built from ``threading.Lock``, so only the locks and the clock need replacing. Libraries and real threads get real ones.

Of those that are older than the simulation, a condition waits in virtual time when the test waits for it, and a lock is
wrapped if `older_locks` finds it. `real_locks` reports a wait for any other lock.
"""

from __future__ import annotations

import _thread
import math
import queue
import sys
import threading
import weakref
from collections.abc import Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache
from time import monotonic
from types import FrameType, GenericAlias
from typing import Any

from rayrdma.framework.code.packages import INSTALL_DIRECTORIES
from rayrdma.framework.core.serde.state_parts import LOCK_TYPES
from rayrdma.testing.world.kernel import Kernel, WaitQueue
from rayrdma.testing.world.linker import Linker

USER_LOCK = "a lock of the test"
REAL_WAIT_S = 0.01
"""While a real thread that the test started is alive, a wait alternates this much real and virtual time."""
REAL_FUTURE_WAIT_S = 1.0
"""A wait for a real thread's future begins with this much real time, so that short work takes no virtual time."""
ALIAS_POLL_S = 1.0
"""How often a waiter checks a wrapped lock, which may also be released under a name that was not wrapped."""
_WAITING_PACKAGES = ("threading", "queue", "concurrent")
_REAL_RLOCK, _REAL_SIMPLE_QUEUE = threading.RLock, queue.SimpleQueue
_simulations: list[tuple[Kernel, weakref.WeakSet[threading.Thread]]] = []
"""The running simulation, if there is one, and the real threads that are older than it."""
_submitted: weakref.WeakSet[Future[Any]] = weakref.WeakSet()
"""The work that the simulation's thread has given to real executors."""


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
    submit = ThreadPoolExecutor.submit

    def record(executor: ThreadPoolExecutor, /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = submit(executor, *args, **kwargs)
        if _current_kernel() is not None:
            _submitted.add(future)
        return future

    linker.patch(ThreadPoolExecutor, "submit", record)
    linker.on_unlink(_submitted.clear)


def has_real_work() -> bool:
    """Return whether a real thread may yet release a lock: it is new, has been given work, or runs the user's code."""
    for kernel, older in list(_simulations):
        if _has_new_threads(older):
            return True
        frames: list[FrameType] = [f for ident, f in sys._current_frames().items() if ident != kernel.real_thread]
        for frame in frames:  # the loop appends the callers
            if is_user_module(frame.f_globals):
                return True
            frames += filter(None, [frame.f_back])
    return False


def _has_new_threads(older: weakref.WeakSet[threading.Thread]) -> bool:
    return any(thread not in older for thread in threading.enumerate()) or not all(map(Future.done, list(_submitted)))


class Lock:
    """A lock that blocks only the calling fiber. On other threads and after the simulation, it is a real lock.

    Attributes:
        holder: the name of the fiber that holds the lock, if one does.
    """

    holder = ""
    _poll_s = math.inf

    def __init__(self, real: Any = None) -> None:
        self._real: _thread.LockType = real or _thread.allocate_lock()
        self._released = WaitQueue()

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if (acquired := self._acquire(blocking, timeout)) and (kernel := _current_kernel()) is not None:
            self.holder = kernel.current.name
        return acquired

    def _acquire(self, blocking: bool, timeout: float) -> bool:
        if not blocking or (kernel := _current_kernel()) is None:
            return self._real.acquire(blocking, timeout)
        deadline = math.inf if timeout < 0 else kernel.now + timeout
        while True:
            has_threads = self._has_threads()
            left_s = max(0.0, min(deadline - kernel.now, REAL_WAIT_S if has_threads else self._poll_s))
            if (acquired := self._real.acquire(timeout=left_s if has_threads else 0)) or not left_s:
                return acquired
            kernel.wait((self._released,), left_s, USER_LOCK)

    def release(self) -> None:
        self.holder = ""
        self._real.release()
        if _current_kernel() is not None:
            self._released.wake_all()

    def locked(self) -> bool:
        return self._real.locked()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def _has_threads(self) -> bool:
        return _has_new_threads(_simulations[0][1])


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


class WrappedLock(Lock):
    """A `Lock` around a real lock that is older than the simulation."""

    _poll_s = ALIAS_POLL_S

    def _acquire(self, blocking: bool, timeout: float) -> bool:
        return self._real.acquire(False) or super()._acquire(blocking, timeout)

    def _has_threads(self) -> bool:
        return has_real_work()


class WrappedRLock(WrappedLock):
    """A real ``RLock`` that is older than the simulation. Fibers first take an `RLock`, which excludes other fibers.

    Real threads use only the real lock, so they may hold it or wait for its condition as the simulation begins or ends.
    """

    _real: Any

    def __init__(self, real: Any) -> None:
        super().__init__(real)
        self._fibers = RLock()

    def _acquire(self, blocking: bool, timeout: float) -> bool:
        if _current_kernel() is None:
            return super()._acquire(blocking, timeout)
        if not self._fibers.acquire(blocking, timeout):
            return False
        acquired = False
        try:
            return (acquired := super()._acquire(blocking, timeout))
        finally:
            if not acquired:
                self._fibers.release()

    def release(self) -> None:
        if not self._is_owned():
            raise RuntimeError("cannot release un-acquired lock")
        self._real.release()
        if self._fibers._is_owned():
            self._fibers.release()

    def _is_owned(self) -> bool:
        is_other_fibers = _current_kernel() is not None and self._fibers.locked() and not self._fibers._is_owned()
        return bool(self._real._is_owned()) and not is_other_fibers

    def _release_save(self) -> Any:
        if self._fibers._is_owned():
            self._fibers._release_save()
        return self._real._release_save()

    def _acquire_restore(self, state: tuple[int, int]) -> None:
        for _ in range(state[0]):
            self.acquire()


LOCK_TYPES.update({Lock: False, WrappedLock: False, RLock: True, WrappedRLock: True})


class _RealConditionWaiter(Lock):
    """The waiter of a condition that was not created by the test inside the block. Older threads may notify it too."""

    def __init__(self, is_for_future: bool) -> None:
        super().__init__()
        self._is_for_future = is_for_future

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking and self._is_for_future:
            real_s = REAL_FUTURE_WAIT_S if timeout < 0 else min(timeout, REAL_FUTURE_WAIT_S)
            if (acquired := self._real.acquire(timeout=real_s)) or real_s == timeout:
                return acquired
            timeout = timeout if timeout < 0 else timeout - real_s
        return super().acquire(blocking, timeout)

    def _has_threads(self) -> bool:
        return self._is_for_future or has_real_work()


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
    frame = sys._getframe(1)
    is_virtual, is_older = _is_virtual(frame), isinstance(getattr(frame.f_locals.get("self"), "_lock", 0), WrappedLock)
    if (is_older or not is_virtual) and (entry := _test_wait_of(frame)) is not None:
        return _RealConditionWaiter(entry.f_globals["__name__"].startswith("concurrent."))
    return Lock() if is_virtual else _thread.allocate_lock()


def _read_clock() -> float:
    """Return the time from which a condition, a semaphore or a queue computes the rest of a timeout."""
    frame = sys._getframe(1)
    return _simulations[0][0].read_clock() / 1e9 if _is_virtual(frame) or _test_wait_of(frame) else monotonic()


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


def _test_wait_of(frame: FrameType) -> FrameType | None:
    """Return the call of the standard library that has led to a frame, if the test made it or had it run."""
    if (kernel := _current_kernel()) is None or kernel.process is not kernel.main.process:
        return None
    while (caller := frame.f_back) and not isinstance(frame.f_locals.get("self"), threading.Thread):
        if (module := caller.f_globals.get("__name__", "")).partition(".")[0] not in _WAITING_PACKAGES:
            is_callers = module in ("rayrdma.testing.interleaving", "rayrdma.testing.world.threads")
            return frame if is_callers or is_user_module(caller.f_globals) else None
        frame = caller
    return None


def _is_created_by_test(frame: FrameType) -> bool:
    """Return whether the user's code, in the test's process, calls the constructor that runs in a frame."""
    if (kernel := _current_kernel()) is None or kernel.process is not kernel.main.process:
        return False
    while frame.f_globals.get("__name__", "") in ("threading", "queue", __name__) and frame.f_back:
        if isinstance(frame.f_locals.get("self"), threading.Thread):
            return False
        frame = frame.f_back
    return is_user_module(frame.f_globals)


def is_user_module(namespace: Mapping[str, Any]) -> bool:
    """Return whether these are the globals of the user's code, and not of a library."""
    return _is_user_file(str(namespace.get("__name__", "")), str(namespace.get("__file__") or ""))


@cache
def _is_user_file(module: str, file: str) -> bool:
    package = module.partition(".")[0]
    is_library = package == "rayrdma" or package in sys.stdlib_module_names
    return not is_library and not any(directory in file for directory in INSTALL_DIRECTORIES)
