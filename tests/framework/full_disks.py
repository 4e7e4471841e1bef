"""A program that restarts and restores an actor while its storage or /dev/shm is full.

It fills both, so test_manager_recovery.py runs it with a small file system of its own for each.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

import rayrdma
from rayrdma.framework.spec.status import NOT_PARTICIPATING
from rayrdma.system.ray_support.cluster import ray_session
from rayrdma.system.ray_support.nodes import actor_names
from tests.framework.hosting.test_manager_recovery import failures, remove_shared_memory, shop_in
from tests.leftovers import SHARED_MEMORY, wait_for

MAX_FILE_SYSTEM_BYTES = 128 << 20


@contextmanager
def full(directory: Path) -> Iterator[None]:
    assert shutil.disk_usage(directory).total < MAX_FILE_SYSTEM_BYTES, f"{directory} must be a small one of its own"
    with suppress(OSError), open(directory / "filler", "wb", buffering=0) as filler:
        while True:
            filler.write(bytes(1 << 20))
    yield
    (directory / "filler").unlink()


def healthy(shop: Any) -> dict[str, int]:
    """Wait until nothing fails, and return the pid of each replica."""
    status = wait_for(lambda: (now := shop.status()).whole and not now.failures and now, "the actor to be healthy")
    return {name: replica.pid for name, replica in status.replicas.items()}


def restart_the_manager_on_a_full_disk(shop: Any, storage: Path) -> None:
    manager = healthy(shop)["shop"]
    with full(storage):
        os.kill(manager, signal.SIGKILL)
        wait_for(lambda: (one := shop.status().replicas.get("shop")) and one.pid != manager, "the manager to restart")
        assert rayrdma.get_actor("shop").status().name == "shop"


def restart_all_on_a_full_dev_shm(shop: Any) -> None:
    pids = healthy(shop)
    for pid in pids.values():  # first, so that no process frees space afterwards
        os.kill(pid, signal.SIGSTOP)
    with full(SHARED_MEMORY), ExitStack() as kept:
        # A failed start deletes the dead processes' files. Their pages could be enough for one replica, so keep them.
        for path in filter(Path.is_file, SHARED_MEMORY.glob("rayrdma-*/*")):
            kept.enter_context(path.open("rb"))
        for pid in pids.values():
            os.kill(pid, signal.SIGKILL)
        wait_for(lambda: len({one.pid for one in shop.status().failures}) == len(pids), "each process to report")
        status = shop.status()
        assert failures(shop)["replica start"].startswith("/dev/shm is full on ")
        assert {replica.process for replica in status.replicas.values() if replica} == {NOT_PARTICIPATING}
        assert not status.whole
    healthy(shop)


def restore_on(directory: Path, storage: Path, error: str) -> None:
    with full(directory):
        with pytest.raises(rayrdma.EnvironmentProblem, match=error) as refused:
            rayrdma.get_actor("shop", storage_path=storage)
        assert "\n" not in str(refused.value)


def main(storage: Path) -> None:
    shop = shop_in(storage, replicas=2)
    assert shop.sell(1) == 1
    restart_the_manager_on_a_full_disk(shop, storage)
    assert shop.sell(1) == 2
    restart_all_on_a_full_dev_shm(shop)
    assert shop.sell(1) == 3
    remove_shared_memory(shop)
    wait_for(lambda: not actor_names(), "the actor's processes to end")
    restore_on(storage, storage, "No space left on device")
    restore_on(SHARED_MEMORY, storage, "^'shop' (cannot be restored|has no room).*/dev/shm")
    shop = rayrdma.get_actor("shop", storage_path=storage)
    assert shop.sell(1) == 4
    shop.stop(delete=True)


if __name__ == "__main__":
    with ray_session():
        main(Path(sys.argv[1]))
