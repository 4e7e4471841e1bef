"""Runs whose driver is outside the cluster, and reaches it through Ray Client."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest
import ray
from ray.util.client import ray as client

from rayrdma.actors import footprint, node_monitor
from rayrdma.system.capacity import NotEnoughMemory
from tests.actors.test_footprint import require_ram
from tests.cli.command import run_alone
from tests.framework.directory.test_ray_client import client_server


@pytest.mark.slow
@pytest.mark.live
def test_a_run_with_crashes_decides_through_ray_client(on_ray: str, tmp_path: Path) -> None:
    run = "run", "protected-memory-paxos", "--engine", "ray", "--json"
    with client_server() as address:
        result = run_alone(*run, "--crash", "p1@0,m0@0", "--address", address, folder=tmp_path).json
    assert (result["verdict"], result["faults"]) == ("decided", ["p1@0", "m0@0"])


@pytest.mark.slow
@pytest.mark.live
def test_a_client_that_asks_for_too_many_nodes_gets_one_line(on_ray: str, tmp_path: Path) -> None:
    with client_server() as address:
        finished = run_alone("run", "paxos", "--engine", "ray", "--machines", 3, "--address", address, folder=tmp_path)
    assert finished.code == 64
    assert finished.said().startswith("3 nodes are required, but Ray can reach only 1;")


def test_the_ram_of_a_client_is_not_taken_for_that_of_its_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "is_connected", lambda: True)
    monkeypatch.setattr(footprint, "this_node_id", lambda: "n0")
    monkeypatch.setattr(footprint, "measure_usage", lambda pids: pytest.fail("the client has measured its own host"))
    require_ram(10_000, 99_000)
    with pytest.raises(NotEnoughMemory, match="on node0"):
        require_ram(10_000, 100)


def test_a_client_probes_no_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ray, "nodes", lambda: [{"NodeID": "n0"}, {"NodeID": "n1"}])
    monkeypatch.setattr(node_monitor, "this_node_id", lambda: "n0")
    monkeypatch.setattr(client, "is_connected", lambda: True)
    monitor, earlier = node_monitor.NodeMonitor(["n0", "n1"]), {*threading.enumerate()}
    monitor.watch()
    started = {*threading.enumerate()} - earlier
    monitor.close()
    assert not started
