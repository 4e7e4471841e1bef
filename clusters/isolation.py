"""Call a function in a worker process, so that its crash is an exception, and a timeout or Ctrl-C can interrupt it.

A worker is a new interpreter that runs this module. A fork is unsafe among Ray's threads, and `multiprocessing` would
import the user's script again. A worker takes about half a second to load scipy, so calls in quick succession share it.
"""

from __future__ import annotations

import atexit
import fcntl
import os
import resource
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection, Pipe
from typing import Any, TypeVar, cast

from rayrdma.interrupts import InterruptSafe
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.process_state import per_process
from rayrdma.system.capacity import private_bytes

T = TypeVar("T")

IDLE_TIMEOUT_S = 2.0
"""How long a worker is kept for another call."""
CANCEL_POLL_INTERVAL_S = 0.05
_PROGRAM = f"import sys; sys.path[:] = sys.argv[3:]; from {__name__} import serve; serve(*map(int, sys.argv[1:3]))"
_KERNEL_WATCHES_LIFELINE = hasattr(fcntl, "F_SETSIG")
"""Whether the kernel can kill a worker whose parent has gone. Only Linux can."""
_to_parent: list[Connection] = []
"""The connection to the process whose calls this one executes, if it is a worker."""


class WorkerCrashed(EnvironmentProblem):
    """A worker process could not be started, or ended without a result."""


class TimedOut(RayrdmaError):
    """A call has reached its timeout, and its worker was killed."""


class Cancelled(Exception):
    """The result of a call is no longer needed."""


class WorkerOutdated(Exception):
    """Raised by a call that finds its worker unfit for it. The worker is killed, and a new one gets the call."""


def call_isolated(
    function: Callable[[], T],
    cancelled: threading.Event | None = None,
    timeout: float | None = None,
    *,
    hash_seed: int = 0,
    group: Hashable = None,
    is_fresh: bool = False,
) -> T:
    """Return ``function()``, computed in a worker process, or raise its exception. Its warnings are discarded.

    Args:
        function: a function that can be pickled, such as a `functools.partial` of a module's function.
        cancelled: an event with which another thread ends the call. The main thread needs none for Ctrl-C.
        timeout: the seconds that the call may take, after the worker has started and imported the function.
        hash_seed: the worker's ``PYTHONHASHSEED``, which fixes the order of its sets.
        group: only calls of an equal group share a worker.
        is_fresh: whether the worker must be a new one, which has imported nothing for an earlier call.
    Raises:
        TimedOut: the call took longer.
        WorkerCrashed: the worker ended without a result. The message says how.
        Cancelled: ``cancelled`` was set.
    """
    try:
        worker = (None if is_fresh else _idle.take((hash_seed, group))) or _Worker(hash_seed, group)
    except OSError as error:
        raise WorkerCrashed(f"its process could not start: {error.strerror}") from error
    try:
        result, failure = worker.call(function, cancelled or threading.Event(), timeout)
    except BaseException:
        worker.kill()
        raise
    if isinstance(failure, WorkerOutdated) and not is_fresh:
        worker.kill()
        return call_isolated(function, cancelled, timeout, hash_seed=hash_seed, group=group, is_fresh=True)
    _idle.keep(worker)
    if failure is not None:
        raise failure
    return cast(T, result)


@contextmanager
def keeping_idle_worker(hash_seed: int, max_bytes: int, group: Hashable = None) -> Iterator[None]:
    """Keep an idle worker, if there is one, for a call that follows the block, however long that takes.

    A worker that has grown beyond ``max_bytes`` is not kept, because the block may need its memory.
    """
    worker = _idle.take((hash_seed, group), max_bytes)
    try:
        yield
    finally:
        if worker is not None:
            _idle.keep(worker)


def end_idle_workers() -> None:
    """End the workers that are kept for reuse, so that later calls import the current version of each file."""
    _idle.clear()


