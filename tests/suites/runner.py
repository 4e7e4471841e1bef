"""Run a suite, and summarize the outcomes of several."""

from __future__ import annotations

import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.suites import report
from tests.suites.definitions import PYTHON311, Suite
from tests.versions import find_python

REPORTS = "build/tests"
PYTHON311_VENV = ".venv/python311"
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
    """Run all commands of a suite, even after a failure."""
    report_path = root / REPORTS / f"{suite.name}.jsonl"
    report_path.parent.mkdir(parents=True, exist_ok=True)
    report_path.write_text("")
    environment = os.environ | {report.VARIABLE: str(report_path)}
    began = time.monotonic()
    statuses = []
    python = sys.executable
    if suite.needs_python311:
        base = find_python(PYTHON311, root / f"{PYTHON311_VENV}-base")
        if execute(["make", "setup", f"VENV={PYTHON311_VENV}", f"PYTHON={base}"], environment):
            return Result(suite.name, f"FAILED, because {PYTHON311_VENV} could not be set up", failed=True)
        python = str(root / PYTHON311_VENV / "bin/python")
    for command in suite.commands():
        print(f"{suite.name}: python {' '.join(command)}", flush=True)
        statuses.append(execute([python, *command], environment))
    seconds = time.monotonic() - began
    skips = report.count_skips(report_path)
    if any(statuses):
        return Result(suite.name, f"FAILED after {seconds:.0f} s", failed=True, skips=skips)
    if skips and not suite.may_skip:
        outcome = "FAILED, because none of its tests may be skipped; provide what they need (make test-tools)"
        return Result(suite.name, outcome, failed=True, skips=skips)
    return Result(suite.name, f"passed in {seconds:.0f} s", skips=skips)


def summarize(results: Sequence[Result]) -> str:
    """Return a line for each suite, and below it a line for each reason for which tests were skipped."""
    lines = []
    for result in results:
        lines.append(f"{result.name}: {result.outcome}")
        lines += [f"    {count} skipped: {reason}" for reason, count in result.skips.most_common()]
    return "\n".join(lines)
