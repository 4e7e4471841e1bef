"""The commands that search for violations: ``explore``, ``mutants``, ``impossibility`` and ``linearizable``."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from rayrdma.cli.output import print_command_result, progress_reporter, refuse_unused
from rayrdma.laboratory.checks.history import read_history
from rayrdma.laboratory.checks.linearizability import check_linearizability
from rayrdma.laboratory.inputs.scenario import check_size
from rayrdma.laboratory.links import parse_links
from rayrdma.laboratory.results.folder import full_path
from rayrdma.laboratory.simulator.explore.draw import EXPLORED_FAULT_KINDS
from rayrdma.laboratory.simulator.explore.exhaustive.system import Bounds
from rayrdma.laboratory.simulator.explore.search import UNLIMITED, Budget
from rayrdma.laboratory.studies.exploration import exploration
from rayrdma.laboratory.studies.exploration.exhaustion import explore_all
from rayrdma.laboratory.studies.exploration.terminal import (
    format_exhaustive_progress,
    format_search_progress,
    show_exhaustion,
    show_exploration,
)
from rayrdma.laboratory.studies.impossibility.demonstration import EXAMPLES, demonstrate, show_impossibility
from rayrdma.laboratory.studies.mutation_score.score import score, show_score
from rayrdma.model.errors import UsageError

from .codes import VIOLATED
from .options import (
    Address,
    AsJson,
    Columns,
    Degree,
    MaxEvents,
    Offsets,
    Out,
    Seed,
    Sizes,
    TopologyName,
    optional_topology,
)

EXHAUSTIVE = "exhaustive"


def explore(
    protocol: Annotated[str, typer.Argument(help="A built-in protocol, or path/to/file.py:ClassName.")],
    budget: Annotated[
        str, typer.Option(help="Search limit: a duration (60s), or a number of schedules or states (10000).")
    ] = "60s",
    strategy: Annotated[str, typer.Option(help="Search strategy: swarm, random or exhaustive.")] = "swarm",
    faults: Annotated[
        str, typer.Option(help=f"Fault types to inject: {', '.join(EXPLORED_FAULT_KINDS)}.", show_default="all")
    ] = ",".join(EXPLORED_FAULT_KINDS),
    byzantine: Annotated[
        str, typer.Option(help="Use only these Byzantine behaviours: equivocate,file.py:MyAttack")
    ] = "",
    engine: Annotated[str, typer.Option(help="sim searches on this host's cores; ray on a cluster's CPUs.")] = "sim",
    jobs: Annotated[int | None, typer.Option(help="Number of parallel workers.", show_default="one per CPU")] = None,
    address: Address = None,
    go_on: Annotated[bool, typer.Option("--go-on", help="Continue after a violation, to find every kind.")] = False,
    processes: Annotated[int | None, typer.Option(help="Number of processes.", show_default="a few")] = None,
    memories: Annotated[int | None, typer.Option(help="Number of memories.", show_default="a few")] = None,
    topology: TopologyName = None,
    degree: Degree = None,
    offsets: Offsets = None,
    sizes: Sizes = None,
    columns: Columns = None,
    max_events: MaxEvents = None,
    links: Annotated[
        str | None, typer.Option(help="Lose messages (loss=0.01), keep each pair's in order (ordered), or both.")
    ] = None,
    elections: Annotated[
        int | None, typer.Option(help="Exhaustive only: how many times each process may become leader.")
    ] = None,
    preemptions: Annotated[
        int | None, typer.Option(help="Exhaustive only: maximum number of preemptions in a schedule.")
    ] = None,
    reduction: Annotated[bool, typer.Option(help="Exhaustive only: skip equivalent schedules.")] = True,
    seed: Seed = 0,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Search for a schedule that makes a protocol violate its checks."""
    kinds = [kind for kind in faults.split(",") if kind]
    exhaustive = strategy == EXHAUSTIVE
    if exhaustive and (jobs not in (None, 1) or seed):
        raise UsageError("--strategy exhaustive is deterministic and runs in one process; omit --seed and --jobs")
    if exhaustive and byzantine:
        raise UsageError("--strategy exhaustive tries every attack defined for the protocol; omit --byzantine")
    if exhaustive and (engine != "sim" or address):
        raise UsageError("--strategy exhaustive runs in one local process; omit --engine and --address")
    if exhaustive and max_events is not None:
        raise UsageError("--strategy exhaustive follows every run to its end; omit --max-events")
    if exhaustive and links is not None:
        raise UsageError("--strategy exhaustive has links that reorder and never lose; omit --links or --strategy")
    if not exhaustive and ((elections, preemptions) != (None, None) or not reduction):
        raise UsageError(
            f"--elections, --preemptions and --no-reduction need --strategy exhaustive; {strategy} chooses at random"
        )
    check_size(processes or 0, memories or 0)  # before a graph of that size is built
    graph = optional_topology(
        topology, processes, seed, degree=degree, offsets=offsets, sizes=sizes, file=None, columns=columns
    )
    max_violations = UNLIMITED if go_on else 1
    if exhaustive:
        with progress_reporter(lines=False) as report:
            explored = explore_all(
                protocol,
                budget,
                processes=processes,
                memories=memories,
                topology=graph,
                bounds=Bounds(elections=1 if elections is None else elections, preemptions=preemptions),
                faults=kinds,
                reduce=reduction,
                enough=max_violations,
                storage=out,
                progress=lambda so_far, seconds: report(
                    format_exhaustive_progress(so_far, seconds), so_far.states, so_far.states
                ),
            )
        print_command_result(exploration.with_json_results(explored) if as_json else explored, as_json, show_exhaustion)
        return explored.exit_code
    refuse_unused(engine, {"--address": address})
    with progress_reporter(lines=False) as report:
        found = exploration.explore(
            protocol,
            budget,
            topology=graph,
            processes=processes,
            memories=memories,
            max_events=max_events,
            links=None if links is None else parse_links(links),
            strategy=strategy,
            faults=kinds,
            byzantine=[name for name in byzantine.split(",") if name],
            seed=seed,
            engine=engine,
            jobs=jobs,
            address=address,
            enough=max_violations,
            storage=out,
            progress=lambda tally, seconds: report(
                format_search_progress(tally, seconds), tally.schedules, tally.schedules
            ),
            found=lambda wrong: (
                None
                if as_json
                else _print_violation(wrong, "continuing the search" if go_on else "searching for a smaller run")
            ),
        )
    print_command_result(exploration.with_json_results(found) if as_json else found, as_json, show_exploration)
    return found.exit_code


