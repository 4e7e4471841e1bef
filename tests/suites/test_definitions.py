"""Every test belongs to a suite that runs it, and a suite's inputs cover what it depends on."""

from __future__ import annotations

import ast
import pkgutil
import re
from functools import cache

import pytest

from tests.guest import suite as guest_suite
from tests.suites.definitions import (
    END_TO_END_TESTS,
    FRAMEWORK,
    LABORATORY_TESTS,
    ROOT,
    SIMULATOR_TESTS,
    STATUS_PAGE,
    SUITES,
    is_within,
    suite_of,
)
from tests.suites.record import input_files


def python_files(*directories: str) -> list[str]:
    files = (file for directory in directories for file in (ROOT / directory).rglob("*.py"))
    return sorted(file.relative_to(ROOT).as_posix() for file in files)


@cache
def text_of(path: str) -> str:
    return (ROOT / path).read_text("utf-8")


def files_with_marker(marker: str) -> set[str]:
    return {path for path in python_files("tests") if re.search(rf"pytest\.mark\.{marker}\b", text_of(path))}


@cache
def inputs_of(name: str) -> frozenset[str]:
    return frozenset(input_files(SUITES[name], ROOT))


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


def file_of(name: str) -> str:
    """Return the file that defines a dotted name."""
    path = ROOT.joinpath(*name.split("."))
    candidates = [path.with_suffix(".py"), path / "__init__.py", path.parent.with_suffix(".py")]
    file = next((file for file in candidates if file.exists()), path.parent / "__init__.py")
    return file.resolve().relative_to(ROOT.resolve()).as_posix()


def imported_files(path: str) -> set[str]:
    return set(map(file_of, imported_names(path)))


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
        ("tests/test_wheel.py::test", [], "setup"),
    ],
)
def test_a_test_gets_its_suite(test_id: str, markers: list[str], expected: str) -> None:
    assert suite_of(test_id, markers) == expected


def test_every_named_path_exists() -> None:
    places = {place for suite in SUITES.values() for place in (*suite.paths, *suite.inputs, *suite.ignored)}
    assert [place for place in places if not (ROOT / place).exists()] == []


def test_every_test_is_collected_by_its_suite() -> None:
    """`suite_of` gives each test a suite, and the plugin checks its phase. Some suites also limit the paths."""
    assert SUITES["quick"].paths == SUITES["framework"].paths == SUITES["processes"].paths == ("tests",)
    assert SUITES["simulator"].paths == SIMULATOR_TESTS
    assert SUITES["laboratory"].paths == LABORATORY_TESTS
    assert SUITES["end-to-end"].paths == END_TO_END_TESTS
    collected = {
        "machines": SUITES["cluster"].paths,
        "browser": ["tests/laboratory/results", "tests/ui"],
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


@pytest.mark.parametrize("name", ["end-to-end", "laboratory", "setup", "verbs"])
def test_the_helpers_that_a_suite_imports_are_inputs(name: str) -> None:
    files = [path for path in inputs_of(name) if path.startswith("tests/") and path.endswith(".py")]
    helpers = {helper for path in files for helper in imported_files(path) if helper.startswith("tests/")}
    # tests/guest downloads Chromium, which the laboratory's suite does not start. tests/suites only runs the tests.
    assert {path for path in helpers - inputs_of(name) if not is_within(path, ["tests/guest", "tests/suites"])} == set()


def test_all_code_outside_the_framework_is_an_input_of_the_laboratory() -> None:
    others = {path for path in python_files("rayrdma", "actors", "clusters") if not is_within(path, FRAMEWORK)}
    assert others <= inputs_of("laboratory")


def test_a_laboratory_test_that_imports_the_framework_counts_as_the_frameworks() -> None:
    """``common`` is allowed, because it has only general utilities."""
    allowed = [
        "actors/replicated/common",
        "rayrdma/__init__.py",
        "rayrdma/version.py",
    ]
    for path in python_files("tests"):
        if is_within(path, LABORATORY_TESTS) and not is_within(path, SUITES["laboratory"].ignored):
            used = {file for file in imported_files(path) if is_within(file, FRAMEWORK)}
            assert {file for file in used if not is_within(file, allowed)} == set(), path


def test_every_file_with_a_cluster_test_is_an_input() -> None:
    assert files_with_marker("machines") <= inputs_of("cluster")


def test_every_c_source_is_an_input_of_the_wheel() -> None:
    sources = (file for directory in ("rayrdma", "actors", "clusters") for file in (ROOT / directory).rglob("*.[ch]"))
    assert {file.relative_to(ROOT).as_posix() for file in sources} <= inputs_of("setup")


def test_every_use_of_rays_private_names_is_an_input_of_versions() -> None:
    private = re.compile(r"\bray\._[a-z]|ray_private\.(find|replace|hook)")
    users = {path for path in python_files("rayrdma", "actors", "clusters") if private.search(text_of(path))}
    assert {path for path in users - inputs_of("versions") if not is_within(path, ["rayrdma/testing"])} == set()


@pytest.mark.parametrize("name", ["laboratory", "setup", "browser"])
def test_a_change_to_the_framework_does_not_run_the_suite(name: str) -> None:
    built = (".c", ".h") if name == "setup" else ()  # that suite tests how the wheel builds them
    inputs = [path for path in inputs_of(name) if not (name == "browser" and is_within(path, STATUS_PAGE))]
    assert [path for path in inputs if is_within(path, FRAMEWORK) and not path.endswith(built)] == []


def test_the_names_that_rarely_run_code_imports_from_the_framework_exist() -> None:
    """A change to the framework runs neither these tests nor the benchmarks, so a rename would go unnoticed."""
    for path in python_files("benchmarks", "tests/machines", "tests/transports/verbs"):
        for name in imported_names(path):
            if is_within(file_of(name), FRAMEWORK):
                pkgutil.resolve_name(name)
