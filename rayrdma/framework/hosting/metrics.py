"""Exports an actor's status as metrics for Ray's dashboard."""

from __future__ import annotations

import time

from ray.util.metrics import Counter, Gauge

from rayrdma.framework.common.metric_labels import metric_label
from rayrdma.framework.spec.diagnosis import has_current_figures
from rayrdma.framework.spec.status import Status

FAILOVER_WINDOW_S = 15 * 60


def recent_failovers(status: Status, now: float) -> int:
    """Return the most leader changes that one replica has seen lately. Unlike a counter, this outlives the manager."""
    histories = (replica.leaders for replica in status.replicas.values() if replica)
    return max((sum(at > now - FAILOVER_WINDOW_S for at, _ in leaders) for leaders in histories), default=0)


class StatusMetrics:
    """The Ray metrics that export an actor's status to Ray's dashboard and to Prometheus."""

    def __init__(self) -> None:
        tags = ("object", "replica")
        self._applied = Gauge("rayrdma_applied_slots", "The last log slot that a replica has applied.", tags)
        self._lag = Gauge("rayrdma_lag_slots", "Log slots by which a replica trails the most advanced one.", tags)
        self._ring = Gauge("rayrdma_ring_used", "Fraction of the log's ring buffer in use, from 0 to 1.", tags)
        self._failovers = Counter("rayrdma_fail_overs", "Number of leader changes.", ("object",))
        self._recent_failovers = Gauge("rayrdma_recent_fail_overs", "Leader changes in 15 minutes.", ("object",))
        self._unstored = Gauge("rayrdma_unstored_calls", "Calls executed but not yet stored.", ("object",))
        self._due = Gauge("rayrdma_due_messages", "Messages that are due but not yet delivered.", ("object",))
        self._may_lose = Gauge("rayrdma_may_lose_machines", "Nodes that an actor can afford to lose.", ("object",))
        self._pooled_actors = Gauge("rayrdma_objects", "Actors of one class in a pool.", ("object", "kind"))
        self._moved = Gauge("rayrdma_moved_objects", "Actors that were moved out of a pool.", ("object",))
        self._failing = Gauge("rayrdma_failing_jobs", "Background jobs of an actor that are failing.", ("object",))
        self._failed = Gauge("rayrdma_failed_calls", "Failures so far that no caller has collected.", ("object",))
        self._nondeterministic = Gauge(
            "rayrdma_nondeterministic_methods", "1 for each method that replicas cannot replay.", ("object", "method")
        )
        self._reported_methods: dict[str, int] = {}
        self._counts_by_class: dict[str, int] = {}
        self._last_leader_change_at = 0.0

    def update(self, status: Status) -> None:
        """Update the metrics from a status, except those that it does not know. Each leader change counts once."""
        for name, replica in status.replicas.items():
            if replica is not None:
                tags = _tags(status, replica=name)
                # A replica that does not participate reports slot 0, so that the alert on its lag fires.
                self._applied.set(replica.applied, tags)
                self._lag.set(status.applied - replica.applied, tags)
                self._ring.set(replica.ring, tags)
        tags = _tags(status)
        self._may_lose.set(status.may_lose, tags)
        self._failing.set(len(status.failures), tags)
        self._recent_failovers.set(recent_failovers(status, time.time()), tags)
        for changed_at, _ in status.leaders:
            if changed_at > self._last_leader_change_at:
                self._failovers.inc(1, tags)
                self._last_leader_change_at = changed_at
        if has_current_figures(status):
            self._update_figures(status)

    def _update_figures(self, status: Status) -> None:
        tags = _tags(status)
        self._due.set(status.messages.due, tags)
        self._failed.set(status.tasks.failed + status.messages.failed, tags)
        if status.storage:
            self._unstored.set(status.unstored, tags)
        if (objects := status.objects) is not None:
            for kind, count in (dict.fromkeys(self._counts_by_class, 0) | objects.kinds).items():
                self._pooled_actors.set(count, _tags(status, kind=kind))
            self._moved.set(len(objects.moved), tags)
            self._counts_by_class = objects.kinds
        methods = dict.fromkeys(status.nondeterministic, 1) or {"none": 0}  # so that the metric always exists
        for method, value in (dict.fromkeys(self._reported_methods, 0) | methods).items():
            self._nondeterministic.set(value, _tags(status, method=method))
        self._reported_methods = methods


def _tags(status: Status, **others: str) -> dict[str, str]:
    return {key: metric_label(text) for key, text in {"object": status.name, **others}.items()}
