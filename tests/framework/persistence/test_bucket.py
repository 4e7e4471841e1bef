"""Objects in a bucket, of an S3 server that is slow, and dies, meanwhile."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import threading
import urllib.request
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest
import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.framework.storage.bucket import MAX_CONCURRENT_UPLOADS
from rayrdma.framework.storage.files import open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal_reader import read_epoch
from rayrdma.framework.storage.journal_writer import JournalWriter, write_snapshot
from rayrdma.transports.blobs.blob import MAX_BLOB_BYTES, blob_in_heap
from rayrdma.transports.blobs.bundle import new_bundle
from tests.framework.persistence.test_storing import Shop, lose
from tests.framework.storage.slow_proxy import slow_proxy
from tests.leftovers import wait_for
from tests.ports import free_port

pytestmark = [
    pytest.mark.live,
    pytest.mark.slow,
    pytest.mark.skipif(not shutil.which("minio"), reason="needs minio, an S3 server"),
]
USER = {"MINIO_ROOT_USER": "shopkeeper", "MINIO_ROOT_PASSWORD": "shop-key"}


class Server:
    """An S3 server that keeps its files in a folder. Each folder in that is a bucket."""

    def __init__(self, folder: Path) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self._folder = folder
        (folder / "objects").mkdir()
        user = ":".join(USER.values())
        self.uri = f"s3://{user}@objects/shops?scheme=http&region=here&endpoint_override={self.address}"
        self.start()

    def start(self, password: str = USER["MINIO_ROOT_PASSWORD"]) -> None:
        command = ["minio", "server", "--quiet", "--address", self.address, self._folder]
        environment = os.environ | USER | {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "HOME": str(self._folder)}
        environment["MINIO_ROOT_PASSWORD"] = password
        self._process = subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL)
        wait_for(self._answers, "the S3 server")

    def _answers(self) -> bool:
        with suppress(OSError), urllib.request.urlopen(f"http://{self.address}/minio/health/ready", timeout=1):
            return True
        return False

    def signal(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    server = Server(tmp_path)
    yield server
    server.kill()


def test_calls_wait_for_a_bucket_and_nothing_is_lost(on_ray: str, server: Server) -> None:
    shop = rayrdma.replicated(storage_path=server.uri)(Shop).options(name="shop").remote()
    assert shop.sell(1) == 1
    server.signal(signal.SIGSTOP)
    with pytest.raises(GetTimeoutError):
        shop.sell.options(timeout=0.5)(2)
    server.signal(signal.SIGCONT)
    assert shop.sell(4) == 7
    server.kill()
    with pytest.raises(GetTimeoutError):
        shop.sell.options(timeout=0.5)(8)
    wait_for(
        lambda: "calls are waiting for the storage" in str(shop.status()), "the status to say why nobody is answered"
    )
    server.start()
    assert shop.sell(16) == 31
    lose("shop", find_running_actor("shop").status().leader.pid)
    shop = rayrdma.replicated(storage_path=server.uri)(Shop).options(name="shop", get_if_exists=True).remote()
    assert shop.sell(32) == 63
    shop.stop(delete=True)


@pytest.mark.parametrize("fault", ["refuses", "disappears"])
def test_a_bucket_that_fails_under_load_loses_nothing(on_ray: str, server: Server, tmp_path: Path, fault: str) -> None:
    shop = rayrdma.replicated(storage_path=server.uri)(Shop).options(name="shop").remote()
    acknowledged, done = [], threading.Event()

    def sell() -> None:
        while not done.is_set():
            acknowledged.append(shop.sell(1))

    with ThreadPoolExecutor() as threads:
        callers = [threads.submit(sell) for _ in range(4)]
        try:
            wait_for(lambda: len(acknowledged) > 20, "some load")
            server.kill()
            if fault == "disappears":
                (tmp_path / "objects").rename(tmp_path / "elsewhere")
            server.start("another-key" if fault == "refuses" else USER["MINIO_ROOT_PASSWORD"])
            cause = {"refuses": "signature", "disappears": "epoch 1 is missing"}[fault]
            wait_for(lambda: cause in str(shop.status()).lower(), "the status to name the cause")
        finally:
            done.set()
            server.kill()
            if fault == "disappears":
                (tmp_path / "elsewhere").rename(tmp_path / "objects")
            server.start()
    assert [caller.result() for caller in callers] == [None] * 4
    assert sorted(acknowledged) == list(range(1, len(acknowledged) + 1))
    lose("shop", find_running_actor("shop").status().leader.pid)
    shop = rayrdma.get_actor("shop", storage_path=server.uri)
    assert shop.sell(0) == len(acknowledged)
    shop.stop(delete=True)


def test_a_pool_is_found_in_a_bucket_by_the_name_of_one_of_its_objects(on_ray: str, server: Server) -> None:
    uri = server.uri
    pooled = rayrdma.replicated(storage_path=uri, pool="shops")(Shop)
    shop = pooled.options(name="shop").remote()
    assert shop.sell(1) == 1
    lose((status := shop.status()).pool, status.leader.pid)
    shop = rayrdma.get_actor("shop", storage_path=uri)
    assert shop.sell(2) == 3
    shop.stop(delete=True)
    wait_for(lambda: not running_actor_names(), "the pool to end, which takes its storage")


def test_large_arrays_are_stored_in_a_bucket_once_and_restored(on_ray: str, server: Server, tmp_path: Path) -> None:
    class Samples:
        def __init__(self):
            self.arrays = []

        def add(self, *arrays):
            self.arrays.extend(arrays)
            return [int(array.sum()) for array in self.arrays]

    stored = rayrdma.replicated(storage_path=server.uri)(Samples).options(name="samples")
    samples = stored.remote()
    for number in 1, 2, 3, 2:
        samples.add(np.full(100_000, number))
    assert len([*tmp_path.rglob("*.blob")]) == 3
    lose("samples", samples.status().leader.pid)
    samples = stored.remote()
    assert samples.add() == [100_000, 200_000, 300_000, 200_000]
    samples.stop(delete=True)


def test_a_blob_takes_one_upload_and_one_download_and_a_heartbeat_passes_the_uploads(server: Server) -> None:
    requests, released = [], threading.Event()

    def hold_blobs(method: str, path: str) -> None:
        if ".blob" in path:
            requests.append((method, path))
            released.wait()

    sizes = [MAX_BLOB_BYTES, *range(1, 2 * MAX_CONCURRENT_UPLOADS)]
    state = new_bundle(b"", None, buffers=[[blob_in_heap(bytes(size))] for size in sizes])
    with slow_proxy(server.address, hold_blobs) as address, ThreadPoolExecutor() as background:
        uri = server.uri.replace(server.address, address)
        files = open_storage_files(uri)
        written = background.submit(run_storage_steps, open_storage_files(uri), write_snapshot(1, 0, state))
        try:
            wait_for(lambda: len({*requests}) >= MAX_CONCURRENT_UPLOADS, "concurrent uploads")
            run_storage_steps(files, JournalWriter(1, "leader").write_heartbeat("host", 1, 0.0))
        finally:
            released.set()
        written.result()
        assert bytes(run_storage_steps(files, read_epoch(1)).state) == bytes(state)
    assert Counter(method for method, _ in requests) == dict.fromkeys(("PUT", "HEAD", "GET"), len(sizes))


def test_a_leaders_heartbeats_continue_while_its_blob_is_uploaded(on_ray: str, server: Server) -> None:
    uploading, released, heartbeats = threading.Event(), threading.Event(), []

    def hold_blobs(method: str, path: str) -> None:
        if ".blob" in path:
            uploading.set()
            released.wait()
        elif method == "PUT" and "/alive-" in path and uploading.is_set():
            heartbeats.append(path)

    class Keeper:
        def keep(self, value):
            self.value = value

    with slow_proxy(server.address, hold_blobs) as address:
        stored = rayrdma.replicated(storage_path=server.uri.replace(server.address, address))(Keeper)
        keeper = stored.options(name="keeper").remote()
        kept = keeper.keep.remote(bytes(1 << 19))
        try:
            wait_for(lambda: len(heartbeats) >= 3, "heartbeats")
            assert not ray.wait([kept], timeout=0)[0]
        finally:
            released.set()
        ray.get(kept)
        keeper.stop(delete=True)
