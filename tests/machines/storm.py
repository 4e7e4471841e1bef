"""Cuts, deaths, drains and replacements of machines at random, one after the other, while an object is called on all.

The tests have a few of them. For a long run::

    python -m tests.machines.storm --faults 100
"""

from __future__ import annotations

import argparse
import json
import math
import random
import tempfile
from itertools import pairwise
from pathlib import Path
from typing import Any

from rayrdma.laboratory.checks.history import History
from rayrdma.laboratory.checks.linearizability import check_linearizability
from rayrdma.laboratory.checks.specifications import Text
from rayrdma.laboratory.results.quantities import percentile
from tests.machines.hosts import NOTICING, machines, run
from tests.ray_home import use_ray_home


def storm(faults: int, seed: int, stored: bool) -> str:
    """What became of all calls."""
    with machines(**NOTICING), tempfile.TemporaryDirectory() as name:
        told = run("-m", "tests.machines.callers", name, str(faults), str(seed), f"{name}/stored" if stored else "")
        return judge(Path(name), told)


def judge(folder: Path, faults: list[Any]) -> str:
    """Each call has to be carried out once, and no answer may be older than another one was.

    Args:
        folder: where the callers have written.
        faults: the time, the kind and the machine of each. It is to blame for the calls that end until the next one,
            but not for those that were under way while their own machine was struck.
    """
    callers = {path.name: _lines(path) for path in folder.glob("[0-9]*")}
    events = sorted((time, caller, what) for caller, lines in callers.items() for time, *what in lines)
    history = History(Text())
    for _, caller, what in events:
        if len(what) > 1:
            history.invoke(caller, *what)
        else:
            history.ok(caller, *what)
    verdict = check_linearizability(history)
    assert verdict.linearizable, verdict
    calls = [
        (began, ended, caller)
        for caller, lines in callers.items()
        for (began, *_), (ended, _) in zip(lines[::2], lines[1::2], strict=False)
    ]
    spans = [(since, until, fault, str(at)) for (since, fault, at), (until, *_) in pairwise([*faults, [math.inf]])]
    for since, until, _, machine in spans:
        calls = [call for call in calls if not (call[2][0] == machine and call[0] < until and since < call[1])]
    waits: dict[str, list[float]] = {}
    for since, until, fault, _ in spans:
        others = (ended - began for began, ended, _ in calls if since < ended < until)
        waits.setdefault(fault.partition("-")[0], []).append(max(others, default=0.0))
    longest = "; ".join(
        f"{len(found)} {fault}: p50 {percentile(found, 50):.2f} s, p99 {percentile(found, 99):.2f} s"
        for fault, found in waits.items()
    )
    return f"{verdict}; the longest call on the other machines, after {longest}"


def _lines(path: Path) -> list[Any]:
    """All but one that was cut off."""
    return [json.loads(line) for line in path.read_text().splitlines(keepends=True) if line.endswith("\n")]


def main() -> None:
    parser = argparse.ArgumentParser(description="Cut, kill and replace machines at random.")
    parser.add_argument("--faults", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--stored", action="store_true")
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    print(storm(options.faults, options.seed, options.stored))


if __name__ == "__main__":
    use_ray_home()
    main()
