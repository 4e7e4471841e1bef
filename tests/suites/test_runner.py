"""A suite is recorded only after a complete run, and runs again when its inputs change."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.suites import record, report
from tests.suites.definitions import ROOT, Suite
from tests.suites.runner import run_suites, summarize

SUITE = Suite("slow", programs=(("first",), ("second",)), inputs=("code",), ignored=("code/other.py",))


class Checkout:
    """A directory with the inputs of `SUITE`, whose commands are only noted."""

    def __init__(self, root: Path) -> None:
        self.root = root
        (root / ".ci").mkdir()
        self.write("code/module.py")

    def write(self, path: str, text: str = "") -> None:
        (self.root / path).parent.mkdir(exist_ok=True)
        (self.root / path).write_text(text)

    def run(self, action=lambda environment: 0, *, suite: Suite = SUITE, only_changed: bool = True) -> list[str]:
        """Run the suite with ``action`` in place of each command, and return the commands."""
        commands = []

        def execute(command, environment):
            commands.append(command[-1])
            return action(environment)

        self.results = run_suites([suite], self.root, execute, only_changed=only_changed)
        return commands


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Checkout:
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    return Checkout(tmp_path)


def test_a_suite_that_has_passed_runs_again_only_on_request(checkout: Checkout) -> None:
    assert checkout.run() == ["first", "second"]
    assert checkout.run() == []
    assert "not run: it has passed with these inputs" in summarize(checkout.results)
    assert checkout.run(only_changed=False) == ["first", "second"]


def test_a_suite_without_inputs_always_runs(checkout: Checkout) -> None:
    for _ in range(2):
        assert checkout.run(suite=Suite("quick", programs=(("only",),))) == ["only"]
    assert record.read(checkout.root) == {}


@pytest.mark.parametrize(
    ("path", "runs"),
    [
        ("code/module.py", True),
        ("code/new.diff", True),
        (record.RECORD, True),
        ("code/other.py", False),
        ("code/kernels.so", False),
        ("code/__pycache__/module.pyc", False),
        ("elsewhere.py", False),
    ],
)
def test_only_a_changed_input_or_a_damaged_record_runs_it_again(checkout: Checkout, path: str, runs: bool) -> None:
    checkout.run()
    checkout.write(path, "changed")
    assert bool(checkout.run()) == runs


def test_a_failure_runs_the_other_commands_and_is_not_recorded(checkout: Checkout) -> None:
    statuses = iter([1, 0])
    assert checkout.run(lambda _: next(statuses)) == ["first", "second"]
    assert checkout.results[0].failed
    assert record.read(checkout.root) == {}


def test_a_failure_withdraws_an_earlier_pass(checkout: Checkout) -> None:
    checkout.run()
    checkout.run(lambda _: 1, only_changed=False)
    assert checkout.run() == ["first", "second"]


def test_a_skip_is_summarized_and_not_recorded(checkout: Checkout) -> None:
    checkout.run(lambda environment: report.append(environment[report.VARIABLE], "test", skipped="needs root"))
    assert not checkout.results[0].failed
    assert summarize(checkout.results).endswith("not recorded, because it skipped tests\n    1 skipped: needs root")
    assert record.read(checkout.root) == {}


def test_a_run_during_which_an_input_changed_is_not_recorded(checkout: Checkout) -> None:
    checkout.run(lambda _: checkout.write("code/module.py", "changed"))
    assert record.read(checkout.root) == {}


def test_a_run_with_more_pytest_options_is_not_recorded(checkout: Checkout, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k one")
    checkout.run()
    assert record.read(checkout.root) == {}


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
