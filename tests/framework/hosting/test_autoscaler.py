"""With Ray's fake multi-node autoscaler, an actor that starts on the head gets two nodes without GPUs."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from ray.autoscaler._private.fake_multi_node.node_provider import FAKE_HEAD_NODE_ID, FakeMultiNodeProvider
from ray.util import get_node_ip_address

from tests.leftovers import processes, wait_for
from tests.ports import free_port

PROGRAM = """
import sys, time
import ray, rayrdma

ray.init(sys.argv[1], log_to_driver=False, logging_level="error")


@rayrdma.replicated
class Tally:
    count = 0

    def add(self):
        self.count += 1
        return self.count


tally, count = Tally.remote(), 0
assert len(tally.status().machines) == 1
while not ((status := tally.status()).whole and len(status.machines) == 3):
    assert tally.add() == (count := count + 1)
    time.sleep(0.5)
assert (tally.add(), status.may_lose) == (count + 1, 1)
assert [node["Resources"].get("GPU", 0) for node in ray.nodes()] == [0, 0, 0], ray.nodes()
while {group["state"] for group in ray.util.placement_group_table().values()} != {"REMOVED"}:
    time.sleep(0.5)
tally.stop()
"""


def node_type(max_workers, **resources):
    resources = {"CPU": 1, "object_store_memory": 2**27, **resources}
    return {"resources": resources, "node_config": {}, "min_workers": 0, "max_workers": max_workers}


def configuration(address):
    # The type "fake_multinode" needs a file that Ray's wheel lacks.
    module = f"{FakeMultiNodeProvider.__module__}.FakeMultiNodeProvider"
    provider = {"type": "external", "module": module, "gcs_address": address, "head_node_id": FAKE_HEAD_NODE_ID}
    flags = "use_node_id_as_ip", "disable_node_updaters", "disable_launch_config_check", "launch_multiple"
    # Version 1 lists its nodes before it counts its pending launches, and repeats a launch that finishes in between.
    # Launching in the foreground, as on KubeRay, avoids those surplus nodes.
    flags += ("foreground_node_launch",)
    commands = "initialization", "setup", "head_setup", "worker_setup", "head_start_ray", "worker_start_ray"
    return {
        "cluster_name": "fake",
        "max_workers": 4,
        "provider": provider | dict.fromkeys(flags, True),
        "head_node_type": "ray.head.default",
        "available_node_types": {"ray.head.default": node_type(0), "gpu": node_type(2, GPU=1), "cpu": node_type(2)},
        "auth": {},
        "upscaling_speed": 1.0,
        "idle_timeout_minutes": 5,
        "docker": {},
        "file_mounts": {},
        "cluster_synced_files": [],
        "file_mounts_sync_continuously": False,
        "rsync_exclude": [],
        "rsync_filter": [],
    } | {f"{kind}_commands": [] for kind in commands}


@pytest.mark.machines
@pytest.mark.timeout(900)
@pytest.mark.parametrize("version", [1, 2])
def test_an_actor_gets_the_nodes_that_it_lacks(private, authenticated, monkeypatch, version):
    port = free_port()
    address = f"{get_node_ip_address()}:{port}"
    (config := authenticated / "cluster.json").write_text(json.dumps(configuration(address)))
    monkeypatch.setenv("RAY_TMPDIR", str(authenticated))
    variables = {"RAY_FAKE_CLUSTER": "1", "AUTOSCALER_UPDATE_INTERVAL_S": "1"}
    variables["RAY_enable_autoscaler_v2"] = str(version - 1)
    if version == 2:
        variables |= dict.fromkeys(("RAY_CLOUD_INSTANCE_ID", "RAY_OVERRIDE_NODE_ID_FOR_TESTING"), FAKE_HEAD_NODE_ID)
    start = [Path(sys.executable).with_name("ray"), "start", "--head", f"--port={port}", "--num-cpus=1"]
    start += [f"--autoscaling-config={config}", f"--object-store-memory={2**27}", "--include-dashboard=false"]
    try:
        subprocess.run([*start, "--disable-usage-stats"], env=os.environ | variables, check=True)
        subprocess.run([sys.executable, "-c", PROGRAM, address], check=True, timeout=480)
    finally:
        wait_for(lambda: not [kill(pid) for pid in processes(private[0])], "the cluster's end")


def kill(pid):
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
