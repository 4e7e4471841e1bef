"""What the journal requests from a bucket: how many requests wait for each other, and what a listing leaves out."""

from __future__ import annotations

import heapq
import json
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest

from rayrdma.framework.storage import bucket as storage_bucket
from rayrdma.framework.storage.epochs import claim_epoch, delete_epochs_before, end_journal, withdraw_claim
from rayrdma.framework.storage.files import Folder, open_storage_files, run_storage_steps
from rayrdma.framework.storage.journal_reader import read_latest_state
from rayrdma.framework.storage.journal_writer import JournalWriter, write_snapshot
from rayrdma.framework.storage.operations import Epochs, delete_all
from rayrdma.framework.storage.paths import actor_path_of, list_actor_paths
from rayrdma.model.errors import EnvironmentProblem
from tests.framework.storage.test_stored_blobs import naming

PLACE = "s3://bucket/storage/actor"
REQUEST_SECONDS = 0.02
OBJECTS_PER_PAGE = 1_000


class SlowBucket:
    """Stands in for pyarrow's S3 file system, and makes as many requests for each call.

    Attributes:
        rounds: the elapsed time, if each request takes one unit and only the threads of an executor overlap.
    """

    type_name = "s3"

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.rounds = 0
        self._children: dict[str, set[str]] = {}

    def get_file_info(self, selector: Any) -> list[SimpleNamespace]:
        names = self._children.get(selector.base_dir, ())
        self.rounds += 1 + len(names) // OBJECTS_PER_PAGE
        return [SimpleNamespace(base_name=name) for name in names]

    def create_dir(self, path: str) -> None:
        self.rounds += 2 * len(path.split("/"))  # a HEAD and a PUT for each level

    def open_input_stream(self, path: str, compression: None) -> BytesIO:
        self.rounds += 2  # HEAD and GET
        if path not in self.objects:
            raise FileNotFoundError(path)
        return BytesIO(self.objects[path])

    @contextmanager
    def open_output_stream(self, path: str, compression: None = None) -> Iterator[BytesIO]:
        self.rounds += 3  # a multipart upload
        yield (stream := BytesIO())
        self.objects[path] = stream.getvalue()
        while "/" in path:
            path, _, name = path.rpartition("/")
            self._children.setdefault(path, set()).add(name)

    def delete_file(self, path: str) -> None:
        self.rounds += 3  # HEAD, DELETE, and a PUT of the parent's marker
        if self.objects.pop(path, None) is None:
            raise FileNotFoundError(path)
        directory, _, name = path.rpartition("/")
        self._children[directory].remove(name)

    def executor(self, workers: int, name: str) -> Any:
        """Stand in for a ThreadPoolExecutor: each task goes to the worker that is free first."""

        def run_all(task: Callable[[str], Any], paths: Iterable[str]) -> list[Any]:
            free_at, results = [self.rounds] * workers, []
            for path in paths:
                self.rounds = free_at[0]
                results.append(task(path))
                heapq.heapreplace(free_at, self.rounds)
            self.rounds = max(free_at)
            return results

        return nullcontext(SimpleNamespace(map=run_all))


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> SlowBucket:
    bucket = SlowBucket()
    monkeypatch.setattr(storage_bucket, "open_file_system", lambda uri: (bucket, uri.partition("://")[2]))
    monkeypatch.setattr(storage_bucket, "ThreadPoolExecutor", bucket.executor)
    return bucket


def store_calls(place: str, calls: int) -> JournalWriter:
    """Store each call as a piece of its own, which is the worst case."""
    files, journal = open_storage_files(place), JournalWriter(1, "leader")
    run_storage_steps(files, claim_epoch("cluster"))
    run_storage_steps(files, write_snapshot(1, 0, b"state"))
    run_storage_steps(files, journal.recover(0))
    for number in range(calls):
        run_storage_steps(files, journal.store([b"%d" % number]))
    run_storage_steps(files, journal.write_heartbeat("host", 1, 0.0))
    return journal


def test_a_failover_after_ten_thousand_calls_takes_few_rounds_of_requests(bucket: SlowBucket) -> None:
    store_calls(PLACE, 10_000)
    bucket.rounds = 0
    files, successor = open_storage_files(PLACE), JournalWriter(1, "successor")
    run_storage_steps(files, successor.recover(10_000))
    run_storage_steps(files, successor.store([b"next"]))
    run_storage_steps(files, successor.write_heartbeat("host", 2, 0.0))
    assert successor.stored == 10_001
    assert bucket.rounds * REQUEST_SECONDS < 1.0, "half of two seconds is left for the election"


