"""The untouched pages of Ray's object stores do not count as free."""

import os
from types import SimpleNamespace

import pytest

from rayrdma.framework.core.consensus.entries import Chunk, LogShape, snapshot_region
from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Region
from rayrdma.transports import shared_space
from rayrdma.transports.blob_files import BlobFiles
from rayrdma.transports.blobs.blob import id_of
from rayrdma.transports.shm import NoRoom, Segment
from rayrdma.transports.shm.files import FileEndpoint

MB = 1 << 20


@pytest.fixture
def stores(monkeypatch):
    """The object stores on a file system of 100 MB, of which the kernel calls 80 MB free."""
    stores = []
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_frsize=MB, f_blocks=100, f_bavail=80))
    monkeypatch.setattr(shared_space, "object_stores", lambda directory: stores)
    return stores


@pytest.mark.parametrize(
    ("megabytes", "free", "capacity"),
    [
        pytest.param([], 80, 100, id="no store"),
        pytest.param([(60, 15)], 35, 40, id="partly touched"),
        pytest.param([(90, 0)], 0, 10, id="taken by others"),
        pytest.param([(20, 0), (30, 10)], 40, 50, id="two Rays"),
        pytest.param([(55, 0), (60, 0)], 20, 40, id="overbooked"),
    ],
)
def test_the_space_beside_stores(stores, tmp_path, megabytes, free, capacity):
    stores += [(size * MB, allocated * MB) for size, allocated in megabytes]
    assert shared_space.space_in(tmp_path) == (free * MB, capacity * MB)


def test_no_blob_log_or_snapshot_takes_promised_pages(stores, tmp_path):
    regions = LogShape(batch_bytes=1536, chunks=4, chunk_bytes=1 << 30).regions(1)
    [region] = [each for each in regions if each.name == snapshot_region(0)]
    files, content = BlobFiles(tmp_path), bytes(MB)
    files.create()
    with Segment.create(tmp_path / "memory", 1, [region]) as segment:
        endpoint = FileEndpoint(segment, region, 0, 0)
        stores.append((80 * MB, 0))
        with pytest.raises(NoRoom, match="--object-store-memory"):
            endpoint.write_values(0, [Chunk(1, content)])
        with pytest.raises(NoRoom):
            segment.claim(region.name, 0)
    with pytest.raises(NoRoom):
        Segment.create(tmp_path / "other", 1, [Region("log", 1, everyone(1))])
    assert files.put(content).content == content
    with pytest.raises(OSError, match="No space"):
        files.pin("log-1", id_of(content), content)
    assert [path.name for path in tmp_path.rglob("*") if path.is_file()] == ["memory"]


def test_bytes_that_look_like_the_name_of_a_file_are_only_a_value(tmp_path):
    region = Region("cell", 1, everyone(1), register_bytes=1000, short_bytes=100)
    with Segment.create(tmp_path / "memory", 1, [region], 1) as segment:
        endpoint = FileEndpoint(segment, region, 0, 1)
        endpoint.write(0, b"/memory")
        assert endpoint.read(0) == b"/memory"
        del endpoint
