"""A live run that cannot fit is refused with a size that would, and one that outgrows its node has no verdict."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from rayrdma import Experiment, ScalingConfig, make_topology
from rayrdma.actors.laboratory import footprint
from rayrdma.actors.laboratory.participant_actor import Usage
from rayrdma.clusters.capacity import NotEnoughMemory
from tests.needs import require_user_namespaces

HOARD = """
import time
import rayrdma

class Hoard(rayrdma.Protocol):
    name = "hoard"
    needs_memories = elects = False

    async def propose(self, value):
        hoard = []
        while self.process.id == 1 and len(hoard) < 100:  # it never yields
            hoard.append(b"x" * 10_000_000)
            time.sleep(0.02)
        self.process.decide("v0")
"""


def require_ram(n, *free_mb, per_actor=None):
    topology = make_topology("ring", processes=n)
    scaling = ScalingConfig(topology=topology, processes_per_actor=per_actor)
    nodes = [{"NodeID": f"n{at}", "Resources": {"CPU": 2, "memory": mb << 20}} for at, mb in enumerate(free_mb)]
    footprint.require_ram(Experiment("mm-paxos-linear", scaling=scaling).scenario(), nodes)


@pytest.mark.parametrize(("local_mb", "per_actor"), [(300, None), (4000, 1)])
def test_a_refusal_advises_a_size_that_fits(monkeypatch, local_mb, per_actor):
    monkeypatch.setattr(footprint, "this_node_id", lambda: "n0")
    monkeypatch.setattr(footprint, "measure_usage", lambda pids: Usage(0, local_mb << 20))
    with pytest.raises(NotEnoughMemory, match=r"^10,000 processes would take about .* on node0, but only") as refusal:
        require_ram(10_000, 99_000, per_actor=per_actor)
    require_ram(int(re.search(r"--processes (\d+)", str(refusal.value))[1]), 99_000, per_actor=per_actor)


def test_each_node_must_hold_its_own_share(monkeypatch):
    monkeypatch.setattr(footprint, "this_node_id", lambda: "elsewhere")
    require_ram(10_000, 350, 300)
    with pytest.raises(NotEnoughMemory, match="on node1"):
        require_ram(10_000, 9000, 200)


@pytest.mark.live
@pytest.mark.slow
def test_a_run_that_outgrows_its_node_has_no_verdict(private, tmp_path):
    require_user_namespaces()
    (tmp_path / "hoard.py").write_text(HOARD)
    # In its own mount namespace, the run sees a node that is as good as full.
    meminfo = re.sub(r"(MemAvailable|MemFree): +\d+", r"\1: 200000", Path("/proc/meminfo").read_text())
    (tmp_path / "meminfo").write_text(re.sub(r"MemTotal: +\d+", "MemTotal: 2000000", meminfo))
    script = 'mount --bind meminfo /proc/meminfo && exec "$0" -m rayrdma run hoard.py:Hoard --engine ray --json'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, sys.executable]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert ran.stdout, ran.stderr
    result = json.loads(ran.stdout)
    assert (result["verdict"], result["cause"], result["losses"]) == ("unknown", "memory-limit", [])
    assert re.fullmatch(r"the run's actors had taken .* on node0, and left only .* free; use .*", result["reason"])
