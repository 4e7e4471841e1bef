"""The commands that study shared-memory graphs: ``topology``, ``scale`` and ``tradeoff``."""

from __future__ import annotations

import importlib
import time
from pathlib import Path
from typing import Annotated, Any

import typer

from rayrdma.cli.output import print_command_result, progress_reporter, refuse_unused, warnings_as_lines
from rayrdma.clusters.nic import NicCache
from rayrdma.clusters.tolerance import analyse
from rayrdma.laboratory.inputs.scenario import check_choice
from rayrdma.laboratory.studies.scale.result import show_scale
from rayrdma.laboratory.studies.topology import as_json_object, show_tolerance
from rayrdma.model.errors import UsageError
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.mm_paxos import MMPaxos
from rayrdma.system.capacity import format_byte_count

from .codes import VIOLATED
from .options import (
    Address,
    AsJson,
    Columns,
    Degree,
    GraphFile,
    GraphSeed,
    Offsets,
    Out,
    Seed,
    Sizes,
    parse_integers,
    read_topology,
)


def topology(
    name: Annotated[
        str, typer.Argument(help="A built-in graph (ring, petersen, random-regular, ...) or a graph file.")
    ],
    processes: Annotated[int | None, typer.Option(help="Number of processes.")] = None,
    degree: Degree = None,
    offsets: Offsets = None,
    sizes: Sizes = None,
    file: GraphFile = None,
    columns: Columns = None,
    seconds: Annotated[
        float, typer.Option(help="Time limit of the exact solver. After it, only bounds are reported.")
    ] = 60.0,
    seed: Seed = 0,
    as_json: AsJson = False,
) -> int:
    """Show how many crashes and Byzantine processes a shared-memory graph tolerates."""
    if not seconds >= 0:
        raise UsageError(f"--seconds must be 0 or more, not {seconds:g}")
    with progress_reporter(lines=False):
        graph = read_topology(name, processes, degree, offsets, sizes, file, columns, seed)
        with warnings_as_lines():  # the solver warns if it crashes
            tolerance = analyse(graph, seconds=seconds, seed=seed)
    print_command_result(as_json_object(tolerance), as_json, lambda console, _: show_tolerance(console, tolerance))
    return 0


