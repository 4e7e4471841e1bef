"""A leader that sleeps between the requests of a burst delays neither its timers nor its messages."""

from unittest.mock import MagicMock

import pytest

from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.system.steady_clock import monotonic


@pytest.mark.parametrize(("running", "idle_s"), [(True, 0.0), (False, 1.0)], ids=["timer", "failed"])
def test_a_leader_with_other_work_does_not_sleep(running, idle_s):
    incarnation = MagicMock(running=running, **{"process.idle_seconds": idle_s})
    assert not ReplicaSupervisor._linger(MagicMock(), incarnation, monotonic() + 100)
    assert not incarnation.socket.is_ready.called


def test_a_leader_reports_its_progress_and_releases_its_lock_before_it_sleeps():
    supervisor, incarnation = MagicMock(), MagicMock(**{"process.idle_seconds": 1.0})
    incarnation.socket.is_ready = lambda seconds: supervisor.on_progress.called and supervisor.lock.__exit__.called
    assert ReplicaSupervisor._linger(supervisor, incarnation, monotonic() + 100)


@pytest.mark.parametrize(("timer_s", "burst_s"), [(100, 900), (900, 100)])
def test_a_leader_sleeps_until_its_timer_or_the_end_of_the_burst(timer_s, burst_s):
    incarnation = MagicMock(**{"process.idle_seconds": timer_s})
    ReplicaSupervisor._linger(MagicMock(), incarnation, monotonic() + burst_s)
    assert 50 < incarnation.socket.is_ready.call_args.args[0] <= 100
