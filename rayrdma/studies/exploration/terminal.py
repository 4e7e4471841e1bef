"""What came of a search, for people at a terminal."""

from __future__ import annotations

from rich.console import Console
from rich.text import Text

from rayrdma.results.quantities import seconds, tell_count
from rayrdma.results.terminal import show_facts, show_result
from rayrdma.simulator.explore.exhaustive.exhaust import Exhausted
from rayrdma.simulator.explore.hunt import Tally

from .exhaustion import Exhaustion
from .exploration import PLAY, Exploration

READABLE = 100
"""Events of a run that is printed line by line."""


def tell_rate(tally: Tally, elapsed: float) -> str:
    """How far a search is."""
    rate = f"{tally.schedules / max(elapsed, 1e-9):,.0f} schedules/s"
    return f"{rate}, {len(tally.findings)} wrong, {len(tally.goals)} goals met"


def show_exploration(console: Console, found: Exploration) -> None:
    """A few lines; and if there is one, the smallest run that goes wrong."""
    rate = found.schedules / max(found.seconds, 1e-9)
    size = f"{found.schedules:,} schedules, {found.events:,} events in {seconds(found.seconds)}, {rate:,.0f} a second"
    jobs = f"{found.jobs} jobs" if found.engine == "sim" else f"{found.jobs} tasks at a time on Ray"
    verdict = ("nothing wrong", "bold green") if not found.violations else (f"{found.violations:,} wrong", "bold red")
    searched = f"{size} ({found.strategy}, seeds from {found.seed}, {jobs})"
    show_facts(console, found.protocol, verdict, [("searched", searched)])
    if not (found.ended or found.violations):
        console.print(Text("  none came to an end, so nothing shows that a decision comes", "yellow"))
    for goal, schedules in found.goals.items():
        console.print(Text(f"  {schedules:>11,} {goal}", "" if schedules else "yellow"))
    if found.hint is not None:
        console.print(Text(f"  {found.hint}", "dim"), soft_wrap=True)
    _show_wrong(console, found)


def tell_states(looked: Exhausted, elapsed: float) -> str:
    """How far it is."""
    rate = f"{looked.states / max(elapsed, 1e-9):,.0f} states/s"
    return f"{rate}, {len(looked.spaces)} systems, {looked.outcomes} outcomes, {len(looked.findings)} wrong"


def show_exhaustion(console: Console, found: Exhaustion) -> None:
    """A few lines; and if there is one, a run that goes wrong."""
    if found.violations:
        verdict = (f"{found.violations:,} outcomes wrong", "bold red")
    else:
        verdict = ("nothing wrong", "bold green") if found.finished else ("nothing wrong so far", "bold yellow")
    systems = tell_count(found.systems, "system")
    bounds = f"each process leads {found.elections} times at most" if found.elections > 1 else "each leads once at most"
    if found.preemptions is not None:
        bounds += f", {found.preemptions} preemptions"
    searched = f"{systems} of {found.processes} processes and {found.memories} memories, {bounds}"
    covered = f"{found.schedules:.3g} schedules" if found.finished else "not finished"
    how = "" if found.reduced else ", without reduction"
    size = f"{found.states:,} states, {found.steps:,} steps in {seconds(found.seconds)}"
    covered = f"{covered}{how}: {size}, {found.outcomes:,} outcomes"
    show_facts(console, found.protocol, verdict, [("searched", searched), ("covered", covered)])
    _show_wrong(console, found)


def _show_wrong(console: Console, found: Exploration | Exhaustion) -> None:
    for reason in found.skipped:
        console.print(Text(f"  skipped: {reason}", "yellow"), soft_wrap=True)
    for wrong in found.found:
        for what in wrong.what:
            console.print(Text(f"  {what}", "red"), soft_wrap=True)
        folder = wrong.result.folder if wrong.result is not None else None
        if wrong.events:
            console.print(f"the smallest run found that goes wrong so, of {wrong.events} events:\n")
        if wrong.result is not None:
            show_result(console, wrong.result)
        if wrong.play is not None:
            if wrong.events <= READABLE or folder is None:
                console.print(Text(f"{'' if wrong.result is None else chr(10)}{wrong.play}"), soft_wrap=True)
            file = "FILE, once these lines are in it," if folder is None else f"{folder}/{PLAY}"
            console.print(f"rayrdma play {file} runs this, also with other lines", soft_wrap=True)
        if folder is not None:
            console.print(f"rayrdma replay {folder}/replay.json runs it again", soft_wrap=True)
