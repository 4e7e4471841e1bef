"""A thousand live processes on Ray, with each kind of fault and with code that misbehaves."""

import itertools
import os
import signal
import subprocess
import sys

import pytest

from rayrdma import (
    After,
    Byzantine,
    Crash,
    CrashSet,
    Experiment,
    Partition,
    Pause,
    ProtocolError,
    Restart,
    RunConfig,
    ScalingConfig,
    make_topology,
)
from rayrdma.actors.coordinator import Coordinator
from rayrdma.model.errors import NotGivingWay
from rayrdma.protocols import MMPaxosLinear
from tests.cli.command import Command

pytestmark = [pytest.mark.live, pytest.mark.slow]

GRAPH = "--engine", "ray", "--topology", "random-regular", "--degree", "8", "--processes", "1000"


def experiment(protocol=MMPaxosLinear, *faults, per_actor=500, timeout=120, **options):
    topology = make_topology("random-regular", processes=1000, degree=8)
    scaling = ScalingConfig(topology=topology, processes_per_actor=per_actor)
    return Experiment(protocol, scaling=scaling, faults=faults, run=RunConfig("ray", timeout=timeout, **options))


@pytest.mark.parametrize("transport", ["shm", "ray-channel"])
def test_the_survivors_decide_and_the_summary_fits_on_a_screen(on_ray, capsys, tmp_path, transport):
    options = "--crash", "random:0.5,random:0.1@swap:5", "--transport", transport, "--timeout", 120, "--out", tmp_path
    ran = Command(capsys)("run", "hybrid-ben-or-common-coin", *GRAPH, *options)
    assert ran.code == 0, ran
    assert "by 400 processes" in ran.output
    assert f"{transport} for 9000 pairs" in ran.output
    assert len(ran.output.splitlines()) < 20


def test_all_kinds_of_fault_together(on_ray):
    # These still reach the memories. A hundred would represent a majority with their neighbours, and might decide.
    cut_off = [f"p{process}" for process in range(490, 510)]
    others = [name for process in range(1000) if (name := f"p{process}") not in cut_off]
    result = experiment(
        MMPaxosLinear,
        Crash(process=0, at=After("send", 300)),
        Pause(1, 0, 2),
        Restart(7, 0),
        Byzantine(9, "silent"),
        Crash(memory=5, at=After("swap", 1)),
        Crash(memory=6),
        Partition((tuple(cut_off), tuple(others)), 0, 1000),
        transport="ray-channel",
    ).run()
    assert (result.verdict, result.never_struck) == ("decided", [])
    assert result.decisions.keys() == {*others} - {"p0", "p9"}
    assert result.reason.endswith("; each of 20 processes (p490-p509) was cut off")


def test_the_worst_set_is_survived_up_to_the_bound_and_a_blocked_run_is_explained_briefly(on_ray):
    assert experiment(MMPaxosLinear, CrashSet("worst")).run().verdict == "decided"
    result = experiment(MMPaxosLinear, CrashSet("worst", 0.95)).run()
    assert result.verdict == "blocked"
    assert "of 1000, needs > 500" in result.reason
    assert len(result.reason) < 500


def test_lost_hosts_are_survived_or_named(on_ray):
    with Coordinator.start(experiment().scenario()) as coordinator:
        os.kill(coordinator.pids()["p0"], signal.SIGKILL)
        assert len(coordinator.run_round(1).decisions) == 500
        os.kill(coordinator.pids()["m0"], signal.SIGKILL)
        observation = coordinator.run_round(2)
    assert len(observation.undecided) == 500
    assert observation.losses == ["node0 has lost 500 processes (p0-p499)", "node0 has lost 500 memories (m0-m499)"]


class Spinning(MMPaxosLinear):
    async def propose(self, value):
        for _ in itertools.repeat(None) if self.process.id == 500 else ():
            pass
        await super().propose(value)


class Raising(MMPaxosLinear):
    async def propose(self, value):
        await super().propose(1 // (self.process.id - 500))


@pytest.mark.parametrize(
    ("protocol", "error", "text"),
    [
        (Spinning, NotGivingWay, r"^p500 has not yielded .*in propose.* holds up 999 more"),
        (Raising, ProtocolError, r"^p500's protocol raised ZeroDivisionError"),
    ],
)
def test_one_bad_process_among_999_is_named(on_ray, protocol, error, text):
    with pytest.raises(error, match=text):
        experiment(protocol, per_actor=1000).run()


def test_a_thousand_memories_need_fewer_files(private, tmp_path):
    command = ["prlimit", "--nofile=512", sys.executable, "-m", "rayrdma", "run", "mm-paxos-linear", *GRAPH, "--json"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
