"""Stores files in a bucket that `pyarrow.fs` can open, such as one of S3 or Google Cloud Storage.

An object in a bucket is complete and durable once it is visible, so nothing has to be synced.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from rayrdma.framework.storage.credentials import Credentials, has_ambiguous_credentials, keyring, split_credentials
from rayrdma.framework.storage.errors import cause_of, storage_problem
from rayrdma.framework.storage.file_format import decode_file, encode_file, group_parts, is_stream, part_name
from rayrdma.framework.storage.operations import Append, Concurrently, Delete, Epochs, Get, List, Operation, Put, Read
from rayrdma.model.errors import EnvironmentProblem, UsageError

T = TypeVar("T")
Item = TypeVar("Item")
MAX_CONCURRENT_REQUESTS = 32
MAX_CONCURRENT_UPLOADS = 16
"""pyarrow fills a buffer of 10 MB for each upload to S3, however small the file is."""
MIN_IO_THREADS = 2 * MAX_CONCURRENT_UPLOADS + 8
"""pyarrow uploads and lists on one pool per process, by default of eight threads, which start on demand. This size lets
a heartbeat pass the blobs of both a batch and a snapshot.
"""
READ_BYTES = 8 << 20
"""The size of each request of a download. With pyarrow's default of 256 KiB, a blob would take up to 16 in a row."""
GCS_RETRY_LIMIT_S = 15
"""How long Google's client retries a request. By default it does so for 15 minutes, and reports nothing meanwhile."""
_EPOCH_DIRECTORY = re.compile(r"\d{8}")


def open_file_system(uri: str) -> tuple[Any, str]:
    """Return pyarrow's file system for a URI, and the URI's path within that file system."""
    try:
        # Imported here because it is slow to import, and few actors need it.
        from pyarrow import fs, io_thread_count, set_io_thread_count
    except ImportError as error:
        raise EnvironmentProblem(
            "a storage path in a bucket needs pyarrow on every node: pip install pyarrow"
        ) from error
    set_io_thread_count(max(io_thread_count(), MIN_IO_THREADS))
    if uri.startswith(("gs://", "gcs://")):
        uri = _with_default(uri, "retry_limit_seconds", GCS_RETRY_LIMIT_S)
    elif uri.startswith("s3://"):
        # With this option, a write is one request instead of a multipart upload of three. An older pyarrow rejects it.
        with suppress(ValueError):
            return fs.FileSystem.from_uri(_with_default(uri, "allow_delayed_open", "true"))  # type: ignore[no-any-return]
    return fs.FileSystem.from_uri(uri)  # type: ignore[no-any-return]


def _with_default(uri: str, option: str, value: object) -> str:
    return uri if f"{option}=" in uri else f"{uri}{'&' if '?' in uri else '?'}{option}={value}"


def take_credentials(uri: str) -> str:
    """Move a URI's credentials to `keyring`, this process's in-memory table, and return the URI without them.

    The returned URI appears in errors and logs, so it must not contain any part of the secret. A second ``@`` makes
    that uncertain: ``s3://key:a@b/c@d`` is either the secret ``a`` with the path ``b/c@d``, or the secret ``a@b/c``
    with the path ``d``. This function assumes the first reading, but only if the bucket accepts the shorter secret.
    That check needs permission to list the whole bucket.

    Raises:
        UsageError: the URI is ambiguous, and the bucket did not accept the shorter secret.
    """
    if has_ambiguous_credentials(uri):
        public, credentials = split_credentials(uri)
        if credentials not in keyring.known(public) and not _opens_bucket(credentials.add_to(public)):
            raise UsageError(
                "the storage URI has credentials and a later @, and its bucket could not be opened; "
                "write every @ in the secret, the path and the options as %40"
            )
    return keyring.take(uri)


