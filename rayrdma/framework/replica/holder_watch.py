"""Watches the replicated actors in which an actor's calls are suspended. One that has ended would never reply."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from rayrdma.framework.common.scheduler import Job
from rayrdma.framework.core.state_machine.outbox_records import Receiver
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.outside.answers import failure
from rayrdma.framework.replica.call_settler import CallSettler
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.replica.supervisor import ReplicaSupervisor

HOLDER_CHECK_DELAY_S = 2.0


class HolderWatch:
    """Looks each holder up in a background job. That restores a stored one, and fails the calls of one that is gone."""

    def __init__(self, supervisor: ReplicaSupervisor, settler: CallSettler, directory: Directory | None) -> None:
        self._supervisor = supervisor
        self._settler = settler
        self._directory = directory
        self._jobs: dict[Receiver, Job] = {}  # one for each holder, because a lookup may block

    def check(self, holders: Iterable[Receiver]) -> None:
        """Have these holders looked up soon, and stop watching all others."""
        earlier = self._jobs
        self._jobs = {
            holder: earlier.pop(holder) if holder in earlier else self._new_job(holder)
            for holder in dict.fromkeys(holders)
        }
        for job in earlier.values():
            job.cancel()
        for job in self._jobs.values():
            job.run_in(HOLDER_CHECK_DELAY_S)

    def _new_job(self, holder: Receiver) -> Job:
        return Job(self._supervisor.spec.origin, f"waiting for {holder.name}", partial(self._look_up, holder))

    def _look_up(self, holder: Receiver) -> None:
        if self._directory is None or self._directory.find_receiver(holder, self._supervisor.spec) is not None:
            return
        with self._supervisor.lock:
            for key, call in self._settler.pending_calls() if self._supervisor.is_leader else ():
                if call.holder == holder:
                    self._settler.add(key, failure(ActorStopped(f"{holder.name!r} ended while the call waited in it")))
