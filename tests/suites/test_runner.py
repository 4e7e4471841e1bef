"""A suite always runs all its commands, and reports its failures and skips."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.suites import report
from tests.suites.definitions import ROOT, SUITES, Suite
from tests.suites.runner import run_suite, summarize

SUITE = Suite("slow", programs=(("first",), ("second",)))


@pytest.mark.parametrize("failing", ["first", "second", "neither"])
def test_every_run_executes_all_commands(tmp_path: Path, failing: str) -> None:
    commands = []

    def execute(command, environment):
        commands.append(command[-1])
        return int(command[-1] == failing)

    assert [run_suite(SUITE, tmp_path, execute).failed for _ in range(2)] == [failing != "neither"] * 2
    assert commands == ["first", "second"] * 2


@pytest.mark.parametrize(("name", "fails"), [("quick", False), ("released", True), ("features", True)])
def test_a_skip_is_summarized_and_fails_the_suites_that_ci_adds(tmp_path: Path, name: str, fails: bool) -> None:
    def skip(command, environment):
        report.append(environment[report.VARIABLE], "test", skipped="needs PyTorch")

    result = run_suite(SUITES[name], tmp_path, skip)
    assert result.failed == fails
    assert summarize([result]).endswith("\n    1 skipped: needs PyTorch")


def test_a_suite_for_python_311_runs_in_its_own_environment(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("tests.suites.runner.find_python", lambda version, folder: f"python{version}")
    commands = []
    run_suite(SUITES["verbs"], tmp_path, lambda command, environment: commands.append(command))
    assert commands == [
        ["make", "setup", "VENV=.venv/python311", "PYTHON=python3.11.7"],
        [f"{tmp_path}/.venv/python311/bin/python", "-m", "tests.guest", "test"],
    ]


TESTS = """
import pytest

def test_quick(): pass

@pytest.mark.slow
def test_slow(): pass

@pytest.mark.sampled
@pytest.mark.parametrize("case", "ab")
def test_sampled(case): pass

@pytest.mark.live
def test_live(): pass

def test_skipped(): pytest.skip("needs root")

@pytest.mark.xfail
def test_expected_failure(): assert False
"""


@pytest.mark.parametrize(
    ("options", "names", "skips"),
    [
        (
            "--suite quick --phase plain",
            ["quick", "sampled[a]", "skipped", "expected_failure"],
            {"needs root": 1, "needs a module": 1},
        ),
        ("--suite framework", ["slow", "sampled[b]"], {"needs a module": 1}),
    ],
)
def test_pytest_runs_and_reports_the_tests_of_a_suite(tmp_path: Path, options: str, names: list[str], skips) -> None:
    (tmp_path / "test_cases.py").write_text(TESTS)
    (tmp_path / "test_module.py").write_text("import pytest\npytest.importorskip('missing', reason='needs a module')")
    path = tmp_path / "report"
    variables = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": options}
    environment = os.environ | variables | {report.VARIABLE: str(path)}
    command = [sys.executable, "-m", "pytest", "-p", "tests.suites.plugin"]
    subprocess.run(command, cwd=tmp_path, env=environment, check=True)
    assert [line.split('"')[3] for line in path.read_text().splitlines()[1:]] == [
        f"test_cases.py::test_{name}" for name in names
    ]
    assert report.count_skips(path) == Counter(skips)
