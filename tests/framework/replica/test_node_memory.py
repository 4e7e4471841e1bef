"""An actor stops growing before it exhausts its node's memory, or the part of /dev/shm that Ray leaves to it."""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

import rayrdma
from rayrdma.framework.core.consensus import state
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.spec import limits
from rayrdma.transports import blob_files
from tests.needs import require_user_namespaces

MB = 1 << 20


class Records:
    def __init__(self):
        self.records = []

    def add(self, record):
        self.records.append(record)

    def keep(self, count):
        del self.records[count:]
        return len(self.records)


@pytest.mark.sampled
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_bulk_load_of_small_objects_is_refused_while_a_rollback_still_fits(world, pool):
    count, node_bytes = 0, 100 * MB
    loaded_bytes = MB // 2  # what each record of 50 KB is said to take in each of three replicas
    world.linker.patch(limits, "private_bytes", lambda: count * loaded_bytes)
    world.linker.patch(limits, "free_ram_bytes", lambda: node_bytes - 3 * count * loaded_bytes)
    world.linker.patch(limits, "getallocatedblocks", lambda: count * loaded_bytes // 80)
    world.linker.patch(state, "MIN_LIMIT_REFRESH_BYTES", 100_000)
    actor = rayrdma.replicated(pool=pool)(Records).remote()

    def load():
        nonlocal count
        while 4 * count * loaded_bytes < node_bytes:
            actor.add(os.urandom(50_000))
            count += 1

    with pytest.raises(StateTooLarge):
        load()
    assert count > 25
    world.kernel.kill(world.kernel.processes[actor.status().leader.pid])
    assert actor.keep(1000) == count
    count = actor.keep(5)
    actor.add(os.urandom(50_000))
    assert actor.keep(1000) == 6


def test_a_state_that_is_as_large_as_its_pickle_needs_no_reserve(monkeypatch):
    monkeypatch.setattr(limits, "private_bytes", lambda: 8 * MB)
    monkeypatch.setattr(limits, "free_ram_bytes", lambda: 16 * MB)
    assert limits.state_capacity_bytes(4 * MB, owns_process=True) == 6 * MB


def test_deleted_objects_make_room_although_the_process_keeps_their_memory(monkeypatch):
    monkeypatch.setattr(limits, "private_bytes", lambda: 50 * MB)
    monkeypatch.setattr(limits, "free_ram_bytes", lambda: 100 * MB)
    monkeypatch.setattr(limits, "getallocatedblocks", iter([500_000, 250_000]).__next__)
    assert limits.state_capacity_bytes(4 * MB, owns_process=True) < 4 * MB
    assert limits.state_capacity_bytes(2 * MB, owns_process=True) > 2 * MB


def test_a_model_outside_the_state_does_not_lower_the_limit(monkeypatch):
    monkeypatch.setattr(limits, "private_bytes", lambda: 200 * MB)
    monkeypatch.setattr(limits, "free_ram_bytes", lambda: 400 * MB)
    monkeypatch.setattr(limits, "getallocatedblocks", lambda: 100_000)
    assert limits.state_capacity_bytes(5 * MB, owns_process=True) > 90 * MB


@pytest.mark.slow
def test_the_arguments_of_refused_calls_are_deleted(world):
    directories, create = set(), blob_files.create_file
    world.linker.patch(blob_files, "create_file", lambda path: directories.add(Path(path).parent) or create(path))
    actor = rayrdma.replicated(state_bytes=MB)(Records).remote()
    actor.add(os.urandom(600_000))
    for _ in range(20):
        with pytest.raises(StateTooLarge):
            actor.add(os.urandom(600_000))
    time.sleep(3)
    [directory] = directories
    assert len(os.listdir(directory)) < 5


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize(
    ("megabytes", "value_bytes", "count"),
    [
        pytest.param(192, 2 * MB, 1, id="blobs beside the store"),
        pytest.param(192, 10_000, 10, id="entries beside the store"),
        pytest.param(64, 10_000, 100, id="store in the temporary directory"),
    ],
)
def test_a_full_actor_leaves_rays_object_store_intact_and_can_be_emptied(private, megabytes, value_bytes, count):
    require_user_namespaces()
    mount = f"mount -t tmpfs -o size={megabytes}m tmpfs /dev/shm"
    script = f'{mount} && exec "$0" -m tests.framework.small_shared_memory {value_bytes} {count}'
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, sys.executable]
    done = subprocess.run(command, capture_output=True, text=True, cwd=Path(__file__).parents[3], timeout=180)
    assert done.returncode == 0, done.stdout + done.stderr
