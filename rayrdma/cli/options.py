"""Options that several commands share, and the functions that parse their values."""

from __future__ import annotations

import csv
from pathlib import Path
from typing import Annotated, Any

import typer

from rayrdma.cli.output import warnings_as_lines
from rayrdma.clusters.topology import Topology, is_graph_path, make_topology
from rayrdma.laboratory.results.folder import local_output_path
from rayrdma.model.errors import UsageError


def check_output_path(path: Path | None) -> Path | None:
    """Refuse a URI before the command starts its work. This is the callback of each parameter that names an output."""
    return None if path is None else local_output_path(path)


AsJson = Annotated[bool, typer.Option("--json", help="Print one JSON object instead of the summary.")]
Address = Annotated[str | None, typer.Option(help="Address of a running Ray cluster, for --engine ray.")]
Out = Annotated[Path, typer.Option(help="Directory in which to create the run folder.", callback=check_output_path)]
Seed = Annotated[int, typer.Option(help="Seed for all random choices.")]
GraphSeed = Annotated[int | None, typer.Option(help="Seed of a random graph.", show_default="that of --seed")]
Duration = Annotated[
    str | None,
    typer.Option(help="How long each round lasts, as in 500ms or 2s. A plain number is in milliseconds, or delays."),
]
LinkSettings = Annotated[
    str | None,
    typer.Option(
        help="What messages and memory operations cost: latency=2ms (or a file of sites), jitter=1ms, loss=0.01, "
        "bandwidth=10Gbps, cpu=5us and ordered, separated by commas."
    ),
]
MaxEvents = Annotated[
    int | None, typer.Option(help="Number of events at which a run is cut short.", show_default="grows with the size")
]
TopologyName = Annotated[
    str | None, typer.Option(help="The shared-memory graph: petersen, ring, ..., or a graph file.")
]
Degree = Annotated[int | None, typer.Option(help="Degree of a random-regular graph.")]
Offsets = Annotated[str | None, typer.Option(help="Offsets of a circulant graph, such as 1,5.")]
Sizes = Annotated[
    str | None, typer.Option(help="Sizes of the graph, such as 4,4 (torus) or 5,1,1 (disjoint-clusters).")
]
GraphFile = Annotated[Path | None, typer.Option(help="Graph file in a NetworkX format, for the topology 'file'.")]
Columns = Annotated[
    str | None, typer.Option(help="The two columns of a graph table that hold the edges, such as Person,Friend.")
]


def read_topology(
    name: str,
    processes: int | None,
    degree: int | None,
    offsets: str | None,
    sizes: str | None,
    file: Path | None,
    columns: str | None,
    seed: int,
) -> Topology:
    """Build the shared-memory graph that the command-line options describe.

    Args:
        name: a built-in graph, the path of a graph file, or the word "file" if the path is given with ``--file``.
    Raises:
        UsageError: the options do not describe a graph.
    """
    if is_graph_path(name):
        if file is not None:
            raise UsageError(f"both {name} and --file {file} name a graph file; pass only one of them")
        name, file = "file", Path(name)
    with warnings_as_lines():  # the file readers warn if a file is ambiguous
        return make_topology(
            name,
            processes=processes,
            degree=degree,
            offsets=None if offsets is None else parse_integers("--offsets", offsets),
            sizes=None if sizes is None else parse_integers("--sizes", sizes),
            file=file,
            columns=None if columns is None else parse_column_names(columns),
            seed=seed,
        )


def optional_topology(name: str | None, processes: int | None, seed: int, **described: Any) -> Topology | None:
    """Build the graph that ``--topology`` names, or return None without that option."""
    if name is not None:
        return read_topology(name, processes, seed=seed, **described)
    for option, value in described.items():
        if value is not None:
            raise UsageError(f"--{option} describes a graph; select one too, as in --topology random-regular")
    return None


def parse_column_names(text: str) -> list[str]:
    """Split a comma-separated list of column names. A name that contains a comma must be quoted, as in CSV."""
    return [cell.strip() for cell in next(csv.reader([" ".join(text.split())], skipinitialspace=True))]


def parse_integers(option: str, text: str) -> list[int]:
    """Parse the value of ``option`` as comma-separated integers, such as ``4,4``.

    Raises:
        UsageError: an item is not an integer.
    """
    try:
        return [int(part) for part in text.split(",")]
    except ValueError as error:
        raise UsageError(f"{option} {text} is invalid; pass comma-separated integers, such as 4,4") from error