def serve(descriptor: int, lifeline: int) -> None:
    """Execute the calls that arrive on a connection. This is the main function of a worker."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # the caller handles a crash, so it must leave no core file
    if not _KERNEL_WATCHES_LIFELINE:
        threading.Thread(target=_exit_with_parent, args=(lifeline,), daemon=True).start()
    with Connection(descriptor) as connection, suppress(EOFError):
        _to_parent.append(connection)
        while True:
            function = connection.recv()
            connection.send(None)  # the timeout starts now
            try:
                connection.send((function(), None))
            except Exception as error:
                connection.send((None, error))


def _exit_with_parent(lifeline: int) -> None:
    """End this worker when the lifeline closes. Native code that holds the GIL delays that until it returns."""
    os.read(lifeline, 1)
    os._exit(1)


@contextmanager
def _untimed() -> Iterator[None]:
    """If this process is a worker, stop the clock of its call, because the start of another worker is not its work."""
    for connection in _to_parent:
        connection.send(False)
    try:
        yield
    finally:
        for connection in _to_parent:
            connection.send(True)


class _Worker:
    """A process that executes one call at a time, and does not outlive its parent."""

    def __init__(self, hash_seed: int, group: Hashable) -> None:
        self.key = hash_seed, group
        self._connection, remote = Pipe()
        watched, self._lifeline = Pipe(duplex=False)
        options = ["-B"] if sys.dont_write_bytecode else []
        with remote, watched:
            descriptors = remote.fileno(), watched.fileno()
            self.process = subprocess.Popen(
                [sys.executable, *options, "-W", "ignore", "-c", _PROGRAM, *map(str, (*descriptors, *sys.path))],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env=os.environ | {"PYTHONHASHSEED": str(hash_seed)},
                pass_fds=descriptors,
                process_group=0,  # Ctrl-C must reach only the parent, or it would look like a crash
            )
            # The kernel kills the worker when the lifeline closes, even if the parent got SIGKILL and the worker is in
            # native code. PR_SET_PDEATHSIG would already kill it when the thread that started it ends.
            if _KERNEL_WATCHES_LIFELINE:
                fcntl.fcntl(watched, fcntl.F_SETOWN, self.process.pid)
                fcntl.fcntl(watched, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(watched, fcntl.F_SETFL, os.O_ASYNC)

    def call(
        self, function: Callable[[], Any], cancelled: threading.Event, timeout: float | None
    ) -> tuple[Any, Exception | None]:
        """Return the function's result and None, or None and its exception."""
        try:
            with _untimed():
                self._connection.send(function)
                self._receive(cancelled, None)
            return cast(tuple[Any, Exception | None], self._receive(cancelled, timeout))
        except (EOFError, OSError):
            code = self.process.wait()
            how = signal.strsignal(-code) if code < 0 else f"exit code {code}"
            raise WorkerCrashed(f"its process ended: {how}") from None

    def _receive(self, cancelled: threading.Event, timeout: float | None) -> Any:
        # Polls are counted, so that the time for which this process is suspended does not count.
        waited_s, is_timed = 0.0, True
        while True:
            while not self._connection.poll(CANCEL_POLL_INTERVAL_S):
                waited_s += CANCEL_POLL_INTERVAL_S * is_timed
                if cancelled.is_set():
                    raise Cancelled
                if timeout is not None and waited_s >= timeout:
                    raise TimedOut(f"the call was still running after {timeout:g} s")
            message = self._connection.recv()
            if not isinstance(message, bool):
                return message
            is_timed = message  # from `_untimed`

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        self._connection.close()
        self._lifeline.close()


class _IdleWorkers:
    """The workers that wait for another call, each with the timer that ends it."""

    def __init__(self) -> None:
        self._lock = InterruptSafe(threading.Lock())
        self._timers: dict[_Worker, threading.Timer] = {}

    def take(self, key: tuple[int, Hashable] | None = None, max_bytes: int | None = None) -> _Worker | None:
        with self._lock:
            for worker in [each for each in reversed(self._timers) if key in (None, each.key)]:
                if max_bytes is not None and private_bytes(worker.process.pid) > max_bytes:
                    continue
                self._timers.pop(worker).cancel()
                if worker.process.poll() is None:
                    return worker
        return None

    def keep(self, worker: _Worker) -> None:
        timer = threading.Timer(IDLE_TIMEOUT_S, self._expire, (worker,))
        timer.daemon = True
        with self._lock:
            self._timers[worker] = timer
            timer.start()

    def clear(self) -> None:
        while worker := self.take():
            worker.kill()

    def _expire(self, worker: _Worker) -> None:
        with self._lock:
            if self._timers.pop(worker, None):  # a call may have taken the worker just as the timer fired
                worker.kill()


_idle = per_process(_IdleWorkers, reset_on_fork=True)
atexit.register(_idle.clear)
