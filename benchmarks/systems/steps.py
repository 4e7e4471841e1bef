"""Measure the steps of a workflow, against a plain actor, DBOS and Temporal."""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Mapping
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path

from msgspec.structs import replace

from benchmarks.systems.step_actors import Workflow, call_workflows, step_workflows, task_workflows
from rayrdma.laboratory.bench.figures import Figure, against, figure

STEPS = 50
WORKFLOWS_AT_ONCE, STEPS_OF_EACH = 100, 10
CALLS_IN_FLIGHT = 1000
ROUNDS = 10
DBOS = "DBOS on SQLite"
SETTLE_S = 0.2
"""The pause between two systems' turns, so that neither pays for the other's background work."""


def missing_peers() -> list[str]:
    """Return the packages and programs of DBOS and Temporal that are not installed."""
    missing = [package for package in ("dbos", "temporalio") if find_spec(package) is None]
    if shutil.which("temporal") is None:
        missing.append("temporal")
    return missing


def peer_versions() -> dict[str, str]:
    """Return the package name and version of each peer that can be measured on this host."""
    missing = set(missing_peers())
    requirements = {"dbos": {"dbos"}, "temporalio": {"temporalio", "temporal"}}
    return {package: version(package) for package, required in requirements.items() if missing.isdisjoint(required)}


def steps(folder: Path, count: int = STEPS, rounds: int = ROUNDS) -> list[Figure]:
    """Measure the time per step of a workflow of ``count`` steps, and the steps per second of many workflows.

    The systems store their results under ``folder``.

    Raises:
        EnvironmentProblem: Temporal's server is installed but did not start.
    """
    peers = peer_versions()
    with contextlib.ExitStack() as stack:
        plain, stored = stack.enter_context(task_workflows(folder / "workflows"))
        workflows = {"a plain Ray actor": plain, "a replicated actor on disk": stored}
        blocking, awaited, many = stack.enter_context(step_workflows(folder / "workflows", WORKFLOWS_AT_ONCE))
        workflows |= {"a blocking @rayrdma.step on disk": blocking, "an awaited @rayrdma.step on disk": awaited}
        concurrent = {"awaited @rayrdma.step on disk": many}
        # The peers are optional, and their modules cannot be imported without them.
        if "dbos" in peers:
            from benchmarks.systems.dbos_steps import dbos_workflow

            workflows[DBOS], concurrent[DBOS] = stack.enter_context(dbos_workflow(folder, WORKFLOWS_AT_ONCE))
        if "temporalio" in peers:
            from benchmarks.systems.temporal_steps import temporal_workflow

            workflows["Temporal's development server"] = stack.enter_context(temporal_workflow(folder))
        times = time_in_turns(workflows, count, rounds)
        concurrent_times = time_in_turns(concurrent, WORKFLOWS_AT_ONCE * min(count, STEPS_OF_EACH), rounds)
    baseline, *others = (_of_means(f"an awaited step: {name}", steps_s, "ms", 1e3) for name, steps_s in times.items())
    return [baseline, *(against(each, "a plain Ray actor", baseline) for each in others), *_rates(concurrent_times)]


def _rates(times: Mapping[str, list[float]]) -> list[Figure]:
    """Return the steps per second of DBOS, if it was measured, and of a replicated actor."""
    group = f"steps a second, {WORKFLOWS_AT_ONCE} workflows at once"
    own, *peers = (_of_means(f"{group}: {name}", [1 / each for each in times[name]], "1/s", 1) for name in times)
    return [*peers, against(own, DBOS, peers[0]) if peers else own]


def awaited_calls(count: int = CALLS_IN_FLIGHT, rounds: int = ROUNDS) -> list[Figure]:
    """Measure the calls per second of an actor that awaits ``count`` calls to another actor at once."""
    with call_workflows() as (plain, replicated):
        times = time_in_turns({"two plain Ray actors": plain, "two replicated actors": replicated}, count, rounds)
    group = f"awaited calls a second, {count:,} in flight"
    baseline, measured = (
        _of_means(f"{group}: {name}", [1 / each for each in calls_s], "1/s", 1) for name, calls_s in times.items()
    )
    return [baseline, against(measured, "two plain Ray actors", baseline)]


def time_in_turns(workflows: Mapping[str, Workflow], count: int, rounds: int) -> dict[str, list[float]]:
    """Return each workflow's seconds per step in each round. An additional first round is not counted.

    The caller keeps the time, because a clock inside a durable workflow returns recorded timestamps.
    """
    samples: dict[str, list[float]] = {name: [] for name in workflows}
    for _ in range(rounds + 1):
        for name, workflow in workflows.items():
            began = time.perf_counter()
            completed = workflow(count)
            samples[name].append((time.perf_counter() - began) / count)
            if completed != count:
                raise RuntimeError(f"{name} completed {completed} of {count} steps")
            time.sleep(SETTLE_S)
    return {name: times[1:] for name, times in samples.items()}


def _of_means(name: str, samples: list[float], unit: str, scale: float) -> Figure:
    """Return a figure for the means of whole workflows, which say nothing about the 99th percentile of a step."""
    return replace(figure(name, samples, unit, scale), p99=None)
