"""The commands that run experiments: ``run``, ``replay``, ``play`` and ``table``."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

import typer

from rayrdma.cli.output import print_command_result, progress_reporter, refuse_unused, warn, warnings_as_lines
from rayrdma.clusters.placement import MAX_DEFAULT_ACTORS
from rayrdma.laboratory import experiment
from rayrdma.laboratory.experiment import Experiment, RunConfig, ScalingConfig
from rayrdma.laboratory.faults.listing import list_faults
from rayrdma.laboratory.faults.parsing import parse_crash_sets, parse_partitions, parse_pauses
from rayrdma.laboratory.inputs.reference import parse_byzantine, resolve
from rayrdma.laboratory.inputs.scenario import check_choice, check_size
from rayrdma.laboratory.links import parse_links
from rayrdma.laboratory.results.finding import record_finding
from rayrdma.laboratory.results.recording import TRACE, ResultNotWritten
from rayrdma.laboratory.results.result import Result, with_json_decisions
from rayrdma.laboratory.results.terminal import show_result
from rayrdma.laboratory.results.trace_file import MAX_UNREQUESTED_BYTES
from rayrdma.laboratory.results.transcript import format_case_result
from rayrdma.laboratory.simulator.explore.hunt import Finding
from rayrdma.laboratory.simulator.explore.play import read_play
from rayrdma.laboratory.studies.claims.cells import ENGINES
from rayrdma.laboratory.studies.claims.table import Table
from rayrdma.laboratory.studies.claims.terminal import draw_table, show_table
from rayrdma.model.errors import ProtocolError, UsageError
from rayrdma.terminal import console
from rayrdma.text_files import read_text

from .options import (
    Address,
    AsJson,
    Columns,
    Degree,
    Duration,
    GraphFile,
    GraphSeed,
    LinkSettings,
    MaxEvents,
    Offsets,
    Out,
    Seed,
    Sizes,
    TopologyName,
    optional_topology,
)

TIME_UNITS_HELP = "A time with a unit (500ms) suits both engines; a plain one is in delays, or on Ray in seconds."


def run(
    protocol: Annotated[str, typer.Argument(help="A built-in protocol, or path/to/file.py:ClassName.")],
    processes: Annotated[
        int | None, typer.Option(help="Number of processes.", show_default="one per input, or usually 3")
    ] = None,
    memories: Annotated[
        int | None, typer.Option(help="Number of memories.", show_default="3, or 0 if the protocol needs none")
    ] = None,
    engine: Annotated[str, typer.Option(help="sim (the simulator) or ray (Ray actors).")] = "sim",
    transport: Annotated[
        str, typer.Option(help="How processes reach memories on Ray: auto, verbs, shm, tcp or ray-channel.")
    ] = "auto",
    inputs: Annotated[
        str | None,
        typer.Option(help="Values to propose: a,b,c, or @FILE with one value per line. Spaces are stripped."),
    ] = None,
    crash: Annotated[
        str,
        typer.Option(
            help="Crashes to inject: p0@write:2 (process 0, after its 2nd write), m2@0 (memory 2, at time 0), "
            "node1@3 (a whole node), random:0.6 or worst:0.6@2 (a fraction of the processes), p0@1s-2s:down (for a "
            f"while), ... {TIME_UNITS_HELP}"
        ),
    ] = "",
    fraction: Annotated[
        float | None, typer.Option(help="Fraction of the processes for --crash random or --crash worst.")
    ] = None,
    pause: Annotated[
        str, typer.Option(help=f"Pauses to inject: p1@3-9 pauses process 1 from time 3 to 9. {TIME_UNITS_HELP}")
    ] = "",
    partition: Annotated[
        str,
        typer.Option(
            help="Partitions to inject: p0,m0|p1,p2,m1,m2@1-4 or node0|node1,node2@1-4 separates the two sides "
            f"from time 1 to 4. Use > instead of | to cut one direction. {TIME_UNITS_HELP}"
        ),
    ] = "",
    byzantine: Annotated[
        str, typer.Option(help="Byzantine processes and their behaviours: p2:equivocate, p0:file.py:MyAttack, ...")
    ] = "",
    duration: Duration = None,
    links: LinkSettings = None,
    seed: Seed = 0,
    rounds: Annotated[int, typer.Option(help="Number of consecutive protocol instances to run.")] = 1,
    schedule: Annotated[
        str, typer.Option(help="The simulator's schedule: constant, jitter or adversary.")
    ] = "constant",
    timeout: Annotated[
        float,
        typer.Option(
            help="Seconds after which a round on Ray ends without a verdict. A large graph's solver gets half."
        ),
    ] = 30.0,
    register_bytes: Annotated[int | None, typer.Option(help="Size of each register, in bytes.")] = None,
    processes_per_actor: Annotated[
        int | None, typer.Option(help="Number of processes that share one Ray actor.")
    ] = None,
    machines: Annotated[
        int | None,
        typer.Option(
            help="Number of nodes for the processes and memories. On Ray, node0 is this node and the others are "
            "numbered by address; the result lists them.",
            show_default="1 in the simulator, all on Ray",
        ),
    ] = None,
    placement: Annotated[
        str, typer.Option(help="Placement strategy across the nodes: SPREAD, PACK or STRICT_SPREAD.")
    ] = "SPREAD",
    address: Address = None,
    trace: Annotated[
        bool, typer.Option("--trace", help="Draw the last round as diagram.html in the run folder.")
    ] = False,
    max_events: MaxEvents = None,
    topology: TopologyName = None,
    degree: Degree = None,
    offsets: Offsets = None,
    sizes: Sizes = None,
    file: GraphFile = None,
    columns: Columns = None,
    graph_seed: GraphSeed = None,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Run a protocol and verify the run with the protocol's checks."""
    defaults = RunConfig()
    needs_solver = (topology, file) != (None, None) and resolve(protocol).needs_resilience
    ray_options = {
        "--address": address,
        "--transport": transport != defaults.transport,
        "--timeout": timeout != defaults.timeout and not needs_solver,
    }
    refuse_unused(engine, ray_options, {"--schedule": schedule != defaults.schedule})
    check_size(processes or 0, memories or 0)  # before a graph of that size is built
    graph_seed = seed if graph_seed is None else graph_seed
    graph = optional_topology(
        topology, processes, graph_seed, degree=degree, offsets=offsets, sizes=sizes, file=file, columns=columns
    )
    names = graph.names if graph is not None else ()
    planned = Experiment(
        protocol,
        inputs=None if inputs is None else read_inputs(inputs),
        scaling=ScalingConfig(processes, memories, processes_per_actor, address, graph, machines, placement),
        run=RunConfig(
            *(engine, transport, schedule, seed, rounds, timeout, register_bytes, out, trace, max_events),
            duration=duration,
            links=None if links is None else parse_links(links),
        ),
        faults=[
            *parse_crash_sets(_with_numbers(crash, names), fraction),
            *parse_pauses(_with_numbers(pause, names)),
            *parse_partitions(_with_numbers(partition, names)),
            *parse_byzantine(_with_numbers(byzantine, names)),
        ],
    )
    if needs_solver and graph is not None:
        with warnings_as_lines():  # the solver warns if it runs out of time, and the run reuses its result
            experiment.resilience_of(graph, timeout)
    is_large = engine == "ray" and (processes or (graph.n if graph is not None else 0)) > MAX_DEFAULT_ACTORS
    with warnings_as_lines(), _verdict_first(as_json), progress_reporter(lines=is_large and not as_json) as report:
        result = planned.run(lambda done, rounds: report(_after_round(done, rounds), done, rounds), activity=report)
    _print_result(result, as_json)
    if result.folder is not None and not Path(result.folder, TRACE).exists():
        warn(
            f"the folder has no {TRACE}, which would exceed {MAX_UNREQUESTED_BYTES >> 20} MiB; pass --trace to write it"
        )
    if result.never_struck:
        unit = "seconds" if engine == "ray" else "delays"
        warn(
            f"{list_faults(result.never_struck, ' and ')} never triggered, so the verdict does not cover that; "
            f"use an earlier time (in {unit}), an operation that the run reaches, a larger set, or more --rounds"
        )
    return result.exit_code


