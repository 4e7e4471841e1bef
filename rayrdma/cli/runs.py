"""Experiments: one, one once more, and those of the table."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Any

import typer

from rayrdma import experiment
from rayrdma.clusters.topology import Topology
from rayrdma.experiment import Experiment, RunConfig, ScalingConfig
from rayrdma.faults.plan import parse_crashes, parse_partitions, parse_pauses
from rayrdma.inputs.reference import parse_byzantine
from rayrdma.inputs.scenario import choose
from rayrdma.inputs.text import read_text
from rayrdma.model.errors import ProtocolError, UsageError
from rayrdma.results import terminal
from rayrdma.results.finding import keep
from rayrdma.results.told import tell_course
from rayrdma.simulator.explore.hunt import Finding
from rayrdma.simulator.explore.play import read_play
from rayrdma.studies.claims.cells import ENGINES
from rayrdma.studies.claims.table import Table
from rayrdma.studies.claims.terminal import draw_table, show_table

from .codes import VIOLATED
from .options import Address, AsJson, Columns, Degree, GraphFile, Offsets, Out, Seed, Sizes, read_topology
from .working import put, warn, warn_unused, working

TIMES = "Times are delays in the simulator, and seconds on Ray."


def run(
    protocol: Annotated[str, typer.Argument(help="A built-in protocol, or path/to/file.py:ClassName.")],
    processes: Annotated[int | None, typer.Option(help="How many; one for each input, or mostly 3.")] = None,
    memories: Annotated[int | None, typer.Option(help="How many; 3, or 0 if the protocol needs none.")] = None,
    engine: Annotated[str, typer.Option(help="sim or ray.")] = "sim",
    transport: Annotated[str, typer.Option(help="Of live memories: auto, verbs, shm or ray-channel.")] = "auto",
    inputs: Annotated[
        str | None, typer.Option(help="a,b,c, or @FILE with one value a line. Spaces around a value are left out.")
    ] = None,
    crash: Annotated[
        str,
        typer.Option(help=f"p0@write:2 (after its 2nd write), m2@0 (at time 0), node1@3 (a machine), ... {TIMES}"),
    ] = "",
    pause: Annotated[str, typer.Option(help=f"p1@3-9: process 1 stands still from time 3 to 9. {TIMES}")] = "",
    partition: Annotated[
        str,
        typer.Option(
            help=f"p0,m0|p1,p2,m1,m2@1-4, or node0|node1,node2@1-4: cut off from time 1 to 4; > cuts one way. {TIMES}"
        ),
    ] = "",
    byzantine: Annotated[str, typer.Option(help="p2:equivocate, p0:file.py:MyAttack, ...")] = "",
    seed: Seed = 0,
    rounds: Annotated[int, typer.Option(help="Instances, one after the other, on the same parties.")] = 1,
    schedule: Annotated[str, typer.Option(help="Of the simulator: constant, jitter or adversary.")] = "constant",
    timeout: Annotated[float, typer.Option(help="Seconds after which a live round counts as blocked.")] = 30.0,
    register_bytes: Annotated[int | None, typer.Option(help="The size of every register.")] = None,
    processes_per_actor: Annotated[int | None, typer.Option(help="Live processes that share an actor.")] = None,
    machines: Annotated[
        int | None,
        typer.Option(
            help="How many the parties are on. On Ray node0 is this machine, the others follow in the order of "
            "their addresses, and the result names them.",
            show_default="1 in the simulator, all on Ray",
        ),
    ] = None,
    placement: Annotated[str, typer.Option(help="On them: SPREAD, PACK or STRICT_SPREAD.")] = "SPREAD",
    address: Address = None,
    trace: Annotated[
        bool, typer.Option("--trace", help="Draw the last round: diagram.html in the run folder.")
    ] = False,
    topology: Annotated[str | None, typer.Option(help="The shared-memory graph: petersen, ring, ...")] = None,
    degree: Degree = None,
    offsets: Offsets = None,
    sizes: Sizes = None,
    file: GraphFile = None,
    columns: Columns = None,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Run a protocol and hold it against its checks."""
    planned = Experiment(
        protocol,
        inputs=None if inputs is None else read_inputs(inputs),
        scaling=ScalingConfig(
            processes,
            memories,
            processes_per_actor,
            address,
            _graph_of_run(
                topology, processes, seed, degree=degree, offsets=offsets, sizes=sizes, file=file, columns=columns
            ),
            machines,
            placement,
        ),
        run=RunConfig(engine, transport, schedule, seed, rounds, timeout, register_bytes, out, trace),
        faults=[*parse_crashes(crash), *parse_pauses(pause), *parse_partitions(partition), *parse_byzantine(byzantine)],
    )
    with working(lines=False) as tell:
        result = planned.run(lambda done, rounds: tell("rounds", done, rounds))
    put(result, as_json, terminal.show_result)
    usual = RunConfig()
    of_ray = {"--address": address, "--transport": transport != usual.transport, "--timeout": timeout != usual.timeout}
    warn_unused(engine, of_ray, {"--schedule": schedule != usual.schedule})
    if result.never_struck:
        unit = "seconds" if engine == "ray" else "delays"
        warn(
            f"{' and '.join(result.never_struck)} never struck, so the verdict says nothing about that; give an "
            f"earlier time (in {unit}), an operation that is reached, or more --rounds"
        )
    return result.exit_code


