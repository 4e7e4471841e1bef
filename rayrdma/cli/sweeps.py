"""The command ``sweep``."""

from __future__ import annotations

import warnings
from pathlib import Path
from typing import Annotated

import typer

from rayrdma.cli.options import check_output_path
from rayrdma.cli.output import print_command_result, progress_reporter, warn
from rayrdma.framework.core.inspection.display import printable
from rayrdma.model.errors import UsageError

from .options import (
    AsJson,
    Columns,
    Duration,
    LinkSettings,
    MaxEvents,
    Offsets,
    Sizes,
    parse_column_names,
    parse_integers,
)


def sweep(
    protocols: Annotated[
        list[str],
        typer.Argument(help="Built-in protocols, or path/to/file.py:ClassName, with parameters such as ,f=2."),
    ],
    topology: Annotated[
        str | None, typer.Option(help="Comma-separated graphs or graph files.", show_default="complete")
    ] = None,
    processes: Annotated[str | None, typer.Option(help="Comma-separated numbers of processes.")] = None,
    fraction: Annotated[str, typer.Option(help="Comma-separated fractions of the processes that crash.")] = "0",
    seeds: Annotated[int, typer.Option(help="Number of runs of each combination.")] = 1,
    vary: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME=A,B,C",
            help="A further axis: a parameter of the protocols (k=1,2,3), a setting of the links (loss=0,0.01), or "
            "duration. Repeat it for more axes. The figures are drawn against the first.",
        ),
    ] = None,
    duration: Duration = None,
    links: LinkSettings = None,
    crash: Annotated[
        str,
        typer.Option(
            help="Which processes --fraction crashes: random, or worst (the strongest attack found). It also takes the "
            "crashes of `rayrdma run`, such as p0@1s-2s:down."
        ),
    ] = "random",
    pause: Annotated[str, typer.Option(help="Pauses in every run, as in `rayrdma run`: p1@3ms-9ms.")] = "",
    partition: Annotated[str, typer.Option(help="Partitions in every run, as in `rayrdma run`: p0|p1,p2@1s-2s.")] = "",
    byzantine: Annotated[
        str, typer.Option(help="Byzantine processes in every run, as in `rayrdma run`: p2:equivocate.")
    ] = "",
    engine: Annotated[
        str, typer.Option(help="sim (the simulator), ray (live runs) or array (the engine of `rayrdma scale`).")
    ] = "sim",
    degree: Annotated[str | None, typer.Option(help="Comma-separated degrees of random-regular graphs.")] = None,
    offsets: Offsets = None,
    sizes: Sizes = None,
    columns: Columns = None,
    memories: Annotated[int | None, typer.Option(help="Number of memories, for protocols without a graph.")] = None,
    machines: Annotated[
        int | None, typer.Option(help="Number of nodes.", show_default="1 in the simulator, all on Ray")
    ] = None,
    schedule: Annotated[
        str, typer.Option(help="The simulator's schedule: constant, jitter or adversary.")
    ] = "constant",
    transport: Annotated[str, typer.Option(help="For live runs: auto, verbs, shm, tcp or ray-channel.")] = "auto",
    timeout: Annotated[
        float | None, typer.Option(help="Seconds that one run may take.", show_default="60 on Ray, otherwise 600")
    ] = None,
    max_events: MaxEvents = None,
    address: Annotated[str | None, typer.Option(help="Address of a running Ray cluster.")] = None,
    jobs: Annotated[
        int | None, typer.Option(help="Number of simulated runs at a time.", show_default="one per core")
    ] = None,
    as_json: AsJson = False,
    out: Annotated[
        Path, typer.Option(help="The sweep's folder. A sweep that is in it continues.", callback=check_output_path)
    ] = Path("results"),
) -> int:
    """Run protocols over parameters, graphs, sizes, crashes and seeds, and write a table and figures."""
    from rayrdma.laboratory.studies.sweep.api import Sweep  # imported late: loads compiled kernels
    from rayrdma.laboratory.studies.sweep.terminal import show_sweep

    with warnings.catch_warnings(), progress_reporter(lines=not as_json) as report:
        warnings.simplefilter("default", UserWarning)
        warnings.showwarning = lambda message, *_, **__: warn(printable(str(message)))  # a sweep may last for hours
        planned = Sweep(
            protocols,
            topologies=[] if topology is None else [name.strip() for name in topology.split(",")],
            processes=[] if processes is None else parse_integers("--processes", processes),
            fractions=_parse_fractions(fraction),
            seeds=seeds,
            vary=_parse_axes(vary or []),
            degrees=[] if degree is None else parse_integers("--degree", degree),
            offsets=None if offsets is None else parse_integers("--offsets", offsets),
            sizes=None if sizes is None else parse_integers("--sizes", sizes),
            columns=None if columns is None else parse_column_names(columns),
            crash=crash,
            pause=pause,
            partition=partition,
            byzantine=byzantine,
            duration=duration,
            links=links,
            engine=engine,
            schedule=schedule,
            transport=transport,
            max_events=max_events,
            memories=memories,
            machines=machines,
            timeout=timeout,
            address=address,
            jobs=jobs,
        )
        result = planned.run(out, report)
    print_command_result(result, as_json, show_sweep)
    return result.exit_code


def _parse_axes(options: list[str]) -> dict[str, list[str]]:
    axes: dict[str, list[str]] = {}
    for option in options:
        name, _, text = map(str.strip, option.partition("="))
        values = [value.strip() for value in text.split(",")]
        if not name or not all(values):
            raise UsageError(f"--vary {option} is invalid; pass a name and its values, as in --vary k=1,2,3")
        if name in axes:
            raise UsageError(f"the axis {name} is given twice; list all its values at once")
        axes[name] = values
    return axes


def _parse_fractions(text: str) -> list[float]:
    try:
        return [float(part) for part in text.split(",")]
    except ValueError as error:
        raise UsageError(f"--fraction {text} is invalid; pass comma-separated numbers, such as 0,0.5") from error
