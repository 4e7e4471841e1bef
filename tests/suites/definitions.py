"""The suites, and the rule that puts every test into one of them."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from tests.suites.features import FEATURES

ROOT = Path(__file__).parents[2]

PHASES = {
    # The simulated world gets processes of its own, because other tests leave real threads behind.
    "world": ("-n", "2", "--dist", "worksteal"),
    "plain": ("-n", "2", "--dist", "worksteal"),
    # Live tests are sensitive to CPU contention. With three at a time, they time out on a slow machine with two cores.
    "live": ("-n", "2", "--dist", "loadfile"),
    "machines": ("-n", "2", "--dist", "loadfile"),
    # The workers of a stock Ray have a low priority, so any other test would starve them.
    "stock": ("-n", "0"),
}
"""The pytest options of each kind of test. A suite starts pytest once for each of its phases."""
NO_WORKER_RESTART = ("--max-worker-restart", "0")
"""A test that times out kills its worker. If pytest-xdist replaces that worker, it can hang forever."""
PYTHON311 = "3.11.7"
"""The Python with which the releases stored their data. Debian's pyverbs needs that minor version too."""


@dataclass(frozen=True)
class Suite:
    """Tests that run together.

    Attributes:
        name: its name on the command line.
        phases: the keys of `PHASES` that pytest runs for it.
        paths: the files and directories that pytest collects. Fewer paths only save time.
        programs: the arguments of Python for each command that is not one of the phases.
        may_skip: whether it can pass although the host lacks what some of its tests need.
        on_request: whether it takes too long for a plain ``make test-all``.
        needs_python311: whether it runs in a second environment, with `PYTHON311`.
    """

    name: str
    phases: tuple[str, ...] = ()
    paths: tuple[str, ...] = ("tests",)
    programs: tuple[tuple[str, ...], ...] = ()
    may_skip: bool = True
    on_request: bool = False
    needs_python311: bool = False

    def commands(self) -> list[tuple[str, ...]]:
        """Return the arguments of Python for each command."""
        pytest = ("-m", "pytest", "--suite", self.name)
        runs = [(*pytest, "--phase", phase, *PHASES[phase], *NO_WORKER_RESTART, *self.paths) for phase in self.phases]
        return [*runs, *self.programs]


RELEASED_TESTS = "tests/released"
LABORATORY_TESTS = (
    "tests/actors",
    "tests/cli",
    "tests/clusters",
    "tests/laboratory",
    "tests/model",
    "tests/protocols",
    "tests/test_effects.py",
    "tests/transports",
)
FRAMEWORK_TESTS_AMONG_THEM = (
    "tests/actors/test_clusters.py",
    "tests/actors/test_limits.py",
    "tests/cli/actors",
    "tests/cli/test_storage.py",
    "tests/clusters/test_manifests.py",
    "tests/transports/blobs",
    "tests/laboratory/results/test_slots.py",
    "tests/transports/test_message_stream.py",
    "tests/transports/test_shared_space.py",
)
ABOUT_THE_LOG = re.compile(r"replicated-log|moving-log")
"""The laboratory also checks the framework's replicated log. Those cases have one of these names in their IDs."""

END_TO_END_TESTS = (
    "tests/system/ray_support",
    "tests/benchmarks",
    "tests/examples",
    "tests/laboratory/bench",
    "tests/test_docs.py",
)
"""Whole programs, many of which start a Ray of their own: examples, the manual's code, benchmarks, Ray's start."""

SIMULATOR_TESTS = (
    "tests/simulation/test_mutants.py",
    "tests/simulation/test_mutation.py",
    "tests/simulation/test_workload.py",
    "tests/testing/test_idle_time.py",
)
"""The tests whose subject is the simulated world, the workload or its mutants, and not the framework."""

