"""Renews the leases that this process holds, until it releases them or dies."""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from rayrdma.framework.caller.remote.handle_queue import MAY_OVERTAKE
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.common.threads import exit_as_error
from rayrdma.process_state import per_process_cache

RENEWAL_JOB = "lease renewal"
RENEWALS_PER_LEASE = 3
STALL_S = 0.02
"""If no renewal completes for this long while others are due, the number of workers is doubled."""
MAX_WORKERS = 64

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
def shared_lease_renewer(instance_id: str, kind: type) -> LeaseRenewer:
    """Return the renewer shared by all primitives with the state class ``kind`` in the log with this instance id.

    Sharing keeps the number of threads low, because a pool may have thousands of locks.
    """
    return LeaseRenewer()


class LeaseRenewer:
    """The background renewer of a set of leases.

    Normally a single worker job executes the due renewals one after another. A renewal can block, for example while its
    lock or queue is being moved to other processes. More workers are then started, so that other leases do not expire.

    There is no lock, because a signal handler or a finalizer may release a lease at any time. Each update is a single
    operation on a dict, set or deque.
    """

    def __init__(self) -> None:
        self._job = Job("", RENEWAL_JOB, self._schedule, STALL_S)
        self.forked()
        forks.register(self)

    def forked(self) -> None:
        """Reset the state in a forked child, which holds none of its parent's leases."""
        self._held: dict[str, Renewal] = {}
        self._due: deque[str] = deque()
        self._pending: set[str] = set()  # The holders whose renewal is due or in flight.
        self._failing: set[str] = set()
        self._workers: list[Job] = []
        self._in_round, self._started = False, 0  # `_started` counts the workers that this round has started.
        self._stalled = True  # Whether no renewal has completed since `_schedule` last ran.

    def begin(self, holder: str, renewal: Renewal) -> None:
        """Start renewing a holder's lease periodically, until `end` is called or the lease is lost."""
        self._held[holder] = renewal
        self._job.run_in(renewal.seconds / RENEWALS_PER_LEASE)

    def end(self, holder: str) -> None:
        """Stop renewing a holder's lease, if it is being renewed."""
        renewal = self._held.pop(holder, None)
        if renewal is not None and holder in self._failing:
            self._resolve(holder, renewal)

    def _schedule(self) -> float:
        """Begin or continue a round of renewals, and return the seconds until the next step."""
        held = self._held.copy()
        if not self._in_round:
            # A renewal that failed last time may well block again, so it goes last.
            due = sorted((holder for holder in held if holder not in self._pending), key=self._failing.__contains__)
            self._pending.update(due)
            self._due.extend(due)
            self._started, self._stalled = 0, True
        self._in_round = bool(self._due)
        if not self._in_round:
            return min((renewal.seconds for renewal in held.values()), default=NEVER) / RENEWALS_PER_LEASE
        stalled, self._stalled = self._stalled, True
        self._workers = [worker for worker in self._workers if not worker.runs]
        for _ in range(min(max(1, self._started), len(self._due), MAX_WORKERS - len(self._workers)) if stalled else 0):
            self._workers.append(worker := Job("", RENEWAL_JOB, self._work))
            self._started += 1
            worker.run_in(0)
        return STALL_S

    def _work(self) -> None:
        with contextlib.suppress(IndexError):  # No more renewals are due.
            while True:
                holder = self._due.popleft()
                if (renewal := self._held.get(holder)) is not None:
                    self._renew(holder, renewal)
                self._pending.discard(holder)
                self._stalled = False

    def _renew(self, holder: str, renewal: Renewal) -> None:
        token = MAY_OVERTAKE.set(True)  # a backlog of calls to the same pool must not cost this process its lease
        try:
            with exit_as_error():
                held = renewal.renew(holder, renewal.seconds)
        except Exception as error:
            if holder not in self._held:
                return
            self._failing.add(holder)
            background_failures.report(renewal.actor_id, RENEWAL_JOB, error)
            if holder in self._held:  # Otherwise `end` has run meanwhile, and may have missed the failure.
                return
            held = False
        finally:
            MAY_OVERTAKE.reset(token)
        self._resolve(holder, renewal)
        if not held:
            self._held.pop(holder, None)

    def _resolve(self, holder: str, renewal: Renewal) -> None:
        """Mark a holder as no longer failing, and clear its primitive's failure unless another holder still fails."""
        self._failing.discard(holder)
        failing = (other.actor_id for other in map(self._held.get, self._failing.copy()) if other is not None)
        if renewal.actor_id not in failing:
            background_failures.resolve(renewal.actor_id, RENEWAL_JOB)
