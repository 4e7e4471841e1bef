"""Run suites in order, record those that pass, and summarize the outcome."""

from __future__ import annotations

import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.suites import record, report
from tests.suites.definitions import Suite

REPORTS = "build/tests"
Execute = Callable[[Sequence[str], Mapping[str, str]], int]
"""Runs a command with an environment, and returns its exit status."""


@dataclass
class Result:
    """What became of one suite."""

    name: str
    outcome: str
    failed: bool = False
    skips: Counter[str] = field(default_factory=Counter)


def run_suite(suite: Suite, root: Path, execute: Execute) -> Result:
    """Run all commands of a suite, even after a failure, and update the record if the run was complete."""
    report_path = root / REPORTS / f"{suite.name}.jsonl"
    report_path.parent.mkdir(parents=True, exist_ok=True)
    report_path.write_text("")
    environment = os.environ | {report.VARIABLE: str(report_path)}
    digest = record.compute_digest(suite, root)
    began = time.monotonic()
    statuses = []
    for command in suite.commands():
        print(f"{suite.name}: python {' '.join(command)}", flush=True)
        statuses.append(execute([sys.executable, *command], environment))
    seconds = time.monotonic() - began
    skips = report.count_skips(report_path)
    if any(statuses):
        if record.has_passed(suite, root):  # code outside its inputs has broken it, so CI must run it again
            record.withdraw(suite, root)
        return Result(suite.name, f"FAILED after {seconds:.0f} s", failed=True, skips=skips)

    outcome = f"passed in {seconds:.0f} s"
    # A suite without inputs always runs. An entry that is up to date stays, so that a new duration makes no diff.
    if not suite.inputs or record.has_passed(suite, root):
        return Result(suite.name, outcome, skips=skips)
    if obstacle := _obstacle_to_recording(skips, inputs_changed=digest != record.compute_digest(suite, root)):
        return Result(suite.name, f"{outcome}; not recorded, because {obstacle}", skips=skips)
    record.write(suite, root, digest=digest, seconds=seconds)
    return Result(suite.name, f"{outcome}; recorded in {record.RECORD}, which you should commit")


def _obstacle_to_recording(skips: Counter[str], *, inputs_changed: bool) -> str | None:
    if skips:
        return "it skipped tests"
    if inputs_changed:
        return "its inputs changed during the run"
    if os.environ.get("PYTEST_ADDOPTS"):
        return "PYTEST_ADDOPTS may have deselected tests"
    return None


def run_suites(suites: Sequence[Suite], root: Path, execute: Execute, *, only_changed: bool) -> list[Result]:
    """Run the suites. With ``only_changed``, leave out those that have passed with their present inputs."""
    results = []
    for suite in suites:
        if only_changed and suite.inputs and record.has_passed(suite, root):
            seconds = record.read(root)[suite.name]["seconds"]
            results.append(Result(suite.name, f"not run: it has passed with these inputs, in {seconds} s"))
        else:
            results.append(run_suite(suite, root, execute))
    return results


def summarize(results: Sequence[Result]) -> str:
    """Return a line for each suite, and below it a line for each reason for which tests were skipped."""
    lines = []
    for result in results:
        lines.append(f"{result.name}: {result.outcome}")
        lines += [f"    {count} skipped: {reason}" for reason, count in result.skips.most_common()]
    return "\n".join(lines)
