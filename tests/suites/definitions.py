"""The suites, their inputs, and the rule that puts every test into exactly one of them."""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]

PHASES = {
    # The simulated world gets processes of its own, because other tests leave real threads behind.
    "world": ("-n", "2", "--dist", "worksteal"),
    "plain": ("-n", "2", "--dist", "worksteal"),
    # Live tests wait for a part of their time, and run alone because they are sensitive to CPU contention.
    "live": ("-n", "3", "--dist", "loadfile"),
    "machines": ("-n", "2", "--dist", "loadfile"),
}
"""The pytest options of each kind of test. A suite starts pytest once for each of its phases."""
NO_WORKER_RESTART = ("--max-worker-restart", "0")
"""A test that times out kills its worker. If pytest-xdist replaces that worker, it can hang forever."""


@dataclass(frozen=True)
class Suite:
    """Tests that run together.

    Attributes:
        name: its name on the command line and in the record.
        phases: the keys of `PHASES` that pytest runs for it.
        paths: the files and directories that pytest collects. Fewer paths only save time.
        programs: the arguments of Python for each command that is not one of the phases.
        inputs: the files and directories whose change makes CI run it again. Without any, CI always runs it.
        ignored: the parts of ``inputs`` that do not count.
        on_request: whether it takes too long for CI and for a plain ``make test-all``.
    """

    name: str
    phases: tuple[str, ...] = ()
    paths: tuple[str, ...] = ("tests",)
    programs: tuple[tuple[str, ...], ...] = ()
    inputs: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()
    on_request: bool = False

    def commands(self) -> list[tuple[str, ...]]:
        """Return the arguments of Python for each command."""
        pytest = ("-m", "pytest", "--suite", self.name)
        runs = [(*pytest, "--phase", phase, *PHASES[phase], *NO_WORKER_RESTART, *self.paths) for phase in self.phases]
        return [*runs, *self.programs]


FRAMEWORK = (
    "actors/replicated",
    "rayrdma/__init__.py",
    "rayrdma/cli/actors.py",
    "rayrdma/cli/inspection.py",
    "rayrdma/cli/storage.py",
    "rayrdma/cli/web.py",
    "rayrdma/integrations",
    "rayrdma/legacy.py",
    "rayrdma/mypy_plugin.py",
    "rayrdma/pytest_plugin.py",
    "rayrdma/replication",
    "rayrdma/storage",
    "rayrdma/testing",
    "rayrdma/typed.py",
    "rayrdma/ui",
    "rayrdma/version.py",
)
"""The framework's code. The suites that always run test it, so the others count only the parts that they are about."""

STATUS_PAGE = ("rayrdma/cli/web.py", "rayrdma/ui")
"""The part of the framework that the suite ``browser`` is about."""

LABORATORY_TESTS = (
    "tests/actors/laboratory",
    "tests/cli",
    "tests/clusters",
    "tests/laboratory",
    "tests/model",
    "tests/protocols",
    "tests/test_effects.py",
    "tests/transports",
)
VERBS_TESTS = "tests/transports/verbs"
FRAMEWORK_TESTS_AMONG_THEM = (
    "tests/actors/laboratory/test_clusters.py",
    "tests/actors/laboratory/test_limits.py",
    "tests/cli/actors",
    "tests/cli/test_storage.py",
    "tests/clusters/test_manifests.py",
    "tests/clusters/test_room.py",
    "tests/laboratory/results/test_slots.py",
    "tests/transports/test_message_stream.py",
    "tests/transports/test_shared_space.py",
)
ABOUT_THE_LOG = re.compile(r"replicated-log|moving-log")
"""The laboratory also checks the framework's replicated log. Those cases have one of these names in their IDs."""