def _print_violation(wrong: exploration.Wrong, next_stage: str) -> None:
    """Print a violation as soon as it is found, because the user may not want to wait for the slow next stage."""
    folder = wrong.result and wrong.result.folder
    again = f"; rayrdma replay {full_path(folder, 'replay.json')} reproduces it" if folder else ""
    print(f"found: {wrong.what[0]}{again}; {next_stage}", file=sys.stderr)


def mutants(
    protocols: Annotated[
        list[str] | None, typer.Argument(help="Protocols whose mutants to test. If omitted, test all.")
    ] = None,
    budget: Annotated[
        str, typer.Option(help="Limit per mutant: a duration (60s) or a number of schedules (10000).")
    ] = "60s",
    jobs: Annotated[
        int | None, typer.Option(help="Number of mutants to test in parallel.", show_default="one per core")
    ] = None,
    as_json: AsJson = False,
) -> int:
    """Verify that the checks catch every mutant: a protocol with a known bug inserted."""
    with progress_reporter(lines=False) as report:
        scored = score(protocols or (), budget, jobs=jobs, progress=report)
    print_command_result(scored, as_json, show_score)
    return 0 if scored.holds else VIOLATED


def impossibility(
    protocol: Annotated[
        str | None, typer.Argument(help="Your own protocol. If omitted, use three naive and two correct protocols.")
    ] = None,
    processes: Annotated[int, typer.Option(help="Number of processes.")] = 2,
    memories: Annotated[int, typer.Option(help="Number of memories.")] = 3,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Demonstrate that consensus cannot decide in two delays if permissions never change."""
    with progress_reporter(lines=False):
        shown = [demonstrate(name, processes, memories, out) for name in ([protocol] if protocol else EXAMPLES)]
    print_command_result(shown, as_json, show_impossibility)
    violated = any(each.disagreements for each in shown) if protocol else not all(each.as_proved for each in shown)
    return VIOLATED if violated else 0


def linearizable(
    file: Annotated[Path, typer.Argument(help="A history, in the format of rayrdma.laboratory.checks.history.")],
    budget: Annotated[str, typer.Option(help="Search limit: a duration (60s) or a number of steps (10000).")] = "60s",
    as_json: AsJson = False,
) -> int:
    """Check whether a history of operations on registers or strings is linearizable."""
    limit = Budget.parse(budget)
    with progress_reporter(lines=False):
        verdict = check_linearizability(read_history(file), limit.seconds, limit.schedules)
    sys.stdout.write(msgspec.json.encode(verdict).decode() + "\n" if as_json else f"{verdict}\n")
    return verdict.exit_code
