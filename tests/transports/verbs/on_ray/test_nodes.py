"""The choice of a transport on several Ray nodes, as devices and nodes come and go.

The nodes share the guest. Each uses the device that `VARIABLE` names in its environment.
"""

import os
import signal
import subprocess
import time
from pathlib import Path
from unittest.mock import patch

import pytest
import ray
from ray.cluster_utils import Cluster

import rayrdma
from rayrdma.laboratory.bench.verbs import compare_transports
from rayrdma.transports.verbs.here import VARIABLE
from tests.leftovers import wait_for

pytestmark = pytest.mark.verbs

SECONDS, REPORT_TIMEOUT_S = 240.0, 40.0
ADDRESS = "10.0.3.1"


def shell(line):
    subprocess.run(line, shell=True, check=True)


def box_class():
    class Box:
        def __init__(self):
            self.items = []

        def add(self, item=b""):
            self.items.append(item)
            return len(self.items)

    return Box


class Nodes:
    """A Ray cluster. A node has the resource ``name`` of each group that it is in."""

    def __init__(self):
        self.cluster = Cluster()

    def add(self, device, *groups):
        with patch.dict(os.environ, {VARIABLE: device}):
            resources, memory = dict.fromkeys(groups, 1), 100 << 20
            options = {} if self.cluster.head_node else {"include_dashboard": False}
            return self.cluster.add_node(
                num_cpus=1, resources=resources, object_store_memory=memory, node_ip_address=ADDRESS, **options
            )


@pytest.fixture(scope="module")
def nodes():
    made = Nodes()
    made.add("rxe0", "rdma", "mixed", "fragile", "replaced")
    ray.init(address=made.cluster.address, _node_ip_address=ADDRESS)
    made.add("rxe0", "rdma", "mixed", "fragile", "replaced")
    made.without_device = made.add("none", "mixed")
    yield made
    ray.shutdown()
    made.cluster.shutdown()


def create(group, **options):
    return rayrdma.replicated(resources={group: 1}, **options)(box_class()).remote()


def wait_until_whole(box, transport, first_memory=0, timeout_s=SECONDS):
    """Wait until the actor is healthy, uses this transport, and has moved to the memories from ``first_memory`` on."""
    deadline = time.monotonic() + timeout_s
    while True:
        has_moved = box._info.log_directory().segments.active_set.memories[0] >= first_memory
        if (status := box.status()).whole and status.transport == transport and has_moved:
            return status
        assert time.monotonic() < deadline, str(status)
        time.sleep(1)


def test_nodes_with_devices_use_tcp_by_default(nodes):
    box = create("rdma", machines=2)
    assert (box.add(), box.status().transport) == (1, "tcp")
    box.stop()


def test_one_node_without_a_device_makes_verbs_refuse(nodes):
    with pytest.raises(
        rayrdma.EnvironmentProblem, match=r'has transport="verbs", but node .* cannot use RDMA: [^\n]*$'
    ):
        create("mixed", transport="verbs")


def test_the_benchmark_compares_verbs_with_tcp(nodes):
    third = nodes.add("rxe0", "rdma")
    nodes.cluster.remove_node(nodes.without_device, allow_graceful=True)
    figures = compare_transports()
    print(*figures, sep="\n")
    names = [f"actor {what}, {transport}, 3 nodes" for what in ("call", "failover") for transport in ("tcp", "verbs")]
    assert [figure.name for figure in figures] == names
    assert all(figure.ratio > 0 for figure in figures[1::2])
    nodes.cluster.remove_node(third, allow_graceful=True)


def test_a_replaced_node_keeps_verbs(nodes):
    third = nodes.add("rxe0", "replaced")
    box = create("replaced", transport="verbs")
    assert box.add(bytes(1 << 20)) == 1
    wait_until_whole(box, "verbs")
    for count in 1, 2:
        spare = nodes.add("rxe0", "replaced")
        nodes.cluster.remove_node(third, allow_graceful=True)
        assert box.add() == 2 * count
        third = spare
        wait_until_whole(box, "verbs", 3 * count)
        assert box.add() == 2 * count + 1
    os.kill(box.status().leader.pid, signal.SIGKILL)
    assert box.add() == 6
    box.stop()
    nodes.cluster.remove_node(third, allow_graceful=True)


def test_a_device_that_fails_under_load_is_reported_and_calls_continue(nodes):
    """Two software devices of one host cannot reach each other, so the node has an address of its own, and loses it."""
    shell("ip addr add 10.0.3.2/32 dev eth0")
    gids = Path("/sys/class/infiniband/rxe0/ports/1/gids")
    (index,) = wait_for(lambda: [n for n in range(8) if "0a00:0302" in (gids / str(n)).read_text()], "the new GID")
    nodes.add(f"rxe0:1:{index}", "fragile")
    box = create("fragile", transport="verbs")
    assert (status := box.status()).transport == "verbs", status.transport_reason
    wait_until_whole(box, "verbs")
    count, deadline = box.add(), time.monotonic() + REPORT_TIMEOUT_S
    shell("ip addr del 10.0.3.2/32 dev eth0")
    while f"GID {index}" not in str((status := box.status()).failures):
        assert box.add.options(timeout=REPORT_TIMEOUT_S)() == (count := count + 1)
        assert time.monotonic() < deadline, str(status)
    assert box.add() == count + 1
    box.stop()
