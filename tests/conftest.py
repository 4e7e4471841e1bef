"""What all tests share: seeds, how many examples of anything are tried, one Ray, and how quick the machine is."""

from __future__ import annotations

import gc
import os
import signal
import time
from collections.abc import Iterator
from types import CodeType

import pytest
from cloudpickle import cloudpickle

from .ray_home import use_ray_home
from .schedules import schedules, version

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # shells have what they start in the background ignore Ctrl-C
    signal.signal(signal.SIGINT, signal.default_int_handler)

use_ray_home()

pytest_plugins = ["tests.on_ray", "tests.simulated", "tests.suites.plugin"]

# The garbage collector comes every few runs, while what they left is still in the processor's cache.
gc.set_threshold(10_000, 20, 50)

LONG = 60
"""Seconds after which a run is worth one more to say how quick the machine is."""
BEGAN = time.monotonic()


def in_a_guest(config: pytest.Config) -> bool:
    """There every import takes long, and plugins are not loaded."""
    return not config.pluginmanager.hasplugin("hypothesispytest")


def pytest_addoption(parser: pytest.Parser) -> None:
    seed = 0 if "RAYRDMA_GUEST" in os.environ else version()  # a guest takes long to read all code
    parser.addoption(
        "--seed", type=int, default=seed, help="where schedules and examples begin; another with every version"
    )
    parser.addoption("--times", type=int, default=1, help="how many schedules and examples to try for each one of CI's")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    schedules.first, schedules.times = config.option.seed, config.option.times
    if not in_a_guest(config):
        from hypothesis import HealthCheck, settings

        settings.register_profile(
            "these",
            parent=settings.get_profile("default"),  # on a CI server, Hypothesis starts with one that ignores the seed
            max_examples=40 * schedules.times,
            deadline=None,
            suppress_health_check=[HealthCheck.too_slow],
        )
        settings.load_profile("these")
        config.option.hypothesis_seed = config.option.hypothesis_seed or str(config.option.seed)


@pytest.fixture(autouse=True)
def _original_cloudpickle() -> Iterator[None]:
    """Undo `forbid_pickled_code`. A real restore calls it in a subprocess, but a simulated one calls it here."""
    names = "_make_skeleton_class", "_class_setstate", "_builtin_type"
    functions, reducer = {name: vars(cloudpickle)[name] for name in names}, cloudpickle.Pickler.dispatch_table[CodeType]
    yield
    if cloudpickle._builtin_type is not functions["_builtin_type"]:
        vars(cloudpickle).update(functions)
        cloudpickle.Pickler.dispatch_table[CodeType] = reducer


def pytest_collection_finish() -> None:
    gc.freeze()  # what modules and tests are made of stays: the collector need not look at it again and again


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    terminalreporter.write_line(f"the same schedules and examples again: pytest --seed {config.option.seed}")
    if time.monotonic() - BEGAN > LONG and not in_a_guest(config):
        from rayrdma.laboratory.bench.suite import simulator

        runs, *_ = simulator(seconds=1)
        terminalreporter.write_line(f"the simulator makes {runs.p50:,.0f} runs a second on this machine")


@pytest.fixture
def without_frames(monkeypatch):
    """Behave as on a Python whose frames cannot be copied, so that only ordinary bases are taken (rule F5)."""
    monkeypatch.setattr("rayrdma.framework.core.coroutines.frames.layout.is_supported", lambda: False)