def test_a_restore_reads_pieces_concurrently(bucket: SlowBucket) -> None:
    store_calls(PLACE, 640)
    bucket.rounds = 0
    _, stored = run_storage_steps(open_storage_files(PLACE), claim_epoch("next"))
    assert stored.batches == tuple(b"%d" % number for number in range(640))
    assert bucket.rounds < 640 / 8


def test_a_restore_skips_the_pieces_that_a_snapshot_covers(bucket: SlowBucket) -> None:
    store_calls(PLACE, 3_200)
    run_storage_steps(open_storage_files(PLACE), write_snapshot(1, 3_200, b"idle"))
    bucket.rounds = 0
    _, stored = run_storage_steps(open_storage_files(PLACE), claim_epoch("next"))
    assert (stored.state, stored.batches) == (b"idle", ())
    assert bucket.rounds < 40


def test_garbage_collection_deletes_pieces_concurrently(bucket: SlowBucket) -> None:
    journal = store_calls(PLACE, 640)
    for slot in (640, 641):
        run_storage_steps(open_storage_files(PLACE), write_snapshot(1, slot, b"state"))
    bucket.rounds = 0
    run_storage_steps(open_storage_files(PLACE), journal.collect_garbage())
    assert not any(".batches" in name for name in bucket.objects)
    assert bucket.rounds < 640 / 8


@pytest.mark.parametrize("end", ["collected", "stopped", "withdrawn"])
def test_blobs_are_written_read_and_deleted_concurrently(bucket: SlowBucket, end: str) -> None:
    journal, files, state = store_calls(PLACE, 0), open_storage_files(PLACE), naming(*range(640))

    def run(steps: Any) -> Any:
        bucket.rounds = 0
        result = run_storage_steps(files, steps)
        assert bucket.rounds < 640 / 4
        return result

    run(write_snapshot(1, 1, state))
    assert bytes(run(read_latest_state([1])).state) == bytes(state)
    for slot in 2, 3:
        run(write_snapshot(1, slot, b"small"))
    ends = {
        "collected": journal.collect_garbage(),
        "stopped": end_journal(1),
        "withdrawn": withdraw_claim(1, "cluster"),
    }
    run(ends[end])
    assert not any(name.endswith(".blob") for name in bucket.objects)


@pytest.mark.parametrize("refused", ["marker", "object"])
def test_a_deletion_fails_only_if_its_object_stays(
    bucket: SlowBucket, monkeypatch: pytest.MonkeyPatch, refused: str
) -> None:
    def delete_file(path: str) -> None:
        if refused == "marker":
            del bucket.objects[path]
        raise OSError("AWS Error SLOW_DOWN")

    def get_file_info(path: str) -> SimpleNamespace:
        return SimpleNamespace(type=SimpleNamespace(name="File" if path in bucket.objects else "NotFound"))

    names = [f"00000001/{slot:020}-{'a' * 64}.blob" for slot in range(200)]
    bucket.objects = {f"bucket/storage/actor/{name}": b"x" for name in names}
    files = open_storage_files(PLACE)
    monkeypatch.setattr(bucket, "delete_file", delete_file)
    monkeypatch.setattr(bucket, "get_file_info", get_file_info)
    with nullcontext() if refused == "marker" else pytest.raises(EnvironmentProblem, match="SLOW_DOWN"):
        run_storage_steps(files, delete_all(names))
    assert len(bucket.objects) == (0 if refused == "marker" else 200)


def test_an_option_that_an_older_pyarrow_rejects_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    def from_uri(uri: str) -> str:
        if "allow_delayed_open" in uri:
            raise ValueError("Unexpected query parameter in S3 URI")
        return uri

    monkeypatch.setattr("pyarrow.fs.FileSystem", SimpleNamespace(from_uri=from_uri))
    assert storage_bucket.open_file_system(PLACE) == PLACE


