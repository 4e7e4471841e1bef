"""A slow call is executed once, even if it stops the heartbeats. A call that kills two leaders is refused."""

import os
import time

import pytest
import ray

import rayrdma
from rayrdma.framework.core.consensus.serving import Server
from rayrdma.framework.core.executor.stand_alone import StandAloneExecutor
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.replica.idle_heartbeats import HeartbeatThread
from rayrdma.system.failure_detector import HANG_TIMEOUT_S
from tests.simulated import in_client

LAYOUTS = pytest.mark.parametrize("machines", [1, 3], ids=["one node", "three nodes"])
IDLE_OR_NOT = pytest.mark.parametrize("idle_s", [1, 13], ids=["active", "idle"])
GIL_OR_NOT = pytest.mark.parametrize("holds_gil", [False, True], ids=["sleeps", "holds the GIL"])
pytestmark = pytest.mark.world(nodes=3)


class Worker:
    def __init__(self):
        self.calls = 0

    def add(self):
        self.calls += 1
        return self.calls

    def work(self, seconds, holds_gil):
        return self.add()

    def divide(self, divisor):
        return self.add()


@pytest.fixture
def executions(world):
    """Make `work` slow, and `divide(0)` fatal, on a leader. Return the pids of the processes that start those calls."""
    kernel, started, without_gil = world.kernel, [], set()
    run, wait = StandAloneExecutor.run, HeartbeatThread._wait_for_next_step

    def run_slowly(executor, command):
        method, args = command[0], load(command[1])[0]
        if method == "work" or (method, list(args)) == ("divide", [0]):
            started.append(kernel.process.pid)
            if method == "divide":
                os._exit(1)
            if args[1]:
                without_gil.add(kernel.process)
            time.sleep(args[0])
            without_gil.discard(kernel.process)
        return run(executor, command)

    def wait_for_gil(thread, mutex):
        wait(thread, mutex)
        while kernel.process in without_gil:
            time.sleep(0.05)

    world.linker.patch(StandAloneExecutor, "run", run_slowly)
    world.linker.patch(HeartbeatThread, "_wait_for_next_step", wait_for_gil)
    return started


def create(idle_s=1, **options):
    worker = rayrdma.replicated(**options)(Worker).remote()
    assert worker.add() == 1
    time.sleep(idle_s)
    return worker


def start_work(world, worker, seconds, holds_gil):
    return in_client(world, lambda each: each.work(seconds, holds_gil), worker)


@pytest.mark.sampled
@LAYOUTS
@IDLE_OR_NOT
@GIL_OR_NOT
def test_a_slow_call_is_executed_once(world, executions, machines, idle_s, holds_gil):
    worker = create(idle_s, machines=machines)
    leader = worker.status().leader.pid
    slow = start_work(world, worker, HANG_TIMEOUT_S + 4, holds_gil)
    time.sleep(HANG_TIMEOUT_S + 2)
    other = in_client(world, lambda each: each.add(), worker, node=world.kernel.nodes[1])
    assert (slow.result(10), other.result(10), executions) == (2, 3, [leader])


@pytest.mark.sampled
@LAYOUTS
@GIL_OR_NOT
@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_a_leader_that_is_paused_or_killed_in_a_slow_call_is_replaced(world, executions, machines, holds_gil, fault):
    worker = create(machines=machines)
    slow = start_work(world, worker, 4, holds_gil)
    time.sleep(2)
    getattr(world.kernel, fault)(world.kernel.processes[executions[0]])
    assert slow.result(20) == 2
    assert len(executions) == 2


@pytest.mark.slow
def test_a_leader_whose_node_is_cut_off_in_a_slow_call_is_replaced(world, executions):
    worker = create(machines=3)
    nodes, leader = world.kernel.nodes, worker.status().leader.pid
    slow = in_client(world, lambda each: each.work(3, True), worker, node=nodes[1])
    time.sleep(2)
    assert executions == [leader]
    world.network.partition([world.kernel.processes[leader].node])
    assert slow.result(20) == 2


@pytest.mark.sampled
@LAYOUTS
def test_a_leader_that_hangs_outside_a_call_is_replaced(world, machines):
    worker, serve = create(machines=machines), Server.handle_request
    leader = worker.status().leader.pid
    world.linker.patch(
        Server, "handle_request", lambda *args: time.sleep(99) if os.getpid() == leader else serve(*args)
    )
    assert worker.add.options(timeout=HANG_TIMEOUT_S + 10)() == 2


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{"machines": 1}, {"machines": 3}, {"machines": 1, "replicas": 1}], ids=str)
@pytest.mark.parametrize("idle_s", [0, 13], ids=["new", "idle"])
@pytest.mark.parametrize("through_ray", [False, True], ids=["direct", "remote"])
def test_a_call_that_kills_two_leaders_is_refused(executions, options, idle_s, through_ray):
    worker = create(idle_s, **options)
    started = time.monotonic()
    with pytest.raises(rayrdma.RayrdmaError, match=r"Worker\.divide .*crashed its process twice"):
        ray.get(worker.divide.remote(0), timeout=30) if through_ray else worker.divide.options(timeout=30)(0)
    assert time.monotonic() - started < 3
    assert len(executions) == 2
    assert worker.divide(1) == 2
    time.sleep(3)
    status = worker.status()
    assert (status.whole, status.failures, len(executions)) == (True, (), 2)
