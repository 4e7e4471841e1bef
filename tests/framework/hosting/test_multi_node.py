"""An object on three machines survives the loss or drain of one after the other; here they are nodes on one machine."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

USES = """
import os, signal
import ray, rayrdma
from ray.cluster_utils import Cluster
from ray.core.generated.autoscaler_pb2 import DRAIN_NODE_REASON_PREEMPTION as PREEMPTION
from rayrdma.system.ray_support.nodes import actor_names, addresses
from rayrdma.system.ray_support.cluster import _minimal_ray
from rayrdma.system.ray_support.fork_server import ForkServer
from tests.leftovers import wait_for

# Workers are forks, as in our own Ray: these nodes start forty.
folder = os.environ["RAY_TMPDIR"] + "/ray"
os.mkdir(folder)
server = ForkServer(folder)
server.start()
small = _minimal_ray()
small.__enter__()
cluster = Cluster()
names = ("first", "second", "third")
nodes = [cluster.add_node(resources={name: 2}, object_store_memory=2**27, include_dashboard=False) for name in names]
ray.init(cluster.address, log_to_driver=False, logging_level="error")


class Tally:
    def __init__(self):
        self.count = 0

    def add(self):
        self.count += 1
        return self.count

    @rayrdma.read
    def now(self):
        return self.count


@ray.remote(num_cpus=0)
def make(name, machines):
    tally = rayrdma.replicated(machines=machines)(Tally).options(name=name).remote()
    with tally.join() as joined:
        assert (joined.add(), joined.now()) == (1, 1)


def use_until(machines):
    # Then the loss is known, and what was lost is made anew.
    while len((status := tally.status()).machines) != machines or None in status.replicas.values():
        told.append(ray.get(tally.add.remote()))
    told.extend(ray.get([tally.add.remote() for _ in range(10)]))


lamp = rayrdma.Region("lamp", 1, rayrdma.exclusive_writer(0, 3), str, rayrdma.exclusive_write_to_caller)


@ray.remote(num_cpus=0)
def group():
    rayrdma.Group("trainers", regions=[lamp])


@ray.remote(num_cpus=0)
class Trainer:
    def __init__(self, rank):
        self.me = rayrdma.Group("trainers", regions=[lamp]).join(rank)

    def agree(self, name, value):
        return self.me.agree(name, value), self.me.leader()

    def write(self, value):
        return [self.me.process.write(memory, "lamp", 0, value) for memory in range(3)]

    def take(self):
        for memory in range(3):
            self.me.process.change_permission(memory, "lamp", rayrdma.exclusive_writer(self.me.rank, 3))


ray.get(group.options(resources={"second": 1}).remote())
trainers = [Trainer.options(resources={name: 0.1}).remote(rank) for rank, name in enumerate(names)]
agreed = ray.get([trainer.agree.remote("best", rank) for rank, trainer in enumerate(trainers)])
assert len({best for best, _ in agreed}) == 1, agreed
assert ray.get(trainers[0].write.remote("on")) == [rayrdma.ACK] * 3
ray.get(trainers[2].take.remote())
assert ray.get(trainers[0].write.remote("off")) == [rayrdma.NAK] * 3
assert ray.get(trainers[2].write.remote("mine")) == [rayrdma.ACK] * 3

ray.get(make.options(resources={"second": 1}).remote("tally", None))
tally = rayrdma.get_actor("tally")
told = ray.get([tally.add.remote() for _ in range(100)])
site = ray.get_actor("tally/memory-1", namespace="rayrdma")
for pid in (ray.get(site.pid.remote()), tally.status().replicas["tally"].pid):  # the second one leads
    os.kill(pid, signal.SIGKILL)
    told += ray.get([tally.add.remote() for _ in range(10)])
cluster.remove_node(nodes[1], allow_graceful=False)
last = ray.get([trainers[rank].agree.remote("last", rank) for rank in (0, 2)])
assert last[0][0] == last[1][0]
rayrdma.Group("trainers").stop(delete=True)
use_until(machines=2)
fourth = cluster.add_node(resources={"fourth": 1}, object_store_memory=2**27, include_dashboard=False)
use_until(machines=3)


@ray.remote(num_cpus=0, resources={"fourth": 1})
def use_while_drained():
    tally, here = rayrdma.get_actor("tally"), ray.get_runtime_context().get_node_id()
    told = [tally.add(), ray.get(tally.add.remote())]
    ray._raylet.GcsClient(cluster_address).drain_node(here, PREEMPTION, "a test", 0)
    directory = tally._info.callers._dialer.directory
    while not (directory.vacated and sum(name.startswith("tally/memory") for name in actor_names()) == 3):
        told += [tally.add(), ray.get(tally.add.remote())]
    return [*told, tally.add(), ray.get(tally.add.remote())]


cluster_address = cluster.address
cluster.add_node(object_store_memory=2**27, include_dashboard=False)
told += ray.get(use_while_drained.remote())
wait_for(lambda: fourth.node_id not in addresses(), "Ray to end the drained node")
with tally.join() as joined:
    told.append(joined.add())
wait_for(lambda: (status := tally.status()).whole and len(status.replicas) == 3, "three replicas, and no more")
ray.get(make.options(resources={"third": 1}).remote("pair", 2))
pair = rayrdma.get_actor("pair")
alone = rayrdma.replicated(machines=1, storage_path=folder + "/stored")(Tally).options(name="alone")
alone = ray.get(ray.remote(num_cpus=0, resources={"third": 1})(lambda: alone.remote()).remote())
by_ray = rayrdma.get_actor("alone")
assert (alone.add(), ray.get(by_ray.add.remote())) == (1, 2)
cluster.remove_node(nodes[2], allow_graceful=False)
use_until(machines=2)
assert (alone.now(), alone.add(), by_ray.status().name, ray.get(by_ray.add.remote())) == (2, 3, "alone", 4)
alone.stop(delete=True)
assert tally.status().lacks == "1 more node and enough free shared memory"
assert told == list(range(2, 2 + len(told))), told
assert ray.get(tally.now.remote()) == told[-1]
try:
    while True:
        ray.get(pair.add.remote())
except rayrdma.EnvironmentProblem as error:
    assert "a majority of the actor's log copies was lost" in str(error)
pair.stop(delete=True)
tally.stop(delete=True)
try:
    rayrdma.replicated(machines=3)(Tally).options(name="another").remote()
except rayrdma.UsageError as error:
    print(error)
ray.shutdown()
cluster.shutdown()
server.close()
"""


@pytest.mark.machines
@pytest.mark.timeout(900)
def test_the_loss_of_a_machine_is_survived(private: tuple[str, Path], monkeypatch: pytest.MonkeyPatch) -> None:
    _, folder = private
    monkeypatch.setenv("RAY_TMPDIR", str(folder))
    for name, value in {"initial_delay": 1000, "period": 500, "timeout": 500}.items():  # else Ray takes half a minute
        monkeypatch.setenv(f"RAY_health_check_{name}_ms", str(value))
    done = subprocess.run([sys.executable, "-c", USES], capture_output=True, text=True, stdin=subprocess.DEVNULL)
    shutil.rmtree(folder / "ray")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "3 nodes are required, but Ray can reach only 2; start more nodes, or request fewer\n" in done.stdout
