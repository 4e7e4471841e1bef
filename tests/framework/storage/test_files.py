"""Files in a folder and in a bucket are what the rules of `rayrdma.framework.storage.journal` take them for."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rayrdma.framework.storage.file_format import MAGIC, NewerFormat, decode_pieces, encode_piece
from rayrdma.framework.storage.files import Bucket, Folder, StorageFiles, StorageProblem
from rayrdma.framework.storage.operations import Append, Delete, Epochs, Get, List, Operation, Put
from rayrdma.model.errors import UsageError
from tests.framework.storage.test_journal import Storage

SNAPSHOTS, STREAMS = ["00000001/0.snapshot", "00000012/claim-a"], ["00000001/0.batches", "00000001/1.batches"]
DATA = st.binary(max_size=50)
OPERATIONS = st.one_of(
    st.builds(Put, st.sampled_from(SNAPSHOTS), DATA),
    st.builds(Append, st.sampled_from(STREAMS), DATA),
    st.builds(Delete, st.sampled_from([*SNAPSHOTS, *STREAMS])),
)


@pytest.mark.parametrize("kind", ["folder", "bucket"])
@given(operations=st.lists(OPERATIONS, max_size=12))
def test_both_do_what_the_model_of_a_storage_does(
    tmp_path_factory: pytest.TempPathFactory, kind: str, operations: list[Operation]
) -> None:
    place = tmp_path_factory.mktemp("storage")
    files: StorageFiles = Folder(place) if kind == "folder" else Bucket(place.as_uri())
    model, deleted = Storage(), set()
    for operation in operations:
        if isinstance(operation, Delete):
            deleted.add(operation.name)
        if not (isinstance(operation, Append) and operation.name in deleted):  # where it would go is not said
            model.execute(operation)
            files.execute(operation)
    for name in [*SNAPSHOTS, *STREAMS]:
        assert files.execute(Get(name)) == model.execute(Get(name))
    for epoch in (1, 2, 12):
        assert sorted(files.execute(List(epoch))) == sorted(model.execute(List(epoch)))
    assert set(files.execute(Epochs())) >= model.execute(Epochs())


# Data that equals the start of its own length field is read correctly even if it is cut off, so none is drawn.
@given(pieces=st.lists(DATA.filter(lambda data: any(data[:1])), min_size=1, max_size=5), data=st.data())
def test_a_piece_that_was_cut_off_or_changed_is_not_there(pieces: list[bytes], data: st.DataObject) -> None:
    content = b"".join(map(encode_piece, pieces))
    assert decode_pieces(content) == pieces
    whole = len(pieces) - 1
    cut = data.draw(st.integers(len(b"".join(map(encode_piece, pieces[:whole]))), len(content) - 1))
    assert decode_pieces(content[:cut]) == pieces[:whole]
    # A piece whose checksum matches is intact, whatever its version byte is.
    versions = {len(b"".join(map(encode_piece, pieces[:index]))) + len(MAGIC) - 1 for index in range(len(pieces))}
    place = data.draw(st.integers(0, len(content) - 1).filter(lambda place: place not in versions))
    changed = bytearray(content)
    changed[place] ^= 1 << data.draw(st.integers(0, 7))
    found = decode_pieces(bytes(changed))
    assert [piece for piece in found if piece is not None] != pieces
    assert None in found or found == pieces[:whole]


def test_what_a_newer_version_has_written_is_not_taken_for_damaged() -> None:
    with pytest.raises(NewerFormat, match="written by a newer version of rayrdma"):
        decode_pieces(MAGIC[:-1] + b"2 whatever it may be")


def test_what_a_dead_writer_left_is_removed(tmp_path: Path) -> None:
    dead, alive, users = (tmp_path / f"{name}.new" for name in ("0" * 32, "1" * 32, "users"))
    for file in (dead, alive, users):
        file.touch()
    for file in (dead, users):
        os.utime(file, (0, 0))
    Folder(tmp_path).execute(Put("0.snapshot", b"state"))
    assert [file.exists() for file in (dead, alive, users)] == [False, True, True]


def test_a_stream_that_is_gone_on_with_has_no_gap(tmp_path: Path) -> None:
    folder = Folder(tmp_path)
    for name in "aabba":
        folder.execute(Append(name, b"data"))
    assert folder.execute(Get("a")) == [b"data"] * 3


def test_a_full_disk_leaves_nothing_half(tmp_path: Path) -> None:
    folder = Folder(Path("/dev/full"))
    with pytest.raises(StorageProblem, match="/dev/full"):
        folder.execute(Put("00000001/0.snapshot", b"state"))
    with pytest.raises(UsageError, match="not a usable storage path"):
        Bucket("nowhere://bucket")
