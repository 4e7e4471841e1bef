"""A container that shares /dev/shm but not its PIDs calls an actor over TCP, and leaves no PID in its directory."""

import os
import subprocess
import sys
from unittest.mock import Mock

import pytest

import rayrdma
from rayrdma.framework.caller.refs import gateway_selector
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.node import membership
from rayrdma.framework.node.errors import DirectoryGone
from rayrdma.framework.node.membership import Membership
from rayrdma.model.errors import EnvironmentProblem
from tests import heads
from tests.cli.command import environment

CONTAINER = "unshare", "--pid", "--fork", "--mount-proc", "--kill-child", "setsid"
"""Linux shares the CPU by session. Without one of its own, a node may time out in its start on a busy host."""
PROGRAM = f"""
import subprocess, sys
import ray, rayrdma

small = {{"object_store_memory": 2**27, "include_dashboard": False}}
address = ray.init("local", num_cpus=1, log_to_driver=False, logging_level="error", **small)["gcs_address"]

@rayrdma.replicated(machines=1)
class Tally:
    count = 0

    def add(self):
        self.count += 1
        return self.count

@ray.remote(num_cpus=0, resources={{"container": 1}})
def use(tally):
    counts = tally.add(), ray.get(tally.add.remote())
    try:
        tally.join()
    except rayrdma.EnvironmentProblem as error:
        return *counts, str(error).partition(" ")[2]

tally = Tally.remote()
options = "--block", "--num-cpus=0", f"--object-store-memory={{2**27}}", '--resources={{"container": 1}}'
subprocess.Popen([*{CONTAINER}, sys.argv[1], "start", "--address", address, *options], stdout=subprocess.DEVNULL)
print(ray.get(use.remote(tally), timeout=120))
tally.stop()
"""


class Empty:
    pass


def test_another_namespace_neither_reads_nor_registers_a_pid(tmp_path, monkeypatch):
    own = Membership(tmp_path)
    own.record_pid_namespace()
    own.assign_ids((0, 4))
    own.register(2)
    assert (own.pid(2), [*own.alive()]) == (os.getpid(), [2])
    monkeypatch.setattr(membership, "pid_namespace", lambda: "that of a container with the same /dev/shm")
    other = Membership(tmp_path)
    assert (other.pid(2), other.mutex(2), [*other.alive()]) == (None, None, [])
    with pytest.raises(DirectoryGone):
        other.claim_id()


def test_a_driver_in_another_namespace_is_told_why_it_cannot_join(tmp_path, monkeypatch):
    Membership(tmp_path).record_pid_namespace()
    monkeypatch.setattr(membership, "pid_namespace", lambda: "that of a container with the same /dev/shm")
    with pytest.raises(EnvironmentProblem, match="runs in another PID namespace; to join it, run this program in"):
        ActorRef("tally", Mock(), str(tmp_path), Mock()).log_directory()


@pytest.mark.live
@pytest.mark.slow
def test_a_caller_watches_no_gateway_by_the_pid_of_another_namespace(on_ray, monkeypatch):
    """Behind Ray Client, a caller has the id of the server's node, but its own PIDs."""
    actor = rayrdma.replicated(Empty).remote()
    gateways = actor._info.gateways
    assert gateways.is_local
    with monkeypatch.context() as patch:
        patch.setattr(gateway_selector, "pid_namespace", lambda: "that of another host")
        patch.setattr(gateway_selector, "is_process_running", lambda pid: pytest.fail("it watches a stranger"))
        gateways.select()
        assert not gateways.is_local
        assert actor.status().replicas
    actor.stop()


@pytest.mark.live
@pytest.mark.slow
def test_a_node_in_a_container_calls_an_actor_but_cannot_join_it(authenticated):
    """The program has a PID namespace of its own too, so a wrong signal can reach only its processes."""
    if os.geteuid() != 0 or subprocess.run([*CONTAINER, "true"], capture_output=True).returncode:
        pytest.skip("needs root, to create a PID namespace")
    # A namespace ends all its processes at once, so the files in /dev/shm get a file system that ends with it.
    private_shm = "sh", "-ec", 'mount -t tmpfs tmpfs /dev/shm; exec "$@"', "sh"
    command = [*CONTAINER, *private_shm, sys.executable, "-c", PROGRAM, heads.RAY]
    done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stderr
    assert "(1, 2, 'is on another node; only processes on that node can join it')" in done.stdout