MUTANT_TESTS = (
    "tests/laboratory/mutants/test_caught.py",
    "tests/simulation/test_execution_rules.py::test_a_mutant_is_caught",
)
"""The tests that run a mutant instead of the framework. Their subject is the check that has to catch it."""


def is_within(path: str, places: Collection[str]) -> bool:
    """Return whether a path or test ID equals one of the places, or lies inside one."""
    return any(path == place or path.startswith((f"{place}/", f"{place}::", f"{place}[")) for place in places)


_MUTANT_FILES = tuple(test.partition("::")[0] for test in MUTANT_TESTS)
_SUITES = (
    Suite("released", phases=("world", "plain", "live"), paths=(RELEASED_TESTS,), may_skip=False),
    Suite(
        "python311",
        phases=("world", "plain", "live"),
        paths=(RELEASED_TESTS,),
        programs=(("-m", "tests.guest", "smoke"),),
        may_skip=False,
        needs_python311=True,
    ),
    Suite("quick", phases=("world", "plain", "live")),
    Suite("features", phases=("live", "machines", "stock"), may_skip=False),
    Suite("framework", phases=("world", "plain")),
    Suite("processes", phases=("live",)),
    Suite("simulator", phases=("world",), paths=SIMULATOR_TESTS),
    Suite("mutants", phases=("world", "plain"), paths=_MUTANT_FILES),
    Suite("cluster", phases=("machines",)),
    Suite("end-to-end", phases=("plain", "live"), paths=END_TO_END_TESTS),
    Suite("laboratory", phases=("plain", "live"), paths=LABORATORY_TESTS),
    Suite("setup", phases=("plain",), paths=("tests/test_wheel.py",)),
    Suite("versions", programs=(("-m", "tests.versions"),), needs_python311=True),
    Suite("verbs", programs=(("-m", "tests.guest", "test"),), needs_python311=True),
    Suite(
        "browser", programs=(("-m", "pytest", "--suite", "browser", "tests/laboratory/results", "tests/framework/ui"),)
    ),
    Suite("verbs-all", programs=(("-m", "tests.guest", "test", "--all"),), on_request=True, needs_python311=True),
    Suite("verbs-actors", programs=(("-m", "tests.guest", "actors"),), on_request=True, needs_python311=True),
)
SUITES = {suite.name: suite for suite in _SUITES}


def phase_of(markers: Collection[str]) -> str:
    """Return the key of `PHASES` for a test with these markers."""
    return next((phase for phase in ("stock", "machines", "live", "world") if phase in markers), "plain")


def suite_of(test_id: str, markers: Collection[str]) -> str:
    """Return the name of a test's suite. `tests.guest.suite` divides the tests of ``verbs`` further."""
    if "verbs" in markers or "guests" in markers:
        return "verbs"
    if "python311" in markers:
        return "python311"
    is_quick = {"slow", "browser", "machines", "stock"}.isdisjoint(markers)
    if not is_quick and is_within(test_id, [RELEASED_TESTS]):
        return "released"
    if not is_quick and ("stock" in markers or is_within(test_id, FEATURES.values())):
        return "features"
    if "browser" in markers:
        return "browser"
    if "machines" in markers:
        return "cluster"
    if is_within(test_id, SUITES["setup"].paths):
        return "setup"
    if is_quick:
        return "quick"
    if is_within(test_id, SIMULATOR_TESTS):
        return "simulator"
    if is_within(test_id, MUTANT_TESTS) and ("world" in markers or ABOUT_THE_LOG.search(test_id)):
        return "mutants"
    if "world" in markers and "live" not in markers:
        return "framework"
    if is_within(test_id, END_TO_END_TESTS):
        return "end-to-end"
    is_about_the_framework = is_within(test_id, FRAMEWORK_TESTS_AMONG_THEM) or ABOUT_THE_LOG.search(test_id)
    if is_within(test_id, LABORATORY_TESTS) and not is_about_the_framework:
        return "laboratory"
    return "processes" if "live" in markers else "framework"
