"""Run all measurements for the table: first in the simulator on all cores, then on Ray with nothing else running."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, as_completed
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from rayrdma.clusters.nic import NicCache
from rayrdma.laboratory.inputs.scenario import check_choice
from rayrdma.laboratory.results.folder import RunFolder
from rayrdma.laboratory.simulator.pools import local_pool
from rayrdma.laboratory.studies.tradeoff.sweep import analyse_graph
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.protocols import PROTOCOLS
from rayrdma.protocols.fast_and_robust import FastAndRobust

from .bounds import GROUPS, measure
from .cells import ENGINES, SYSTEMS, Measurements
from .delays import CLAIMED_DELAYS, measure_delays
from .graph_bounds import byzantine_graph_bounds, graph_bounds
from .large_runs import LIVE_SYSTEM, THOROUGH_SYSTEM, measure_large_run
from .live import ROUNDS, measure_live
from .page import render
from .scalability import SIZES, measure_scale
from .table import Table, assemble

SIMULATING = "simulating crashes and attacks on every protocol"
LIVE = "timing real processes on Ray, and killing their leaders"
DEFAULT_SCHEDULES, THOROUGH_SCHEDULES = 200, 1000
CHART_PROCESSES = 100
"""The number of processes in the graphs of the tolerance chart."""
DEGREES = (0, 4, 8, 16, 32, CHART_PROCESSES - 1)

Progress = Callable[[str, int, int], None]
"""A callback that receives (description of the current stage, steps done, total steps)."""


class Part(NamedTuple):
    """A group of worker calls whose results are published together, in the `Measurements` list named ``kept_in``."""

    kept_in: str
    calls: Sequence[Callable[[], Any]]


def measure_table(
    engine: str = "both",
    storage: Path | str | None = None,
    progress: Progress = lambda what, done, steps: None,
    show: Callable[[Table], None] = lambda table: None,
    *,
    thorough: bool = False,
    schedules: int | None = None,
    rounds: int = ROUNDS,
    sizes: Sequence[int] = SIZES,
    seed: int = 0,
) -> Table:
    """Run all measurements and assemble the table.

    Args:
        engine: ``sim``, ``ray`` or ``both``.
        storage: the directory in which to create a run folder with ``table.json`` and ``table.html``. None writes
            nothing.
        show: called with the partial table each time a group of measurements completes.
        thorough: run 1,000 schedules per bound instead of 200, simulate 100,000 processes, and time more protocols on
            Ray than the table's own.
        schedules: the number of schedules per bound. Slow configurations run a fifth or a tenth of them.
        rounds: the number of rounds per protocol on Ray.
        sizes: the numbers of processes with which to run Hybrid Ben-Or.
        seed: the seed of the first schedule.
    Raises:
        UsageError: the engine is unknown.
        EnvironmentProblem: Ray cannot be started or reached. The results so far are still written.
    """
    check_choice("engine", engine, ENGINES)
    schedules = schedules or (THOROUGH_SCHEDULES if thorough else DEFAULT_SCHEDULES)
    found = Measurements()
    began = time.monotonic()
    folder = RunFolder(storage, "table") if storage is not None else None

    def assembled(unfinished: str | None = None) -> Table:
        return assemble(found, engine, seed, schedules, time.monotonic() - began, unfinished, folder)

    def measured(what: str, done: int, steps: int) -> None:
        progress(what, done, steps)
        show(assembled())

    def finish(unfinished: str | None = None) -> Table:
        table = assembled(unfinished)
        if folder is not None:
            folder.write("table.json", msgspec.json.format(msgspec.json.encode(table)))
            folder.write("table.html", render(table).encode())
            folder.mark_latest()
        return table

    try:
        with ExitStack() as stack:
            no_ray: EnvironmentProblem | None = None
            if engine == "ray":
                stack.enter_context(_ray())
            else:
                planned = _parts(range(seed, seed + schedules), sizes, thorough)
                progress(SIMULATING, 0, len(planned))
                found.delays.extend(measure_delays())
                measured(SIMULATING, 0, len(planned))
                with _all_cores(planned) as parts:
                    if engine == "both":  # start Ray while the workers simulate
                        try:
                            stack.enter_context(_ray())
                        except EnvironmentProblem as error:
                            no_ray = error
                    completed: dict[int, list[Any]] = {}
                    for number, results in parts:
                        completed[number] = results
                        # Rebuild the list in plan order, so that it does not depend on which part finishes first.
                        kept_in = planned[number].kept_in
                        same = [completed[other] for other in sorted(completed) if planned[other].kept_in == kept_in]
                        setattr(found, kept_in, list(chain(*same)))
                        measured(SIMULATING, len(completed), len(planned))
            if no_ray is not None:
                raise no_ray
            if engine != "sim":
                _measure_live(found, rounds, thorough, measured)
    except (RayrdmaError, KeyboardInterrupt) as error:
        finish(str(error) or "interrupted")
        if folder is not None:
            error.add_note(f"partial results are in {folder.path.absolute()}")
        raise
    return finish()


def _parts(seeds: range, sizes: Sequence[int], thorough: bool) -> list[Part]:
    """Return the simulator's work in submission order. Calls that occupy one core for a long time come early."""
    bounds = [
        Part("bounds", [partial(measure, bound, seeds[:: bound.one_in]) for bound in group])
        for group in (*GROUPS, byzantine_graph_bounds(), graph_bounds())
    ]
    scales = Part("scales", [partial(measure_scale, n) for n in sizes])
    graphs = [partial(analyse_graph, CHART_PROCESSES, degree, 0, NicCache()) for degree in DEGREES]
    large = [Part("large_runs", [partial(measure_large_run, THOROUGH_SYSTEM)])] if thorough else []
    return [*large, *bounds[:3], scales, *bounds[3:], Part("points", graphs)]


@contextmanager
def _all_cores(parts: Sequence[Part]) -> Iterator[Iterator[tuple[int, list[Any]]]]:
    """Submit all parts to a process pool, and provide an iterator of (part index, results) in order of completion."""
    with local_pool() as pool:
        begun = {number: [pool.submit(call) for call in part.calls] for number, part in enumerate(parts)}

        def whole() -> Iterator[tuple[int, list[Any]]]:
            for done in as_completed(list(chain(*begun.values()))):
                done.result()
                for number in [number for number, futures in begun.items() if all(map(Future.done, futures))]:
                    yield number, [future.result() for future in begun.pop(number)]

        yield whole()


def _ray() -> AbstractContextManager[bool]:
    from rayrdma.system.ray_support.cluster import ray_session  # import Ray only when it is needed

    return ray_session()


def _measure_live(found: Measurements, rounds: int, thorough: bool, progress: Progress) -> None:
    systems = [system.protocol for system in SYSTEMS]
    # Fast & Robust, the subject of the talk, is the only Byzantine protocol timed on Ray; the rest are simulated.
    others = (
        [name for name in CLAIMED_DELAYS if name not in systems and not PROTOCOLS[name].byzantine] if thorough else []
    )
    timed = [*systems, FastAndRobust.name, *others]
    progress(LIVE, 0, len(timed) + 1)
    for done, protocol in enumerate(timed, 1):
        latency, kill = measure_live(protocol, rounds, kill=protocol in systems)
        found.latencies.append(latency)
        found.kills += [kill] if kill is not None else []
        progress(LIVE, done, len(timed) + 1)
    found.large_runs.append(measure_large_run(LIVE_SYSTEM))