def _opens_bucket(uri: str) -> bool:
    """Return whether a URI's bucket exists and accepts its credentials. The rest of the path is not sent."""
    try:
        files, path = open_file_system(uri)
        # Reject an empty bucket name, for which pyarrow would report a directory without checking the credentials.
        bucket = path.partition("/")[0]
        return bool(bucket) and files.get_file_info(bucket).type.name == "Directory"
    except (OSError, ValueError):  # the error is dropped because it may quote a part of the secret
        return False


def map_concurrently(
    request: Callable[[Item], T], items: Sequence[Item], limit: int = MAX_CONCURRENT_REQUESTS
) -> list[T]:
    """Call ``request`` for each item, several at a time, and return the results in the order of the items."""
    # An executor refuses work once the main thread has ended, but a joined replica may still have to write.
    if len(items) < 2 or not threading.main_thread().is_alive():
        return [request(item) for item in items]
    with ThreadPoolExecutor(limit, "bucket") as pool:
        return list(pool.map(request, items))


class Bucket:
    """The files below one prefix in a bucket.

    A stream is a file that grows by appended pieces. A bucket cannot append, so each piece is a separate object.
    """

    def __init__(self, uri: str) -> None:
        self._uri = take_credentials(uri)
        self._appended = 0  # numbers the pieces; a stream has one writer, so the numbers are unique and in order
        self._listed: dict[str, list[str]] = {}  # maps each file in the last listing to the objects that hold it
        self._directories: set[str] = set()  # the directories that this instance has created
        self._unmarked: set[str] | None = None  # top-level directories that lack a marker object; see `_top_level`
        self._open(keyring.preferred(self._uri))

    def _open(self, credentials: Credentials) -> None:
        try:
            self._files, self._path = open_file_system(credentials.add_to(self._uri))
        except (OSError, ValueError) as error:
            raise UsageError(
                f"{self._uri!r} is not a usable storage path: {credentials.redact(cause_of(error))}; "
                "use a directory, or a bucket URI such as s3://bucket/folder"
            ) from None  # pyarrow's error may quote the credentials
        self._credentials = credentials

    def execute(self, operation: Operation) -> Any:
        """Execute one storage operation and return its result. Raise `StorageProblem` if it fails."""
        return self._with_credential_retry(partial(self._execute_once, operation))

    def list_entries(self) -> list[str] | None:
        """Return the names of the entries at the top level, or None if the prefix does not exist."""

        def list_names() -> list[str] | None:
            self._unmarked = None
            names = self._top_level()
            return names if names or self._files.get_file_info(self._path).type.name != "NotFound" else None

        return self._with_credential_retry(list_names)

    def _with_credential_retry(self, request: Callable[[], T]) -> T:
        """Return the result of a request. If it fails, try the other known credentials, in case a key was rotated."""
        tried: list[Credentials] = []
        causes = []
        while True:
            try:
                result = request()
            except (OSError, ValueError) as error:
                causes.append(self._credentials.redact(cause_of(error)))
            else:
                if tried:
                    keyring.prefer(self._uri, self._credentials)
                return result
            tried.append(self._credentials)
            if not (untried := [each for each in keyring.refresh(self._uri) if each not in tried]):
                raise storage_problem(self._path, causes[0])
            self._open(untried[0])

    def _execute_once(self, operation: Operation) -> Any:
        match operation:
            case Epochs():
                return [int(name) for name in self._top_level() if _EPOCH_DIRECTORY.fullmatch(name)]
            case List(epoch):
                return list(self._list(f"{epoch:08}"))
            case Get(name):
                self._listed.pop(name, None)
                return self._read([name], tail=False)[0]
            case Read(names, tail):
                return self._read(names, tail)
            case Append(name, data):
                self._append(name, data)
            case Put() | Delete():
                self._change([operation])
            case Concurrently(operations):
                self._change(operations)
        return None

    def _change(self, operations: Sequence[Put | Delete]) -> None:
        deleted = [part for each in operations if isinstance(each, Delete) for part in self._objects(each.name)]
        for each in operations:
            self._listed.pop(each.name, None)
        map_concurrently(self._delete, deleted)
        self._put([each for each in operations if isinstance(each, Put)])

    def _top_level(self) -> list[str]:
        """Return the names of the entries directly below the prefix.

        On Google Cloud Storage, pyarrow lists a directory only if it has a marker object, which copying tools omit. A
        recursive listing finds the unmarked directories. Doing that once is enough, because this class creates a marker
        for each new directory.
        """
        names = {info.base_name for info in self._select(self._path)}
        if self._unmarked is None:
            found = self._select(self._path, recursive=True) if self._files.type_name == "gcs" else []
            below = (info.path.removeprefix(self._path).strip("/") for info in found)
            self._unmarked = {path.partition("/")[0] for path in below if path} - names
        return sorted(names | self._unmarked)

    def _select(self, directory: str, recursive: bool = False) -> list[Any]:
        from pyarrow.fs import FileSelector

        return list(self._files.get_file_info(FileSelector(directory, allow_not_found=True, recursive=recursive)))

    def _list(self, directory: str) -> dict[str, list[str]]:
        """Return the objects of each file in a directory.

        A listing costs one request per 1,000 objects, so the result is cached for later operations.
        """
        files = group_parts(info.base_name for info in self._select(f"{self._path}/{directory}"))
        prefix = directory and f"{directory}/"
        self._listed = {prefix + name: [prefix + part for part in parts] for name, parts in files.items()}
        return self._listed

    def _objects(self, name: str) -> list[str]:
        """Return the names of the objects that hold a file or stream."""
        if not is_stream(name):
            return [name]
        return self._listed.get(name) or self._list(name.rpartition("/")[0]).get(name, [])

    def _read(self, names: Sequence[str], tail: bool) -> list[list[bytes | None] | None]:
        objects = {name: self._objects(name)[-1 if tail else 0 :] for name in names}
        wanted = [each for parts in objects.values() for each in parts]
        downloads = zip(wanted, map_concurrently(self._download, wanted), strict=True)
        contents = {each: content for each, content in downloads if content is not None}
        return [
            decode_file(self._path, name, b"".join(contents[part] for part in parts))
            if (parts := objects[name]) and all(part in contents for part in parts)
            else None
            for name in names
        ]

    def _download(self, name: str) -> bytes | None:
        try:
            with self._files.open_input_stream(f"{self._path}/{name}", compression=None) as stream:
                return b"".join(iter(partial(stream.read, READ_BYTES), b""))
        except FileNotFoundError:
            return None

    def _append(self, name: str, data: bytes) -> None:
        self._listed.pop(name, None)
        self._put([Put(part_name(name, self._appended + 1), data)])
        self._appended += 1

    def _put(self, files: Sequence[Put]) -> None:
        directories = {file.name.rpartition("/")[0] for file in files}
        # S3 needs no directories, and creating one takes rights on the whole bucket, which a key for a prefix lacks.
        if self._files.type_name != "s3":
            for directory in directories - self._directories:
                self._files.create_dir(f"{self._path}/{directory}")
        self._directories -= directories  # if a write fails, the retry must create the directory again
        map_concurrently(self._upload, files, MAX_CONCURRENT_UPLOADS)
        self._directories |= directories

    def _upload(self, file: Put) -> None:
        with self._files.open_output_stream(f"{self._path}/{file.name}", compression=None) as stream:
            stream.write(encode_file(file.name, file.data))

    def _delete(self, name: str) -> None:
        path = f"{self._path}/{name}"
        try:
            self._files.delete_file(path)
        except FileNotFoundError:
            pass
        except OSError:
            # pyarrow follows each deletion with a write of the directory's marker, which nothing here needs. R2 and
            # Google allow one write per second to a name, so only the object tells whether the deletion has failed.
            if self._files.get_file_info(path).type.name != "NotFound":
                raise
