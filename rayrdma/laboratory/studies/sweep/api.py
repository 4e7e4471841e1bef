"""`rayrdma.Sweep`: runs the points that a folder lacks, and then writes the page and the figures."""

from __future__ import annotations

import importlib
import warnings
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from numbers import Real
from pathlib import Path
from typing import Any

import msgspec

from rayrdma.clusters.isolation import TimedOut, WorkerCrashed, call_isolated, end_idle_workers
from rayrdma.laboratory.inputs.scenario import check_choice
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.results.folder import local_output_path
from rayrdma.laboratory.results.quantities import format_count
from rayrdma.laboratory.results.result import DONE, UNKNOWN, VIOLATED, exit_code_of
from rayrdma.laboratory.simulator.pools import Pool, local_pool
from rayrdma.model.errors import EnvironmentProblem, ProtocolError, UsageError, require_integer
from rayrdma.model.protocol import Protocol

from .curves import group, series_of
from .faults import Faults
from .grid import MAX_POINTS, BoundKey, Grid, Job
from .measure import Measured, check_live, failure_row, find_used_files, measure, measure_live, prove_bound
from .pools import CallersThread, Countdown, Progress, run_all, widest_pool
from .rows import ERROR, INVALID, LOST, NO_GRAPH, PROBLEMS, TIMEOUT, Point, Row, describe_series, split_values
from .saved import RESULTS, SavedRows
from .settings import DEFAULT_TIMEOUTS_S, ENGINES, LIVE, Settings, read_duration, read_links
from .swept_protocol import SweptProtocol, is_in_job_directory
from .table import locked_folder
from .topologies import list_families

_EXIT_CODES = {VIOLATED: 1, LOST: EnvironmentProblem.exit_code, ERROR: ProtocolError.exit_code, TIMEOUT: 2, UNKNOWN: 2}
MIN_BOUND_TIMEOUT_S = 60.0
"""The least time limit for a graph's bound, which on a small graph takes far longer than a point."""
_Bounds = dict[BoundKey, int | None]
"""The proven bounds of each graph, by its topology, its size, and whether the bound is the Byzantine one."""


class SweepResult(msgspec.Struct, frozen=True):
    """The summary of a finished sweep. Its paths are absolute.

    Attributes:
        table: the path of ``results.csv``, which has one row per run.
        page: the path of the HTML page with the figures.
        figures: the paths of the SVG and PDF files.
        runs: the number of rows.
        new_runs: how many of them were not in the folder before.
        verdicts: the number of rows with each verdict.
        problems: for each verdict other than ``decided``, ``done`` and ``blocked``, a description of its first row.
        replay: the replay file of the first simulated violation, or None.
        untested: one line for each fraction that crashes nobody, for each fault that never struck in some run, and for
            each series or value of an axis that has only invalid points.
        retries: how many runs were started again on a cluster, because their worker or node had failed.
    """

    table: str
    page: str
    figures: list[str]
    runs: int
    new_runs: int
    verdicts: dict[str, int]
    problems: dict[str, str]
    replay: str | None = None
    untested: list[str] = []
    retries: int = 0

    @property
    def exit_code(self) -> int:
        """The command's exit code: 1 for a violation, else 69 for a lost run, 65 for an error, 2 for a run cut short.

        It is also 2 if anything is ``untested``, 64 if no point could exist, and otherwise 0, even if runs blocked.
        """
        if self.verdicts.keys() == {INVALID}:
            return UsageError.exit_code
        otherwise = exit_code_of(DONE, self.untested)
        return next((code for verdict, code in _EXIT_CODES.items() if verdict in self.verdicts), otherwise)


