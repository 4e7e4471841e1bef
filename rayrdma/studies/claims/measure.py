"""Everything that the table's cells take, measured: in the simulator on all cores, then on Ray, alone."""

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
from rayrdma.inputs.scenario import choose
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.protocols import PROTOCOLS
from rayrdma.protocols.fast_and_robust import FastAndRobust
from rayrdma.results.folder import RunFolder
from rayrdma.simulator.explore.workers import processes
from rayrdma.studies.tradeoff.sweep import look_at

from .bounds import GROUPS, measure
from .cells import ENGINES, SYSTEMS, Measurements
from .delays import CLAIMED, measure_delays
from .graph_bounds import graph_bounds
from .live import ROUNDS, measure_live
from .page import render
from .scalability import SIZES, measure_scale
from .table import Table, assemble

SIMULATING = "simulating crashes and attacks on every protocol"
LIVE = "timing real processes on Ray, and killing their leaders"
SCHEDULES, THOROUGH = 200, 1000
PICTURED = 100
"""Processes of the graphs in the picture."""
DEGREES = (0, 4, 8, 16, 32, PICTURED - 1)

Progress = Callable[[str, int, int], None]
"""Called with (what is measured, steps done, steps)."""


class Part(NamedTuple):
    """What is measured together: calls in workers, whose results go to one list of `Measurements`."""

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
    """Measure everything there is and assemble the table.

    Args:
        engine: ``sim``, ``ray`` or ``both``.
        storage: where to make a run folder, with ``table.json`` and ``table.html``; None: nothing is written.
        show: called with what there is of the table whenever a part of it was measured.
        thorough: 1,000 schedules a bound instead of 200, and every protocol on Ray instead of the table's.
        schedules: of a bound; of one that takes long a fifth of them. ``rounds``: of each protocol on Ray.
        sizes: numbers of processes that HBO runs with.
        seed: of the first schedule.
    Raises:
        UsageError: there is no such engine.
        EnvironmentProblem: Ray can not be started or reached; what was measured before is written all the same.
    """
    choose("engine", engine, ENGINES)
    schedules = schedules or (THOROUGH if thorough else SCHEDULES)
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
            folder.become_latest()
        return table

    try:
        with ExitStack() as stack:
            no_ray: EnvironmentProblem | None = None
            if engine == "ray":
                stack.enter_context(_ray())
            else:
                planned = _parts(range(seed, seed + schedules), sizes)
                progress(SIMULATING, 0, len(planned))
                found.delays.extend(measure_delays())
                measured(SIMULATING, 0, len(planned))
                with _all_cores(planned) as parts:
                    if engine == "both":  # Ray starts while the workers simulate
                        try:
                            stack.enter_context(_ray())
                        except EnvironmentProblem as error:
                            no_ray = error
                    whole: dict[int, list[Any]] = {}
                    for number, results in parts:
                        whole[number] = results
                        kept_in = planned[number].kept_in  # in the same order, whichever part is whole first
                        same = [whole[other] for other in sorted(whole) if planned[other].kept_in == kept_in]
                        setattr(found, kept_in, list(chain(*same)))
                        measured(SIMULATING, len(whole), len(planned))
            if no_ray is not None:
                raise no_ray
            if engine != "sim":
                _measure_live(found, rounds, thorough, measured)
    except (RayrdmaError, KeyboardInterrupt) as error:
        finish(str(error) or "interrupted")
        if folder is not None:
            error.add_note(f"what it had is in {folder.path}")
        raise
    return finish()


def _parts(seeds: range, sizes: Sequence[int]) -> list[Part]:
    """What the simulator measures, in the order in which it begins: what takes one core long comes early."""
    bounds = [
        Part("bounds", [partial(measure, bound, seeds[:: bound.one_in]) for bound in group])
        for group in (*GROUPS, graph_bounds())
    ]
    scales = Part("scales", [partial(measure_scale, n) for n in sizes])
    looks = [partial(look_at, PICTURED, degree, 0, NicCache()) for degree in DEGREES]
    return [*bounds[:3], scales, *bounds[3:], Part("points", looks)]


@contextmanager
def _all_cores(parts: Sequence[Part]) -> Iterator[Iterator[tuple[int, list[Any]]]]:
    """Begin all of it; each part's number comes with its results as soon as it is whole."""
    with processes() as pool:
        begun = {number: [pool.submit(call) for call in part.calls] for number, part in enumerate(parts)}

        def whole() -> Iterator[tuple[int, list[Any]]]:
            for done in as_completed(list(chain(*begun.values()))):
                done.result()
                for number in [number for number, futures in begun.items() if all(map(Future.done, futures))]:
                    yield number, [future.result() for future in begun.pop(number)]

        yield whole()


def _ray() -> AbstractContextManager[bool]:
    from rayrdma.actors.ray_support.cluster import ray_session  # Ray is imported only where it is used

    return ray_session()


def _measure_live(found: Measurements, rounds: int, thorough: bool, tell: Progress) -> None:
    systems = [system.protocol for system in SYSTEMS]
    # Of the Byzantine protocols only the one that the talk is about: the others are counted in the simulator.
    others = [name for name in CLAIMED if name not in systems and not PROTOCOLS[name].byzantine] if thorough else []
    timed = [*systems, FastAndRobust.name, *others]
    tell(LIVE, 0, len(timed))
    for done, protocol in enumerate(timed, 1):
        latency, kill = measure_live(protocol, rounds, kill=protocol in systems)
        found.latencies.append(latency)
        found.kills += [kill] if kill is not None else []
        tell(LIVE, done, len(timed))
