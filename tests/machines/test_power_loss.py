"""The journal on ext4. A copy of the loop device's image has what a power loss would leave: no page cache."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from rayrdma.framework.storage.epochs import claim_epoch
from rayrdma.framework.storage.files import open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal_writer import JournalWriter, write_snapshot

pytestmark = [pytest.mark.live, pytest.mark.slow]
IMAGE_BYTES = 16 << 20
BATCH = b"b" * 10_000  # several blocks


class Killed(BaseException):
    """Ends a leader without running its error handling."""


@contextmanager
def mounted(image: Path) -> Iterator[Path]:
    directory = image.with_suffix(".mount")
    directory.mkdir()
    subprocess.run(["mount", "-o", "loop,commit=600", image, directory], check=True, capture_output=True)
    try:
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)  # this frees the loop device too


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    image = tmp_path / "disk.image"
    image.touch()
    os.truncate(image, IMAGE_BYTES)
    with ExitStack() as stack:
        try:
            subprocess.run(["mkfs.ext4", "-q", "-b", "4096", image], check=True, capture_output=True)
            directory = stack.enter_context(mounted(image))
        except (OSError, subprocess.CalledProcessError):
            pytest.skip("no ext4 can be mounted here: that takes root, mkfs.ext4 and a loop device")
        yield directory


@pytest.mark.parametrize("scheme", ["", "file://"])
def test_acknowledged_calls_survive_the_death_of_a_leader_and_a_power_loss(disk: Path, scheme: str) -> None:
    place = f"{scheme}{disk}/storage/actor"
    first, second = open_storage_files(place), open_storage_files(place)
    run_storage_steps(first, claim_epoch("cluster"))
    run_storage_steps(first, write_snapshot(1, 0, b"state"))
    leader, successor = JournalWriter(1, "leader"), JournalWriter(1, "successor")
    run_storage_steps(first, leader.recover(0))
    run_storage_steps(first, leader.store([BATCH]))
    with patch("os.fdatasync", side_effect=Killed), pytest.raises(Killed):
        run_storage_steps(first, leader.store([BATCH]))
    with patch("os.ftruncate"):  # a dead process does not trim its stream
        try:
            run_storage_steps(second, successor.recover(2))
            run_storage_steps(second, successor.store([BATCH] * (3 - successor.stored)))
            image = Path(shutil.copy(disk.with_suffix(".image"), disk.with_name("rebooted.image")))
        finally:
            first.close()
            second.close()
    with mounted(image) as rebooted:
        _, stored = run_storage_steps(open_storage_files(f"{scheme}{rebooted}/storage/actor"), claim_epoch("next"))
    assert (stored.state, stored.batches) == (b"state", (BATCH,) * 3)
