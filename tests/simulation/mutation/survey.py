"""Records which lines of the framework each seed executes, and what the seed does without a mutant.

A seed cannot notice a mutant on a line that it does not execute, so each mutant gets only the seeds that do.
"""

import gc
from dataclasses import dataclass

import coverage

from tests.simulation.mutants.mutant import ROOT
from tests.simulation.mutants.search import is_dense
from tests.simulation.runner import run_seed

FRAMEWORK = "rayrdma/framework", "rayrdma/transports/blobs"


@dataclass(frozen=True)
class SeedSurvey:
    """What one seed does with the shipped code.

    Attributes:
        lines: the numbers of the lines that it executes, by their file's path from the package ``rayrdma``.
        signature: its violation; empty if it passes.
    """

    seed: int
    digest: int
    cpu_seconds: float
    signature: str
    lines: dict


def survey(seed):
    """Run a seed, and return its `SeedSurvey`."""
    gc.freeze()  # the collection after each seed then skips the imported modules
    directories = {(ROOT / package).resolve(): package for package in FRAMEWORK}
    patterns = [f"{directory}/*" for directory in directories]
    tracer = coverage.Coverage(data_file=None, config_file=False, concurrency="greenlet", include=patterns)
    with tracer.collect():
        outcome = run_seed(seed, dense=is_dense(seed))
    data, lines = tracer.get_data(), {}
    for file in data.measured_files():
        for directory, package in directories.items():
            if file.startswith(f"{directory}/"):
                lines[package + file.removeprefix(str(directory))] = sorted(data.lines(file))
    return SeedSurvey(seed, outcome.digest, outcome.cpu_seconds, outcome.signature, lines)