END_TO_END_TESTS = (
    "tests/actors/ray_support",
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


def _files_with_live_tests() -> tuple[str, ...]:
    """Return the framework's files with tests that start real processes."""
    files = (file for file in (ROOT / "tests").rglob("test_*.py") if b"mark.live" in file.read_bytes())
    paths = sorted(file.relative_to(ROOT).as_posix() for file in files)
    others = {*LABORATORY_TESTS, *END_TO_END_TESTS, "tests/guest", "tests/suites", "tests/ui"}
    return tuple(path for path in paths if is_within(path, FRAMEWORK_TESTS_AMONG_THEM) or not is_within(path, others))


_MUTANT_FILES = tuple(test.partition("::")[0] for test in MUTANT_TESTS)
_ENVIRONMENT = ("pyproject.toml", "requirements.lock")
_FIXTURES = (
    "tests/actors/heads.py",
    "tests/actors/leftovers.py",
    "tests/conftest.py",
    "tests/needs.py",
    "tests/on_ray.py",
    "tests/ray_home.py",
    "tests/schedules.py",
)
_RUNTIME = ("actors/process", "actors/ray_support", "rayrdma/model", "rayrdma/transports")
_LABORATORY_HELPERS = ("tests/fuzz.py", "tests/mutation.py", "tests/scripted.py")

_SUITES = (
    Suite("quick", phases=("world", "plain", "live")),
    Suite("framework", phases=("world", "plain")),
    Suite(
        "processes",
        phases=("live",),
        # The code whose effects the simulated world replaces: Ray, the node, the loading of code, and files.
        inputs=(
            *_ENVIRONMENT,
            *_FIXTURES,
            *_RUNTIME,
            *_files_with_live_tests(),
            "actors/replicated/code",
            "actors/replicated/hosting",
            "actors/replicated/node",
            "actors/replicated/replica/step_thread.py",
            "actors/replicated/replica/step_workers.py",
            "actors/replicated/steps",
            "rayrdma/storage",
            "tests/actors/kills.py",
        ),
    ),
    Suite(
        "simulator",
        phases=("world",),
        paths=SIMULATOR_TESTS,
        inputs=(*_ENVIRONMENT, *SIMULATOR_TESTS, "rayrdma/testing", "tests/simulated.py", "tests/simulation"),
    ),
    Suite(
        "mutants",
        phases=("world", "plain"),
        paths=_MUTANT_FILES,
        inputs=(
            *_ENVIRONMENT,
            *_MUTANT_FILES,
            "rayrdma/laboratory/mutants",
            "rayrdma/laboratory/log_harness",
            "tests/mutation.py",
            "tests/simulation/execution_rules.diff",
        ),
    ),
    Suite(
        "cluster",
        phases=("machines",),
        paths=("tests/machines", "tests/actors"),
        inputs=(
            *_ENVIRONMENT,
            *_FIXTURES,
            *_RUNTIME,
            "actors/laboratory",
            "actors/replicated/hosting/memory_actor.py",
            "actors/replicated/hosting/placement.py",
            "actors/replicated/hosting/spreading.py",
            "actors/replicated/node",
            "actors/replicated/caller/sessions/placement_dialers.py",
            "actors/replicated/replica/reachability.py",
            "clusters/manifests",
            "examples/job.py",
            "examples/shop",
            "tests/actors/emptied_node.py",
            "tests/actors/failing_servers.py",
            "tests/actors/laboratory/test_clusters.py",
            "tests/actors/monitoring.py",
            "tests/actors/replicated/hosting/test_autoscaler.py",
            "tests/actors/replicated/hosting/test_manager_recovery.py",
            "tests/actors/replicated/hosting/test_multi_node.py",
            "tests/actors/replicated/replica/test_failures_in_status.py",
            "tests/actors/process/test_sweeper.py",
            "tests/machines",
            "tests/examples/shop/payments.py",
            "tests/examples/shop/releases.py",
        ),
    ),
    Suite(
        "end-to-end",
        phases=("plain", "live"),
        paths=END_TO_END_TESTS,
        inputs=(
            *_ENVIRONMENT,
            *_FIXTURES,
            *END_TO_END_TESTS,
            "actors/laboratory",
            "actors/replicated/api",
            "actors/ray_support",
            "clusters",
            "README.md",
            "docs/guides",
            "docs/laboratory",
            "docs/reference",
            "examples",
            "rayrdma",
            "tests/cli/command.py",
            "tests/commands.py",
            "tests/page_examples.py",
            "tests/simulated.py",
            "tests/tally.py",
            "tests/test_wheel.py",
        ),
        ignored=tuple(path for path in FRAMEWORK if path.startswith("rayrdma/")),
    ),
    Suite(
        "laboratory",
        phases=("plain", "live"),
        paths=LABORATORY_TESTS,
        inputs=(
            *_ENVIRONMENT,
            *_FIXTURES,
            *_LABORATORY_HELPERS,
            *LABORATORY_TESTS,
            "actors",
            "clusters",
            "rayrdma",
            "tests/effects.py",
        ),
        ignored=(*FRAMEWORK, *FRAMEWORK_TESTS_AMONG_THEM, *END_TO_END_TESTS, VERBS_TESTS),
    ),
    Suite(
        "setup",
        phases=("plain",),
        paths=("tests/test_wheel.py",),
        inputs=(
            *_ENVIRONMENT,
            "clusters/attack_kernels.c",
            "clusters/attack_kernels.py",
            "rayrdma/replication/serde/blake2b.h",
            "rayrdma/replication/serde/digest_kernel.c",
            "rayrdma/replication/serde/set_kernel.c",
            "rayrdma/laboratory/simulator/batch",
            "rayrdma/transports",
            "setup.py",
            "tests/commands.py",
            "tests/needs.py",
            "tests/test_wheel.py",
        ),
    ),
    Suite(
        "versions",
        programs=(("-m", "tests.versions"),),
        inputs=(
            *_ENVIRONMENT,
            "actors/replicated/code/ray_guard.py",
            "actors/replicated/code/worker_setup.py",
            "actors/replicated/common/threads.py",
            "actors/replicated/caller/remote/forwarding.py",
            "actors/replicated/caller/remote/object_ref.py",
            "actors/replicated/caller/remote/ray_hooks.py",
            "actors/replicated/caller/remote/waiting.py",
            "actors/replicated/caller/remote/worker_exit.py",
            "actors/replicated/directory/ray_proxy.py",
            "actors/replicated/caller/remote/hook_checks.py",
            "actors/replicated/caller/remote/without_hooks.py",
            "actors/replicated/outside",
            "actors/ray_support",
            "actors/replicated/code/cross_version.py",
            "rayrdma/replication/coroutines/dropping.py",
            "rayrdma/replication/coroutines/restoring.py",
            "rayrdma/replication/coroutines/frames",
            "rayrdma/replication/serde/early_pickles.py",
            "rayrdma/replication/serde/state_parts.py",
            "rayrdma/transports/ray_channel.py",
            "tests/actors/ray_support/test_ray_versions.py",
            "tests/replication/coroutines/frames/waits.py",
            "tests/versions.py",
        ),
    ),
    Suite(
        "verbs",
        programs=(("-m", "tests.guest", "test"),),
        inputs=(
            *_ENVIRONMENT,
            *_FIXTURES,
            *_LABORATORY_HELPERS,
            *_RUNTIME,
            "actors/replicated/hosting/verbs_host.py",
            "actors/replicated/replica/memory_connections.py",
            "tests/cli/command.py",
            "tests/clusters/zoo.py",
            "tests/effects.py",
            "tests/protocols/graphs",
            "tests/guest",
            "tests/transports/parity",
            "tests/protocols/mixed.py",
            "tests/protocols/patient.py",
            "tests/protocols/test_delays.py",
            "tests/replication/killed.py",
            VERBS_TESTS,
        ),
    ),
    Suite(
        "browser",
        programs=(("-m", "pytest", "--suite", "browser", "tests/laboratory/results", "tests/ui"),),
        inputs=(
            *_ENVIRONMENT,
            "rayrdma/laboratory/results",
            "tests/fuzz.py",
            "tests/laboratory/results",
            *STATUS_PAGE,
            "tests/ui",
        ),
    ),
    Suite("verbs-all", programs=(("-m", "tests.guest", "test", "--all"),), on_request=True),
    Suite("verbs-actors", programs=(("-m", "tests.guest", "actors"),), on_request=True),
)
SUITES = {suite.name: suite for suite in _SUITES}


def phase_of(markers: Collection[str]) -> str:
    """Return the key of `PHASES` for a test with these markers."""
    return next((phase for phase in ("machines", "live", "world") if phase in markers), "plain")


def suite_of(test_id: str, markers: Collection[str]) -> str:
    """Return the name of a test's suite. `tests.guest.suite` divides the tests of ``verbs`` further."""
    if "verbs" in markers or "guests" in markers:
        return "verbs"
    if "browser" in markers:
        return "browser"
    if "machines" in markers:
        return "cluster"
    if is_within(test_id, SUITES["setup"].paths):
        return "setup"
    if "slow" not in markers:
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
