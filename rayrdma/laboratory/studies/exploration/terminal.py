"""Print the progress and the results of `rayrdma explore`."""

from __future__ import annotations

from rich.console import Console
from rich.text import Text

from rayrdma.laboratory.results.folder import full_path
from rayrdma.laboratory.results.quantities import format_count, seconds
from rayrdma.laboratory.results.terminal import show_result
from rayrdma.laboratory.simulator.explore.exhaustive.exhaust import ExhaustiveResult
from rayrdma.laboratory.simulator.explore.hunt import Tally
from rayrdma.terminal import show_facts

from .exhaustion import Exhaustion
from .exploration import PLAY_FILE, Exploration

UNKNOWN_VERDICT = "unknown", "bold yellow"
MAX_PRINTED_EVENTS = 100
"""The longest run, in events, that is printed in full when it is also saved to a file."""


def format_search_progress(tally: Tally, elapsed: float) -> str:
    """Return the progress line of a random search."""
    rate = f"{tally.schedules / max(elapsed, 1e-9):,.0f} schedules/s"
    return f"{rate}, {len(tally.findings)} wrong, {len(tally.goals)} goals met"


def show_exploration(console: Console, found: Exploration) -> None:
    """Print a summary of a random search, followed by the smallest failing runs, if there are any."""
    rate = found.schedules / max(found.seconds, 1e-9)
    size = f"{found.schedules:,} schedules, {found.events:,} events in {seconds(found.seconds)}, {rate:,.0f} per second"
    jobs = format_count(found.jobs, "job") if found.engine == "sim" else f"{found.jobs} tasks at a time on Ray"
    verdict = UNKNOWN_VERDICT if found.untested else ("nothing wrong", "bold green")
    if found.violations:
        verdict = f"{found.violations:,} wrong", "bold red"
    searched = f"{size} ({found.strategy}, seeds from {found.seed}, {jobs})"
    show_facts(console, found.protocol, verdict, [("searched", searched), *_why_unknown(found)])
    if not found.violations and (cut_short := found.schedules - found.ended):
        console.print(Text(f"  {cut_short:>11,} were cut short, and show nothing about termination", "yellow"))
    if found.goals:
        console.print(Text("  coverage: the schedules in which", "dim"))
    for goal, schedules in found.goals.items():
        console.print(Text(f"  {schedules:>11,} {goal}", "" if schedules else "yellow"))
    if found.hint is not None:
        console.print(Text(f"  {found.hint}", "dim"), soft_wrap=True)
    _show_wrong(console, found)


def format_exhaustive_progress(searched: ExhaustiveResult, elapsed: float) -> str:
    """Return the progress line of an exhaustive search."""
    rate = f"{searched.states / max(elapsed, 1e-9):,.0f} states/s"
    return f"{rate}, {len(searched.spaces)} systems, {searched.outcomes} outcomes, {len(searched.findings)} wrong"


def show_exhaustion(console: Console, found: Exhaustion) -> None:
    """Print a summary of an exhaustive search, followed by a failing run, if there is one."""
    if found.violations:
        verdict = (f"{found.violations:,} outcomes wrong", "bold red")
    elif found.untested:
        verdict = UNKNOWN_VERDICT
    else:
        verdict = "nothing wrong", "bold green"
    systems = format_count(found.systems, "system")
    bounds = f"each process leads {found.elections} times at most" if found.elections > 1 else "each leads once at most"
    if found.preemptions is not None:
        bounds += f", {found.preemptions} preemptions"
    searched = f"{systems} of {found.processes} processes and {found.memories} memories, {bounds}"
    covered = f"{found.schedules:.3g} schedules" if found.finished else "not finished"
    how = "" if found.reduced else ", without reduction"
    size = f"{found.states:,} states, {found.steps:,} steps in {seconds(found.seconds)}"
    covered = f"{covered}{how}: {size}, {found.outcomes:,} outcomes"
    show_facts(console, found.protocol, verdict, [("searched", searched), ("covered", covered), *_why_unknown(found)])
    if found.hint is not None and not found.violations:
        console.print(Text(f"  {found.hint}", "yellow"), soft_wrap=True)
    _show_wrong(console, found)


def _why_unknown(found: Exploration | Exhaustion) -> list[tuple[str, str]]:
    return [("why", line) for line in found.untested]


def _show_wrong(console: Console, found: Exploration | Exhaustion) -> None:
    for reason in found.skipped:
        console.print(Text(f"  skipped: {reason}", "yellow"), soft_wrap=True)
    for wrong in found.found:
        for what in wrong.what:
            console.print(Text(f"  {what}", "red"), soft_wrap=True)
        folder = wrong.result.folder if wrong.result is not None else None
        if wrong.events:
            console.print(f"the smallest failing run found has {wrong.events} events:\n")
        if wrong.result is not None:
            show_result(console, wrong.result)
        if wrong.play is not None:
            if wrong.events <= MAX_PRINTED_EVENTS or folder is None:
                console.print(Text(f"{'' if wrong.result is None else chr(10)}{wrong.play}"), soft_wrap=True)
            file = "FILE (save the lines above in it)" if folder is None else full_path(folder, PLAY_FILE)
            console.print(f"rayrdma play {file} runs this schedule, which you can edit", soft_wrap=True)
        if folder is not None:
            console.print(f"rayrdma replay {full_path(folder, 'replay.json')} runs it again", soft_wrap=True)
