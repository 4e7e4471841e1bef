"""A manager's health checks, and the changes to the set of replicas that they lead to."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Set

import ray

from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.hosting.activity import ActivityMonitor
from rayrdma.framework.hosting.manager_jobs import ManagerJobs
from rayrdma.framework.hosting.metrics import StatusMetrics
from rayrdma.framework.spec.limits import LARGE_STATE_BYTES, LARGE_STATE_REPLICAS
from rayrdma.framework.spec.status import NOT_PARTICIPATING, Status
from rayrdma.system.ray_support.nodes import (
    NAMESPACE,
)
from rayrdma.system.steady_clock import monotonic

HEALTH_CHECK_INTERVAL_S, IDLE_HEALTH_CHECK_INTERVAL_S = 5.0, 30.0
"""The interval between health checks, and the longer one that applies while the actor is healthy and idle."""
SIZE_CHECK_INTERVAL_S = 0.5
"""The interval between checks of the state's size. It is short because a state may grow by 100 MB a second."""


class HealthChecks:
    """Decides when an actor's health is checked, and exports the resulting metrics.

    Args:
        fetch_status: returns the actor's current status.
        adjust_replicas: starts or removes replicas, given that status.
        state_bytes: returns the estimated size of the state in the manager's own replica; 0 if it has none.
    """

    def __init__(
        self,
        jobs: ManagerJobs,
        activity: ActivityMonitor,
        *,
        fetch_status: Callable[[], Status],
        adjust_replicas: Callable[[Status], None],
        state_bytes: Callable[[], int],
    ) -> None:
        self._jobs = jobs
        self._activity = activity
        self._fetch_status = fetch_status
        self._adjust_replicas = adjust_replicas
        self._state_bytes = state_bytes
        self._metrics: StatusMetrics | None = None
        self._last_status: Status | None = None
        self._status_due_at = 0.0
        self._plan_next_check()

    def is_due(self) -> bool:
        """Return whether the interval has passed, or the state has become large."""
        return monotonic() >= self._check_due_at or (self._is_large() and not self._was_large)

    def check(self) -> None:
        """Fetch the status unless the actor is healthy and idle, adjust the replicas, and export the metrics."""
        with self._jobs.attempt("health check"):
            status = self._last_status
            is_healthy = status is not None and status.whole and not status.failures
            if self._activity.is_active() or not is_healthy or monotonic() > self._status_due_at:
                self._status_due_at = 0.0  # if this check fails, the next round repeats it
                self._last_status = self._fetch_status()
                self._adjust_replicas(self._last_status)
                self._status_due_at = monotonic() + IDLE_HEALTH_CHECK_INTERVAL_S
        if self._last_status is not None:
            with self._jobs.attempt("metrics export"):
                self._metrics = self._metrics or StatusMetrics()
                # Export even an unchanged status, because Ray may drop a gauge that is not set.
                self._metrics.update(self._last_status)
        self._plan_next_check()

    def _plan_next_check(self) -> None:
        self._check_due_at = monotonic() + HEALTH_CHECK_INTERVAL_S
        self._was_large = self._is_large()

    def _is_large(self) -> bool:
        # The 25% margin gives the followers time to see a size above `LARGE_STATE_BYTES` too.
        return self._state_bytes() > 1.25 * LARGE_STATE_BYTES


def scale_replicas_to_state(actor: str, status: Status) -> None:
    """Adjust the number of replicas of a single-node actor to the size of its state.

    A large state keeps only the `LARGE_STATE_REPLICAS` replicas that an immediate failover needs. The others return
    once the state has shrunk.
    """
    running = {
        name: replica for name, replica in status.replicas.items() if replica and replica.process != NOT_PARTICIPATING
    }
    hosts = {name: host for name, host in gateways_of(actor).items() if name != actor}
    if status.size > LARGE_STATE_BYTES and len(running) > LARGE_STATE_REPLICAS:
        *_, last = (name for name in hosts if name in running and not running[name].leads)
        # The status has an estimate, which also grows with calls that only overwrite values.
        hosts[last].leave_if_larger.remote(LARGE_STATE_BYTES)
    elif status.size < LARGE_STATE_BYTES // 2:
        for name in sorted(hosts.keys() - status.replicas.keys()):
            hosts[name].hold.remote(True)


def has_redundant_leader(actor: str, status: Status, planned: Set[str]) -> bool:
    """Return whether a healthy actor is led by a replica that `rebalance_replicas` would otherwise remove."""
    unplanned = (replica for name, replica in status.replicas.items() if name != actor and name not in planned)
    return status.whole and any(replica and replica.leads for replica in unplanned)


def rebalance_replicas(actor: str, status: Status, planned: Set[str], has_own_replica: bool) -> None:
    """Adjust the replicas of a multi-node actor after Ray has restarted the manager on another node.

    The manager's replica makes one replica on its new node redundant, so that one is removed unless it leads. Planned
    replicas that are missing are started.
    """
    followers = {name for name, replica in status.replicas.items() if replica and not replica.leads and name != actor}
    redundant = followers - planned if has_own_replica and status.whole else set()
    for name in sorted(redundant | planned - status.replicas.keys()):
        with contextlib.suppress(ValueError):  # the Ray actor does not exist if its node is lost
            ray.get_actor(name, namespace=NAMESPACE).hold.remote(name not in redundant)
