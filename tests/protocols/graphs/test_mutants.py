"""The checks catch every classical mistake in HBO."""

from __future__ import annotations

import pytest

from rayrdma.model.consensus import agreement
from tests.mutation import SeededMutant

from .mutants import MUTANTS
from .runs import ring, run_on

WORST = ("half are enough", "its own vote instead of the object's")


@pytest.mark.sampled
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_mutant_is_caught(mutant: SeededMutant) -> None:
    assert mutant.first_caught(range(mutant.budget)) is not None


@pytest.mark.parametrize("mutant", [mutant for mutant in MUTANTS if mutant.name in WORST], ids=str)
def test_the_worst_mistakes_make_two_decisions(mutant: SeededMutant) -> None:
    """Not only an invariant breaks: two processes decide differently."""
    assert any(agreement(run_on(mutant.build(), ring(4), seed).observation) is not None for seed in range(1_000))
