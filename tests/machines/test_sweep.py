"""The README's sweep as a job on three nodes, which loses its driver and then two nodes."""

import pandas
import pytest

from tests.machines import hosts

pytestmark = [pytest.mark.machines, pytest.mark.timeout(1500), pytest.mark.usefixtures("able")]

PROGRAM = """
import os, shlex, subprocess, sys, time
from pathlib import Path
from ray.job_submission import JobSubmissionClient
from tests.machines.hosts import act, tell
from tests.readme import readme_sweep

folder = Path(sys.argv[1])
(folder / "job").mkdir()
(folder / "job/mine.py").write_text('''
from rayrdma.protocols.hybrid_ben_or import HybridBenOrCommonCoin
class Mine(HybridBenOrCommonCoin):
    name = "mine"
    first = 0
    def coin(self, round):
        return (round + self.first) % 2
''')
client = JobSubmissionClient("http://" + os.environ["RAY_ADDRESS"].replace("6379", "8265"))

def rows(out):
    table = folder / out / "results.csv"
    return table.read_bytes().count(b"\\n") - 1 if table.exists() else 0

def kill_driver():
    (lock,) = (line for line in Path("/proc/locks").read_text().splitlines() if f":{inode} " in line)
    os.kill(int(lock.split()[4]), 9)

def submit(out, options, after_rows=None, fault=None):
    global inode
    command = shlex.join([*readme_sweep(), *options.split(), "--out", str(folder / out), "--json"])
    job = client.submit_job(entrypoint=command, runtime_env={"working_dir": str(folder / "job")})
    began, before = time.monotonic(), rows(out)
    while not client.get_job_status(job).is_terminal():
        if fault and rows(out) >= after_rows:
            inode = (folder / out / ".sweep-lock").stat().st_ino
            fault()
            fault = None
        time.sleep(0.1)
    summary = [line for line in client.get_job_logs(job).splitlines() if line.startswith(("{", "rayrdma:"))]
    tell([out, max(before, 0), rows(out), round(time.monotonic() - began), *summary])

simulated = "mine.py:Mine,first=1 --engine sim --processes 50 --fraction 0.5,0.6,0.8 --seeds 6"
live = "--engine ray --processes 10,100,1000 --fraction 0.5 --seeds 1 --timeout 120"
submit("whole", simulated)
submit("killed", simulated, 20, kill_driver)
submit("live", live, 4, kill_driver)
submit("live", live)
submit("killed", simulated, rows("killed") + 10, lambda: act("kill 2"))
small = "--engine ray --processes 10 --fraction 0.5 --seeds 2 --timeout 20"
submit("small", small, 2, lambda: act("kill 1"))
submit("small", small)
"""


def test_it_continues_with_the_points_that_were_in_flight(tmp_path):
    with hosts.machines(**hosts.NOTICING):
        jobs = hosts.run("-c", PROGRAM, str(tmp_path))
    print(*jobs, sep="\n")
    whole, killed, killed_live, live, continued, _, repaired = jobs
    assert whole[2] == continued[2] == 108 > killed[2] >= 20
    assert f'"new_runs":{108 - killed[2]},' in continued[4]
    assert (tmp_path / "killed/results.csv").read_text() == (tmp_path / "whole/results.csv").read_text()
    assert f'"new_runs":{9 - killed_live[2]},' in live[4]
    assert '"verdicts":{"decided":6}' in repaired[4]
    table = pandas.read_csv(tmp_path / "live/results.csv")
    assert [*table.verdict] == ["decided"] * 9
    assert (table.first_messages >= table.processes).all()
    # Each survivor accesses its neighbours' memories. The torus of 2 x 5 has only three of them.
    assert [*table.connections / (table.processes - table.crashed)] == [2, 2, 2, 3, 4, 4, 4, 4, 4]
