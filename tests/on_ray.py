"""Fixtures: one Ray for all tests that need no other, and the rule that every live test leaves nothing behind."""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import signal
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.heads import authenticate
from tests.leftovers import MARK, actors, describe_ray, processes, shared_files, wait_until_gone

os.environ.update(RAY_worker_niceness="0")  # else workers stand still while other tests work, and pass for dead


def _is_simulated(item: pytest.Item) -> bool:
    return (
        item.path.parent.name in ("testing", "simulation")
        or not {"world", "simulated_cluster"}.isdisjoint(getattr(item, "fixturenames", ()))
        or hasattr(getattr(item, "module", None), "SimulatedCluster")
    )


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests on the simulated world. Run them first, and live tests last.

    A real thread that an earlier test left would call the simulated modules. The shared Ray stays connected until the
    session ends, and no simulation runs beside it.
    """
    for item in items:
        if _is_simulated(item) and not item.get_closest_marker("world"):  # a second one would hide its arguments
            item.add_marker("world")
    items.sort(key=lambda item: (bool(item.get_closest_marker("live")), not item.get_closest_marker("world")))


@pytest.fixture(autouse=True)
def no_simulation_in_live_tests(request: pytest.FixtureRequest) -> None:
    """Fail a live test that starts a simulation. Otherwise it would fail only if it ran after one that uses Ray."""
    if request.node.get_closest_marker("live") and request.node.get_closest_marker("world"):
        request.getfixturevalue("monkeypatch").setattr(
            "rayrdma.testing.world.world.World.__enter__",
            lambda _: pytest.fail("a live test cannot run a simulation; remove its live marker"),
        )


@pytest.fixture(autouse=True)
def stock_settings(request: pytest.FixtureRequest) -> None:
    """Leave Ray's settings at their defaults in a test that is marked ``stock``."""
    if request.node.get_closest_marker("stock"):
        assert "shared_ray" not in request.fixturenames, "the shared Ray has a fork server; use tests.heads"
        request.getfixturevalue("monkeypatch").delenv("RAY_worker_niceness")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the shared Ray's state to the report of a failed test, because its logs are deleted with the session."""
    report = yield
    if report.failed and report.when == "call" and (mark := getattr(item, "funcargs", {}).get("shared_ray")):
        report.sections.append(("State of the shared Ray", describe_ray(mark)))
    return report


@pytest.fixture(scope="session")
def shared_ray() -> Iterator[str]:
    """A Ray of our own for many tests; the mark of its processes."""
    from rayrdma.system.ray_support.cluster import ray_session  # Ray is loaded only for the tests that need it

    mark = secrets.token_hex(4)
    files = shared_files(mark)
    os.environ[MARK] = mark
    with temporary_folder(mark) as folder:
        usual, tempfile.tempdir = tempfile.tempdir, str(folder)
        with ray_session() as own:
            tempfile.tempdir = usual
            del os.environ[MARK]  # Ray's processes inherit it from each other; others of this session must not have it
            assert own
            yield mark
        wait_until_gone(lambda: processes(mark))
        wait_until_gone(lambda: shared_files(mark) - files)
        assert not list(folder.iterdir())


@pytest.fixture
def on_ray(shared_ray: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The shared Ray, also for programs that the test starts; afterwards no actor of ours and no file is left."""
    import ray

    monkeypatch.setenv("RAY_ADDRESS", ray.get_runtime_context().gcs_address)
    files = shared_files(shared_ray)
    yield shared_ray
    try:
        wait_until_gone(lambda: actors(shared_ray))
    except AssertionError:  # else each later test would wait for them, and fail
        for named in ray.util.list_named_actors(all_namespaces=True):  # Ray would restart these after a signal
            with contextlib.suppress(ValueError):
                ray.kill(ray.get_actor(**named))
        for pid in actors(shared_ray):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        raise
    wait_until_gone(lambda: shared_files(shared_ray) - files)


@pytest.fixture
def private(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[str, Path]]:
    """A mark and a temporary folder for processes that a test starts; afterwards none of them and no file is left."""
    mark = secrets.token_hex(4)
    files = shared_files(mark)
    with temporary_folder(mark) as folder:
        monkeypatch.setenv(MARK, mark)
        monkeypatch.setenv("TMPDIR", str(folder))
        yield mark, folder
        try:
            wait_until_gone(lambda: processes(mark))
        finally:
            for pid in processes(mark):  # a test that has failed may have left them at work
                os.kill(pid, signal.SIGKILL)
        wait_until_gone(lambda: shared_files(mark) - files)
        wait_until_gone(lambda: list(folder.iterdir()))


@pytest.fixture
def authenticated(private: tuple[str, Path], monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The temporary folder, for a cluster of the user's own that leaves its logs there; its token is known to all."""
    _, folder = private
    for name, value in authenticate(folder).items():
        monkeypatch.setenv(name, value)
    yield folder
    for left in folder.iterdir():
        shutil.rmtree(left) if left.is_dir() else left.unlink()


@contextlib.contextmanager
def temporary_folder(mark: str) -> Iterator[Path]:
    """Its path is short, for sockets will stand in it."""
    with tempfile.TemporaryDirectory(prefix=f"rr-{mark}-", dir="/tmp") as folder:
        yield Path(folder)
