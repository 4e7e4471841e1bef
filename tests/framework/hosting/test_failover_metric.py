"""The count of recent failovers, on which an alert depends, outlives the manager that reports it."""

import os
import signal
import time

import rayrdma
from rayrdma.framework.hosting.metrics import FAILOVER_WINDOW_S, recent_failovers
from rayrdma.framework.spec.status import MAX_LISTED_LEADERS


class Tally:
    def ping(self):
        return True


def test_the_deaths_of_leaders_are_counted_although_the_manager_is_among_them(world):
    tally = rayrdma.replicated(Tally).remote()
    for _ in range(11):
        time.sleep(5)
        os.kill(tally.status().leader.pid, signal.SIGKILL)
        assert tally.ping()
    status = tally.status()
    assert recent_failovers(status, time.time()) > 10
    assert recent_failovers(status, time.time() + FAILOVER_WINDOW_S) == 0
    assert len(status.leaders) == MAX_LISTED_LEADERS
