"""The kernel's locks and links decide when a blob is deleted, whichever process dies."""

import errno
import os
import subprocess
import sys

import pytest

from rayrdma.framework.common.forked_call import fork_call
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.framework.replica.forked_blobs import fork_with_blobs
from rayrdma.transports import blob_files
from rayrdma.transports.blob_files import BlobFiles
from rayrdma.transports.blobs.blob import PrivateMapping, id_of, private_copy

DATA = bytes(range(256)) * 2048
CHILD = """
import os, pathlib, signal, sys
from rayrdma.transports.blob_files import BlobFiles
def stop(*args):
    print(flush=True)
    signal.pause()
setattr(os, sys.argv[2], stop)
blob = BlobFiles(pathlib.Path(sys.argv[1])).put(b"data")
stop()
"""


@pytest.fixture
def files(tmp_path):
    tmp_path.chmod(0o700)
    (files := BlobFiles(tmp_path)).create()
    return files


def left_by_a_sweep(files):
    files.sweep()
    return os.listdir(files.path)


def test_a_blob_stays_exactly_while_it_is_mapped_or_pinned(files):
    descriptors = os.listdir("/proc/self/fd")
    blob = files.put(DATA)
    assert left_by_a_sweep(files) == [blob.id]
    copy = private_copy([blob])
    del blob
    assert left_by_a_sweep(files) == [id_of(DATA)]
    assert os.listdir("/proc/self/fd") == descriptors
    assert files.pin("log-7", id_of(DATA))
    del copy
    files.unpin("log", 7)
    files.unpin("other", 8)
    assert left_by_a_sweep(files) == [id_of(DATA)]
    files.unpin("log", 8)
    assert not left_by_a_sweep(files)
    assert not files.pin("log-9", id_of(DATA))


def test_a_write_to_a_copy_changes_nothing_else(files):
    blobs = [files.put(DATA), files.put(DATA), files.put(b"end")]
    first, second = private_copy(blobs), private_copy(blobs)
    first[:5] = b"other"
    assert type(first) is PrivateMapping
    assert (first[5:], second[:]) == (DATA[5:] + DATA + b"end", DATA + DATA + b"end")
    assert files.find(id_of(DATA)).content == DATA


def test_whoever_has_a_blob_can_use_it_and_recreate_its_file(files):
    blob = files.put(DATA)
    os.unlink(f"{files.path}/{blob.id}")
    assert (files.shares([blob]), private_copy([blob])) == (False, DATA)
    assert files.pin("log-1", blob.id, blob.content)
    assert files.find(blob.id).content == DATA


@pytest.mark.sampled
@pytest.mark.parametrize("step", ["write", "link", "unlink", "afterwards"])
def test_a_killed_writer_leaves_nothing(files, tmp_path, step):
    with subprocess.Popen([sys.executable, "-c", CHILD, tmp_path, step], stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        while_alive = left_by_a_sweep(files)
        child.kill()
    assert while_alive
    files.sweep()  # a draft may be the second link of a blob
    assert not left_by_a_sweep(files)


def test_a_file_system_that_fills_up_in_the_middle_of_a_blob_keeps_no_part_of_it(files, monkeypatch):
    def write_half(file, data, write=os.write):
        write(file, data[: len(data) // 2])
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write_half)
        blob = files.put(DATA)
        with pytest.raises(OSError, match="full"):
            files.pin("log-1", blob.id, DATA)
    assert (blob.content, os.listdir(files.path)) == (DATA, [])


def test_a_buffer_that_changes_while_it_is_written_gets_the_id_of_its_copy(files, monkeypatch):
    buffer, create = bytearray(DATA), blob_files.create_file
    monkeypatch.setattr(blob_files, "create_file", lambda path: buffer.reverse() or create(path))
    blob = files.put(memoryview(buffer))
    assert (blob.id, files.find(id_of(DATA))) == (id_of(blob.content), None)


def test_more_blobs_than_a_process_may_map_are_copied(files, monkeypatch):
    monkeypatch.setattr(blob_files, "MAX_MAPPINGS", len(blob_files._mappings) + 10)
    blobs = [files.put(b"%d" % number) for number in range(100)]
    assert [int(private_copy([blob])[:]) for blob in blobs] == [*range(100)]
    assert len(blob_files._mappings) <= blob_files.MAX_MAPPINGS


@pytest.mark.parametrize("is_collected", [True, False])
def test_the_blobs_of_a_fork_last_until_its_parent_drops_them(files, is_collected):
    call = fork_with_blobs(fork_call, files, lambda: dump(DATA, "it", new_blob=files.put), 30)
    assert call._running[0].wait() < 200
    assert id_of(DATA) in left_by_a_sweep(files)
    if is_collected:
        assert load(call.result()) == DATA
    del call
    assert not left_by_a_sweep(files)
