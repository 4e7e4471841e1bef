"""The report of one run of a suite: a JSON line for each test, with its duration and the reason if it was skipped.

The runner names the file in an environment variable, so that every command of a suite can append to it.
"""

from __future__ import annotations

import json
import os
from collections import Counter
from pathlib import Path

VARIABLE = "RAYRDMA_TEST_REPORT"


def append(path: str | None, test: str, *, seconds: float = 0.0, skipped: str | None = None) -> None:
    """Add a test to the report at ``path``. Do nothing if there is no report."""
    if path is not None:
        with open(path, "a", encoding="utf-8") as file:
            print(json.dumps({"test": test, "seconds": round(seconds, 3), "skipped": skipped}), file=file)


def note_skip(what: str, reason: str) -> None:
    """Print and report that a program other than pytest has skipped a part of its suite."""
    print(f"skipped {what}: {reason}", flush=True)
    append(os.environ.get(VARIABLE), what, skipped=reason)


def count_skips(path: Path) -> Counter[str]:
    """Return the number of skipped tests for each reason."""
    entries = map(json.loads, path.read_text("utf-8").splitlines())
    # A skipped module appears once for each phase.
    skips = {(entry["test"], entry["skipped"]) for entry in entries if entry["skipped"] is not None}
    return Counter(sorted(reason for _, reason in skips))
