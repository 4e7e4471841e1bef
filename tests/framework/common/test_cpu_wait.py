import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from rayrdma.framework.common import cpu_wait
from rayrdma.framework.common.cpu_wait import CpuWaitClock


def test_the_clock_advances_by_the_longest_wait_of_the_threads_that_it_knows(monkeypatch):
    readings = iter([{"a": 50, "b": 10}, {"a": 53, "b": 17, "new": 99}, {}, {"a": 70}, {"a": 71}])
    monkeypatch.setattr(cpu_wait, "run_queue_waits_ns", lambda pid: next(readings))
    clock = CpuWaitClock(1)
    assert [clock.read_ns() for _ in range(5)] == [0, 7, 7, 7, 8]


def test_the_clock_stands_still_if_the_kernel_reports_nothing():
    clock = CpuWaitClock(-1)
    assert [clock.read_ns(), clock.read_ns()] == [0, 0]


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/schedstat").exists(), reason="the kernel does not report waits")
def test_the_clock_advances_while_two_processes_share_a_core():
    spinners = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(2)]
    try:
        for each in spinners:
            os.sched_setaffinity(each.pid, {max(os.sched_getaffinity(0))})
        clock = CpuWaitClock(spinners[0].pid)
        clock.read_ns()
        deadline = time.monotonic() + 10
        while clock.read_ns() < 0.1e9:
            assert time.monotonic() < deadline
            time.sleep(0.05)
    finally:
        for each in spinners:
            each.kill()
            each.wait()
