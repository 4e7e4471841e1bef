"""What a person sees of a run in a terminal."""

from __future__ import annotations

import io

from rich.console import Console

from rayrdma import Crash, Experiment, RunConfig
from rayrdma.laboratory.results.terminal import show_result


def test_a_blocked_run_says_why() -> None:
    shown = io.StringIO()
    result = Experiment("disk-paxos", faults=[Crash(memory=0), Crash(memory=2)], run=RunConfig(seed=7)).run()
    show_result(Console(file=shown, width=80), result)
    lines = shown.getvalue().splitlines()
    assert lines[0] == "disk-paxos  blocked"
    assert lines[1].startswith("  why         p0 needs 2 of 3 memories, 1 alive")
    assert all(line == line.rstrip() for line in lines)
    assert "  rounds      1, seed 7" in lines
