"""Values that were crafted to have one XXH3 hash stay distinct."""

import pytest

import rayrdma
from rayrdma.framework.storage.files import Folder, run_storage_steps
from rayrdma.framework.storage.journal_reader import read_epoch
from rayrdma.framework.storage.journal_writer import JournalWriter, write_snapshot
from rayrdma.transports.blobs.blob import Blob, blob_in_heap, old_id_of
from rayrdma.transports.blobs.bundle import by_name, new_bundle
from rayrdma.transports.blobs.records import encode_record, record_decoder
from tests.simulated import restart_cluster

XXH3_BLOCK_BYTES = 1024


def colliding(size, start=0):
    """XXH3 sums products of 32-bit halves. Where one half equals its public constant, the others can trade places."""
    for first, second in (b"AAAA", b"BBBB"), (b"BBBB", b"AAAA"):
        marks = bytes.fromhex("b8fe6c39") + first + bytes(56) + bytes.fromhex("7c01812c") + second
        yield (bytes(start) + marks).ljust(size, b"\0")


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_dict_keeps_two_colliding_values(world, pool):
    files = rayrdma.Dict("files", storage_path=world.disk.path, pool=pool)
    files["a"], files["b"] = values = [*colliding(300_000)]
    assert len({*map(old_id_of, values)}) == 1
    assert [files[key][4:8] for key in "ab"] == [b"AAAA", b"BBBB"]
    restart_cluster(world)
    files = rayrdma.Dict("files", storage_path=world.disk.path)
    assert [files[key][4:8] for key in "ab"] == [b"AAAA", b"BBBB"]


def test_a_record_keeps_two_colliding_bundles():
    header_bytes = by_name(new_bundle(b"x" * 4000, None)).index(b"xxxx")
    bundles = [new_bundle(each, None) for each in colliding(4000, XXH3_BLOCK_BYTES - header_bytes)]
    assert len({*map(old_id_of, bundles)}) == 1
    assert record_decoder(list[bytes])(encode_record(bundles)) == bundles


def test_an_epoch_stores_reuses_and_deletes_blobs_of_both_hashes(tmp_path):
    first, second = colliding(4000)
    old, new, same = Blob(old_id_of(first), first), blob_in_heap(second), blob_in_heap(first)
    files = Folder(tmp_path)
    for slot, blobs in enumerate([[], [old], *[[old, new, same]] * 3, [new], [new]]):
        state = new_bundle(b"", None, buffers=[blobs])
        run_storage_steps(files, write_snapshot(1, slot, state))
        run_storage_steps(files, JournalWriter(1, "leader").collect_garbage())
        assert bytes(run_storage_steps(files, read_epoch(1)).state) == bytes(state)
    assert [path.name for path in tmp_path.rglob("*.blob")] == [f"{2:020}-{new.id}.blob"]
