"""The sentences below each figure that say how it was measured."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from rayrdma.laboratory.faults.plan import After, Crash, Down, Pause, Restart
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.results.quantities import format_count
from rayrdma.laboratory.sites import Sites

from .faults import CHOICES, MAX_NAMED_PARTIES
from .grid import Grid
from .labels import OF_LINKS, TIME
from .rows import Row
from .settings import ARRAY, LIVE, SIMULATED
from .vary import LINKS, RUN

ENGINE_NAMES = {SIMULATED: "in the simulator", LIVE: "live on Ray", ARRAY: "in the array engine"}
OFFSET = "Series are slightly offset."
MAX_FAULT_CHARACTERS = 150


def join_sentences(*sentences: str) -> str:
    """Join the sentences that are not empty."""
    return " ".join(filter(None, sentences))


def describe_method(rows: Sequence[Row], subject: str, constants: str = "") -> str:
    """Return the sentence that names the engine and the number of runs.

    Args:
        subject: the only protocol, if the legend does not name it.
        constants: the values that all runs share, such as ``n = 3``.
    """
    row = rows[0]
    # With links, the constant schedule adds nothing to what the caption says about those.
    names_schedule = row.engine == SIMULATED and not (row.links and row.schedule == "constant")
    details = [f"{ENGINE_NAMES[row.engine]}{f' ({row.schedule} schedule)' * names_schedule}"]
    details += [f"with {constants}"] if constants else []
    if any(each.fraction for each in rows):
        is_worst = any(part.strip().partition("@")[0] == "worst" for part in row.crash.split(","))
        details.append("with the worst crashes found" if is_worst else "with random crashes")
    runs = format_count(1 + max(each.seed for each in rows), "run")
    return f"{f'{subject}, measured' if subject else 'Measured'} {', '.join(details)}; {runs} per point."


def describe_missing(present: int, runs: int) -> str:
    """Count the runs without a value. They may be the worst ones, such as those that never detect a crash."""
    return f"{runs - present:,} of the {runs:,} runs have no value, and are left out." if present < runs else ""


def describe_conditions(grid: Grid) -> str:
    """Return the sentences about the duration, the links and the faults, or nothing if there are none."""
    settings, sentences = grid.settings, []
    if settings.duration is not None and all(axis.owner != RUN for axis in grid.axes):
        sentences.append(f"Each lasts {TIME.format(settings.duration)}.")
    varied = [axis.setting for axis in grid.axes if axis.owner == LINKS]
    if settings.links is not None or varied:
        costs = ", ".join(_describe_links(settings.links or Links(), varied))
        model = "a model, added to the real ones" if settings.engine == LIVE else "a model"
        sentences.append(f"The links' costs are {model}{': ' * bool(costs)}{costs}.")
    if faults := _describe_faults(grid):
        is_long = len(faults) > MAX_FAULT_CHARACTERS
        sentences.append(f"Faults: {faults[:MAX_FAULT_CHARACTERS]}{'...' if is_long else '.'}")
    return join_sentences(*sentences)


def _describe_faults(grid: Grid) -> str:
    """Describe the faults in words if each has a mark that says all about it, and otherwise as their options."""
    faults = grid.settings.faults
    timed = faults.timed(0)
    has_marks = all(isinstance(each, Crash | Restart | Down | Pause) and _is_later(each) for each in timed)
    if not has_marks or faults.byzantine or faults.fraction_set not in CHOICES or len(timed) > MAX_NAMED_PARTIES:
        return " ".join(f"--{name} {text}" for name, text in faults.others.items())
    return "; ".join(
        f"{text} at {TIME.format(start)}" if end is None else f"{text} from {TIME.format(start)} to {TIME.format(end)}"
        for start, end, text in grid.marks
    )


def _is_later(fault: Crash | Restart | Down | Pause) -> bool:
    return not isinstance(fault.at, After) and fault.at > 0


def _describe_links(links: Links, varied: Sequence[str]) -> Iterator[str]:
    phrases = {
        "latency": "latency {} one way",
        "jitter": "jitter up to {}",
        "loss": "{} of the messages lost",
        "bandwidth": "{}",
        "cpu": "{} of CPU per message",
    }
    for setting, phrase in phrases.items():
        value = getattr(links, setting)
        if setting in varied:
            continue
        if isinstance(value, Sites):
            source = f" ({Path(value.source).name})" if value.source else ""
            yield f"latencies of {format_count(value.count, 'site')}{source}"
        elif value or setting == "latency":
            yield phrase.format(OF_LINKS[setting].format(value))
    if links.ordered and "ordered" not in varied:
        yield "in order"
