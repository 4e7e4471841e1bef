"""A folder on file systems that misbehave, and files that were damaged."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from rayrdma.framework.storage.epochs import claim_epoch, end_journal
from rayrdma.framework.storage.file_format import LEGACY_MAGIC, MAGIC, decode_pieces, encode_piece
from rayrdma.framework.storage.files import Folder, StorageProblem, open_storage_files, run_storage_steps
from rayrdma.framework.storage.operations import Append, Get, Put
from rayrdma.framework.storage.paths import is_bucket
from rayrdma.testing.world.volatile_disk import os_error
from tests.framework.storage.test_bucket_requests import store_calls

STREAM = "00000001/1.batches"


@pytest.mark.parametrize("next_stream", [STREAM, "00000001/2.batches"])
def test_a_stale_descriptor_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, next_stream: str) -> None:
    folder, stale, close = Folder(tmp_path), set(), os.close
    folder.execute(Append(STREAM, b"first"))
    stale.add(folder._stream._file)

    def unless_stale(function: Any) -> Any:
        def call(descriptor: int, *args: Any) -> Any:
            if descriptor not in stale:
                return function(descriptor, *args)
            if function is close:  # Linux frees the descriptor even if it reports an error
                stale.remove(descriptor)
                close(descriptor)
            raise os_error(errno.ESTALE)

        return call

    for name in "pwrite", "fdatasync", "ftruncate", "close":
        monkeypatch.setattr(os, name, unless_stale(getattr(os, name)))
    with pytest.raises(StorageProblem, match=r" failed: Stale file handle$"):
        folder.execute(Append(STREAM, b"second"))
    folder.execute(Append(next_stream, b"second"))
    intact = [piece for piece in folder.execute(Get(next_stream)) if piece is not None]  # the padding stays
    assert intact == [b"first", b"second"][next_stream != STREAM :]


def test_streams_grow_beyond_their_padding(tmp_path: Path) -> None:
    folder, pieces = Folder(tmp_path), [bytes([number]) * 50_000 for number in range(1, 5)]
    for piece in pieces:
        folder.execute(Append(STREAM, piece))
    assert folder.execute(Get(STREAM)) == pieces


FORK = f"""
import os, pathlib, sys
from rayrdma.framework.storage.operations import Append
from rayrdma.framework.storage.files import Folder
folder, (reader, writer) = Folder(pathlib.Path(sys.argv[1])), os.pipe()
folder.execute(Append({STREAM!r}, b"before"))
if os.fork():
    folder.execute(Append({STREAM!r}, b"after"))
    os.write(writer, b"x")
    os.wait()
else:
    os.read(reader, 1)
"""


@pytest.mark.live
def test_a_forked_child_that_exits_does_not_truncate_the_stream_of_its_parent(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", FORK, tmp_path], check=True)
    assert Folder(tmp_path).execute(Get(STREAM)) == [b"before", b"after"]


def test_the_unfinished_files_of_dead_writers_fence_nobody_and_are_deleted(tmp_path: Path) -> None:
    owner = store_calls(str(tmp_path), 1)
    (tmp_path / "00000002").mkdir()
    for epoch in tmp_path.iterdir():
        (epoch / f"{'0' * 32}.new").touch()
    run_storage_steps(Folder(tmp_path), owner.store([b"next"]))
    run_storage_steps(Folder(tmp_path), end_journal(1))
    assert not (tmp_path / "00000001").exists()


def test_a_file_uri_is_a_folder(tmp_path: Path) -> None:
    uri = (tmp_path / "a b").as_uri()
    open_storage_files(uri).execute(Put("file", b"data"))
    assert Folder(tmp_path / "a b").execute(Get("file")) == [b"data"]
    assert (type(open_storage_files(uri)), is_bucket(uri), is_bucket("s3://bucket")) == (Folder, False, True)


def test_a_damaged_last_piece_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    store_calls(str(tmp_path), 2)
    next(tmp_path.rglob("alive-*")).unlink()  # no heartbeat has vouched for the piece
    stream = next(tmp_path.rglob("*.batches"))
    content = bytearray(stream.read_bytes())
    stream.write_bytes(content + bytes(100))
    assert run_storage_steps(Folder(tmp_path), claim_epoch("padded"))[1].batches == (b"0", b"1")
    assert not caplog.messages
    content[-1] ^= 1
    stream.write_bytes(content + bytes(100))
    assert run_storage_steps(Folder(tmp_path), claim_epoch("damaged"))[1].batches == (b"0",)
    (warning,) = caplog.messages
    assert warning.startswith(f"ignoring {len(content) // 2} unreadable bytes at the end of {stream}: ")


@pytest.mark.parametrize("former", [False, True])
def test_a_damaged_version_byte_is_not_taken_for_a_newer_format(former: bool) -> None:
    piece = encode_piece(b"data")
    content = bytearray(LEGACY_MAGIC + piece[8:24] + b"data" if former else piece)
    for value in range(256):
        content[len(MAGIC) - 1] = value
        assert decode_pieces(bytes(content)) == [b"data"]