def replay(
    file: Annotated[Path, typer.Argument(help="The replay.json of a simulated run's folder.")],
    trace: Annotated[
        bool, typer.Option("--trace", help="Draw the last round: diagram.html in a new run folder.")
    ] = False,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Run a recorded simulation once more, and compare the traces byte for byte."""
    result = experiment.replay(file, out if trace else None)
    if not as_json:
        terminal.console().print(f"replayed {file}: the same trace, byte for byte", soft_wrap=True)
    put(result, as_json, terminal.show_result)
    return result.exit_code


def play(
    file: Annotated[Path, typer.Argument(help="A schedule, a line an event; `explore` writes what it finds as one.")],
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Run a schedule that is told line by line, and tell what happens."""
    told = read_play(read_text(file, "a play tells a schedule, a line an event"))
    course = told.run()
    if course.observation is None:
        experiment.refuse_byzantine_log(told.case.scenario, course.wrong[0].what)
    if not as_json:
        print(*tell_course(course), "", sep="\n")
    finding = Finding.of(told.case, course)
    result = keep(finding, out)
    if result is None:
        raise ProtocolError(finding.wrong[0].what)
    put(result, as_json, terminal.show_result)
    return result.exit_code


def table(
    engine: Annotated[str, typer.Option(help="sim (bounds and delays), ray (real processes) or both.")] = "both",
    thorough: Annotated[
        bool, typer.Option("--thorough", help="1,000 schedules a bound, and every protocol on Ray.")
    ] = False,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Reproduce the talk's comparison table by measurement."""
    choose("engine", engine, ENGINES)
    so_far: list[Table] = []
    with working(lines=not as_json, above=lambda: draw_table(so_far[-1]) if so_far else "") as tell:
        tell("loading the simulator", 0, 1)
        from rayrdma.studies.claims.measure import measure_table

        measured = measure_table(engine, out, tell, so_far.append, thorough=thorough)
    put(measured, as_json, show_table)
    return 0 if measured.holds else VIOLATED


def _graph_of_run(name: str | None, processes: int | None, seed: int, **described: Any) -> Topology | None:
    if name is not None:
        return read_topology(name, processes, seed=seed, **described)
    for option, value in described.items():
        if value is not None:
            raise UsageError(f"--{option} describes a graph; name it too (--topology random-regular)")
    return None


def read_inputs(text: str) -> list[str]:
    """``a,b,c``, or the lines of the file after ``@``, without the spaces around each.

    Raises:
        UsageError: the file can not be read, or a value is empty.
    """
    if text.startswith("@"):
        values = read_text(Path(text[1:]), "--inputs @FILE takes one value a line").rstrip().split("\n")
        where = "line {} of {}"
    else:
        values, where = text.split(","), "input {} of {!r}"
        if text.startswith(("[", '"')) or (len(values) == 1 and re.search(r"[; ]|\.(txt|csv)$", text)):
            warn(f"--inputs is read as {values}; give a,b,c without quotes, or @FILE with one value a line")
    values = [value.strip() for value in values]
    for number, value in enumerate(values, 1):
        if not value:
            raise UsageError(
                f"{where.format(number, text.removeprefix('@'))} is empty; every process needs a value to propose"
            )
    return values
