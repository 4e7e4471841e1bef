"""The mutants still apply, and the search judges them correctly. ``make soak`` searches for all of them."""

import itertools
import tempfile
from dataclasses import replace

import pytest

from rayrdma.laboratory.mutants.mutant import StaleMutant
from tests.simulation.configuration import draw
from tests.simulation.mutants import mutant
from tests.simulation.mutants.__main__ import main
from tests.simulation.mutants.mutant import MUTANTS, Mutant
from tests.simulation.mutants.needs import NEEDS, cost
from tests.simulation.mutants.search import SAMPLE_SEEDS, configuration_of, seeds_for
from tests.simulation.runner import Outcome

ONE_SEED_S = 1e-9
FIRST_STEP = "\n    def _create(self) -> None:\n"
"""A line of the manager that every seed executes at its start."""


@pytest.fixture(autouse=True)
def copies_in_tmp_path(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def failing_with(statement):
    return Mutant("failing", ".", ((FIRST_STEP, f"{FIRST_STEP}        {statement}\n"),))


@pytest.mark.parametrize("name", MUTANTS)
def test_a_mutant_applies_and_compiles(name):
    sources = MUTANTS[name].patched_sources()
    assert sources
    for path, text in sources.items():
        compile(text, path, "exec")


@pytest.mark.parametrize("snippet", ["\nno such line\n", "\nimport time\n"])
def test_a_snippet_must_occur_exactly_once(snippet):
    with pytest.raises(StaleMutant, match="must occur once"):
        Mutant("stale", ".", ((snippet, "\n"),)).patched_sources()


def test_each_mutant_has_needs_that_some_seed_meets():
    assert NEEDS.keys() == MUTANTS.keys()
    sample = [configuration_of(seed) for seed in range(SAMPLE_SEEDS)]
    assert [name for name, is_suitable in NEEDS.items() if not any(map(is_suitable, sample))] == []


def test_the_search_skips_unsuitable_and_costly_seeds():
    chosen = list(itertools.islice(seeds_for("cancelled_timer_fires", 100), 5))
    drawn = {seed: configuration_of(seed) for seed in range(100, chosen[-1] + 1)}
    suitable = [seed for seed in drawn if "timers" in drawn[seed].features]
    cheapest_first = sorted(suitable, key=lambda seed: cost(drawn[seed]))
    assert len(suitable) > 5
    assert chosen == sorted(cheapest_first[:5])


@pytest.mark.slow
def test_the_workload_finds_a_mutant_that_shows_under_any_schedule(capsys):
    first = next(seed for seed in itertools.count(0, 2) if "upgrades" in draw(seed).features and not draw(seed).stored)
    assert main(["upgrade_ignores_captured_values", "--first", str(first), "--seconds", "200"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].endswith("an upgrade had no effect")
    assert lines[-1] == "1 of 1 mutants were found"


@pytest.mark.slow
def test_a_missing_name_does_not_count():
    with pytest.raises(StaleMutant, match="uses a missing name"):
        failing_with("no_such_name").search(ONE_SEED_S)


@pytest.mark.slow
def test_a_violation_that_is_not_the_symptom_does_not_count():
    found = replace(failing_with("raise KeyError"), symptom="a queue item is lost").search(ONE_SEED_S)
    assert (found.violation, [seed for seed, _ in found.unrelated]) == ("", [0])


@pytest.mark.slow
def test_a_seed_that_the_shipped_code_fails_too_does_not_count(monkeypatch):
    monkeypatch.setattr(mutant, "run_seed", lambda seed, dense: Outcome(seed, 0, "", "a bug"))
    found = failing_with("raise KeyError").search(ONE_SEED_S)
    assert (found.violation, found.unrelated) == ("", [[0, "the shipped code fails too: a bug"]])
