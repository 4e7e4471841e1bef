"""Layouts with one mistake in them: the tests of the layout have to find each out."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from rayrdma.laboratory.mutants.diff import Edit, Patch, read_patches
from rayrdma.laboratory.mutants.mutant import mutate
from rayrdma.model.permissions import everyone, exclusive_writer
from rayrdma.model.regions import Region
from rayrdma.transports.verbs import layout

from . import test_verbs_layout as tests

MUTANTS = read_patches(Path(__file__).with_name("verbs_layout.diff"))
"""Each says which test finds it."""


def use(monkeypatch: pytest.MonkeyPatch, name: str, edits: Iterable[Edit]) -> dict[str, Any]:
    """Let the tests hold a layout with these edits to what they ask for."""
    mutant = mutate(layout, name, edits, {})
    for known in ("TORN", "inline_word", "inline_value", "slot_word", "whole_word", "layout_of"):
        monkeypatch.setattr(tests, known, mutant[known])
    in_place = Region("slots", 3, exclusive_writer(0, tests.N), register_bytes=tests.LIMIT)
    committed = Region("open", 3, everyone(tests.N), register_bytes=tests.LIMIT)
    monkeypatch.setattr(tests, "IN_PLACE", mutant["InPlace"](in_place))
    monkeypatch.setattr(tests, "COMMITTED", mutant["Committed"](committed, tests.N))
    monkeypatch.setattr(tests, "Committed", mutant["Committed"])
    return mutant


def hold(mutant: dict[str, Any], name: str) -> None:
    """Run the test of this name, in each of its cases; what these expect is a class of the layout's."""
    test = getattr(tests, f"test_{name.replace(' ', '_')}")
    if not hasattr(test, "pytestmark"):
        return test()
    for *case, expected in test.pytestmark[0].args[1]:
        test(*case, mutant[expected.__name__])


@pytest.mark.slow
@pytest.mark.parametrize("patch", MUTANTS, ids=lambda patch: patch.name)
def test_a_mistake_is_found(monkeypatch: pytest.MonkeyPatch, patch: Patch) -> None:
    mutant = use(monkeypatch, patch.name, patch.edits)
    with pytest.raises(AssertionError):
        hold(mutant, patch.told_by)


@pytest.mark.sampled
@pytest.mark.parametrize("test", sorted({patch.told_by for patch in MUTANTS}))
def test_without_a_mistake_nothing_is_found(monkeypatch: pytest.MonkeyPatch, test: str) -> None:
    hold(use(monkeypatch, "honest", ()), test)
