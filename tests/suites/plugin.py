"""The pytest plugin that selects the tests of a suite, and writes the suite's report."""

from __future__ import annotations

import gc
import os
import re
from collections import Counter
from collections.abc import Generator
from functools import cache
from pathlib import Path

import pytest

from tests.suites import report
from tests.suites.definitions import PHASES, RELEASED_TESTS, SUITES, is_within, phase_of, suite_of

SIGNS = {
    "world": re.compile(r"\bworld\b|_world|simulated_cluster|SimulatedCluster|tests/(testing|simulation|released)/"),
    "live": re.compile(r"mark\.live|tests[./]transports[./]parity"),
    "machines": re.compile(r"mark\.machines"),
    "stock": re.compile(r"mark\.stock"),
}
"""What occurs in the path or the text of each file with a test of a phase. That phase imports no other file."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=SUITES, help="run only the tests of this suite")
    parser.addoption("--phase", choices=PHASES, help="with --suite, run only the tests of this phase")


def pytest_configure(config: pytest.Config) -> None:
    # Remove the variable, or else the workers and the pytest runs that tests start would also write to the report.
    path = os.environ.pop(report.VARIABLE, None)
    if path is not None:
        config.pluginmanager.register(Reporter(path, config.option.suite))


@cache
def _is_collected(path: Path, phase: str | None) -> bool:
    return phase not in SIGNS or bool(SIGNS[phase].search(f"{path} {path.read_text('utf-8')}"))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if collection_path.match("test_*.py") and not _is_collected(collection_path, config.option.phase):
        return True
    return None  # other plugins decide


def pytest_collectstart() -> None:
    gc.freeze()  # imported modules stay, so the collector need not visit them again for each further one


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None, None, None]:
    """Keep the tests of the chosen suite and phase. This runs last, when all tests have their markers."""
    yield
    if config.option.suite is None:
        return
    selected = []
    deselected = []
    sampled_functions = set()
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        phase = phase_of(markers)
        if not _is_collected(item.path, phase):  # the phase "plain" collects every file, and so finds each such test
            raise pytest.UsageError(f"the phase {phase} would miss {item.nodeid}; extend SIGNS in {__name__}")
        if "sampled" in markers:
            function = (item.nodeid.partition("[")[0], phase)
            if function in sampled_functions:
                markers.add("slow")
            sampled_functions.add(function)
        suite = SUITES[suite_of(item.nodeid, markers)]
        if suite.phases and phase not in suite.phases:
            raise pytest.UsageError(f"no command runs {item.nodeid}; add the phase {phase} to the suite {suite.name}")
        # The suite `released` repeats the quick tests of releases, because `make test` allows them to be skipped.
        is_repeated = (config.option.suite, suite.name) == ("released", "quick")
        is_repeated &= is_within(item.nodeid, [RELEASED_TESTS])
        is_chosen = (is_repeated or suite.name == config.option.suite) and config.option.phase in (None, phase)
        (selected if is_chosen else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


class Reporter:
    """Appends each test to the report when its teardown has ended."""

    def __init__(self, path: str, suite: str | None) -> None:
        self._path = path
        self._suite = suite
        self._seconds: Counter[str] = Counter()
        self._skip_reasons: dict[str, str] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid] += report.duration
        if report.skipped and not hasattr(report, "wasxfail"):  # pytest counts an expected failure as skipped
            self._skip_reasons[report.nodeid] = _skip_reason(report)

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        seconds = self._seconds.pop(nodeid, 0.0)
        report.append(self._path, nodeid, seconds=seconds, skipped=self._skip_reasons.pop(nodeid, None))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        """Report a module that has skipped itself, unless none of its tests could be in this suite."""
        if report.skipped and self._suite in (None, suite_of(report.nodeid, []), suite_of(report.nodeid, ["slow"])):
            self._skip_reasons[report.nodeid] = _skip_reason(report)
            self.pytest_runtest_logfinish(report.nodeid)


def _skip_reason(outcome: pytest.TestReport | pytest.CollectReport) -> str:
    _, _, reason = outcome.longrepr
    return reason.removeprefix("Skipped: ")
