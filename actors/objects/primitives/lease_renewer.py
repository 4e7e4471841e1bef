"""Renews the leases that this process holds, until it releases them or dies.

A lease is granted by a *primitive*: a built-in replicated actor, such as a `Lock` or a `Queue`. Many primitives may
share one log and one set of processes, which is called a *pool*.
"""

from __future__ import annotations

import math
import threading
import time
from _thread import start_new_thread
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from rayrdma.actors.objects.common import background_failures
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.ray_support.ray_private import never_start_ray
from rayrdma.process_state import per_process_cache

RENEWAL_JOB = "lease renewal"
RENEWALS_PER_LEASE = 3
MAX_INTERVAL_S = 3_600.0
STALL_S = 0.02
"""If no renewal completes for this long while others are due, the number of renewing threads is doubled."""
MAX_THREADS = 64

Renew = Callable[[str, float], bool]
"""Renews the lease of a holder for a number of seconds. Returns whether the lease is still held."""


class Renewal(NamedTuple):
    """A lease to renew.

    Attributes:
        actor_id: the id of the primitive's actor, under which failed renewals are reported.
        seconds: the duration of the lease.
        renew: the function that renews it.
    """

    actor_id: str
    seconds: float
    renew: Renew


@per_process_cache(maxsize=1024)
def shared_lease_renewer(birth: str, kind: type) -> LeaseRenewer:
    """Return the renewer shared by all primitives with the state class ``kind`` in the log with instance id ``birth``.

    Sharing keeps the number of threads low, because a pool may have thousands of locks.
    """
    return LeaseRenewer()


class LeaseRenewer:
    """The background renewer of a set of leases.

    One thread schedules the renewals, and normally a single worker thread executes them one after another. A renewal
    can block, for example while its lock or queue is being moved to other processes. More worker threads are then
    started, so that the other leases do not expire.
    """

    def __init__(self) -> None:
        self.forked()
        forks.register(self)

    def forked(self) -> None:
        """Reset the state in a forked child, which holds none of its parent's leases."""
        # No Condition, because a signal handler that raises inside its methods can leave it locked. `_lock` is
        # reentrant, because a signal handler or a finalizer may release a lease while this thread holds it.
        self._lock, self._wake = threading.RLock(), threading.Lock()
        self._wake.acquire()
        self._held: dict[str, Renewal] = {}
        self._due: deque[str] = deque()
        self._pending: set[str] = set()  # The holders whose renewal is due or in flight.
        self._failing: set[str] = set()
        # The shortest lease held when the scheduler last went to sleep. A shorter new lease must wake it.
        self._shortest_s = math.inf
        self._threads = self._completed = 0
        self._scheduling = False

    def begin(self, holder: str, renewal: Renewal) -> None:
        """Start renewing a holder's lease periodically, until `end` is called or the lease is lost."""
        with self._lock:
            self._held[holder] = renewal
            if not self._scheduling:
                self._scheduling = True
                try:
                    # Unlike Thread.start, this does not block until the thread runs.
                    start_new_thread(self._schedule, ())
                except RuntimeError:  # The process is out of threads.
                    self._scheduling = False
                    raise
            elif renewal.seconds < self._shortest_s and self._wake.locked():
                self._wake.release()

    def end(self, holder: str) -> None:
        """Stop renewing a holder's lease, if it is being renewed."""
        with self._lock:
            renewal = self._held.pop(holder, None)
            if renewal is not None and holder in self._failing:
                self._resolve(holder, renewal)

    def _schedule(self) -> None:
        while True:
            with self._lock:
                if not (held := self._held.copy()):
                    self._scheduling = False
                    return
                self._shortest_s = min(renewal.seconds for renewal in held.values())
            self._wake.acquire(timeout=min(self._shortest_s / RENEWALS_PER_LEASE, MAX_INTERVAL_S))
            with self._lock:
                # A renewal that failed last time may well block again, so it goes last.
                due = [holder for holder in self._held.copy() if holder not in self._pending]
                self._due.extend(sorted(due, key=self._failing.__contains__))
                self._pending.update(due)
            self._dispatch()

    def _dispatch(self) -> None:
        """Start worker threads until all due renewals are picked up. Add workers only while none makes progress."""
        completed, started = self._completed, 0
        while self._due:
            if completed == self._completed:
                with self._lock:
                    count = min(max(1, started), len(self._due), MAX_THREADS - self._threads)
                    self._threads += count
                for _ in range(count):
                    try:
                        start_new_thread(self._work, ())
                    # The process cannot start more threads, so the scheduler thread does the renewals itself.
                    except RuntimeError:
                        self._work()
                started += count
            completed = self._completed
            time.sleep(STALL_S)

    def _work(self) -> None:
        never_start_ray()
        while True:
            with self._lock:
                if not self._due:
                    self._threads -= 1
                    return
                holder = self._due.popleft()
                renewal = self._held.get(holder)
            if renewal is not None:
                self._renew(holder, renewal)
            with self._lock:
                self._pending.discard(holder)
                self._completed += 1

    def _renew(self, holder: str, renewal: Renewal) -> None:
        try:
            held = renewal.renew(holder, renewal.seconds)
        except Exception as error:
            if holder not in self._held:
                return
            with self._lock:
                self._failing.add(holder)
            # Report without holding the lock, because a log handler may block.
            background_failures.report(renewal.actor_id, RENEWAL_JOB, error)
            if holder in self._held:
                return
            held = False
        with self._lock:
            self._resolve(holder, renewal)
            if not held:
                self._held.pop(holder, None)

    def _resolve(self, holder: str, renewal: Renewal) -> None:
        """Mark a holder as no longer failing, and clear its primitive's failure unless another holder still fails."""
        self._failing.discard(holder)
        failing = (other.actor_id for other in map(self._held.get, self._failing.copy()) if other is not None)
        if renewal.actor_id not in failing:
            background_failures.resolve(renewal.actor_id, RENEWAL_JOB)
