"""The rules of the failure detector, without a process or a clock, and a mutant for each."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.mutants.mutant import mutate
from rayrdma.model.process import COUNTS_PER_INCARNATION
from rayrdma.system import failure_detector
from rayrdma.system.failure_detector import (
    ACTIVE_PERIOD_S,
    EXPECT_FAST_HEARTBEATS_S,
    HANG_TIMEOUT_S,
    HEARTBEATS_BEFORE_TIMEOUT_DECAY,
    IDLE_HEARTBEAT_INTERVAL_S,
    TIMEOUT_WITH_FLIGHTS_S,
    WAKE_UP_TIMEOUT_S,
    FailureDetector,
    HangDetector,
    Probes,
)

N, TIMEOUT, PERIOD_S = 4, 5, 1 / 64
OBSERVER = N - 1


class Observed:
    """A detector that elects the lowest trusted process, in a world that the test sets. All counts are even."""

    def __init__(self, **options):
        self.local, self.dead, self.paused, self.vouched, self.flying = set(), set(), set(), set(), set()
        facts = self.local, self.dead, self.paused, self.vouched, self.flying
        self.detector = FailureDetector(OBSERVER, N, Probes(*(f.__contains__ for f in facts)), TIMEOUT, **options)
        self.counts, self.now, self.leader, self.claimant = {}, 0.0, 0, None

    def steps(self, number, beating=()):
        """Return the suspects after some steps."""
        for _ in range(number):
            self.now += PERIOD_S
            self.counts |= {process: self.counts.get(process, 0) + 2 for process in beating}
            self.detector.step(self.now, PERIOD_S, self.counts, self.leader, self.claimant)
            self.leader = self.detector.elect(self.leader, lambda: min(self.detector.trusted()))
        return set(range(N)) - set(self.detector.trusted())

    def timeout(self, process=0):
        """Return after how many silent steps a process is suspected."""
        return next((steps for steps in range(1, 1000) if process in self.steps(1)), None)


def test_a_process_is_suspected_exactly_if_it_has_been_silent_for_its_timeout():
    for seed in range(20):
        rng, observed = random.Random(seed), Observed()
        observed.local.update(rng.sample(range(N), 2))
        rates, silent, timeouts = rng.choices((0.03, 0.3), k=N), [0] * N, [TIMEOUT] * N
        for _ in range(200):
            beating = [process for process in range(OBSERVER) if rng.random() < rates[process]]
            for process in range(OBSERVER):
                if process in beating and silent[process] >= timeouts[process]:
                    is_doubled = process in observed.local or timeouts[process] == TIMEOUT
                    timeouts[process] += timeouts[process] if is_doubled else 2 * TIMEOUT
                silent[process] = 0 if process in beating else silent[process] + 1
            observed.now += rng.choice((0, 3600))  # a pause of the observer
            assert observed.steps(1, beating) == {q for q in range(N) if silent[q] >= timeouts[q]}, seed


def test_whatever_has_happened_a_process_that_keeps_beating_leads_in_the_end_and_a_silent_one_does_not():
    for seed in range(10):
        rng, observed = random.Random(seed), Observed()
        for _ in range(10):
            observed.steps(rng.randrange(10 * TIMEOUT))
            observed.steps(1, rng.sample(range(OBSERVER), 2))
        gap, suspicions = rng.randrange(1, 10 * TIMEOUT), 0
        for _ in range(12):
            observed.steps(1, beating=[1])
            suspicions += 1 in observed.steps(gap)
        assert suspicions <= gap // (2 * TIMEOUT) + 1, seed
        observed.steps(25 * TIMEOUT, beating=[1])
        assert observed.leader == 1, seed


def test_a_count_that_goes_back_is_no_heartbeat():
    observed = Observed()
    observed.steps(3, beating=[0])
    observed.counts[0] = 2
    assert observed.timeout() == TIMEOUT


def test_only_a_remote_timeout_decays_and_only_after_prompt_heartbeats():
    for is_local, gap, timeout in (False, 0, TIMEOUT), (False, TIMEOUT, 2 * TIMEOUT), (True, 0, 2 * TIMEOUT):
        observed = Observed()
        observed.local.update([0] * is_local)
        observed.steps(TIMEOUT)
        for _ in range(HEARTBEATS_BEFORE_TIMEOUT_DECAY + 1):
            observed.steps(gap)
            observed.steps(1, beating=[0])
        assert observed.timeout() == timeout


def test_a_paused_leader_is_suspected_at_once_and_the_kernel_is_asked_about_no_follower():
    observed = Observed()
    observed.paused.update([0, 1])
    observed.dead.add(2)
    assert observed.steps(1) == {0}


def test_a_dead_leader_is_suspected_at_once_and_until_its_next_incarnation():
    observed = Observed()
    observed.steps(1, beating=[0])
    observed.dead.add(0)
    assert observed.steps(1) == {0}
    observed.dead.clear()  # its next incarnation has registered
    assert observed.steps(1, beating=[0]) == {0}, "a late heartbeat"
    observed.counts[0] = COUNTS_PER_INCARNATION
    assert not observed.steps(1)
    assert observed.timeout() == TIMEOUT, "the suspicion was right"


def test_one_election_skips_all_dead_processes():
    observed = Observed()
    observed.dead.update([0, 1])
    observed.steps(1)
    assert observed.leader == 2


def test_a_voucher_protects_the_leader_and_those_that_have_sent_a_heartbeat():
    observed = Observed()
    observed.vouched.update(range(N))
    observed.steps(1, beating=[1])
    assert observed.steps(3 * TIMEOUT + 2) == {2}
    observed.vouched.clear()
    assert observed.timeout() == TIMEOUT


def test_a_voucher_at_the_timeout_protects_any_process_for_another_timeout():
    observed = Observed(vouches_at_timeout=True)
    observed.vouched.update(range(N))
    assert not observed.steps(3 * TIMEOUT + 2)
    observed.vouched.clear()
    assert observed.timeout() == TIMEOUT - 2


def test_an_idle_leader_has_more_time_unless_a_client_has_just_been_sent_there():
    fast_s, slow_s = TIMEOUT * PERIOD_S, TIMEOUT * IDLE_HEARTBEAT_INTERVAL_S
    for fast_period_s, count, sent_to, ago_s, timeout_s in [
        (PERIOD_S, 2, 1, 0, fast_s),
        (PERIOD_S, -1, 1, 0, fast_s),
        (PERIOD_S, 3, 1, 0, slow_s),
        (PERIOD_S, 3, 0, 0, WAKE_UP_TIMEOUT_S),
        (PERIOD_S, 3, 0, EXPECT_FAST_HEARTBEATS_S, slow_s),
        (None, 3, 1, 0, fast_s),
    ]:
        observed = Observed(fast_period_s=fast_period_s)
        observed.counts[0] = count
        observed.steps(1)
        observed.detector.expect_fast_heartbeats(observed.now - ago_s, sent_to)
        assert observed.timeout() * PERIOD_S == pytest.approx(timeout_s, abs=PERIOD_S)


def test_a_claimant_that_has_lately_called_ray_has_more_time():
    fast_s = TIMEOUT * PERIOD_S
    for claimant, ago_s, timeout_s in (0, 1, TIMEOUT_WITH_FLIGHTS_S), (0, ACTIVE_PERIOD_S, fast_s), (None, 1, fast_s):
        observed = Observed()
        observed.claimant = claimant
        observed.flying.add(0)
        observed.steps(1, beating=[0])
        observed.flying.clear()
        observed.now += ago_s
        observed.steps(1, beating=[0])
        assert observed.timeout() * PERIOD_S == pytest.approx(timeout_s, abs=PERIOD_S)


def test_a_process_is_hung_while_it_stays_in_one_step_outside_a_call():
    steps = int(HANG_TIMEOUT_S)
    hang, in_call = HangDetector(), HangDetector(lambda: True)
    assert [hang.step(1, 7) for _ in range(steps + 2)] == [False] * steps + [True] * 2
    assert not hang.step(1, 8)
    assert not any(hang.step(1, None) or in_call.step(1, 7) for _ in range(2 * steps))


@pytest.mark.parametrize("patch", read_patches(Path(__file__).with_name("failure_detector.diff")), ids=lambda p: p.name)
def test_a_mutant_is_caught(patch, monkeypatch):
    (test,) = (test for name, test in globals().items() if name.startswith("test_") and patch.told_by in name)
    mutant = mutate(failure_detector, patch.name, patch.edits, {})
    for name in "FailureDetector", "HangDetector":
        monkeypatch.setitem(globals(), name, mutant[name])
    with pytest.raises(AssertionError):
        test()
