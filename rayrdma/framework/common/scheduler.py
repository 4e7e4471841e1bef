"""Runs this process's background jobs, such as health checks and lease renewals, on a shared set of worker threads.

There is no timer thread. Idle workers sleep until the earliest deadlines, one worker for each, so a periodic run costs
one wake-up. Before a worker runs a job, it makes sure that another one will wake for the next deadline, and starts one
if necessary. A job may therefore block for any time without delaying another.

Only workers take the scheduler's lock, and never while they run a job. Other threads append to a queue of requests, so
`Job`'s methods are safe in a signal handler or a finalizer, and may be interrupted at any point.
"""

from __future__ import annotations

import contextlib
import math
import threading
from _thread import start_new_thread
from bisect import insort
from collections import deque
from collections.abc import Callable

from rayrdma.framework.common import background_failures
from rayrdma.framework.common.threads import prepare_for_shutdown
from rayrdma.interrupts import InterruptSafe
from rayrdma.process_state import per_process
from rayrdma.system.steady_clock import monotonic

NEVER = math.inf
"""The delay of a job that does not run again unless `Job.run_in` is called."""
MAX_IDLE_WORKERS = 4
WORKER_LINGER_S = 1.0
"""How long the only idle worker stays without a deadline to wait for. Other workers without one exit at once."""
MAX_SLEEP_S = 86_400.0
WORKER_JOB = "starting a background thread"


class Job:
    """A function that runs in the background, never concurrently with itself. It first runs after `run_in`.

    Args:
        actor_id: the id under which failures are reported. An empty id means that they are only logged.
        name: the name under which an exception of ``step`` is reported, until a later run succeeds.
        step: does the work, and returns the seconds until its next run.
        interval_s: the delay until the next run if ``step`` returns None or raises.
    Attributes:
        runs: how many runs have ended.
    """

    def __init__(self, actor_id: str, name: str, step: Callable[[], float | None], interval_s: float = NEVER) -> None:
        self._actor_id, self._name, self._step, self._interval_s = actor_id, name, step, interval_s
        self._cancelled, self.runs = False, 0

    def run_in(self, seconds: float) -> None:
        """Run the job after this delay, unless it is due earlier. If it is running now, it runs again afterwards.

        Raises:
            RuntimeError: the process has no worker and cannot start a thread.
        """
        _scheduler.request(self, monotonic() + seconds)

    def cancel(self) -> None:
        """Prevent all further runs and withdraw the job's failure. This does not wait for a run in progress."""
        self._cancelled = True
        self.run_in(0)

    def _run(self) -> float:
        """Run one step, and return the monotonic time at which the next one is due."""
        delay = None
        try:
            delay = NEVER if self._cancelled else self._step()
            background_failures.resolve(self._actor_id, self._name)
        except (Exception, SystemExit) as error:
            background_failures.report(self._actor_id, self._name, error)
        self.runs += 1
        return monotonic() + (self._interval_s if delay is None else delay)


class _Scheduler:
    def __init__(self) -> None:
        # Releasing `_signal` wakes one idle worker. Unlike a Condition, a lock stays consistent after an interrupt.
        self._lock, self._signal = InterruptSafe(threading.Lock()), threading.Lock()
        self._signal.acquire()
        self._requests: deque[tuple[Job, float]] = deque()
        self._starting = False  # whether a new worker has yet to read the requests
        # Only the holder of `_lock` changes the attributes below.
        self._due: dict[Job, float] = {}
        self._queue: list[Job] = []  # the jobs in `_due` that are not running, the earliest first
        self._running: set[Job] = set()
        self._wake_times: list[float] = []  # one for each idle worker, in ascending order

    def request(self, job: Job, due: float) -> None:
        """Have a job run no later than the monotonic time ``due``."""
        if due < self._due.get(job, NEVER):
            # Append first. A worker reads the requests after it has left `_running` or `_wake_times`.
            self._requests.append((job, due))
            if job not in self._running:
                self._wake_worker()

    def _wake_worker(self) -> None:
        if self._wake_times:
            with contextlib.suppress(RuntimeError):  # the signal is already set
                self._signal.release()
        elif not self._starting:
            self._starting = True
            try:
                start_new_thread(self._work, ())  # unlike Thread.start, this does not wait for the thread
            except RuntimeError as error:
                self._starting = False
                if not self._running:
                    raise
                background_failures.report("", WORKER_JOB, error)  # the busy workers run the remaining jobs in turn

    def _work(self) -> None:
        self._starting = False
        prepare_for_shutdown()
        background_failures.resolve("", WORKER_JOB)
        while (job := self._wait_for_job()) is not None:
            try:
                due = job._run()
            except BaseException:  # Python logs it and ends this worker, so another one takes over
                self._finish(job, monotonic() + job._interval_s)
                self._wake_worker()
                raise
            self._finish(job, due)
            del job  # an idle worker must not keep the job's objects alive

    def _finish(self, job: Job, due: float) -> None:
        with self._lock:
            self._running.remove(job)
            self._schedule(job, min(due, self._due.pop(job, NEVER)))

    def _schedule(self, job: Job, due: float) -> None:
        if due < self._due.get(job, NEVER):
            is_waiting = job not in self._running
            if is_waiting and job in self._due:
                self._queue.remove(job)
            self._due[job] = due
            if is_waiting:
                insort(self._queue, job, key=self._due.__getitem__)

    def _wait_for_job(self) -> Job | None:
        """Wait until a job is due and claim it. Return None if this worker is not needed."""
        exit_at, wake_at = monotonic() + WORKER_LINGER_S, None
        while True:
            with self._lock:
                if wake_at is not None:
                    self._wake_times.remove(wake_at)
                while self._requests:
                    self._schedule(*self._requests.popleft())
                now = monotonic()
                if self._queue and self._due[self._queue[0]] <= now:
                    self._running.add(job := self._queue.pop(0))
                    del self._due[job]
                    needs_worker = self._unattended_deadline(1) < NEVER
                    break
                wake_at = self._unattended_deadline(MAX_IDLE_WORKERS)
                if wake_at == NEVER and (self._wake_times or now >= exit_at):
                    return None
                insort(self._wake_times, wake_at := exit_at if wake_at == NEVER else wake_at)
            self._signal.acquire(timeout=min(wake_at - now, MAX_SLEEP_S))
        if needs_worker:
            self._wake_worker()
        return job

    def _unattended_deadline(self, count: int) -> float:
        """Return the first of the ``count`` earliest deadlines for which no idle worker will wake, or `NEVER`."""
        pairs = zip(self._queue[:count], [*self._wake_times, NEVER], strict=False)
        return next((self._due[job] for job, wake_at in pairs if self._due[job] < wake_at), NEVER)


_scheduler = per_process(_Scheduler, reset_on_fork=True)
