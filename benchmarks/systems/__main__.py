"""Compares replicated actors with other systems, on one host: python -m benchmarks.systems [--json]

A counter is compared with a plain actor, PySyncObj, SQLite, Redis and etcd, and the steps of a workflow with DBOS and
Temporal. ``make compare`` installs the Python packages among them, and runs this script.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import tempfile
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path

from msgspec.structs import replace
from rich.console import Console

from benchmarks.systems.arrays import arrays
from benchmarks.systems.call_actors import (
    REPLICA_COUNT,
    actor_contenders,
    joined_contender,
    time_idle,
    time_starts,
)
from benchmarks.systems.calls import DURABLE_DIRECTORY, GUARANTEES, measure_kill, time_calls
from benchmarks.systems.servers import SERVERS, servers
from benchmarks.systems.sqlite import sqlite
from benchmarks.systems.steps import awaited_calls, missing_peers, peer_versions, steps
from benchmarks.systems.waits import waits
from rayrdma.cli.output import print_command_result, progress_reporter
from rayrdma.installed import versions
from rayrdma.laboratory.bench.figures import Bench, Figure, against, figure
from rayrdma.laboratory.bench.terminal import show_figures, show_versions
from rayrdma.system.ray_support.cluster import ray_session

IDLE_ROW_NAMES = f"of a processor, idle: {REPLICA_COUNT} plain Ray actors", "of a processor, idle: a replicated actor"
PARTS = 7


def compare(progress: Callable[[str, int, int], None]) -> Bench:
    """Measure calls, start time, idle CPU use, wake-up latency, large arrays, awaited steps and ``kill -9``.

    Args:
        progress: called with the current part's name, the number of finished parts, and the total.
    Raises:
        EnvironmentProblem: shared memory or Ray is unavailable, or a replica died.
    """
    from benchmarks.systems.raft import raft  # it needs a package that only make compare installs

    progress("calls", 0, PARTS)
    with (
        tempfile.TemporaryDirectory(dir=DURABLE_DIRECTORY) as folder,
        ray_session(),
        asyncio.Runner() as runner,
        actor_contenders(Path(folder, "objects")) as actors,
        sqlite(Path(folder)) as lite,
        servers(Path(folder)) as others,
    ):
        with raft(led_here=True) as syncobj:
            figures = time_calls([*actors, syncobj, lite, *others], runner)
        progress("calls of joined actors", 1, PARTS)
        for leads in False, True:
            with joined_contender(leads) as joined:
                figures += time_calls([actors[0], joined], runner, callers=(1,))[1::2]
        progress("starts", 2, PARTS)
        figures += starts()
        progress("waits", 3, PARTS)
        figures += waits()
        progress("large arrays", 4, PARTS)
        figures += arrays()
        progress("awaited steps", 5, PARTS)
        figures += steps(Path(folder))
        figures += awaited_calls()
        progress("kill -9", 6, PARTS)
        with raft(led_here=False) as syncobj:
            for each in *actors, syncobj, *others:
                figures += measure_kill(each, runner)
    return Bench(figures, versions() | {"pysyncobj": version("pysyncobj")} | peer_versions())


def starts() -> list[Figure]:
    """Measure the start time and idle CPU use of a replicated actor, against the same number of plain actors."""
    plain_times, times = time_starts()
    plain = figure(f"to start: {REPLICA_COUNT} plain Ray actors", plain_times, "ms", 1e-6)
    replicated = figure(f"to start: a replicated actor of {REPLICA_COUNT} processes", times, "ms", 1e-6)
    plain_idle, idle = (Figure(name, share, None, "%") for name, share in zip(IDLE_ROW_NAMES, time_idle(), strict=True))
    return [
        plain,
        against(replicated, "as many plain actors", plain),
        plain_idle,
        against(idle, "as many plain actors", plain_idle),
    ]


def show(console: Console, bench: Bench) -> None:
    """Print the results, each system's guarantees, and the systems that were skipped because they are not installed."""
    show_tables(console, bench)
    for name, guarantee in GUARANTEES.items():
        console.print(f"{name} {guarantee}", soft_wrap=True)
    missing = [program for program in SERVERS if shutil.which(program) is None] + missing_peers()
    if missing:
        console.print(f"skipped because they are not installed: {', '.join(missing)}", soft_wrap=True)


def show_tables(console: Console, bench: Bench) -> None:
    """Print measurements named "<group>: <row>" as one table per group, followed by the software versions."""
    tables: dict[str, list[Figure]] = {}
    for each in bench.figures:
        what, _, name = each.name.partition(": ")
        tables.setdefault(what, []).append(replace(each, name=name))
    for what, figures in tables.items():
        show_figures(console, what, figures)
    show_versions(console, bench)


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", action="store_true", help="print the results as one line of JSON")
    as_json = parser.parse_args(arguments).json
    os.environ.pop("RAY_ADDRESS", None)  # actors are killed by PID, and here a cluster's PIDs may name other processes
    with progress_reporter(lines=True) as report:
        measured = compare(report)
    print_command_result(measured, as_json, show)


if __name__ == "__main__":
    main()
