"""An actor's Ray processes recover without help from a full disk, a missing storage and an emptied /dev/shm."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import ray

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.storage import folder as storage_folder
from rayrdma.system.ray_support.nodes import actor_names
from tests.framework.shop import Shop
from tests.leftovers import wait_for, wait_until_gone
from tests.needs import require_user_namespaces


def shop_in(storage_path: Path | None, **options: Any) -> Any:
    stored = {} if storage_path is None else {"storage_path": str(storage_path)}
    return rayrdma.replicated(**stored, **options)(Shop).options(name="shop", get_if_exists=True).remote()


def failures(shop: Any) -> dict[str, str]:
    return {failure.job: failure.cause for failure in shop.status().failures}


def directory_of(shop: Any) -> Path:
    info = shop._info
    return (info.pool.ref if hasattr(info, "pool") else info).log_directory().path


def remove_shared_memory(shop: Any) -> None:
    """Remove this actor's directory, as systemd does with all of a user's at logout."""
    directory = directory_of(shop)
    wait_for(lambda: shutil.rmtree(directory, ignore_errors=True) or not directory.exists(), "the removal")


@contextmanager
def moved_away(path: Path) -> Iterator[None]:
    """Replace a directory of the simulated disk by a file, so that every operation below it fails."""
    disk, away = storage_folder.os, path.with_name("away")
    disk.rename(path, away)
    disk.close(disk.open(path, os.O_CREAT))
    try:
        yield
    finally:
        disk.unlink(path)
        disk.rename(away, path)


def test_a_manager_that_restarts_without_its_storage_says_so_and_recovers(
    clean_world: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    shop = shop_in(storage := Path(clean_world.disk.path))
    try:
        assert shop.sell(3) == 3
        manager = wait_for(lambda: shop.status().replicas.get("shop"), "the manager's replica").pid
        wait_for(lambda: shop.status().whole, "all replicas")
        with moved_away(storage):
            os.kill(manager, signal.SIGKILL)
            cause = wait_for(lambda: failures(shop).get("manager restart"), "the status to show the failure")
            assert str(storage) in cause
            assert not rayrdma.get_actor("shop").status().whole
            assert main(["status", "shop"]) == 0
            assert "manager restart (pid " in capsys.readouterr().out
            assert main(["status", "shop", "--json"]) == 0
            (shown,) = json.loads(capsys.readouterr().out)
            assert "manager restart" in [failure["job"] for failure in shown["failures"]]
        wait_for(lambda: (status := shop.status()).whole and not status.failures, "the manager to recover")
        assert shop_in(storage).sell(1) == 4
    finally:
        shop.stop(delete=True)


def test_a_stop_that_cannot_reach_the_storage_is_completed_later(clean_world: Any) -> None:
    shop = shop_in(storage := Path(clean_world.disk.path), replicas=1)
    assert shop.sell(3) == 3
    with moved_away(storage):
        with pytest.raises(rayrdma.EnvironmentProblem, match=r"^[^\n]*will finish stopping when it can: [^\n]*$"):
            shop.stop(delete=True)
        assert "shop" in actor_names()
    wait_for(lambda: "shop" not in actor_names(), "the stop to complete")
    with pytest.raises(ValueError, match="there is no replicated actor 'shop'"):
        rayrdma.get_actor("shop", storage_path=storage)


@pytest.mark.parametrize("pool_name", [None, "mall"])
def test_a_stored_actor_comes_back_after_its_shared_memory_was_removed(
    clean_world: Any, tmp_path: Path, pool_name: str | None
) -> None:
    shop = shop_in(tmp_path, pool=pool_name)
    try:
        sold = shop.sell(3)
        for find in (
            lambda: rayrdma.get_actor("shop", storage_path=tmp_path),
            lambda: shop_in(tmp_path, pool=pool_name),
        ):
            wait_for(lambda: shop.status().whole, "all replicas")
            pids = {replica.pid for replica in shop.status().replicas.values() if replica}
            remove_shared_memory(shop)
            # A pool's replicas serve open connections until they exit, which is after Ray frees their names.
            if pool_name:
                wait_until_gone(lambda: actor_names() | (pids & clean_world.kernel.processes.keys()))  # noqa: B023
            assert (found := find()).sell(1) == sold + 1
            sold += 1
            with suppress(ray.exceptions.ActorDiedError):  # a call that meets the loss cannot know its outcome
                shop.sell(0)
            assert shop.sell(0) == sold
            assert directory_of(shop) == directory_of(found)
    finally:
        shop.stop(delete=True)


def test_the_name_of_an_actor_that_is_not_stored_is_released_with_its_shared_memory(clean_world: Any) -> None:
    shop = shop_in(None, replicas=1)
    assert shop.sell(3) == 3
    remove_shared_memory(shop)
    shop = shop_in(None, replicas=1)
    assert shop.sell(1) == 1
    shop.stop(delete=True)


@pytest.mark.slow
@pytest.mark.live
def test_full_file_systems_during_restarts_and_restores(private: tuple[str, Path], tmp_path: Path) -> None:
    require_user_namespaces()
    mounts = 'mount -t tmpfs -o size=96m tmpfs /dev/shm && mount -t tmpfs -o size=16m tmpfs "$1"'
    script = f'{mounts} && exec "$0" -m tests.framework.full_disks "$1"'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, sys.executable, str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, cwd=Path(__file__).parents[3], timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.machines
@pytest.mark.timeout(900)
def test_an_actor_on_three_nodes_survives_emptied_shared_memory(
    private: tuple[str, Path], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, folder = private
    monkeypatch.setenv("RAY_TMPDIR", str(folder))
    command = [sys.executable, "-m", "tests.framework.emptied_node", str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, cwd=Path(__file__).parents[3], timeout=300)
    shutil.rmtree(folder / "ray")
    assert done.returncode == 0, done.stdout + done.stderr