class Sweep:
    """One run for each combination of a protocol, a topology, a size, a fraction that crashes and a seed.

    ``vary`` adds further axes. Each axis and each of the protocols' metrics is a column of the table, and has figures.

    Args:
        protocols: built-in names, references such as ``mine.py:Mine,f=2``, or `Protocol` subclasses.
        topologies: built-in names or graph files, for the protocols that run on a graph. If empty, ``complete``.
        processes: the sizes. A graph that has a size of its own runs only at that size.
        fractions: the fractions of the processes that crash before the start.
        seeds: the number of runs for each combination. They have the seeds 0, 1 and so on.
        vary: the values of each further axis, such as ``{"k": [1, 2, 3], "loss": [0, 0.01]}``. An axis is a parameter
            of the protocols, a setting of `Links`, or ``duration``. The figures are drawn against the first.
        degrees: the degrees of ``random-regular``, each of which is a topology of its own.
        offsets, sizes, columns: as in `make_topology`. A torus without ``sizes`` is as square as its size allows.
        crash: which processes crash: ``random``, or the ``worst`` set that a search finds on the graph. It may
            also list other crashes, as in ``rayrdma run``: ``"p0@1s-2s:down"``.
        pause, partition, byzantine: further faults of every run, as the text that ``rayrdma run`` takes.
        engine: ``sim``, ``ray`` for live runs, or ``array`` for the engine of ``rayrdma scale``.
        schedule, transport, max_events, duration, links: as in `RunConfig`.
        memories: the number of memories, for the protocols without a graph.
        machines: the number of nodes, as in `ScalingConfig`.
        timeout: the seconds that one point may take. If None, 60 on Ray, and otherwise 600.
        address: the address of a Ray cluster. If None, use the connected one or ``RAY_ADDRESS``, or else this host.
        jobs: how many points run at a time, unless they are live. If None, one per core of the host or cluster.
    Raises:
        UsageError: an argument is invalid, or there are more than a million points.
        ProtocolError: a protocol's file cannot be loaded.
    """

    def __init__(
        self,
        protocols: Iterable[str | type[Protocol]],
        *,
        topologies: Iterable[str | Path] = (),
        processes: Iterable[int] = (),
        fractions: Iterable[float] = (0.0,),
        seeds: int = 1,
        vary: Mapping[str, Iterable[float | str | Path]] | None = None,
        degrees: Iterable[int] = (),
        offsets: Sequence[int] | None = None,
        sizes: Sequence[int] | None = None,
        columns: Sequence[str] | None = None,
        crash: str = "random",
        pause: str = "",
        partition: str = "",
        byzantine: str = "",
        duration: float | str | None = None,
        links: Links | str | None = None,
        engine: str = "sim",
        schedule: str = "constant",
        transport: str = "auto",
        max_events: int | None = None,
        memories: int | None = None,
        machines: int | None = None,
        timeout: float | None = None,
        address: str | None = None,
        jobs: int | None = None,
    ) -> None:
        check_choice("engine", engine, ENGINES)
        max_events = None if max_events is None else require_integer(max_events, "the limit of events", 1)
        if timeout is None:
            timeout = DEFAULT_TIMEOUTS_S[engine]
        elif isinstance(timeout, Real):
            timeout = float(timeout)
        settings = Settings(
            *(
                engine,
                Faults(crash or "random", pause, partition, byzantine),
                schedule,
                memories,
                transport,
                timeout,
                max_events,
            ),
            machines=machines,
            duration=None if duration is None else read_duration(duration),
            links=None if links is None else read_links(links),
        )
        if not isinstance(vary, Mapping | None):
            raise UsageError(f"vary={vary!r} is invalid; pass a dict, as in vary={{'k': [1, 2, 3]}}")
        varied = {name: _as_list(f"vary[{name!r}]", values) for name, values in (vary or {}).items()}
        swept = [SweptProtocol.of(protocol, engine, byzantine) for protocol in _as_list("protocols", protocols)]
        names = [_as_name(topology) for topology in _as_list("topologies", topologies)]
        degrees = [require_integer(degree, "a degree", 0) for degree in _as_list("degrees", degrees)]
        if names and swept and not any(protocol.needs_graph for protocol in swept):
            raise UsageError("none of these protocols runs on a shared-memory graph; omit the topologies")
        if memories is not None and all(protocol.needs_graph for protocol in swept):
            raise UsageError("on a graph, each process has one memory; omit the number of memories")
        families = list_families(names or ["complete"], degrees, offsets, sizes, columns)
        axes = _as_list("processes", processes), _as_list("fractions", fractions)
        self._grid = Grid(swept, families, *axes, seeds, settings, varied)
        self._address = address
        self._jobs = None if jobs is None else require_integer(jobs, "the number of jobs", 1)

    def run(self, out: Path | str, progress: Progress | None = None) -> SweepResult:
        """Run the points that a folder lacks, save each at once, and write the page and the figures.

        A point that fails becomes a row with its reason. An edited protocol, a bound that cannot be computed, or a last
        line that was cut off, causes a `UserWarning`.

        Args:
            out: the sweep's folder. It is created if necessary.
            progress: called after each point with a description that includes the time left, the number of points done
                and their total. `print` will do.
        Raises:
            UsageError: the folder holds another sweep, or a sweep is running in it.
            EnvironmentProblem: Ray cannot be reached, or the folder cannot be written.
        """
        importlib.import_module("matplotlib")  # only the end needs it, but a missing extra must not waste a long sweep
        folder = local_output_path(out).absolute()
        if is_in_job_directory(folder):
            warnings.warn(
                f"{folder} is in Ray's temporary copy of the working directory, which an edit of any file replaces; "
                "to keep the results and to continue them, pass an absolute path with --out",
                stacklevel=2,
            )
        with locked_folder(folder):
            saved = SavedRows(folder, self._grid)
            pending = [point for point in self._grid.points() if point not in saved.rows]
            with _noting_saved_rows(saved, self._grid):
                retries = self._run_points(pending, saved, progress) if pending else 0
                return msgspec.structs.replace(self._report(folder, saved, len(pending), progress), retries=retries)

    def _run_points(self, pending: Sequence[Point], saved: SavedRows, progress: Progress | None) -> int:
        """Run and save the points, and return the number of retries."""
        if self._grid.settings.engine != LIVE:
            with widest_pool(self._jobs, self._address) as pool:
                bounds = self._prove_bounds(pool, pending, saved, progress)
                self._measure_all(pool, pending, bounds, saved, progress)
                return pool.retries
        from rayrdma.actors.ray_tasks import MAX_RUNS  # imported late: imports Ray
        from rayrdma.system.ray_support.cluster import ray_session

        end_idle_workers()  # those of an earlier sweep may have imported a file that has been edited since
        with ray_session(self._address):
            with local_pool() as pool:
                bounds = self._prove_bounds(pool, pending, saved, progress)
            self._find_files_of_live_points(pending, saved)
            driver = CallersThread(lambda measured: measured.row.verdict == LOST, MAX_RUNS)
            self._measure_all(driver, pending, bounds, saved, progress)
        return driver.retries

    def _find_files_of_live_points(self, pending: Sequence[Point], saved: SavedRows) -> None:
        """Save the files that the smallest point of each of the user's protocols reads."""
        smallest = {point.protocol: point for point in sorted(pending, key=lambda point: -point.processes)}
        for job in map(self._grid.job, smallest.values()):
            if job.protocol.is_user_code:
                with suppress(TimedOut, WorkerCrashed):  # the live run reports what is wrong with the point
                    files = call_isolated(partial(find_used_files, job), timeout=job.settings.timeout)
                    saved.add_files(job.point.protocol, files)

    def _prove_bounds(
        self, pool: Pool, pending: Sequence[Point], saved: SavedRows, progress: Progress | None
    ) -> _Bounds:
        """Return the bound of each graph. This is done once per graph, because it can take longer than many runs."""
        known = (row for row in saved.rows.values() if row.topology != NO_GRAPH and row.tolerated is not None)
        key = self._grid.bound_key
        bounds: _Bounds = {key(row): row.tolerated for row in known}
        examples = {key(point): point for point in pending if point.topology != NO_GRAPH}
        unknown = [point for graph, point in examples.items() if graph not in bounds]
        countdown = Countdown(progress if unknown else None, "proving the graphs' bounds", 0, len(unknown))
        timeout = max(self._grid.settings.timeout, MIN_BOUND_TIMEOUT_S)
        for point, result in run_all(pool, unknown, lambda each: partial(prove_bound, self._grid.job(each)), timeout):
            try:
                bounds[key(point)] = result()
            except Exception as error:  # the runs need no bound, and may still succeed
                bounds[key(point)] = None
                graph = f"{point.topology} with n = {point.processes}"
                warnings.warn(f"the bound of {graph} is unknown, so `tolerated` stays empty: {error}", stacklevel=1)
            countdown.advance()
        return bounds

    def _measure_all(
        self, pool: Pool, pending: Sequence[Point], bounds: _Bounds, saved: SavedRows, progress: Progress | None
    ) -> None:
        grid = self._grid
        run = _measure_live if grid.settings.engine == LIVE else measure
        countdown = Countdown(progress, "running points", len(saved.rows), grid.size)
        for point, result in run_all(pool, pending, lambda point: partial(run, grid.job(point)), grid.settings.timeout):
            try:
                row, replay, files, sketches = result()
            except Exception as error:
                row, replay, files, sketches = Measured(failure_row(grid.job(point), error, has_started=True))
            if point.topology != NO_GRAPH:
                row = msgspec.structs.replace(row, tolerated=bounds[grid.bound_key(point)])
            saved.add_files(point.protocol, files or {})
            saved.add(row, replay, sketches)
            countdown.advance()

    def _report(self, folder: Path, saved: SavedRows, new_runs: int, progress: Progress | None) -> SweepResult:
        from .page import write_report  # imported late: loads Matplotlib's figures

        rows = saved.sort()
        if progress is not None:
            progress("drawing the figures", 0, 1)
        page, figures = write_report(folder, rows, self._grid, saved.sketches_of)
        verdicts = Counter(row.verdict for row in rows)
        first = {row.verdict: row for row in reversed(rows)}
        problems = {
            verdict: f"{first[verdict].point}: {first[verdict].reason}" for verdict in PROBLEMS if verdict in verdicts
        }
        replay = next((str(folder / row.replay) for row in rows if row.replay), None)
        paths = [*map(str, figures)]
        untested = [*_untested(rows)]
        return SweepResult(
            str(folder / RESULTS), str(page), paths, len(rows), new_runs, dict(verdicts), problems, replay, untested
        )


