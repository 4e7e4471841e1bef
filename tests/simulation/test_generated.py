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


@pytest.mark.sampled
@pytest.mark.parametrize("failure", ["kill", "restore"])
@pytest.mark.parametrize("padding", [LARGE_PADDING_BYTES, 2 << 20], ids=["small", "large"])
@pytest.mark.parametrize("host", ["alone", "pooled"])
@pytest.mark.parametrize("source", ["pid", "random"])
def test_a_state_that_no_digest_covers_is_served_only_if_two_replays_agree(source, host, padding, failure, tmp_path):
    method = Method(source, "state")
    steps = (method, False), "settle", *past_its_trials(method), "read", failure
    error = check(Program(steps, host, padding=padding), tmp_path)
    assert ("Generated.pid_state" in str(error)) if source == "pid" else (error is None)


@pytest.mark.sampled
@pytest.mark.parametrize("source", ["hash", "random"])
def test_the_only_replica_replays_twice(source, tmp_path):
    method = Method(source, "state")
    steps = (method, False), "settle", *past_its_trials(method), "kill"
    error = check(Program(steps, replicas=1, padding=LARGE_PADDING_BYTES), tmp_path)
    assert ("two replays of Generated.hash_state" in str(error)) if source == "hash" else (error is None)
