"""Reports to the leader that a follower has reproduced a call with ``verify=True``, or that it has diverged.

A report is sent by a background job, through an ordinary client connection. The job takes the replica's lock only to
build the report.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.consensus.serving import FOLLOWER_REPORT, ReadCall
from rayrdma.framework.core.executor.follower import Follower, Report
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.model.regions import ENCODE

REPORT_JOB = "reporting to the leader"
REPORT_TIMEOUT_S = 5.0
REPEAT_AFTER_S = 0.25
"""The pause before a follower repeats that it has diverged. A connection is closed after as long without a report."""


class FollowerReports:
    """The sender of one replica's reports. It outlives the replica's incarnations.

    Args:
        actor_id: the id under which background failures are reported.
        current: takes the last report without differences, and returns the report that is due now, if any.
        log_dir: returns the actor's shared-memory directory.
        stopped: set once the replica has stopped permanently.
    """

    def __init__(
        self,
        actor_id: str,
        current: Callable[[Report], Report | None],
        log_dir: Callable[[], LogDirectory],
        stopped: threading.Event,
    ) -> None:
        self._current, self._log_dir, self._stopped = current, log_dir, stopped
        self._job = Job(actor_id, REPORT_JOB, self._send, REPEAT_AFTER_S)
        self._client: LogClient | None = None
        self._leftover: Report | None = None  # the report of an incarnation that has ended
        self._previous, self._is_repeating = Report(0, {}), False

    def wake_if_due(self, follower: Follower) -> None:
        """Start sending if the follower has something new to report. The caller must hold the replica's lock."""
        if (report := follower.report(self._previous)) and not (report.needs_action and self._is_repeating):
            self._job.run_in(0)

    def send_once(self, follower: Follower) -> None:
        """Send a report to the next leader, although the replica is about to restart."""
        self._leftover = follower.report(self._previous)
        self._job.run_in(0)

    def _send(self) -> float:
        report = None if self._stopped.is_set() else self._leftover or self._current(self._previous)
        self._leftover, self._is_repeating = None, bool(report and report.needs_action)
        if report is None:
            self._disconnect()
            return NEVER
        self._client = self._client or LogClient(LocalDialer(self._log_dir()))
        try:
            self._client.ask(ReadCall(FOLLOWER_REPORT, ENCODE(report)), REPORT_TIMEOUT_S)
        except Exception:  # the status already shows that there is no leader, or that the actor has stopped
            self._disconnect()
        else:
            self._previous = self._previous if report.differences else report
        return REPEAT_AFTER_S

    def _disconnect(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            client.close()
