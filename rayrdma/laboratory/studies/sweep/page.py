"""Writes the figures of a sweep, and the self-contained page that shows them."""

from __future__ import annotations

import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from statistics import median

import matplotlib
from matplotlib.layout_engine import ConstrainedLayoutEngine

from rayrdma.laboratory.results.html import Cell, collapsible, escape_text, figure, grid, page, verdict_paragraph
from rayrdma.laboratory.results.plots import DARK_MODE_STYLE, embed, encode
from rayrdma.laboratory.results.quantities import format_count
from rayrdma.laboratory.results.result import VIOLATED

from .axes import announce_log_scales
from .canvas import PRINT_STYLE, Drawn
from .captions import ENGINE_NAMES
from .curves import group, measured_rows, series_of
from .drawing import COSTS, Artist
from .grid import Grid
from .metric_figures import METRIC, THROUGHPUT_LATENCY, draw_metrics, draw_outcomes, metric_names, metric_of
from .rows import LOST, PROBLEMS, SUCCESSES, Row
from .sample_figures import CDF, TIMELINE, draw_samples
from .saved import RESULTS
from .sketches import Sketches
from .table import write_file
from .view import View

PAGE = "sweep.html"
FORMATS = "svg", "pdf"
MAX_LISTED_RUNS = 50
"""The page lists this many runs of each verdict that is a problem."""
MAX_LISTED_POINTS = 200
MORE_STYLE = """
.figures td:last-child { min-width: 0; } a { color: var(--mark); }
.runs li { margin-top: 0.6rem; overflow-wrap: anywhere; } .runs code { display: block; color: var(--quiet); }
"""
PIXELS_PER_IN = 137


def draw_figures(view: View, load: Callable[[Row], Sketches]) -> Iterator[Drawn]:
    """Yield each figure for which there is data, the user's own numbers first. Use this under `PRINT_STYLE`."""
    for drawn in _draw_figures(view, load):
        announce_log_scales(drawn.figure)
        yield drawn


def _draw_figures(view: View, load: Callable[[Row], Sketches]) -> Iterator[Drawn]:
    yield from draw_metrics(view)
    yield from draw_samples(view, load)
    has_axis = any(len(axis.values) > 1 for axis in view.grid.axes)
    if has_axis or not any(protocol.decides for protocol in view.grid.protocols.values()):
        yield from draw_outcomes(view)
    else:
        values = "".join(f"With {axis.name} = {value}. " for axis in view.grid.axes for value in axis.values)
        yield from Artist(view.rows, (values + view.conditions).strip()).figures()


def write_report(
    folder: Path, rows: Sequence[Row], planned: Grid, load: Callable[[Row], Sketches]
) -> tuple[Path, list[Path]]:
    """Write the figures and the page, and return their paths. ``load`` returns the sketches of a row's samples."""
    files: list[Path] = []
    sections: list[str] = []
    measured = measured_rows(rows)
    view = View(measured, planned, sum(row.verdict == LOST for row in rows)) if measured else None
    with matplotlib.rc_context(PRINT_STYLE), warnings.catch_warnings():
        # The page and the table show a name correctly even if the figures' font lacks one of its characters.
        warnings.filterwarnings("ignore", "Glyph .* missing from", UserWarning)
        for name, title, drawn in draw_figures(view, load) if view else ():
            ConstrainedLayoutEngine().execute(drawn)  # once, because an attached engine would run for each format
            encoded = {format: encode(drawn, format, PRINT_STYLE) for format in FORMATS}
            for format, content in encoded.items():
                files.append(_figure_path(folder, name, format))
                write_file(files[-1], content)
            links = ", ".join(f'<a href="{file.name}">{file.name}</a>' for file in files[-len(FORMATS) :])
            width = f"max-width: {drawn.get_figwidth() * PIXELS_PER_IN:.0f}px"
            shown = f'<div style="{width}">{embed(encoded["svg"], name, escape_text(title))}</div>'
            sections += f"<h2>{escape_text(title)}</h2>", figure(shown, links)
    _remove_other_figures(folder, files)
    parts = [*_head(rows), *_problems(rows), *sections, *(_metrics_table(view) if view else ())]
    if any(protocol.decides for protocol in planned.protocols.values()):
        parts += "<h2>Every series</h2>", _series_table(measured, bool(planned.settings.faults.others))
    write_file(folder / PAGE, page("Sweep", parts, DARK_MODE_STYLE + MORE_STYLE).encode())
    return folder / PAGE, files


def _figure_path(folder: Path, name: str, format: str) -> Path:
    return folder / f"sweep-{name}.{format}"


