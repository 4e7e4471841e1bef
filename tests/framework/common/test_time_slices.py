"""Background work yields its core often, but never for more than half of the time."""

from types import SimpleNamespace

import pytest

from rayrdma.framework.common import time_slices


@pytest.mark.parametrize(("steps", "away_s", "yields"), [(3, 0, 0), (1000, 0, 250), (1000, 0.1, 1), (1000, 0.0059, 11)])
def test_a_job_yields_less_often_the_later_its_core_comes_back(monkeypatch, steps, away_s, yields):
    core = SimpleNamespace(now=100.0, yields=0)

    def yield_cpu():
        core.now += away_s
        core.yields += 1

    monkeypatch.setattr(time_slices, "monotonic", lambda: core.now)
    monkeypatch.setattr(time_slices, "yield_cpu", yield_cpu)
    slices = time_slices.TimeSlices()
    slices.begin()
    for _ in range(steps):
        core.now += 0.00006
        slices.yield_if_due()
    assert core.yields == yields