def scale(
    topology: Annotated[str, typer.Option(help="The shared-memory graph: random-regular, ring, ..., or a graph file.")],
    processes: Annotated[int | None, typer.Option(help="Number of processes, such as 100000.")] = None,
    protocol: Annotated[str, typer.Option(help="hybrid-ben-or, or mm-paxos (a single decision).")] = HybridBenOr.name,
    crash: Annotated[
        str, typer.Option(help="Which processes crash: none, random, or worst (the strongest attack found).")
    ] = "none",
    fraction: Annotated[float | None, typer.Option(help="Fraction of the processes that crash.")] = None,
    coin: Annotated[
        str, typer.Option(help="common (a pre-shared coin, an extension of the paper) or local (as in the paper).")
    ] = "common",
    arrival: Annotated[str, typer.Option(help="Message delivery: asynchronous or synchronous.")] = "asynchronous",
    inputs: Annotated[str, typer.Option(help="The proposed values: equal or mixed.")] = "mixed",
    seed: Seed = 0,
    engine: Annotated[
        str, typer.Option(help="ray, or sim to run in this process. mm-paxos always runs in this process.")
    ] = "ray",
    shards: Annotated[
        int | None, typer.Option(help="Number of Ray actors to divide the processes among.", show_default="one per CPU")
    ] = None,
    max_rounds: Annotated[int, typer.Option(help="Give up after this many rounds.")] = 1000,
    address: Address = None,
    degree: Degree = None,
    offsets: Offsets = None,
    sizes: Sizes = None,
    file: GraphFile = None,
    columns: Columns = None,
    graph_seed: GraphSeed = None,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Run Hybrid Ben-Or with 100,000 processes, sharded over Ray actors, or m&m Paxos with a million."""
    from rayrdma.laboratory.studies.scale.ballots import (  # imported late: loads compiled kernels
        run_ballots,
        show_ballots,
    )
    from rayrdma.laboratory.studies.scale.run import ScaleConfig, run_scale

    check_choice("protocol", protocol, (HybridBenOr.name, MMPaxos.name))
    if protocol == MMPaxos.name:
        chosen = {"--coin": coin != ScaleConfig.coin, "--arrival": arrival != ScaleConfig.arrival}
        chosen |= {"--inputs": inputs != ScaleConfig.inputs, "--max-rounds": max_rounds != ScaleConfig.max_rounds}
        chosen |= {"--shards": shards is not None, "--address": address is not None}
        if ignored := [option for option, is_given in chosen.items() if is_given]:
            raise UsageError(
                f"mm-paxos has no {' and no '.join(ignored)}; omit that, or use --protocol {HybridBenOr.name}"
            )
    else:
        refuse_unused(engine, {"--address": address})
    # Only the result may need it, but a missing extra must not waste a long run.
    importlib.import_module("scipy")

    reported_at = 0.0

    def show(stage: Any) -> None:
        nonlocal reported_at
        # Report at most once a second until a process decides; rounds can take 1 ms.
        if stage.decided == 0 and time.monotonic() < reported_at + 1:
            return
        reported_at = time.monotonic()
        what = f"round {stage.round}, phase {stage.phase}, {format_byte_count(stage.exchanged)} exchanged"
        report(f"{what}, {stage.decided:,} of {stage.live:,} decided", stage.decided, stage.live)

    with progress_reporter(lines=not as_json) as report:
        graph_seed = seed if graph_seed is None else graph_seed
        graph = read_topology(topology, processes, degree, offsets, sizes, file, columns, graph_seed)
        config = ScaleConfig(
            graph,
            crash,
            fraction,
            coin=coin,
            arrival=arrival,
            inputs=inputs,
            seed=seed,
            shards=shards,
            max_rounds=max_rounds,
            engine=engine,
            address=address,
            storage=out,
        )
        if crash == "worst":
            report("searching for the worst set of crashes", 0, 1)
        if protocol == MMPaxos.name:
            decided = run_ballots(config)
            print_command_result(decided, as_json, show_ballots)
            return decided.exit_code
        result = run_scale(config, show)
    print_command_result(result, as_json, show_scale)
    return result.exit_code


def tradeoff(
    degrees: Annotated[
        str, typer.Option(help="Comma-separated degrees (connections per NIC) to evaluate.")
    ] = "4,8,16,32",
    processes: Annotated[
        str, typer.Option(help="Comma-separated process counts to evaluate.")
    ] = "100,1000,10000,100000",
    seed: Seed = 0,
    nic_cache_entries: Annotated[
        int, typer.Option(help="Number of connection states in a NIC's cache.")
    ] = NicCache.entries,
    nic_hit_ns: Annotated[
        float, typer.Option(help="Latency of an operation that hits the NIC's cache, in nanoseconds.")
    ] = NicCache.hit_ns,
    nic_miss_ns: Annotated[
        float, typer.Option(help="Extra latency of a cache miss, in nanoseconds.")
    ] = NicCache.miss_ns,
    as_json: AsJson = False,
    out: Out = Path("runs"),
) -> int:
    """Plot the crashes that consensus tolerates against the connections per NIC and their modelled cost."""
    from rayrdma.laboratory.studies.tradeoff.sweep import sweep  # imported late: loads compiled kernels
    from rayrdma.laboratory.studies.tradeoff.terminal import show

    nic = NicCache(nic_cache_entries, nic_hit_ns, nic_miss_ns)
    sizes, connections = parse_integers("--processes", processes), parse_integers("--degrees", degrees)
    with progress_reporter(lines=not as_json) as report, warnings_as_lines():
        swept = sweep(sizes, connections, seed, nic, out, report)
    print_command_result(swept, as_json, show)
    return 0 if swept.holds else VIOLATED
