"""Failing background jobs show in the status of the actor that they belong to."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.common import background_failures
from rayrdma.framework.common.scheduler import NEVER
from rayrdma.framework.replica import watchdog as notes
from rayrdma.framework.services import pool_controller
from rayrdma.framework.spec.status import Failure
from tests.framework.shop import Shop
from tests.leftovers import wait_for


def run_everywhere(world: Any, pool: Any, function: Any, *args: object) -> None:
    """Call a function in each of a pool's Ray actors."""
    for name in gateways_of(pool.name):
        fiber = world.kernel.spawn(world.ray.actor_processes()[name], partial(function, *args), "test")
        world.kernel.wait((fiber.finished,), None, "the function")


def test_a_member_shows_its_own_failures_and_those_of_its_pool(
    clean_world: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    pooled = rayrdma.replicated(pool="mall")(Shop)
    first, second = (pooled.options(name=name).remote() for name in ("first", "second"))
    pool, origin = first._info.pool.ref, first._info.spec.origin
    try:
        status = wait_for(lambda: (now := first.status()).whole and now, "all replicas")
        pids = {replica.pid for replica in status.replicas.values()}
        assert status.failures == ()
        run_everywhere(clean_world, pool, background_failures.report, pool.spec.origin, "cleanup", OSError("no disk"))
        run_everywhere(clean_world, pool, background_failures.report, origin, "delivery", OSError("no route"))
        background_failures.report(origin, "renewal", OSError("no leader"))
        of_pool = {Failure("cleanup", "OSError: no disk", pid) for pid in pids}
        own = {Failure("delivery", "OSError: no route", pid, "first") for pid in pids}
        local = Failure("renewal", "OSError: no leader", os.getpid(), "first")
        wait_for(lambda: set(first.status().failures) == of_pool | own | {local}, "the first member's failures")
        wait_for(lambda: set(second.status().failures) == of_pool, "the second member's failures")
        assert main(["status"]) == 0
        assert "delivery of 'first' (pid " in capsys.readouterr().out
        for actor_id in pool.spec.origin, origin:
            run_everywhere(clean_world, pool, background_failures.forget, actor_id)
        background_failures.forget(origin)
        assert first.status().failures == ()
    finally:
        first.stop()
        second.stop()


@pytest.mark.machines
@pytest.mark.timeout(900)
def test_a_failing_tcp_server_shows_until_it_recovers(
    private: tuple[str, Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, folder = private
    monkeypatch.setenv("RAY_TMPDIR", str(folder))
    command = [sys.executable, "-m", "tests.framework.failing_servers", str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, cwd=Path(__file__).parents[3], timeout=300)
    shutil.rmtree(folder / "ray")
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_watchdog_outlives_an_unexpected_error(tmp_path: Path) -> None:
    (directory := tmp_path / "log").mkdir()
    (stray := directory / "note-of-nobody").touch()
    watchdog = notes.PoolWatchdog(directory, actor_id="pool")
    assert "ValueError" in wait_for(lambda: background_failures.failures("pool"), "the report")["pool watchdog"]
    stray.unlink()
    wait_for(lambda: not background_failures.failures("pool"), "the watchdog to work again")
    directory.rmdir()
    assert watchdog._check() == NEVER


def test_the_pool_controller_outlives_an_unexpected_error(monkeypatch: pytest.MonkeyPatch) -> None:
    call = Mock(side_effect=KeyError("chores"))
    pool = SimpleNamespace(call=call)
    monkeypatch.setattr(pool_controller, "pool_of", lambda ref: pool)
    controller = pool_controller.PoolController(Mock(), "pool", Mock(origin="pool"), "", Mock(), Mock())
    wait_for(lambda: call.call_count > 1, "a second attempt")
    assert background_failures.failures("pool") == {"pool maintenance": "KeyError: 'chores'"}
    controller._job.cancel()
    wait_for(lambda: not background_failures.failures("pool"), "the failure to be withdrawn")
