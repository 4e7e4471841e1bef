"""The gossip of `examples/gossip.py` agrees with the analysis of Demers and others (PODC'87)."""

import math
from pathlib import Path
from statistics import fmean

import pytest

from rayrdma import Experiment, RunConfig, ScalingConfig

GOSSIP = f"{Path(__file__).parents[2]}/examples/gossip.py:Gossip"


def predicted_residue(k):
    """Solve s = exp(-(k + 1)(1 - s)). From 0, the iteration converges to the root below 1."""
    residue = 0.0
    for _ in range(100):
        residue = math.exp(-(k + 1) * (1 - residue))
    return residue


@pytest.mark.parametrize(
    ("processes", "k", "seeds"),
    [
        (1000, 1, 1),
        # Fewer processes remain for a larger k, so their number varies more.
        *(pytest.param(10_000, k, seeds, marks=pytest.mark.slow) for k, seeds in {1: 2, 2: 2, 3: 3, 4: 5}.items()),
    ],
)
def test_the_residue_is_within_15_percent_of_the_analysis(processes, k, seeds):
    runs = (
        Experiment(f"{GOSSIP},k={k}", scaling=ScalingConfig(processes), run=RunConfig(seed=s)) for s in range(seeds)
    )
    results = [each.run() for each in runs]
    assert {result.verdict for result in results} == {"done"}
    assert fmean(result.metrics["residue"] for result in results) == pytest.approx(predicted_residue(k), rel=0.15)
