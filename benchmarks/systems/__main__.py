"""Compare a replicated actor with a plain actor, PySyncObj, SQLite, Redis and etcd, using one counter on one host.

The steps of a workflow are compared with DBOS and Temporal.
"""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path

from rich.console import Console

from rayrdma.actors.bench.call_benchmark import (
    REPLICA_COUNT,
    actor_contenders,
    joined_contender,
    time_idle,
    time_starts,
)
from rayrdma.installed import versions
from rayrdma.system.ray_support.cluster import ray_session

from .arrays import arrays
from .calls import DURABLE_DIRECTORY, GUARANTEES, measure_kill, time_calls
from .figures import Bench, Figure, against, figure
from .raft import raft
from .servers import SERVERS, servers
from .sqlite import sqlite
from .steps import awaited_calls, missing_peers, peer_versions, steps
from .terminal import show_tables
from .waits import waits

IDLE_ROW_NAMES = f"of a processor, idle: {REPLICA_COUNT} plain Ray actors", "of a processor, idle: a replicated actor"
PARTS = 7


def compare(progress: Callable[[str, int, int], None]) -> Bench:
    """Measure calls, start time, idle CPU use, wake-up latency, large arrays, awaited steps and ``kill -9``.

    Args:
        progress: called with the current part's name, the number of finished parts, and the total.
    Raises:
        EnvironmentProblem: shared memory or Ray is unavailable, or a replica died.
    """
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
