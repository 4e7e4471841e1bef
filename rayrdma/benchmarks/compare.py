"""A replicated actor beside a plain one, PySyncObj, SQLite, Redis and etcd: the same counter on all, on one machine."""

from __future__ import annotations

import asyncio
import shutil
import tempfile
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path

from rich.console import Console

from rayrdma.actors.laboratory.call_benchmark import PROCESSES, called_actors, joined_actor, time_idle, time_starts
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.results.result import versions

from .calls import lose, time_calls
from .figures import Bench, Figure, against, figure
from .raft import raft
from .servers import SERVERS, servers
from .sqlite import sqlite
from .terminal import show_tables
from .waits import waits

GUARANTEES = {
    "a plain Ray actor": "is one process, on any machine; Ray starts it again, from its beginning",
    "a replicated actor": "goes on with one process of three and two memories of three, which end with this machine; a "
    "call that is repeated is carried out once",
    "PySyncObj": "goes on with two processes of three, with its journal in memory here, and is called in the leader's "
    "process; a call that is repeated is carried out again",
    "SQLite": "is a file, which the caller's process opens itself; here with a write-ahead log",
    "Redis of three": "keeps all in memory; who leads after a death is decided at once here, by Sentinel it takes "
    "seconds",
    "etcd of three": "has three copies of each call on the one disk here",
}
IDLE = f"of a processor, idle: {PROCESSES} plain Ray actors", "of a processor, idle: a replicated actor"
PARTS = 5
DISK = "/var/tmp"
"""What has to outlive the machine is there, for /tmp may be in memory."""


def compare(tell: Callable[[str, int, int], None]) -> Bench:
    """Measure all of them.

    Raises:
        EnvironmentProblem: no shared memory, no Ray, or a replica died.
    """
    tell("calls", 0, PARTS)
    with (
        tempfile.TemporaryDirectory(dir=DISK) as folder,
        ray_session(),
        asyncio.Runner() as runner,
        called_actors(Path(folder, "objects")) as actors,
        sqlite(Path(folder)) as lite,
        servers(Path(folder)) as others,
    ):
        with raft(led_here=True) as syncobj:
            figures = time_calls([*actors, syncobj, lite, *others], runner)
        tell("calls of joined actors", 1, PARTS)
        for leads in False, True:
            with joined_actor(leads) as joined:
                figures += time_calls([actors[0], joined], runner, callers=(1,))[1::2]
        tell("starts", 2, PARTS)
        figures += starts()
        tell("waits", 3, PARTS)
        figures += waits()
        tell("kill -9", 4, PARTS)
        with raft(led_here=False) as syncobj:
            for each in *actors, syncobj, *others:
                figures += lose(each, runner)
    return Bench(figures, versions() | {"pysyncobj": version("pysyncobj")})


def starts() -> list[Figure]:
    """How long it takes until all processes of an actor answer, and what they take of a processor from then on."""
    plain_times, times = time_starts()
    plain = figure(f"to start: {PROCESSES} plain Ray actors", plain_times, "ms", 1e-6)
    made = figure(f"to start: a replicated actor of {PROCESSES} processes", times, "ms", 1e-6)
    plain_idle, idle = (Figure(name, share, None, "%") for name, share in zip(IDLE, time_idle(), strict=True))
    return [
        plain,
        against(made, "as many plain actors", plain),
        plain_idle,
        against(idle, "as many plain actors", plain_idle),
    ]


def show(console: Console, bench: Bench) -> None:
    """The figures, what each guarantees, and what was not there."""
    show_tables(console, bench)
    for name, what in GUARANTEES.items():
        console.print(f"{name} {what}", soft_wrap=True)
    if missing := [program for program in SERVERS if shutil.which(program) is None]:
        console.print(f"not measured, for they are not installed: {', '.join(missing)}", soft_wrap=True)
