"""HBO at scale on Ray: shards as actors, killed, interrupted; see `test_clusters` for two nodes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import pytest
import ray

from rayrdma.actors.shards import shards_on_ray, spread
from rayrdma.clusters.topology import make_topology
from rayrdma.laboratory.simulator.batch.population import Population
from rayrdma.laboratory.simulator.batch.rounds import LocalShards, run_rounds
from rayrdma.laboratory.simulator.batch.shard import COMMON, Setting
from rayrdma.laboratory.studies.scale.run import ScaleConfig, run_scale
from tests.cli.command import start
from tests.leftovers import actors, processes, wait_for, wait_until_gone

pytestmark = pytest.mark.live

GRAPH = make_topology("random-regular", processes=2000, degree=16)
ENDLESS = (
    *("-m", "rayrdma", "scale", "--topology", "random-regular", "--degree", "16", "--processes", "2000"),
    *("--shards", "2", "--coin", "local", "--max-rounds", "1000000000"),
)
"""With local coins and mixed inputs: nobody will ever decide."""


@pytest.mark.sampled
@pytest.mark.parametrize("arrival", ["asynchronous", "synchronous"])
def test_2000_processes_on_ray_take_the_course_that_they_take_in_one_process(on_ray: str, arrival: str) -> None:
    def course(**more: Any) -> dict[str, Any]:
        config = ScaleConfig(GRAPH, "random", 0.7, coin="common", arrival=arrival, seed=5, **more)
        result = run_scale(config)
        assert result.verdict == "decided"
        assert result.peak_bytes > 2**20
        other = ("seconds", "phase_seconds", "peak_bytes", "engine", "shards", "machines")
        return {name: value for name, value in msgspec.to_builtins(result).items() if name not in other}

    assert course(shards=3) == course(engine="sim")


@pytest.mark.slow
@pytest.mark.parametrize("step", ["agree", "hear"])
def test_a_run_goes_on_without_a_shard_that_dies_in_a_phase(on_ray: str, step: str) -> None:
    """As if it had crashed before the phase, also when all its messages of the phase are there to be read."""
    n, phase = GRAPH.n, 3
    population = Population(np.ones(n, bool), np.arange(n, dtype=np.int8) % 2, *GRAPH.closed())
    setting = Setting(0, COMMON)
    here = LocalShards(setting, population, 4)
    expected = run_rounds(
        here, 9, lambda stage: (stage.round, stage.phase, stage.decided) == (2, "P", 0) and here.lose([2])
    )
    with shards_on_ray(setting, population, 4, None) as shards:
        call, victim = shards.call, shards.shards[2]

        def call_or_kill(method: str, *arguments: Any) -> list[Any]:
            if (method, arguments[0]) == (step, phase) and victim in shards.shards:
                if method != "agree":
                    ray.wait(list(arguments[1:]), num_returns=4)
                ray.kill(victim)
            return call(method, *arguments)

        shards.call = call_or_kill  # type: ignore[method-assign]
        course = run_rounds(shards, 9)
    assert shards.spans == here.spans == [(0, 500), (500, 1000), (1500, 2000)]
    assert (course.value, course.rounds, course.own, course.told) == (
        (expected.value, expected.rounds, expected.own, expected.told)
    )
    assert course.taken.tolist() == expected.taken.tolist()
    assert course.own + course.told == 1500


def await_first_phase(run: subprocess.Popen[str], folder: Path) -> None:
    wait_for(lambda: list(folder.glob("scale/*")) or run.poll() is not None, "the first phase")
    assert run.poll() is None, run.communicate()


def shard_pids(mark: str) -> list[int]:
    return [pid for pid, command in actors(mark).items() if command.startswith("ray::ShardHost")]


@pytest.mark.slow
def test_the_command_says_that_too_many_were_lost(private: tuple[str, Path], tmp_path: Path) -> None:
    mark, _ = private
    run = start(*ENDLESS, "--json", "--out", str(tmp_path))
    await_first_phase(run, tmp_path)
    os.kill(wait_for(lambda: shard_pids(mark), "a shard")[0], signal.SIGKILL)
    output, errors = run.communicate()
    assert (run.returncode, errors) == (2, "")
    result = json.loads(output)
    assert result["verdict"] == "unknown"
    assert result["reason"] == "1000 processes were lost with their shards; represented 1000 of 2000, needs > 1000"
    assert (result["survivors"], result["represented"], result["lost"]) == (1000, 1000, 1000)
    assert [(machine["processes"], machine["lost"]) for machine in result["machines"]] == [(2000, 1000)]
    wait_until_gone(lambda: processes(mark))


@pytest.mark.slow
def test_ctrl_c_is_one_line_and_leaves_nothing(private: tuple[str, Path], tmp_path: Path) -> None:
    mark, _ = private
    run = start(*ENDLESS, "--json", "--out", str(tmp_path))
    await_first_phase(run, tmp_path)
    wait_for(lambda: len(shard_pids(mark)) == 2, "both shards")
    os.killpg(run.pid, signal.SIGINT)
    output, errors = run.communicate()
    assert (run.returncode, output, errors) == (130, "", "rayrdma: interrupted\n")
    wait_until_gone(lambda: processes(mark))


def test_a_node_gets_shards_in_proportion_to_its_cpus() -> None:
    assert spread(4, {"a": 2.0, "b": 2.0}) == ["a", "b", "a", "b"]
    assert spread(6, {"a": 4.0, "b": 2.0, "head": 0.0}) == ["a", "a", "b", "a", "a", "b"]
    assert spread(3, {"a": 0.0, "b": 0.0}) == ["a", "b", "a"]
    assert spread(1, {"a": 1.0, "b": 8.0}) == ["b"]
