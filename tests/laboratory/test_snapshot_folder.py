from __future__ import annotations

import random
import resource
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rayrdma.framework.earlier.snapshot_folder import SnapshotFolder
from rayrdma.model.errors import EnvironmentProblem, NotWritten, UsageError
from tests.schedules import schedules


def files(folder: Path) -> list[Path]:
    return sorted(folder.iterdir())


@pytest.mark.parametrize("place", ["{}/new/folder", "file://{}/a%20folder", "mock:///bucket/folder"])
def test_the_newest_of_two_comes_back(tmp_path: Path, place: str) -> None:
    folder = SnapshotFolder(place.format(tmp_path), "jobs")
    assert folder.newest() is None
    for slot in (5, 90, 1000):
        folder.put(slot, b"state %d" % slot)
        assert folder.newest() == (slot, b"state %d" % slot)
    folder.put(7, b"a laggard's")
    folder.put(500, b"")
    assert [int(name[:20]) for name in folder._names()] == [1000, 500]
    assert folder.newest() == (1000, b"state 1000")


@pytest.fixture
def two(tmp_path: Path) -> SnapshotFolder:
    """A folder with two snapshots."""
    folder = SnapshotFolder(str(tmp_path), "jobs")
    folder.put(1, b"old")
    folder.put(2, b"new state")
    return folder


def test_what_is_damaged_is_passed_over_as_long_as_there_is_another_one(
    two: SnapshotFolder, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    old, new = files(tmp_path)
    new.write_bytes(new.read_bytes()[:-1])
    assert two.newest() == (1, b"old")
    assert caplog.messages == [f"the snapshot {new.name} is damaged; falling back to {old.name}"]
    two.put(3, b"newer")
    assert old.exists(), "a damaged one is none of the two that stay"
    for file in files(tmp_path):
        file.write_bytes(b"")
    with pytest.raises(EnvironmentProblem, match="is damaged, and no intact one exists"):
        two.newest()


def test_the_folder_of_another_log_is_refused(two: SnapshotFolder, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="holds snapshots of the log 'jobs', not 'users'; use another path"):
        SnapshotFolder(str(tmp_path), "users")


@pytest.mark.parametrize("path", ["", "nope://x", "s3://a b"])
def test_what_is_no_path_is_refused(path: str) -> None:
    with pytest.raises(
        UsageError, match=f"^'{path}' is not a usable storage path.*; use a directory, or a bucket URI "
    ):
        SnapshotFolder(path, "jobs")


@contextmanager
def room(size: int) -> Iterator[None]:
    """Files can not grow beyond ``size`` bytes, as on a disk that is full."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_a_full_disk_leaves_the_older_ones(two: SnapshotFolder, tmp_path: Path) -> None:
    before = files(tmp_path)
    with room(100_000), pytest.raises(NotWritten, match=f"^storage at {tmp_path} failed: File too large$"):
        two.put(3, bytes(200_000))
    assert files(tmp_path) == before
    assert two.newest() == (2, b"new state")


WRITER = """
import sys
from rayrdma.framework.earlier.snapshot_folder import SnapshotFolder
folder = SnapshotFolder(sys.argv[1], "jobs")
slot = (folder.newest() or (0, b""))[0]
while True:
    slot += 1
    folder.put(slot, b"%09d" % slot * 100_000)
    print(slot, flush=True)
"""


@pytest.mark.live
@pytest.mark.slow
def test_a_writer_that_is_killed_leaves_what_it_had_put(tmp_path: Path) -> None:
    folder, last = SnapshotFolder(str(tmp_path), "jobs"), 0
    for seed in schedules(5):
        moment = random.Random(seed)
        with subprocess.Popen([sys.executable, "-c", WRITER, str(tmp_path)], stdout=subprocess.PIPE) as writer:
            assert writer.stdout
            for _ in range(moment.randint(1, 5)):
                last = int(writer.stdout.readline())
            time.sleep(moment.random() / 500)  # a put takes about that long
            writer.kill()
        found = folder.newest()
        assert found
        assert found[0] >= last, f"seed {seed}"
        last = found[0]
        assert found[1] == b"%09d" % last * 100_000