def _remove_other_figures(folder: Path, written: Sequence[Path]) -> None:
    """Remove the figures of an earlier version of the protocol for which there is no data now."""
    names = "decided", "time", THROUGHPUT_LATENCY, *(column.replace("_", "-") for column in COSTS)
    patterns = *names, *(f"{kind}-*" for kind in (METRIC, CDF, TIMELINE))
    found = {path for each in patterns for format in FORMATS for path in folder.glob(f"sweep-{each}.{format}")}
    for path in found.difference(written):
        path.unlink(missing_ok=True)


def _head(rows: Sequence[Row]) -> Iterator[str]:
    verdicts = Counter(row.verdict for row in rows)
    protocols = ", ".join(dict.fromkeys(row.protocol for row in rows))
    yield f"<h1>Sweep of {escape_text(protocols)}</h1>"
    yield (
        f'<p class="lead">{format_count(len(rows), "run")} {ENGINE_NAMES[rows[0].engine]}. '
        f'<a href="{RESULTS}">{RESULTS}</a> has a row for each, with the command that repeats it.</p>'
    )
    counts = ", ".join(f"{count} {verdict}" for verdict, count in verdicts.items())
    yield verdict_paragraph(counts, verdicts.keys().isdisjoint(PROBLEMS))


def _problems(rows: Sequence[Row]) -> Iterator[str]:
    by_verdict = group(rows, lambda row: row.verdict)
    for verdict in filter(by_verdict.__contains__, PROBLEMS):
        runs = by_verdict[verdict]
        items = "".join(map(_describe_run, runs[:MAX_LISTED_RUNS]))
        rest = f"<p>{RESULTS} has the other {len(runs) - MAX_LISTED_RUNS}.</p>" if len(runs) > MAX_LISTED_RUNS else ""
        listed = f'<ul class="runs">{items}</ul>{rest}'
        yield collapsible(f"{verdict}: {format_count(len(runs), 'run')}", listed, open=verdict == VIOLATED)


def _describe_run(row: Row) -> str:
    replay = f' <a href="./{escape_text(row.replay)}">replay</a>' if row.replay else ""
    command = f"<code>{escape_text(row.command)}</code>"
    return f"<li><b>{escape_text(str(row.point))}:</b> {escape_text(row.reason)}{replay}{command}</li>"


def _metrics_table(view: View) -> Iterator[str]:
    if not (names := metric_names(view.ended)):
        return
    dimensions = [view.series, *view.dimensions]
    points = group(view.ended, lambda row: tuple(each.text_of(row) for each in dimensions))
    lines: list[Sequence[Cell] | str] = []
    for texts, runs in [*points.items()][:MAX_LISTED_POINTS]:
        lines.append([", ".join(texts), str(len(runs)), *(_format_median(name, runs) for name in names)])
    yield "<h2>Metrics</h2>"
    yield grid(["point", ">runs", *(f">{view.quantity(name).label}" for name in names)], lines)
    rest = f" {RESULTS} has the other points." if len(points) > MAX_LISTED_POINTS else ""
    yield f'<p class="footnote">Medians of the runs that ended without a violation.{rest}</p>'


def _format_median(name: str, runs: Sequence[Row]) -> str:
    """Format the median of a metric, with the number of runs that have a value if some have none."""
    if not (values := [value for run in runs if (value := metric_of(name, run)) is not None]):
        return "-"
    middle = median(values)
    text = f"{middle:,.0f}" if 1000 <= abs(middle) < 1e15 else f"{middle:.4g}"
    return text if len(values) == len(runs) else f"{text} (of {format_count(len(values), 'run')})"


def _series_table(rows: Sequence[Row], has_other_faults: bool) -> str:
    heads = (
        "protocol",
        "topology",
        ">n",
        ">runs",
        ">decided",
        ">bound",
        ">fewest crashes in an undecided run",
    )
    lines: list[Sequence[Cell] | str] = []
    for ((protocol, topology), n), runs in group(rows, lambda row: (series_of(row), row.processes)).items():
        undecided = [run.crashed or 0 for run in runs if run.verdict not in SUCCESSES]
        tolerated = next((run.tolerated for run in runs if run.tolerated is not None), None)
        fewest = min(undecided, default=None)
        # A bound promises no decision despite lost messages, or within a duration.
        is_excused = has_other_faults or any("loss=" in run.links or run.duration for run in runs)
        is_within_bound = fewest is not None and tolerated is not None and fewest <= tolerated and not is_excused
        numbers = n, len(runs), len(runs) - len(undecided), tolerated, fewest
        *cells, last = ("-" if number is None else f"{number:,}" for number in numbers)
        lines.append([protocol, topology, *cells, (last, not is_within_bound)])
    note = (
        "On a graph, the bound is a number of crashes after which any survivors provably reach a majority of the "
        "memories. The graph may tolerate more. mm-broadcast and mm-robust-paxos have the graph's Byzantine bound. "
        "Without a graph, the bound is the protocol's own claim. The crashes are those of --fraction."
    )
    return f'{grid(heads, lines)}<p class="footnote">{note}</p>'
