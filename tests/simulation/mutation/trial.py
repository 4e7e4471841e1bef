"""Tries one mutant against the workload, and then against its module's own tests."""

import contextlib
import json
import re
import signal
import subprocess
import sys
from dataclasses import dataclass

from tests.simulation.mutants.mutant import ROOT, patched_package
from tests.simulation.mutation.operators import Change
from tests.simulation.mutation.own_tests import own_tests

BY_WORKLOAD, BY_TESTS, SURVIVED = "caught by the workload", "caught by its tests", "survived"
HANG_FACTOR = 5
"""A seed counts as hung once it has taken this many times the CPU time that it took in the survey."""
MIN_HANG_S = 15
TESTS_FAILED = 1
"""The exit code of pytest."""


@dataclass(frozen=True)
class Verdict:
    """The result of a mutant's trial.

    Attributes:
        evidence: the seed or the test that has caught the mutant, or else what was tried.
        changes_schedule: whether any seed took another course than with the shipped code.
    """

    change: Change
    result: str
    evidence: str
    changes_schedule: bool

    def __str__(self):
        return f"{self.result.upper()}: {self.change}\n  {self.evidence}"


def try_mutant(change, surveys, workload_s, tests_s):
    """Return the `Verdict` on a change.

    Args:
        surveys: the seeds that execute the changed line, and that pass without the change.
        workload_s, tests_s: the CPU time for the workload, and the wall time for the tests.
    """
    sources = {change.path: change.apply((ROOT / change.path).read_text("utf-8"))}
    with patched_package(sources) as options:
        violation, seeds, changes_schedule = _run_workload(surveys, workload_s, options)
        if violation:
            return Verdict(change, BY_WORKLOAD, violation, True)
        failure, tests = _run_tests(own_tests(change), tests_s, options)
    if failure:
        return Verdict(change, BY_TESTS, failure, changes_schedule)
    course = "another course" if changes_schedule else "the same course"
    evidence = f"{seeds} of {len(surveys)} seeds passed, and took {course}; {tests}"
    return Verdict(change, SURVIVED, evidence, changes_schedule)


def _run_workload(surveys, seconds, options):
    """Return the first violation or an empty string, the number of seeds that passed, and whether any differed."""
    limits = [(each.seed, max(MIN_HANG_S, HANG_FACTOR * each.cpu_seconds)) for each in surveys]
    command = [sys.executable, "-m", "tests.simulation.mutation.seeds", str(seconds), json.dumps(limits)]
    child = subprocess.run(command, capture_output=True, text=True, **options)
    if child.returncode == -signal.SIGINT:  # Ctrl-C says nothing about the mutant
        raise KeyboardInterrupt
    results = [json.loads(line) for line in child.stdout.splitlines() if line.startswith('["seed"')]
    changes_schedule = False
    for survey, (_, signature, digest) in zip(surveys, results, strict=False):
        if signature:
            return f"seed {survey.seed}: {signature}", 0, True
        changes_schedule |= digest != survey.digest
    if child.returncode:
        cause = "it hangs" if child.returncode == -signal.SIGPROF else child.stderr.strip().rpartition("\n")[2]
        return f"seed {surveys[min(len(results), len(surveys) - 1)].seed}: {cause}", 0, True
    return "", len(results), changes_schedule


def _run_tests(files, seconds, options):
    """Return the first test that fails or an empty string, and a description of what has run."""
    if not files or not seconds:
        return "", "no tests were run"
    # Other tests apply mutants by their source text, and would fail only because that text has changed.
    selection = ["-m", "not live and not machines and not verbs", "-k", "not mutant and not mistake"]
    plugins = ["-p", "no:cacheprovider", "-p", "tests.simulation.mutation.quick_first"]
    command = [sys.executable, "-m", "pytest", "--exitfirst", "-rfE", "--tb=no", *plugins, *selection]
    with subprocess.Popen([*command, *files], stdout=subprocess.PIPE, text=True, **options) as child:
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(seconds)
        has_finished = child.poll() is not None
        child.kill()
        output = child.stdout.read()
    if child.returncode == TESTS_FAILED:
        return re.search(r"(?m)^(?:FAILED|ERROR) (?:.*?)(tests/.*)", output)[1], ""
    passed = sum(line.count(".") for line in re.findall(r"(?m)^[.sxu]+", output))
    return "", f"{passed} tests passed" + ("" if has_finished else " before their time was up")