def _untested(rows: Sequence[Row]) -> Iterator[str]:
    """Yield what a sweep was asked to measure and has not. A single size that cannot exist is no such thing."""
    for n, fraction in sorted({(row.processes, row.fraction) for row in rows if row.lacks_its_crashes}):
        yield f"a fraction of {fraction:g} crashes none of {format_count(n, 'process', 'processes')}"
    for series, own in group(rows, series_of).items():
        if all(row.verdict == INVALID for row in own):
            yield f"{describe_series(*series)} has no valid point"
    if valid := {pair for row in rows if row.verdict != INVALID for pair in split_values(row.vary).items()}:
        for name, value in dict.fromkeys(pair for row in rows for pair in split_values(row.vary).items()):
            if (name, value) not in valid:
                yield f"{name} = {value} has no valid point"
    for faults, own in group((row for row in rows if row.never_struck), lambda row: row.never_struck).items():
        yield f"{faults} never struck in {format_count(len(own), 'run')}"


def _measure_live(job: Job) -> Measured:
    refusal = call_isolated(partial(check_live, job), timeout=job.settings.timeout)
    return measure_live(job) if refusal is None else Measured(refusal)


@contextmanager
def _noting_saved_rows(saved: SavedRows, grid: Grid) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        error.add_note(f"{len(saved.rows):,} of {grid.size:,} rows are saved, and the same command continues")
        raise


def _as_list(name: str, values: Any) -> list[Any]:
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise UsageError(f"{name}={values!r} is invalid; pass a list")
    if isinstance(values, range) and values[MAX_POINTS:]:  # the list alone could exhaust the memory
        raise UsageError(f"{name} has too many values, because a sweep's limit is {MAX_POINTS:,} points; use fewer")
    return [*values]


def _as_name(topology: object) -> str:
    if not isinstance(topology, str | Path) or not str(topology).isprintable():
        raise UsageError(f"{topology!r} is not a topology's name; pass a built-in name, or the path of a graph file")
    return str(topology)
