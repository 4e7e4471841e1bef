"""Compares the laboratory with SimPy, plain Ray actors and asyncio: python -m benchmarks.laboratory [simulated|live]

``simulated`` counts the CPU time of a whole run, with its set-up and its checks. That includes the second process in
which rayrdma repeats a user's protocol. The two simulators take turns, so that they see the same noise.

``live`` measures the elapsed time of a run on actors that have already started, on one node of a stock Ray. With ten
processes, rayrdma has an actor for each, as plain Ray has. Plain Ray cannot start the larger systems, and runs fewer
repeats of the small ones, because it is so much slower.

A live figure is the median of three runs, and a simulated one of nine. The host's speed drifts, so the ratio to SimPy
is the median of the nine pairs' ratios. Only the figures within a row are comparable.
"""

import argparse
import gc
import sys
from dataclasses import replace
from importlib.metadata import version
from platform import python_version
from statistics import median

from benchmarks import page
from benchmarks.harness import CORES, cpu_seconds, stock_ray
from benchmarks.laboratory import on_asyncio, on_ray, on_rayrdma, on_simpy
from benchmarks.laboratory.workloads import Workload
from benchmarks.tables import line, table

SIMULATED_RUNS, LIVE_RUNS = 9, 3
SIMULATED = (
    Workload("ring", 100, 2000),
    Workload("rounds", 300, 3),
    Workload("flood", 10_000, 3),
    Workload("registers", 100, 500),
    Workload("timers", 100, 500),
)
LIVE = (
    Workload("ring", 10, 500),
    Workload("rounds", 10, 200),
    Workload("flood", 10, 200),
    Workload("registers", 10, 1000),
    Workload("timers", 10, 500),
    Workload("rounds", 300, 4),
    Workload("flood", 10_000, 2),
)
MAX_PLAIN_ACTORS = 10
PLAIN_REPEATS_DIVISOR = 10
SIMULATED_HEADER = "Simulated", "Thousands per CPU-second", "÷ SimPy's"
LIVE_HEADER = "Live", "Thousands per second", "÷ plain actors'", "÷ asyncio's"
PAGE, SECTION = "docs/laboratory/large.md", "peers"


def cpu_seconds_of(simulate, workload):
    # A small run loads the modules, and starts rayrdma's second process, which is kept only for a moment.
    simulate(Workload(workload.name, 10, 1))
    gc.collect()
    gc.freeze()  # or each collection would also visit the modules that only this script has imported
    began = sum(cpu_seconds().values())
    simulate(workload)
    seconds = sum(cpu_seconds().values()) - began
    gc.unfreeze()
    return seconds


def rate(workload, seconds):
    """Return the thousands of messages and operations per second in the median run."""
    return workload.operations / median(seconds) / 1000


def simulated_row(workload, runs=SIMULATED_RUNS):
    _ = workload.neighbours  # builds the graph
    times = [[cpu_seconds_of(each.simulate, workload) for each in (on_rayrdma, on_simpy)] for _ in range(runs)]
    return workload.label, rate(workload, [ours for ours, _ in times]), median(simpy / ours for ours, simpy in times)


def live_row(workload, runs=LIVE_RUNS):
    ours, tasks = (rate(workload, each.time_runs(workload, runs)) for each in (on_rayrdma, on_asyncio))
    if workload.n > MAX_PLAIN_ACTORS:
        return workload.label, ours, "", ours / tasks
    shorter = replace(workload, repeats=max(1, workload.repeats // PLAIN_REPEATS_DIVISOR))
    return workload.label, ours, ours / rate(shorter, on_ray.time_runs(shorter, runs)), ours / tasks


def rows(measure, workloads):
    """Yield the row of each workload, and show it at once, because a table takes minutes."""
    for workload in workloads:
        row = measure(workload)
        print("measured", line(row), file=sys.stderr)
        yield row


def simulated_table():
    return table(SIMULATED_HEADER, rows(simulated_row, SIMULATED))


def live_table():
    with stock_ray():
        return table(LIVE_HEADER, rows(live_row, LIVE))


def write_page(root, commit, tables):
    """Write the tables into the manual of the checkout at ``root``."""
    versions = f"Python {python_version()}, Ray {version('ray')} and SimPy {version('simpy')}"
    run = f"These figures are from commit {commit}, on {CORES} cores, with {versions}."
    page.replace_sections(root / PAGE, {SECTION: "\n\n".join((run, *tables))})


def main():
    measurements = {"simulated": simulated_table, "live": live_table}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("table", nargs="?", choices=measurements, help="measure only this table")
    choice.add_argument("--page", action="store_true", help=f"write both tables into {PAGE}")
    arguments = parser.parse_args()
    commit = page.measured_commit() if arguments.page else None
    tables = []
    for name in [arguments.table] if arguments.table else measurements:
        tables.append(measurements[name]())
        print(tables[-1], end="\n\n", flush=True)
    if commit:
        write_page(page.ROOT, commit, tables)


if __name__ == "__main__":
    main()
