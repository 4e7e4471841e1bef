"""Sweeps on three nodes, while their driver is killed, and while nodes join and leave."""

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


GATED = """
import os, socket, time
from rayrdma import Protocol

class Gated(Protocol):
    name, needs_memories, elects = "gated", False, False

    @classmethod
    def tolerates(cls, n, m):
        with open(os.environ["FOLDER"] + "/starts", "a") as file:
            print(n, socket.gethostname()[-1], file=file)
        while not os.path.exists(os.environ["FOLDER"] + "/gate"):
            time.sleep(0.1)
        return super().tolerates(n, m)

    async def propose(self, value):
        self.process.decide("v0")
"""
ELASTIC = """
import sys, time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
import ray, rayrdma
from ray.autoscaler.v2.sdk import get_cluster_status
from rayrdma.actors.ray_tasks import NODE_POLL_INTERVAL_S
from tests.leftovers import wait_for
from tests.machines.hosts import act, tell

folder = Path(sys.argv[1])
address = ray.init(log_to_driver=False, runtime_env={"env_vars": {"FOLDER": str(folder)}})["gcs_address"]

def starts():
    return [line.split() for line in (folder / "starts").read_text().splitlines()]

def demand():
    return get_cluster_status(address).resource_demands.ray_task_actor_demand

(folder / "starts").touch()
with ThreadPoolExecutor() as threads:
    sweep = threads.submit(rayrdma.Sweep([f"{folder}/gated.py:Gated"], processes=range(1, 7)).run, folder / "out")
    try:
        wait_for(lambda: len(starts()) == 2, "a point on each node", 240)
        wait_for(demand, "demand that an autoscaler can see", 60)
        act("join 2")
        wait_for(lambda: len(starts()) == 3, "a point on the new node", 240)
        act("kill 1")
        wait_for(lambda: not all(node["Alive"] for node in ray.nodes()), "Ray to notice the loss", 240)
        time.sleep(3 * NODE_POLL_INTERVAL_S)  # for the sweep to notice it too, while its other points still run
        tell(starts())
    finally:
        (folder / "gate").touch()
    result = sweep.result(timeout=240)
tell(starts())
tell([result.verdicts, result.retries])
"""


def test_it_uses_a_node_that_joins_and_repeats_only_the_point_of_a_lost_one(tmp_path):
    (tmp_path / "gated.py").write_text(GATED)
    with hosts.machines(BARE="1"):
        hosts.on_machines("join", "0", "--include-dashboard=false", **hosts.NOTICING)
        hosts.on_machines("join", "1")
        first, starts, summary = hosts.run("-c", ELASTIC, str(tmp_path))
    assert summary == [{"decided": 6}, 1]
    assert sorted(machine for _, machine in first) == ["0", "1", "2"]
    (lost,) = (point for point, machine in first if machine == "1")
    assert sorted(point for point, _ in starts) == sorted([*"123456", lost])
