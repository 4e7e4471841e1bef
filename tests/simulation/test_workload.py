"""A few fixed seeds of the workload, and its replay. ``python -m tests.simulation`` runs many more."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation import runner
from tests.simulation.__main__ import main
from tests.simulation.actors import SOURCES
from tests.simulation.checks import require
from tests.simulation.configuration import CALLER_FEATURES, INDEPENDENT_FEATURES, draw, draw_dense
from tests.simulation.runner import run_seed

SEEDS = 0, 1, 2, 6, 7, 8, 9, 12, 14, 17, 23
REPLAYED_SEED = 14


@pytest.mark.parametrize("seed", SEEDS)
def test_every_guarantee_holds(seed):
    assert run_seed(seed).report == ""


def test_the_fixed_seeds_use_every_feature():
    assert {feature for seed in SEEDS for feature in draw(seed).features} == {*CALLER_FEATURES, *INDEPENDENT_FEATURES}
    assert {source for seed in SEEDS for source in draw(seed).sources} == {*SOURCES}
    assert len({draw(seed).max_tail for seed in SEEDS}) > 2
    assert any("depose" in draw(seed).faults for seed in SEEDS)


def test_the_dense_draw_has_every_feature_and_fault_on_every_number_of_nodes():
    def combinations(draw):
        drawn = map(draw, range(3000))
        return {(each.nodes, each.stored, name) for each in drawn for name in (*each.features, *each.faults)}

    assert combinations(draw_dense) >= combinations(draw)


@pytest.mark.parametrize("dense", [False, True])
def test_a_seed_replays_in_this_process_and_under_any_hash_seed(monkeypatch, dense):
    # Another test module imports CPython's package `test`. Its name occurs in the pickle of a class from `tests`, so it
    # would be shipped and stored with the class, and a power loss would tear different writes.
    monkeypatch.delitem(sys.modules, "test", raising=False)
    digests = [f"{run_seed(REPLAYED_SEED, dense=dense).digest:08x}" for _ in range(2)]
    for hash_seed in "1", "2":
        result = subprocess.run(
            [sys.executable, "-m", "tests.simulation", "--seed", str(REPLAYED_SEED), *["--dense"] * dense],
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
