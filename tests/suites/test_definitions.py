"""Every test belongs to a suite that runs it, and each feature has a live test in CI."""

from __future__ import annotations

import ast
import pkgutil
import re
from functools import cache
from importlib import import_module

import pytest

from tests.guest import suite as guest_suite
from tests.suites.definitions import (
    END_TO_END_TESTS,
    FRAMEWORK_TESTS_AMONG_THEM,
    LABORATORY_TESTS,
    ROOT,
    SIMULATOR_TESTS,
    SUITES,
    is_within,
    suite_of,
)
from tests.suites.features import FEATURES

NEED_OPTIONAL_LIBRARIES = "rayrdma.transports.verbs", "rayrdma.laboratory.bench.verbs"


def python_files(*directories: str) -> list[str]:
    files = (file for directory in directories for file in (ROOT / directory).rglob("*.py"))
    return sorted(file.relative_to(ROOT).as_posix() for file in files)


@cache
def text_of(path: str) -> str:
    return (ROOT / path).read_text("utf-8")


def files_with_marker(marker: str) -> set[str]:
    return {path for path in python_files("tests") if re.search(rf"pytest\.mark\.{marker}\b", text_of(path))}


@cache
def imported_names(path: str) -> list[str]:
    """Return the dotted names that a file imports from this project. Parsing only these lines is much faster."""
    statements = re.findall(r"(?m)^ *(from (?:\.|rayrdma|tests)[\w.]* import (?:\([^)]*\)|[\w, ]+$))", text_of(path))
    names = []
    for node in ast.parse("\n".join(statements)).body:
        package = path.split("/")[: -node.level] if node.level else []
        module = [*package, node.module] if node.module else package
        names += [".".join([*module, alias.name]) for alias in node.names]
    return names


@pytest.mark.parametrize(
    ("test_id", "markers", "expected"),
    [
        ("tests/new/test_new.py::test", [], "quick"),
        ("tests/new/test_new.py::test", ["slow"], "framework"),
        ("tests/new/test_new.py::test", ["slow", "live"], "processes"),
        ("tests/testing/test_idle_time.py::test", ["slow", "world"], "simulator"),
        ("tests/transports/parity/test_races.py::test[shm]", ["live"], "quick"),
        ("tests/transports/parity/test_races.py::test[tcp]", ["live", "slow"], "laboratory"),
        ("tests/transports/parity/test_races.py::test[verbs]", ["verbs", "slow"], "verbs"),
        ("tests/laboratory/mutants/test_caught.py::test[paxos: a bug]", ["slow"], "laboratory"),
        ("tests/laboratory/mutants/test_caught.py::test[replicated-log: a bug]", ["slow"], "mutants"),
        ("tests/cli/test_storage.py::test", ["slow"], "framework"),
        ("tests/test_docs.py::test", ["live", "slow"], "end-to-end"),
        ("tests/test_docs.py::test", ["world", "slow"], "framework"),
        ("tests/guest/test_guests.py::test", ["guests"], "verbs"),
        ("tests/machines/test_head.py::test", ["machines"], "cluster"),
        ("tests/laboratory/results/test_browser.py::test", ["browser"], "browser"),
        ("tests/released/test_new.py::test", ["python311", "world"], "python311"),
        ("tests/released/test_new.py::test", ["slow", "live"], "released"),
        ("tests/released/test_new.py::test", ["slow", "world"], "released"),
        (f"{FEATURES['Ray Client']}::test", ["slow", "live"], "features"),
        (FEATURES["failover"], ["live"], "quick"),
        ("tests/new/test_new.py::test", ["stock", "live"], "features"),
        ("tests/test_wheel.py::test", [], "setup"),
    ],
)
def test_a_test_gets_its_suite(test_id: str, markers: list[str], expected: str) -> None:
    assert suite_of(test_id, markers) == expected


def test_every_named_path_exists() -> None:
    places = {place for suite in SUITES.values() for place in suite.paths} | {*FRAMEWORK_TESTS_AMONG_THEM}
    assert [place for place in places if not (ROOT / place).exists()] == []


def test_every_test_is_collected_by_its_suite() -> None:
    """`suite_of` gives each test a suite, and the plugin checks its phase. Some suites also limit the paths."""
    assert {SUITES[name].paths for name in ("quick", "features", "framework", "processes", "cluster")} == {("tests",)}
    assert SUITES["simulator"].paths == SIMULATOR_TESTS
    assert SUITES["laboratory"].paths == LABORATORY_TESTS
    assert SUITES["end-to-end"].paths == END_TO_END_TESTS
    collected = {
        "browser": ["tests/laboratory/results", "tests/framework/ui"],
        "guests": ["tests/guest"],
        "verbs": ["tests/transports/verbs", "tests/transports/parity"],
    }
    for marker, places in collected.items():
        assert [path for path in files_with_marker(marker) if not is_within(path, places)] == []


def test_every_test_over_verbs_runs_in_some_guest() -> None:
    """``verbs-all`` runs all but ``on_ray``, which ``verbs-actors`` runs."""
    ignored = {option.removeprefix("--ignore=") for option in guest_suite.REST if option.startswith("--ignore=")}
    named = {*guest_suite.RAY, *guest_suite.RACES}.union(*guest_suite.ACTOR_PARTS.values())
    tests = [path for path in python_files("tests/transports/verbs", "tests/transports/parity") if "/test_" in path]
    assert [path for path in tests if is_within(path, ignored) and path not in named] == []
    assert {path for path in tests if path.startswith("tests/transports/verbs/")} <= files_with_marker("verbs")


@pytest.mark.parametrize("feature", FEATURES)
def test_the_test_of_a_feature_exists_and_is_live(feature: str) -> None:
    path, _, name = FEATURES[feature].partition("::")
    module = import_module(path.removesuffix(".py").replace("/", "."))
    names = [name] if name else [each for each in vars(module) if each.startswith("test_")]
    assert any(is_live(module) or is_live(getattr(module, each)) for each in names if hasattr(module, each))


def is_live(test_or_module) -> bool:
    marks = getattr(test_or_module, "pytestmark", [])
    return any(mark.name in ("live", "machines") for mark in (marks if isinstance(marks, list) else [marks]))


def test_the_names_that_rarely_run_code_imports_exist() -> None:
    """CI runs neither the benchmarks nor most of these tests, so a rename would go unnoticed."""
    for path in python_files("benchmarks", "tests/machines", "tests/transports/verbs"):
        for name in imported_names(path):
            if name.startswith("rayrdma.") and not name.startswith(NEED_OPTIONAL_LIBRARIES):
                pkgutil.resolve_name(name)
