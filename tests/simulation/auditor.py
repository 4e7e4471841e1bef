"""The last clients of a run, which wait until the actors have recovered and record their final state."""

import math
import time

from ray.util.queue import Empty

import rayrdma
from rayrdma.framework.node.errors import ActorStopped
from tests.simulation.checks import may_lose_its_end
from tests.simulation.clients import RETRY_DELAY_S, Client
from tests.simulation.configuration import LEASE_S, WAITING_LEDGER
from tests.simulation.progress import abandoned_work, dead_tasks

WATCH_WAIT_S = 20.0
CANCELLATION_WAIT_S = 20.0
"""After this time, a call that is still suspended will never be cancelled, and so cannot change the ledger."""
EXPORT_WAIT_S = 10.0


class Auditor(Client):
    """Runs after the faults have been repaired and the other clients have finished.

    Attributes:
        waits_for: what has not happened yet, and the evidence, for the report if it never does.
    """

    waits_for = "", ""

    def work(self):
        self._started = self.kernel.now
        created = [name for name in self.run.created if self._exists(name)]  # flush_seconds may lose a creation
        if self.configuration.has_troubles:
            self._until("abandoned work ends", WAITING_LEDGER, self._is_at_rest)
        for name, _ in self.configuration.ledgers if self.configuration.calls_out else ():
            self._until("a ledger's calls are settled", name, self._read_outcomes)
        for name in [*self.run.permanent_actors, *created]:
            self._until("an actor is healthy", name, self._is_healthy)
        self.history.ledgers = {name: [] for name in self.run.created}
        for name in [*dict(self.configuration.ledgers), *created]:
            self._until("a ledger can be read", name, self._read)
        if self.configuration.max_tail:
            self._until("a ledger's calls can be listed", WAITING_LEDGER, self._list_calls)
        if "queue" in self.features:
            self._until("the queue is empty", "queue", self._drain)
        if "leases" in self.features:
            self._until("the semaphore responds", "semaphore", self._count_permits)
        for name in self.run.expiring:
            self._until("an idle actor expires", name, lambda name: not self._exists(name))
        deadline = self.kernel.now + WATCH_WAIT_S
        while self.kernel.now < deadline and not all(map(self._has_caught_up, self.history.watches)):
            time.sleep(RETRY_DELAY_S)

    def _until(self, what, name, condition):
        self.waits_for = what, name
        while True:
            with self.operation("audit", name):
                if condition(name):
                    return
            # A divergence in a timer or a message may not have reached any caller, so nobody has accepted it yet.
            for ledger, _ in self.configuration.ledgers if "undeclared" in self.configuration.sources else ():
                with self.operation("audit", ledger):
                    self.handle(ledger).head()
            time.sleep(RETRY_DELAY_S)

    def _exists(self, name):
        try:
            rayrdma.get_actor(name)
        except ValueError:
            return False
        return True

    def _is_at_rest(self, name):
        status = self.handle(name).status()
        left = abandoned_work(self.history, status)
        self.waits_for = self.waits_for[0], left or status
        self.history.rested_at = self.kernel.now
        return status.leader is not None and not left

    def _list_calls(self, name):
        handle = self.handle(name)
        self.history.listed_calls = rayrdma.list_calls(handle)
        if dead := dead_tasks(self.history):
            gauge, deadline = ("rayrdma_failed_calls", handle.status().name), self.kernel.now + EXPORT_WAIT_S
            while self.history.gauges.get(gauge, 0) < len(dead) and self.kernel.now < deadline:
                time.sleep(RETRY_DELAY_S)
            self.history.exported_failures = self.history.gauges.get(gauge, 0)
        return True

    def _is_healthy(self, name):
        status = self.handle(name).status()
        self.history.unrepeatable.update(status.nondeterministic)
        self.waits_for = self.waits_for[0], status
        self.history.failed_messages[name] = status.messages.failures
        self.history.failed_tasks[name] = status.tasks.failed
        if dict(self.configuration.ledgers).get(name) and not status.pool:
            self.history.moved[name] = status.moved
        has_leader = status.whole and status.leader is not None  # a replica that is starting reports too few tasks
        if self.configuration.waits(name) and has_leader and "_open_periodically" not in status.tasks.background:
            self.history.closed_gates.add(name)
        # As in Ray, a .remote() call outlives its caller. The leader must have cancelled every other call.
        remote = [call for call in self.history.of_kind("hang") if call.is_remote]
        # It also continues after a restore, as the error of a caller that has lost the actor says.
        is_left = [call.end == math.inf or isinstance(call.error, ActorStopped) for call in remote]
        orphans = sum(left or may_lose_its_end(self.history, call) for left, call in zip(is_left, remote, strict=True))
        orphans *= self.kernel.now > self._started + CANCELLATION_WAIT_S
        has_calls = status.tasks.calls.keys() - {"hang"} or status.tasks.calls.get("hang", 0) > orphans
        is_settled = not has_calls and status.tasks.background.keys() <= {"_open_periodically"}
        return status.whole and is_settled and not (status.failures or status.messages.due or status.messages.timers)

    def _read(self, name):
        self.history.ledgers[name] = self.handle(name).history()
        self.history.versions[name] = self.handle(name).class_version()
        return True

    def _read_outcomes(self, name):
        outcomes = self.handle(name).outcomes()
        self.history.outcomes |= outcomes
        self.waits_for = (
            self.waits_for[0],
            [str(self.history.operations[call]) for call in outcomes if not outcomes[call]],
        )
        return all(outcomes.values())

    def _drain(self, name):
        queue = rayrdma.Queue(name=name, pool=self.configuration.primitives_pool)
        while queue.qsize():
            try:
                self.history.remaining_items.append(queue.get(timeout=LEASE_S).number)
            except Empty:
                return False
        return True

    def _count_permits(self, name):
        self._handles.pop(name)
        semaphore, seconds = self.semaphore(), 3 * LEASE_S if self.configuration.lease == LEASE_S else 1.0
        tokens = []
        for _ in range(self.configuration.permits):
            with self.operation("final acquire", name) as acquire:
                acquire.value = semaphore.acquire(timeout=seconds)
            tokens.append(acquire.value)
        self.history.free_permits = sum(map(bool, tokens))
        return True

    def _has_caught_up(self, watch):
        alive = any(client.name == watch.client for client in self.run.working)
        return not alive or [watch.baseline, *watch.heads][-1] == self.handle(watch.actor).head()


class RestartAuditor(Auditor):
    """Reads the ledgers again, after the nemesis has replaced all their processes."""

    def work(self):
        for name in self.history.versions:
            self._until("a ledger can be read after the last restart", name, self._read)

    def _read(self, name):
        handle = self.handle(name)
        self.history.after_restart[name] = handle.history(), handle.class_version()
        return True
