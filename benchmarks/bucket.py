"""Measures 100 MB of blobs on MinIO, with 50 ms added to each request: python -m benchmarks.bucket

The script runs MinIO behind a proxy that delays each request by 50 ms. It writes and reads a snapshot with 100 MB of
blobs, including their hashes, in turns with pyarrow's transfer of the same bytes as one object. Those times are medians
of five rounds. A whole restore also replays the state, and stores it again in its new epoch.
"""

import os
import shutil
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import ray
from pyarrow import fs

import rayrdma
from benchmarks import tables
from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.replication.blobs.blob import MAX_BLOB_BYTES, blob_in_heap
from rayrdma.replication.blobs.bundle import new_bundle
from rayrdma.storage.epochs import delete_epochs_before
from rayrdma.storage.files import open_storage_files, run_storage_steps
from rayrdma.storage.journal_reader import read_epoch
from rayrdma.storage.journal_writer import write_snapshot
from tests.actors.replicated.persistence.test_bucket import Server
from tests.storage.slow_proxy import slow_proxy

LATENCY_S = 0.05
TOTAL_BYTES = 100_000_000
IMAGE_BYTES = 224 * 224 * 3 * 4
ROUNDS = 5
CALL_BYTES = 3 * TOTAL_BYTES


class Store:
    def keep(self, values):
        self.values = values


def seconds(function, *args):
    began = time.perf_counter()
    function(*args)
    return time.perf_counter() - began


def random_values(total_bytes, size):
    return [os.urandom(size) for _ in range(round(total_bytes / size))]


def measure_transfers(uri, size):
    """Return the rows for blobs of one size. The baseline is a single object, with pyarrow's default options."""
    values = random_values(TOTAL_BYTES, size)
    plain, path = fs.FileSystem.from_uri(uri)
    files = open_storage_files(uri)

    def upload():
        with plain.open_output_stream(f"{path}/plain") as stream:
            stream.writelines(values)

    def download():
        with plain.open_input_file(f"{path}/plain") as file:
            assert len(file.read()) == size * len(values)

    def store():
        state = new_bundle(b"", None, buffers=[[blob_in_heap(each)] for each in values])
        run_storage_steps(files, write_snapshot(1, 0, state))

    def restore():
        assert len(run_storage_steps(files, read_epoch(1)).state.blobs) == len(values)

    def delete():
        run_storage_steps(files, delete_epochs_before(2))

    rounds = [{each: seconds(each) for each in (upload, store, download, restore, delete)} for _ in range(ROUNDS)]
    median = {each: statistics.median(times[each] for times in rounds) for each in rounds[0]}
    name = f"{len(values)} blobs of {size / 1e6:.1f} MB"
    return [
        (f"Store {name}", median[store], median[upload], median[store] / median[upload]),
        ("Read them for a restore", median[restore], median[download], median[restore] / median[download]),
        ("Delete them", median[delete], "", ""),
    ]


def measure_heartbeats(uri, heartbeats):
    """Return the rows of a running actor. The proxy adds the time of each heartbeat to ``heartbeats``."""
    values = random_values(CALL_BYTES, IMAGE_BYTES)
    with ray_session():
        actor = rayrdma.replicated(storage_path=uri, flush_seconds=0, replicas=1)(Store).options(name="store").remote()
        actor.keep([])
        del heartbeats[:-1]
        call_s = seconds(actor.keep, values)
        gap_s = max(later - earlier for earlier, later in pairwise([*heartbeats, time.perf_counter()]))
        actor.keep(values[: len(values) * TOTAL_BYTES // CALL_BYTES])
        ray.get(actor._info.gateways.manager.checkpoint.remote())
        ray.kill(actor)
        restore_s = seconds(lambda: rayrdma.get_actor("store", storage_path=uri).__ray_ready__())
        actor.stop()
    return [
        (f"A call that stores {CALL_BYTES / 1e6:.0f} MB", call_s, "", ""),
        ("The longest time between its actor's heartbeats", gap_s, "", ""),
        (f"A whole restore of {TOTAL_BYTES / 1e6:.0f} MB, until the first response", restore_s, "", ""),
    ]


def main():
    if not shutil.which("minio"):
        sys.exit("this benchmark needs minio; run make test-tools, and add .venv/minio/bin to PATH")
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    heartbeats = []

    def delay(method, path):
        if method == "PUT" and "/alive-" in path:
            heartbeats.append(time.perf_counter())
        time.sleep(LATENCY_S)

    with ExitStack() as stack:
        server = Server(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        stack.callback(server.kill)
        uri = server.uri.replace(server.address, stack.enter_context(slow_proxy(server.address, delay)))
        rows = [row for size in (IMAGE_BYTES, MAX_BLOB_BYTES) for row in measure_transfers(uri, size)]
        rows += measure_heartbeats(uri, heartbeats)
    print(tables.table(("", "Time, s", "pyarrow, s", "Ratio"), rows))


if __name__ == "__main__":
    main()
