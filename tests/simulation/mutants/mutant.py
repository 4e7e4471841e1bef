"""Reads the mutants, and searches for a seed that exposes one in a patched copy of the package."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.mutants.mutant import StaleMutant
from tests.simulation.mutants.search import is_dense
from tests.simulation.runner import run_seed

ROOT = Path(__file__).parents[3]


@dataclass(frozen=True)
class Search:
    """The result of a search. ``violation`` is empty if the mutant survived.

    Attributes:
        seed: the last seed that was run.
        cpu_seconds: the CPU time of all seeds up to that one.
        unrelated: the seeds and violations that did not count, because the mutant's defect does not explain them.
    """

    seed: int
    cpu_seconds: float
    violation: str
    unrelated: list


@dataclass(frozen=True)
class Mutant:
    """One defect. ``symptom`` is a regular expression that matches the start of the violations that it causes."""

    name: str
    symptom: str
    edits: tuple

    def patched_sources(self):
        """Return the text of the files that the mutant changes, by their path in the repository."""
        patched = {}
        for snippet, replacement in self.edits:
            sources = _sources() | patched
            paths = [path for path, text in sources.items() for _ in range(text.count(snippet))]
            if len(paths) != 1:
                raise StaleMutant(f"{self.name}: the snippet must occur once, but occurs in {paths}: {snippet!r}")
            patched[paths[0]] = sources[paths[0]].replace(snippet, replacement)
        return patched

    @contextlib.contextmanager
    def installed(self):
        """Yield a function that runs ``python -m`` with the given arguments on a patched copy of the package."""
        with patched_package(self.patched_sources()) as location:

            def run(*arguments, **options):
                return subprocess.run([sys.executable, "-m", *map(str, arguments)], text=True, **location, **options)

            yield run

    def search(self, max_cpu_seconds, first_seed=0):
        """Run suitable seeds until one shows the symptom although the shipped code passes it, or the time is up.

        Raises:
            StaleMutant: the mutant does not apply, or it uses a name that does not exist.
        """
        seed, cpu_seconds, unrelated = first_seed - 1, 0.0, []
        with self.installed() as run:
            while cpu_seconds < max_cpu_seconds:
                arguments = self.name, self.symptom, seed + 1, max_cpu_seconds - cpu_seconds
                child = run("tests.simulation.mutants.search", *arguments, capture_output=True)
                if child.returncode:
                    raise StaleMutant(f"{self.name} does not run:\n{child.stderr}")
                found = Search(**json.loads(child.stdout.splitlines()[-1]))
                seed, cpu_seconds = found.seed, cpu_seconds + found.cpu_seconds
                unrelated += found.unrelated
                if found.violation and (shipped := run_seed(seed, dense=is_dense(seed)).signature):
                    unrelated.append([seed, f"the shipped code fails too: {shipped}"])
                elif found.violation:
                    return Search(seed, cpu_seconds, found.violation, unrelated)
        return Search(seed, cpu_seconds, "", unrelated)


@contextlib.contextmanager
def patched_package(sources):
    """Copy the package with other text in some files. Yield the options with which a subprocess imports that copy."""
    with tempfile.TemporaryDirectory(prefix="rayrdma-mutant-") as directory:
        shutil.copytree(ROOT / "rayrdma", Path(directory, "rayrdma"))
        for path, text in sources.items():
            Path(directory, path).write_text(text, "utf-8")
        yield {"cwd": directory, "env": os.environ | {"PYTHONPATH": os.pathsep.join([directory, str(ROOT)])}}


@cache
def _sources():
    walk = os.walk(ROOT / "rayrdma", followlinks=True)
    paths = [Path(directory, name) for directory, _, names in walk for name in names if name.endswith(".py")]
    return {str(path.relative_to(ROOT)): path.read_text("utf-8") for path in paths}


def _read(path):
    (patch,) = read_patches(path)
    return Mutant(path.stem, patch.told_by, patch.edits)


MUTANTS = {path.stem: _read(path) for path in sorted(Path(__file__).parent.glob("*.diff"))}
