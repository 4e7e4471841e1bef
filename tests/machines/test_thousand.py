"""A thousand live processes on three nodes, of which one is lost in the middle of a round."""

import pytest

from tests.machines import hosts

pytestmark = [pytest.mark.machines, pytest.mark.timeout(900), pytest.mark.usefixtures("able")]

PROGRAM = """
import time
import ray
from rayrdma import *
from tests.machines.hosts import act, tell

ray.init("auto", log_to_driver=False)
scaling = ScalingConfig(topology=make_topology("random-regular", processes=1000, degree=8), machines=3)

def run(protocol, *faults, activity=None):
    began = time.monotonic()
    config = RunConfig("ray", timeout=120)
    result = Experiment(protocol, scaling=scaling, faults=faults, run=config).run(activity=activity)
    seconds = time.monotonic() - began
    tell([result.verdict, result.reason, result.never_struck, result.transports, result.losses, seconds])

def kill_once(what, done, total, commands=["kill 2"]):
    if what == "running the surviving processes" and commands:
        act(commands.pop())

crashes = CrashSet("random", 0.5), CrashSet("random", 0.1, After("swap", 1))
run("hybrid-ben-or-common-coin", *crashes)
run("mm-paxos-linear", Crash(process=0, at=After("send", 500)), *crashes)
run("hybrid-ben-or-common-coin", MachineCrash(2), CrashSet("random", 0.4))
slow = Partition((("p0",), tuple(f"p{id}" for id in range(1, 1000))), 0, 3, slow=5)  # keeps the round open
run("mm-paxos-linear", slow, activity=kill_once)
"""


def test_they_decide_or_the_run_says_who_is_missing():
    with hosts.machines():
        runs = hosts.run("-c", PROGRAM)
    print(*runs, sep="\n")
    verdicts, (ben_or, linear, _, lost), never_struck, transports, losses, _ = zip(*runs, strict=True)
    assert verdicts == ("decided", "decided", "blocked", "decided")
    assert not any(never_struck)
    assert transports == ({"tcp": 9000},) * 4
    assert ben_or.startswith("400 of 1000 processes decided")
    assert linear.startswith("399 of 1000 processes decided")
    assert losses[:3] == ([], [], [])
    assert losses[3][0] == "node2 was unreachable"
    assert lost.startswith("685 of 1000 processes decided")
