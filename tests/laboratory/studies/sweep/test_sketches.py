"""A sketch is small, and gives the CDF and the timeline of the values that it stands for."""

import math

import msgspec
import numpy as np
import pytest

from rayrdma.laboratory.studies.sweep.sketches import pooled_cdf, sketch, timelines


@pytest.mark.parametrize("count", [100_000, pytest.param(10_000_000, marks=pytest.mark.slow)])
def test_many_values_take_a_few_kilobytes_and_keep_their_distribution(count):
    rng = np.random.default_rng(0)
    values = np.where(rng.random(count) < 0.3, 1.0, rng.lognormal(size=count))
    small = sketch(rng.uniform(0, 1000, count), values, 1000)
    assert len(msgspec.json.encode(small)) < 20_000
    cdf, ordered = pooled_cdf([small]), np.sort(values)
    assert (cdf.x[0], cdf.x[-1], sum(small.counts)) == (values.min(), values.max(), count)
    x = ordered[:: count // 10_000]
    drawn = cdf.value[np.searchsorted(cdf.x, x, side="right") - 1]
    error = np.searchsorted(ordered, x, side="right") / count - drawn
    assert 0 <= error.min() <= error.max() <= 0.005
    assert error[-10:].max() < 0.0002


def test_the_cdf_weighs_each_value_equally_and_has_the_spread_of_the_runs():
    cdf = pooled_cdf([sketch([0] * 30, [1] * 30, None), sketch([0] * 90, [1] * 45 + [2] * 45, None)])
    assert np.array(cdf).tolist() == [[1, 2], [75 / 120, 1], [0.5, 1], [1, 1]]


@pytest.mark.parametrize("runs", [10, 11, 12])
def test_the_cdf_of_many_runs_keeps_the_step_of_a_frequent_value(runs):
    rng = np.random.default_rng(0)
    values = np.hstack([rng.uniform(0, 1, (runs, 300)), np.full((runs, 400), 5), rng.uniform(100, 200, (runs, 300))])
    cdf = pooled_cdf([sketch(np.zeros(1000), each, None) for each in values])
    drawn = cdf.value[np.searchsorted(cdf.x, [4, 5, 50], side="right") - 1]
    assert drawn == pytest.approx([0.3, 0.7, 0.7], abs=0.005)


def test_runs_with_one_value_each_give_one_cdf_without_a_band():
    cdf = pooled_cdf([sketch([0], [value], None) for value in (3, 1, 2, 2)])
    assert np.array(cdf).tolist() == [[1, 2, 3], *[[0.25, 0.75, 1]] * 3]


def test_an_outage_has_a_rate_of_zero_and_no_value_and_a_short_last_bin_has_its_true_rate():
    times = [time + 0.5 for time in range(1005) if not 300 <= time < 500]
    rate, mean = timelines([sketch(times, [7] * len(times), 1005)], runs=1)
    assert (rate.x[1], rate.x[-1]) == (10, 1005)
    assert rate.value.tolist() == [1000] * 30 + [0] * 20 + [1000] * 51
    assert np.nan_to_num(mean.value).tolist() == [7] * 30 + [0] * 20 + [7] * 51


@pytest.mark.parametrize("duration", [100, 1000, 1005])
def test_a_steady_rate_has_no_spike_at_the_end(duration):
    rate, _ = timelines([sketch(range(duration + 1), [7] * (duration + 1), duration)], runs=1)
    assert {*rate.value.tolist()} == {1000}


def test_runs_of_different_lengths_merge_and_a_run_without_notes_counts():
    rate, mean = timelines([sketch([0, 1, 3], [1, 2, 6], None), sketch([0, 400], [7, 5], None)], runs=4)
    assert (rate.x[1], rate.value[0], rate.low[0], rate.high[0]) == (4, 250, 0, 750)
    assert (mean.value[0], mean.low[0], mean.high[0], mean.value[-1]) == (4, 3, 7, 5)


def test_only_finite_values_are_drawn():
    assert sketch([0, 1], [math.nan, math.inf], None) is None
    assert sketch([0, 1], [math.nan, 2], None).values == [2]
