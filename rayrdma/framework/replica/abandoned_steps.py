"""Finds the steps whose results nobody can collect any more (rule S5).

Whether a reference is kept shows only in a search of the whole state. That is too slow for a command, and replicas may
disagree, because a copy of a frame lacks the variables that it never reads. So only the leader searches, and it logs
the cancellation like any other answer. A reference that is gone cannot return, so a late result is still right.

Threads and locks: everything runs under the replica's lock, except the wait for a search in a forked process.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.state_machine.background_copy import is_slow_to_pickle
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.system.steady_clock import monotonic

MAX_INLINE_BYTES = 1 << 18
MAX_INLINE_TASKS = 200
"""A state that is larger, or has more tasks, is searched in a forked process, so that no call waits for the search."""
PAUSE_FACTOR = 4
"""The pause after a search, as a multiple of its duration."""
RECHECK_FACTOR = 50
MIN_RECHECK_S = 1.0
"""The same for a search that only checks again whether references are still kept, and the shortest such pause."""


class AbandonedSteps:
    """Watches the steps of a stand-alone actor that have lost a waiter.

    Args:
        on_search: is called after each search, with the names of the calls that it has found to be abandoned.
    """

    def __init__(self, supervisor: ReplicaSupervisor, on_search: Callable[[list[str]], None]) -> None:
        self._supervisor = supervisor
        self._on_search = on_search
        self._term: object = None
        self._watched: dict[str, bool] = {}  # for each call, whether a search has begun since it last lost a waiter
        self._kept: set[str] = set()  # those of the watched calls whose references the last search has found
        self._searched_slot = 0
        self._next_search_at = 0.0
        self._next_recheck_at = 0.0
        self._job = Job(supervisor.spec.origin, "finding abandoned steps", self._run, MIN_RECHECK_S)

    def begin_term(self, term: object) -> None:
        """Forget all calls, because other leaders may have changed the state."""
        self._term = term
        self._watched.clear()
        self._kept.clear()

    def watch(self, name: str) -> None:
        """Find out soon whether the step of this call is still wanted, and keep checking for as long as it is."""
        self._watched[name] = False
        self._kept.discard(name)
        self._job.run_in(0)

    def is_kept(self, name: str) -> bool:
        """Return whether the reference of a watched call is known to be kept."""
        return name in self._kept

    def _run(self) -> float:
        began_at = monotonic()
        with self._supervisor.lock:
            machine = self._machine()
            if machine is None:
                return NEVER
            self._watched = {name: each for name, each in self._watched.items() if name in machine.outbox.calls.pending}
            self._kept &= self._watched.keys()
            if not self._watched:
                return NEVER
            if delay := self._seconds_until_search():
                return delay
            term = self._term
            names = [*self._watched]
            self._watched = dict.fromkeys(names, True)
            self._searched_slot = self._supervisor.incarnation.replica.state.applied
            search = partial(_search, machine, names)
            forked = machine.fork(search, 0) if machine.fork is not None and _is_large(machine) else None
        flags = b"" if forked is None else forked.result()
        with self._supervisor.lock:
            if self._term is not term or self._machine() is not machine:
                return 0
            self._record(names, flags or search())  # the fork may have failed
        now = monotonic()
        self._next_search_at = now + PAUSE_FACTOR * (now - began_at)
        self._next_recheck_at = now + max(MIN_RECHECK_S, RECHECK_FACTOR * (now - began_at))
        return MIN_RECHECK_S

    def _machine(self) -> CoroutineMachine | None:
        """Return the state machine, or None if the term in which the calls were watched is over."""
        incarnation = self._supervisor.incarnation
        is_current = self._supervisor.is_leader and incarnation.replica.leader is self._term
        return incarnation.machine if is_current and isinstance(incarnation.machine, CoroutineMachine) else None

    def _seconds_until_search(self) -> float:
        if len(self._kept) < len(self._watched):
            return max(0.0, self._next_search_at - monotonic())
        if self._supervisor.incarnation.replica.state.applied == self._searched_slot:  # only a command drops references
            return MIN_RECHECK_S
        return max(0.0, self._next_recheck_at - monotonic())

    def _record(self, names: list[str], flags: bytes) -> None:
        abandoned = [name for name, is_kept in zip(names, flags, strict=True) if not is_kept]
        for name in abandoned:
            del self._watched[name]
        self._kept = {name for name in names if self._watched.get(name)}
        self._on_search(abandoned)


def _is_large(machine: CoroutineMachine) -> bool:
    tasks = 0 if machine.scheduler is None else len(machine.scheduler.loop.tasks)
    return tasks > MAX_INLINE_TASKS or is_slow_to_pickle(machine.value, MAX_INLINE_BYTES)


def _search(machine: CoroutineMachine, names: list[str]) -> bytes:
    """Return one byte for each of these calls, which is 1 if anything in the actor can still get its result."""
    # A call's arguments and a method's deferred result have only the names of the references in them.
    deferred = () if machine.scheduler is None else machine.scheduler.table.deferred.values()
    missing = {*names}.difference(
        *(call.inputs for call in machine.outbox.calls.pending.values()), *(inputs for _, inputs in deferred)
    )
    for reference in machine.all_references():
        missing.discard(reference.name)
        if not missing:
            break
    return bytes(name not in missing for name in names)
