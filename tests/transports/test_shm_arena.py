"""The memories of an arena share a file, and nothing else."""

import os

import pytest

from rayrdma.model.outcomes import ACK
from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING
from rayrdma.transports.shm import Arena, BadSegment, Endpoint, NoRoom
from rayrdma.transports.shm.files import FileEndpoint
from rayrdma.transports.shm.layout import SegmentLayout

DOOR = Region("door", 1, everyone(2), register_bytes=1000, short_bytes=100)
LAYOUT = SegmentLayout.of(2, [DOOR])
IDS = 3, 8, 9, 40


@pytest.fixture
def arena(tmp_path):
    return Arena.create(tmp_path / "memories", dict.fromkeys(IDS, LAYOUT) | {8: SegmentLayout.of(5, [DOOR])}, 1)


def test_each_memory_is_written_crashed_and_reset_by_itself(arena):
    other = Arena.attach(arena.path)
    arena.path.unlink()
    for id in IDS:
        assert Endpoint(arena.segment(id), DOOR, 0, 1).write(0, bytes([id])) is ACK
    arena.segment(9).crash(1)
    assert [Endpoint(other.segment(id), DOOR, 1, 1).read(0) for id in IDS] == [b"\3", b"\10", PENDING, b"("]
    arena.segment(3).reset(2)
    assert Endpoint(other.segment(3), DOOR, 1, 2).read(0) is None
    assert Endpoint(other.segment(8), DOOR, 1, 1).read(0) == b"\10"
    with pytest.raises(KeyError, match="has no memory 4"):
        other.segment(4)


def test_each_memory_has_its_own_files_for_long_values(arena):
    for id in IDS:
        FileEndpoint(arena.segment(id), DOOR, 0, 1).write(0, bytes([id]) * 500)
    assert all(FileEndpoint(arena.segment(id), DOOR, 1, 1).read(0) == bytes([id]) * 500 for id in IDS)


def test_memories_that_do_not_fit_together_leave_no_file(tmp_path):
    large = SegmentLayout.of(1, [Region("door", 1, everyone(1), register_bytes=1 << 40)])
    with pytest.raises(NoRoom, match=r"^1,000 memories need \d+ bytes in "):
        Arena.create(tmp_path / "memories", dict.fromkeys(range(1000), large), 1)
    assert not os.listdir(tmp_path)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_the_arena_of_another_user_is_refused(arena):
    os.chown(arena.path, 12345, -1)
    with pytest.raises(BadSegment, match="belongs to another user"):
        Arena.attach(arena.path)