def test_the_directory_marker_of_a_withdrawn_claim_does_not_fence_the_owner(bucket: SlowBucket) -> None:
    owner, files = store_calls(PLACE, 1), open_storage_files(PLACE)
    run_storage_steps(files, withdraw_claim(run_storage_steps(files, claim_epoch("other"))[0], "other"))
    assert files.execute(Epochs()) == [1, 2]
    run_storage_steps(files, owner.write_heartbeat("host", 1, 0.0))
    run_storage_steps(files, end_journal(1))
    assert run_storage_steps(files, claim_epoch("next"))[1] is None


def test_storing_needs_no_right_outside_the_prefix(bucket: SlowBucket) -> None:
    def create_dir(path: str) -> None:  # pyarrow sends HeadBucket, and then creates each parent directory
        raise OSError("ACCESS_DENIED during HeadBucket operation")

    bucket.create_dir = create_dir
    store_calls(PLACE, 2)
    assert run_storage_steps(open_storage_files(PLACE), read_latest_state([1])).batches == (b"0", b"1")


def test_requests_overlap() -> None:
    together = threading.Barrier(storage_bucket.MAX_CONCURRENT_REQUESTS, timeout=60)
    arrivals = storage_bucket.map_concurrently(lambda _: together.wait(), ["path"] * together.parties)
    assert sorted(arrivals) == list(range(together.parties))


@contextmanager
def google_bucket(directory: Path) -> Iterator[str]:
    """Serve the files of a directory for reading, without directory markers, and yield the options of its URI."""
    objects = {str(file.relative_to(directory)): file.read_bytes() for file in directory.rglob("*") if file.is_file()}

    def metadata(name: str) -> dict[str, str]:
        return {"bucket": "bucket", "name": name, "size": str(len(objects[name])), "generation": "1"}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            query, name = dict(parse_qsl(url.query)), unquote(url.path.partition("/o/")[2])
            if url.path.endswith("/o"):
                prefix, delimiter = query.get("prefix", ""), query.get("delimiter")
                below = [each for each in sorted(objects) if each.startswith(prefix)]
                items = [each for each in below if not delimiter or "/" not in each.removeprefix(prefix)]
                prefixes = {f"{prefix}{each.removeprefix(prefix).split('/')[0]}/" for each in {*below} - {*items}}
                self.reply(200, json.dumps({"items": [*map(metadata, items)], "prefixes": [*prefixes]}).encode())
            elif name not in objects:
                self.reply(404, b"{}")
            else:
                self.reply(200, objects[name] if query.get("alt") == "media" else json.dumps(metadata(name)).encode())

        def reply(self, status: int, body: bytes) -> None:
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *args: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"scheme=http&retry_limit_seconds=5&endpoint_override=127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def test_an_actor_that_was_copied_to_a_google_bucket_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    store_calls(actor_path_of(tmp_path / "storage", "shop"), 2)
    with google_bucket(tmp_path) as options:
        uri = f"gs://anonymous@bucket/storage?{options}"
        files = open_storage_files(actor_path_of(uri, "shop"))
        assert files.execute(Epochs()) == files.execute(Epochs()) == [1]
        assert run_storage_steps(files, read_latest_state([1])).batches == (b"0", b"1")
        assert list_actor_paths(uri) == [actor_path_of(uri, "shop")]


def test_an_actor_that_was_copied_from_a_bucket_to_a_folder_is_intact(bucket: SlowBucket, tmp_path: Path) -> None:
    """Earlier versions also used this layout for ``file://``."""
    store_calls(PLACE, 3)
    for name, content in bucket.objects.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    files = open_storage_files(f"{tmp_path.as_uri()}/bucket/storage/actor")
    assert isinstance(files, Folder)
    assert run_storage_steps(files, claim_epoch("next"))[1].batches == (b"0", b"1", b"2")
    run_storage_steps(files, delete_epochs_before(2))
    assert files.execute(Epochs()) == [2]


def test_a_bucket_without_pyarrow_names_the_remedy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(EnvironmentProblem, match=r"needs pyarrow on every node: pip install pyarrow$"):
        open_storage_files(PLACE)


@pytest.mark.parametrize(("options", "seconds"), [("", 15), ("?scheme=http", 15), ("?retry_limit_seconds=2", 2)])
def test_googles_client_gives_up_soon(options: str, seconds: int) -> None:
    files, _ = storage_bucket.open_file_system(f"gs://anonymous@bucket/folder{options}")
    assert files.__reduce__()[1][0]["retry_time_limit"].total_seconds() == seconds
