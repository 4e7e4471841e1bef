"""``status`` and ``upgrade`` cope with processes that are slow or paused."""

import os
import time

import pytest

import rayrdma
from rayrdma.framework.replica.status_reporter import StatusReporter


class Tally:
    total = 0

    def add(self):
        self.total += 1
        return self.total


class Doubling(Tally):
    def add(self):
        self.total += 2
        return self.total


def test_status_waits_for_a_leader_that_reports_late(world, monkeypatch):
    tally, status = rayrdma.replicated(Tally).remote(), StatusReporter.status
    tally.add()
    leader, busy_until = tally.status().leader.pid, time.monotonic() + 3

    def late(reporter, members=""):
        if os.getpid() == leader and time.monotonic() < busy_until:
            time.sleep(1.5)
        return status(reporter, members)

    monkeypatch.setattr(StatusReporter, "status", late)
    assert tally.status().leader.pid == leader


def test_an_upgrade_names_a_paused_process_and_works_once_that_has_resumed(world):
    tally = rayrdma.replicated(Tally).options(name="tally").remote()
    leader = world.kernel.processes[tally.status().leader.pid]
    world.kernel.pause(leader)
    assert tally.add() == 1
    with pytest.raises(rayrdma.EnvironmentProblem, match=r"^nothing was upgraded, because 'tally' has not responded"):
        tally.upgrade(Doubling, timeout=5)
    world.kernel.resume(leader)
    tally.upgrade(Doubling)
    assert tally.add() == 3
