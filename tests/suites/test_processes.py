"""The supervisor ends all processes of a command and removes their shared memory, and touches nothing else."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.leftovers import runs
from tests.suites.definitions import ROOT
from tests.suites.processes import SHARED_MEMORY

pytestmark = pytest.mark.live

SUPERVISOR = """
import sys
from tests.suites import processes
processes.TEARDOWN_TIMEOUT_S = processes.SWEEP_TIMEOUT_S = 0.2
sys.exit(processes.Supervisor().run(sys.argv[1:]))
"""
STUBBORN = """
import os, signal, sys, tempfile, time
signal.signal(signal.SIGINT, signal.SIG_IGN)
directory = tempfile.mkdtemp(prefix="supervised-", dir="/dev/shm")
segment = open(directory + "/segment", "w")
if os.fork() == 0:
    os.setsid()
    if orphan := os.fork():
        print(os.getppid(), orphan, directory, flush=True)
        os._exit(0)
    time.sleep(600)
sys.exit(int(input()))
"""


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM, None], ids=["Ctrl-C", "SIGTERM", "exit"])
def test_nothing_of_a_command_is_left(stop: signal.Signals | None) -> None:
    command = [sys.executable, "-c", SUPERVISOR, sys.executable, "-c", STUBBORN]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, text=True, process_group=0) as supervisor:
        *pids, directory = supervisor.stdout.readline().split()
        with tempfile.TemporaryDirectory(prefix="supervised-", dir=SHARED_MEMORY) as foreign:
            if stop is None:
                print(3, file=supervisor.stdin, flush=True)
            elif stop == signal.SIGINT:
                os.killpg(supervisor.pid, stop)
            else:
                supervisor.send_signal(stop)
            assert supervisor.wait(60) == (128 + stop if stop else 3)
            assert Path(foreign).exists()
    assert [pid for pid in pids if runs(int(pid))] == []
    assert not Path(directory).exists()
