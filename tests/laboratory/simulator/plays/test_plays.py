"""Every play goes as it is written below it. ``python -m tests.laboratory.simulator.plays`` rewrites that."""

from __future__ import annotations

from pathlib import Path

import pytest

from rayrdma.laboratory.results.transcript import format_case_result
from rayrdma.laboratory.simulator.explore.play import read_play

BELOW = "\n# What happens:\n"
PLAYS = sorted(Path(__file__).parent.glob("*.txt"))


def perform(text: str) -> str:
    """A play, and below it what comes of it."""
    play = text.partition(BELOW)[0]
    return play + BELOW + "".join(f"# {line}\n" for line in format_case_result(read_play(text).run()))


@pytest.mark.parametrize("play", PLAYS, ids=lambda play: play.stem)
def test_play(play: Path) -> None:
    text = play.read_text()
    assert perform(text) == text


def test_a_play_that_goes_otherwise_is_noticed() -> None:
    text = PLAYS[0].read_text()
    changed = text.replace("decides", "refuses")
    assert changed != text
    assert perform(changed) != changed
