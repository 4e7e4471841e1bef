"""The framework keeps its guarantees on a few fixed seeds. ``python -m tests.simulation`` runs many more."""

import pytest

from tests.simulation.actors import SOURCES
from tests.simulation.configuration import CALLER_FEATURES, INDEPENDENT_FEATURES, Configuration, draw
from tests.simulation.runner import run_seed

SEEDS = 97, 53, 222, 235
"""The cheapest comes first, because ``make test`` runs only that one."""


@pytest.mark.sampled
@pytest.mark.parametrize("seed", SEEDS)
def test_every_guarantee_holds(seed):
    if report := run_seed(seed).report:
        pytest.fail(report, pytrace=False)  # an assertion would show only its first lines


@pytest.mark.slow
def test_workflows_finish_across_upgrades_a_kill_and_a_restore():
    configuration = Configuration(
        stored=True,
        faults=("kill", "power_loss"),
        fault_count=2,
        seconds=2.0,
        think_seconds=0.4,
        max_tail=40,
        economical=True,
        calls_out=True,
        has_workflows=True,
    )
    outcome = run_seed(0, configuration=configuration)
    if outcome.report:
        pytest.fail(outcome.report, pytrace=False)
    assert outcome.recoveries["an upgrade carries over the frame of an edited function"]


@pytest.mark.slow
def test_steps_finish_across_upgrades_lost_workers_a_kill_and_a_restore():
    configuration = Configuration(
        stored=True,
        ledgers=(("a", None), ("b", None)),
        atomic=("b",),
        features=("upgrades",),
        faults=("kill", "kill_step_worker", "power_loss"),
        fault_count=6,
        seconds=2.0,
        max_tail=40,
        economical=True,
        has_steps=True,
    )
    outcome = run_seed(0, configuration=configuration)
    if outcome.report:
        pytest.fail(outcome.report, pytrace=False)
    assert outcome.recoveries["a command drops its inputs"]
    assert outcome.recoveries["a step loses its worker"]


@pytest.mark.slow
def test_named_calls_run_once_across_kills_and_restores():
    configuration = Configuration(
        stored=True,
        faults=("kill", "power_loss"),
        fault_count=4,
        seconds=3.0,
        max_tail=40,
        economical=True,
        has_named_calls=True,
    )
    if report := run_seed(0, configuration=configuration).report:
        pytest.fail(report, pytrace=False)


def test_the_fixed_seeds_use_every_feature():
    assert {feature for seed in SEEDS for feature in draw(seed).features} == {*CALLER_FEATURES, *INDEPENDENT_FEATURES}
    assert {source for seed in SEEDS for source in draw(seed).sources} == {*SOURCES}
    assert len({draw(seed).max_tail for seed in SEEDS}) > 2
    assert any(draw(seed).calls_out for seed in SEEDS)
    assert any(draw(seed).atomic for seed in SEEDS)
    assert any(draw(seed).nodes > 1 for seed in SEEDS)
    assert any("depose" in draw(seed).faults for seed in SEEDS)
