"""Each acknowledged result of a generated method stays true, or a call fails loudly. See `generated`."""

import pytest

import rayrdma
from tests.schedules import schedules
from tests.simulation.generated import (
    FAILURES,
    HOSTS,
    LARGE_PADDING_BYTES,
    SOURCES,
    USES,
    Method,
    Program,
    check,
    generate,
    past_its_trials,
)

ROLLBACK_HOSTS = pytest.mark.parametrize("host", ["atomic", "pooled", "pooled atomic"])
pytestmark = pytest.mark.world


@pytest.mark.slow
@pytest.mark.parametrize("seed", schedules(24))
def test_results_stay_true_or_a_call_fails(seed, tmp_path):
    check(generate(seed), tmp_path, seed)


@pytest.mark.slow
def test_the_programs_cover_every_combination():
    programs = [generate(seed) for seed in range(6000)]
    calls = {(step[0], each.host) for each in programs for step in each.steps if isinstance(step, tuple)}
    assert len(calls) == len(SOURCES) * len(USES) * 2 * len(HOSTS)


@pytest.mark.sampled
@ROLLBACK_HOSTS
@pytest.mark.parametrize("use", ["state", "both"])
def test_a_rollback_does_not_replay_a_verified_call(host, use, tmp_path):
    steps = *FAILURES, *past_its_trials(Method("global", use)), "read", "roll_back"
    assert check(Program(steps, host, verify=True), tmp_path) is None


@pytest.mark.sampled
@ROLLBACK_HOSTS
def test_a_rollback_does_not_replay_an_audited_call(host, tmp_path):
    steps = *FAILURES, *past_its_trials(Method("global", "state")), "read", "settle", "roll_back"
    assert check(Program(steps, host, padding=LARGE_PADDING_BYTES), tmp_path) is None


@pytest.mark.slow
@pytest.mark.parametrize("host", ["atomic", "pooled atomic"])
def test_a_rollback_that_changes_an_acknowledged_result_names_the_method(host, tmp_path):
    steps = *FAILURES, *past_its_trials(Method("perf_counter", "both")), "roll_back"
    error = check(Program(steps, host, padding=LARGE_PADDING_BYTES), tmp_path)
    assert isinstance(error, rayrdma.StateDiverged)
    assert "Generated.perf_counter_both" in str(error)


def test_the_new_leader_of_a_pool_audits_the_calls_that_its_predecessor_did_not(tmp_path):
    steps = "settle", *past_its_trials(Method("pid", "state")), "kill", "read", "settle", "kill"
    assert check(Program(steps, "pooled", padding=LARGE_PADDING_BYTES), tmp_path) is None