def _after_round(done: int, rounds: int) -> str:
    """Describe what a run does once ``done`` of its rounds have ended."""
    return "running rounds" if done < rounds else "finishing the run"


def replay(
    file: Annotated[Path, typer.Argument(help="The replay.json in a simulated run's folder.")],
    trace: Annotated[
        bool, typer.Option("--trace", help="Draw the last round as diagram.html in a new run folder.")
    ] = False,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Replay a recorded simulation, and verify that its trace is identical."""
    with warnings_as_lines(), _verdict_first(as_json):
        result = experiment.replay(file, out if trace else None)
    if not as_json:
        console().print(f"replayed {file}: the same trace, byte for byte", soft_wrap=True)
    _print_result(result, as_json)
    return result.exit_code


def play(
    file: Annotated[Path, typer.Argument(help="A schedule with one event per line, such as `explore` writes.")],
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Run a schedule written in a text file, one event per line, and print what happens."""
    script = read_play(read_text(file, "pass a schedule file with one event per line"))
    course = script.run()
    if course.observation is None:
        experiment.refuse_byzantine_log(script.case.scenario, course.wrong[0].what)
    if not as_json:
        print(*format_case_result(course), "", sep="\n")
    finding = Finding.of(script.case, course)
    with _verdict_first(as_json):
        result = record_finding(finding, out)
    if result is None:
        raise ProtocolError(finding.wrong[0].what)
    _print_result(result, as_json)
    return result.exit_code


def table(
    engine: Annotated[str, typer.Option(help="sim (bounds and delays), ray (real processes) or both.")] = "both",
    thorough: Annotated[
        bool,
        typer.Option("--thorough", help="Run 1,000 schedules per bound, 100,000 processes, and every protocol on Ray."),
    ] = False,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Measure the protocols to reproduce the talk's comparison table."""
    check_choice("engine", engine, ENGINES)
    so_far: list[Table] = []
    with progress_reporter(lines=not as_json, above=lambda: draw_table(so_far[-1]) if so_far else "") as report:
        report("loading the simulator", 0, 1)
        from rayrdma.laboratory.studies.claims.measure import measure_table

        measured = measure_table(engine, out, report, so_far.append, thorough=thorough)
    print_command_result(measured, as_json, show_table)
    return measured.exit_code


def _print_result(result: Result, as_json: bool) -> None:
    print_command_result(with_json_decisions(result) if as_json else result, as_json, show_result)


@contextmanager
def _verdict_first(as_json: bool) -> Iterator[None]:
    """Print a run's result before the error that its run folder could not be written."""
    try:
        yield
    except ResultNotWritten as error:
        _print_result(error.result, as_json)
        sys.stdout.flush()
        raise


def _with_numbers(faults: str, names: Sequence[str]) -> str:
    """Replace the names of a graph file's processes in a list of faults, so that ``Ada@0`` becomes ``p0@0``."""
    processes = {name: f"p{number}" for number, name in enumerate(names) if name and name in faults}
    if not processes:
        return faults

    def replace(match: re.Match[str]) -> str:
        separator, name = match.groups()
        if name != processes[name] and re.fullmatch(r"([pm]|node)\d+", name):
            warn(f"{name} is read as a number, not as a name; for the graph file's {name}, write {processes[name]}")
            return match[0]
        return separator + processes[name]

    # The longest name comes first, because a name may contain a separator, as "Lovelace, Ada" does.
    any_name = "|".join(map(re.escape, sorted(processes, key=len, reverse=True)))
    return re.sub(rf"(^|[,;|>])\s*({any_name})\s*(?=[@:,|>])", replace, faults)


def read_inputs(text: str) -> list[str]:
    """Parse ``--inputs``: either ``a,b,c`` or ``@FILE`` with one value per line. Strip spaces around each value.

    Raises:
        UsageError: the file cannot be read, or a value is empty.
    """
    if text.startswith("@"):
        values = read_text(Path(text[1:]), "--inputs @FILE takes one value per line").rstrip().split("\n")
        where = "line {} of {}"
    else:
        values, where = text.split(","), "input {} of {!r}"
        if text.startswith(("[", '"')) or (len(values) == 1 and re.search(r"[; ]|\.(txt|csv)$", text)):
            warn(f"--inputs is read as {values}; pass a,b,c without quotes, or @FILE with one value per line")
    values = [value.strip() for value in values]
    for number, value in enumerate(values, 1):
        if not value:
            raise UsageError(
                f"{where.format(number, text.removeprefix('@'))} is empty; every process needs a value to propose"
            )
    return values
