"""The workload draws every feature, reports its failures, and replays a seed exactly."""

import os
import re
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from tests.simulation import limits, patching, recoveries, runner
from tests.simulation.__main__ import main
from tests.simulation.checks import require
from tests.simulation.configuration import Configuration, draw, draw_dense
from tests.simulation.runner import run_seed

REPLAYED_SEED, REPLAYED_DENSE_SEED = 17, 3


def test_the_dense_draw_has_every_feature_and_fault_on_every_number_of_nodes():
    def combinations(draw):
        drawn = map(draw, range(3000))
        return {(each.nodes, each.stored, name) for each in drawn for name in (*each.features, *each.faults)}

    assert combinations(draw_dense) >= combinations(draw)


def test_every_limit_and_recovery_path_exists():
    names = [*limits.ALWAYS, *limits.WITH_TROUBLES, *limits.CHOICES, *limits.ECONOMICAL]
    for name in names:
        if name.startswith(limits.SHAPE):
            assert hasattr(patching.current("limits.POOL_SHAPE"), name.removeprefix(limits.SHAPE))
        else:
            assert isinstance(patching.current(name), int | float)
    assert all(callable(patching.current(path.function)) for path in recoveries.PATHS.values())
    with pytest.raises(LookupError, match=r"no single channel\.NO_SUCH_LIMIT"):
        patching.current("channel.NO_SUCH_LIMIT")


@pytest.mark.slow
def test_low_memory_only_delays_an_answer_that_is_replicated_by_state():
    # The seed has ``verify=True``, no follower that responds, and a call whose answer arrives while memory is low.
    outcome = run_seed(861397100)
    assert {"low_memory", "a"} <= {*draw(861397100).faults, *draw(861397100).verified}
    assert not outcome.report


def test_a_small_ring_is_overtaken_only_while_its_seed_runs():
    configuration = Configuration(
        features=("remote",), faults=("kill",), fault_count=2, seconds=0.5, economical=True, limits=(("shape.ring", 8),)
    )
    path = "a replica installs a snapshot"
    assert run_seed(0, configuration=configuration).recoveries[path]
    assert not run_seed(0, configuration=replace(configuration, limits=())).recoveries[path]


@pytest.mark.parametrize("missed", [0, 1])
def test_the_soak_fails_if_a_recovery_path_is_never_taken(monkeypatch, capsys, missed):
    taken = Counter([*recoveries.PATHS][missed:])
    monkeypatch.setattr(runner.Run, "execute", lambda run: run.history.recoveries.update(taken))
    assert main(["--seed", "0", "--all-paths"]) == missed
    assert ("1 recovery paths were never taken" in capsys.readouterr().out) == bool(missed)


@pytest.mark.slow
@pytest.mark.parametrize("dense", [False, True])
def test_a_seed_replays_in_this_process_and_under_any_hash_seed(monkeypatch, dense):
    # Another test module imports CPython's package `test`. Its name occurs in the pickle of a class from `tests`, so it
    # would be shipped and stored with the class, and a power loss would tear different writes.
    monkeypatch.delitem(sys.modules, "test", raising=False)
    seed = REPLAYED_DENSE_SEED if dense else REPLAYED_SEED
    digests = [f"{run_seed(seed, dense=dense).digest:08x}" for _ in range(2)]
    for hash_seed in "1", "2":
        result = subprocess.run(
            [sys.executable, "-m", "tests.simulation", "--seed", str(seed), *["--dense"] * dense],
            cwd=Path(__file__).parents[2],
            env=os.environ | {"PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        )
        digests += re.findall(r"digest (\w+)", result.stdout)
    assert digests == [digests[0]] * 4


@pytest.mark.parametrize("dense", [False, True])
def test_a_failure_prints_its_seed_its_configuration_and_how_to_replay_it(monkeypatch, capsys, dense):
    monkeypatch.setattr(runner.Run, "execute", lambda run: require(run.seed != 7, "seven is unlucky"))
    assert main(["--first", "5", "--seconds", "inf", "--exit-first", *["--dense"] * dense]) == 1
    output = capsys.readouterr().out
    assert "Seed 7: seven is unlucky\nConfiguration(nodes=" in output
    assert f"dense={dense}" in output
    assert f")\nReplay with: python -m tests.simulation --seed 7{' --dense' * dense} --verbose" in output
    assert output.endswith("1 x seven is unlucky: seeds 7\n3 seeds from 5, 1 failed\n")
